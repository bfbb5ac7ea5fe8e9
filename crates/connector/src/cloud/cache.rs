//! Keeps the credentials of each identity for all clients of the process, and renews them in the middle of their life.

use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Micros, SystemClock};
use std::sync::{Arc, Mutex};
use tracing::warn;

/// Time for which credentials without an expiry are kept. Tools for single sign-on rewrite their files.
const KEPT: Micros = 60_000_000;

/// Time for which all callers get the same failure, so that not each of them waits for a service that is down.
const FAILURE_KEPT: Micros = 2_000_000;

/// Credentials that a place has given.
#[derive(Clone)]
pub(crate) struct Issued<T> {
    pub value: T,
    pub expiry: Option<Micros>,
    /// The identity in words, without a secret.
    pub name: String,
}

/// The credentials of type `T`, for each identity `K`.
pub(crate) struct Caches<K, T>(Mutex<Vec<(K, Shared<T>)>>);

type Shared<T> = Arc<Mutex<Entry<T>>>;

struct Entry<T> {
    newest: Option<Issued<T>>,
    /// Set if the last renewal has failed.
    failure: Option<Error>,
    renew_at: Micros,
}

impl<K: PartialEq + Clone, T: Clone> Caches<K, T> {
    pub const fn new() -> Self {
        Caches(Mutex::new(Vec::new()))
    }

    fn entry(&self, identity: &K) -> Shared<T> {
        let mut entries = lock(&self.0);
        if let Some((_, entry)) = entries.iter().find(|(known, _)| known == identity) {
            return Arc::clone(entry);
        }
        let entry = Arc::new(Mutex::new(Entry { newest: None, failure: None, renew_at: Micros::MIN }));
        entries.push((identity.clone(), Arc::clone(&entry)));
        entry
    }

    /// The credentials of `identity`, if getting them needs no waiting.
    pub fn get_now(&self, identity: &K) -> Option<Issued<T>> {
        let (entry, now) = (self.entry(identity), SystemClock::default().wall());
        let entry = entry.try_lock().ok()?;
        entry.valid_at(now).filter(|_| now < entry.renew_at).cloned()
    }

    /// The credentials of `identity`. `fetch` renews them, and gets the former ones.
    pub fn get(&self, identity: &K, fetch: impl FnOnce(Option<&T>) -> Result<Issued<T>>) -> Result<Issued<T>> {
        lock(&self.entry(identity)).get(&SystemClock::default(), fetch)
    }
}

impl<T: Clone> Entry<T> {
    fn valid_at(&self, now: Micros) -> Option<&Issued<T>> {
        self.newest.as_ref().filter(|issued| issued.expiry.is_none_or(|expiry| now < expiry))
    }

    /// A failed renewal is an error only once the former credentials have expired.
    fn get(&mut self, clock: &dyn Clock, fetch: impl FnOnce(Option<&T>) -> Result<Issued<T>>) -> Result<Issued<T>> {
        if clock.wall() >= self.renew_at {
            match fetch(self.newest.as_ref().map(|issued| &issued.value)) {
                Ok(issued) => {
                    let now = clock.wall();
                    self.renew_at = issued.expiry.map_or(now + KEPT, |expiry| now.midpoint(expiry));
                    (self.newest, self.failure) = (Some(issued), None);
                }
                Err(error) => {
                    if let Some(issued) = self.valid_at(clock.wall()).filter(|_| self.failure.is_none()) {
                        warn!("the credentials of {} were not renewed, and are still valid: {error}", issued.name);
                    }
                    self.renew_at = clock.wall() + FAILURE_KEPT;
                    self.failure = Some(error);
                }
            }
        }
        match (self.valid_at(clock.wall()), &self.failure) {
            (Some(issued), _) => Ok(issued.clone()),
            (None, Some(failure)) => Err(failure.clone()),
            (None, None) => Err(Error::invalid("the credentials have expired")
                .external()
                .help("renew them, or set the clock of this machine right")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    struct At(Micros);

    impl Clock for At {
        fn wall(&self) -> Micros {
            self.0 * 1_000_000
        }

        fn monotonic(&self) -> Duration {
            Duration::ZERO
        }

        fn sleep(&self, _: Duration) {}
    }

    #[test]
    fn credentials_are_renewed_at_half_life_and_outlast_an_outage_until_they_expire() {
        let mut entry = Entry { newest: None, failure: None, renew_at: Micros::MIN };
        let mut get = |second: Micros, is_up: bool| {
            let issued = Issued { value: second, expiry: Some((second + 100) * 1_000_000), name: String::new() };
            let fetch = |_: Option<&Micros>| if is_up { Ok(issued) } else { Err(Error::unavailable("down")) };
            entry.get(&At(second), fetch).map(|issued| issued.value).map_err(|error| error.to_string())
        };
        assert_eq!([get(0, true), get(49, true), get(50, true)], [Ok(0), Ok(0), Ok(50)]);
        assert_eq!([get(100, false), get(149, false)], [Ok(50), Ok(50)]);
        assert_eq!([get(150, true), get(151, true)], [Err("down".to_owned()), Ok(151)]);
    }
}
