//! Keeps the credentials of each identity for all clients of the process, and renews them in the middle of their life.
//!
//! A renewal has a thread of its own, so a silent token service holds up nobody while the former credentials are valid.

use crossbeam_channel::{Receiver, TryRecvError, bounded};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Micros, SystemClock};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing::warn;

/// Time for which credentials without an expiry are kept. Tools for single sign-on rewrite their files.
const KEPT: Micros = 60_000_000;

/// Time for which all callers get the same failure, so that not each of them waits for a service that is down.
const FAILURE_KEPT: Micros = 2_000_000;

/// Credentials with less time left may expire on their way to a service. A caller that has been idle for long may find such ones.
const EXPIRING: Micros = 30_000_000;

/// Time from the start of a renewal for which callers prefer its result to credentials that are [`EXPIRING`].
const PATIENCE: Micros = 2_000_000;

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
    renewal: Option<Renewal>,
}

#[derive(Clone)]
struct Renewal {
    began: Micros,
    /// Is disconnected when the thread ends.
    running: Receiver<()>,
}

impl<K: PartialEq + Clone, T: Clone + Send + 'static> Caches<K, T> {
    pub const fn new() -> Self {
        Caches(Mutex::new(Vec::new()))
    }

    fn entry(&self, identity: &K) -> Shared<T> {
        let mut entries = lock(&self.0);
        if let Some((_, entry)) = entries.iter().find(|(known, _)| known == identity) {
            return Arc::clone(entry);
        }
        let entry = Entry::new();
        entries.push((identity.clone(), Arc::clone(&entry)));
        entry
    }

    /// The credentials of `identity`, if getting them needs no waiting.
    pub fn get_now(&self, identity: &K) -> Option<Issued<T>> {
        let (entry, now) = (self.entry(identity), SystemClock::default().wall());
        let entry = lock(&entry);
        entry.valid_at(now).filter(|_| now < entry.renew_at).cloned()
    }

    /// The credentials of `identity`. `fetch` renews them, and gets the former ones.
    pub fn get(&self, identity: &K, fetch: impl Fetch<T>) -> Result<Issued<T>> {
        get(&self.entry(identity), SystemClock::default(), fetch)
    }
}

/// A function that renews credentials.
pub(crate) trait Fetch<T>: FnOnce(Option<T>) -> Result<Issued<T>> + Send + 'static {}

impl<T, F: FnOnce(Option<T>) -> Result<Issued<T>> + Send + 'static> Fetch<T> for F {}

/// The credentials in `shared`, whose renewal is started if it is due.
fn get<T: Clone + Send + 'static>(
    shared: &Shared<T>,
    clock: impl Clock + Clone + 'static,
    fetch: impl Fetch<T>,
) -> Result<Issued<T>> {
    let now = clock.wall();
    let mut entry = lock(shared);
    entry.renewal.take_if(|renewal| renewal.running.try_recv() == Err(TryRecvError::Disconnected));
    if now < entry.renew_at {
        return entry.current(now);
    }
    let renewal = match entry.renewal.clone() {
        Some(renewal) => renewal,
        None => {
            let former = entry.newest.as_ref().map(|issued| issued.value.clone());
            let (shared, clock) = (Arc::clone(shared), clock.clone());
            let running = spawn(move || {
                let fetched = fetch(former);
                lock(&shared).note(fetched, clock.wall());
            })?;
            entry.renewal.insert(Renewal { began: now, running }).clone()
        }
    };

    let is_expiring = |valid: &Issued<T>| valid.expiry.is_none_or(|expiry| expiry - now <= EXPIRING);
    let is_patient = entry.failure.is_none() && entry.valid_at(now).is_some_and(is_expiring);
    drop(entry);
    if is_patient {
        let patience = u64::try_from(renewal.began + PATIENCE - now).unwrap_or_default();
        let _ = renewal.running.recv_timeout(Duration::from_micros(patience));
    }
    if let Some(valid) = lock(shared).valid_at(clock.wall()) {
        return Ok(valid.clone());
    }
    let _ = renewal.running.recv();
    lock(shared).current(clock.wall())
}

/// Runs `work` on a new thread. The channel is disconnected when that ends.
fn spawn(work: impl FnOnce() + Send + 'static) -> Result<Receiver<()>> {
    let (sender, running) = bounded(0);
    let thread = std::thread::Builder::new().name("credentials".into()).spawn(move || {
        work();
        drop(sender);
    });
    thread.map_err(|error| Error::unavailable(format!("no thread for the renewal of credentials: {error}")))?;
    Ok(running)
}

impl<T: Clone> Entry<T> {
    fn new() -> Shared<T> {
        Arc::new(Mutex::new(Entry { newest: None, failure: None, renew_at: Micros::MIN, renewal: None }))
    }

    fn valid_at(&self, now: Micros) -> Option<&Issued<T>> {
        self.newest.as_ref().filter(|issued| issued.expiry.is_none_or(|expiry| now < expiry))
    }

    /// Notes the end of a renewal.
    fn note(&mut self, fetched: Result<Issued<T>>, now: Micros) {
        self.renewal = None;
        match fetched {
            Ok(issued) => {
                self.renew_at = issued.expiry.map_or(now + KEPT, |expiry| now.midpoint(expiry));
                (self.newest, self.failure) = (Some(issued), None);
            }
            Err(error) => {
                if let Some(issued) = self.valid_at(now).filter(|_| self.failure.is_none()) {
                    warn!("the credentials of {} were not renewed, and are still valid: {error}", issued.name);
                }
                self.renew_at = now + FAILURE_KEPT;
                self.failure = Some(error);
            }
        }
    }

    /// A failed renewal is an error only once the former credentials have expired.
    fn current(&self, now: Micros) -> Result<Issued<T>> {
        match (self.valid_at(now), &self.failure) {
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

    #[derive(Clone)]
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

    fn issued_at(second: Micros) -> Issued<Micros> {
        Issued { value: second, expiry: Some((second + 100) * 1_000_000), name: String::new() }
    }

    fn await_renewal(entry: &Shared<Micros>) {
        let renewal = lock(entry).renewal.clone();
        if let Some(renewal) = renewal {
            let _ = renewal.running.recv();
        }
    }

    #[test]
    fn credentials_are_renewed_at_half_life_and_outlast_an_outage_until_they_expire() {
        let entry = Entry::new();
        let ask = |second: Micros, is_up: bool| {
            let fetch =
                move |_: Option<Micros>| if is_up { Ok(issued_at(second)) } else { Err(Error::unavailable("down")) };
            let found = get(&entry, At(second), fetch);
            await_renewal(&entry);
            found.map(|issued| issued.value).map_err(|error| error.to_string())
        };
        assert_eq!([ask(0, true), ask(49, true)], [Ok(0), Ok(0)]);
        assert!(ask(50, true).is_ok());
        assert_eq!([ask(51, true), ask(100, false), ask(149, false)], [Ok(50), Ok(50), Ok(50)]);
        assert_eq!([ask(150, true), ask(151, true)], [Err("down".to_owned()), Ok(151)]);
    }

    #[test]
    fn nobody_waits_for_an_early_renewal() {
        let entry = Entry::new();
        let ask =
            |second: Micros| get(&entry, At(second), move |_: Option<Micros>| Ok(issued_at(second))).unwrap().value;
        assert_eq!(ask(0), 0);

        let (answer, answered) = bounded(1);
        let silent = move |_: Option<Micros>| Ok(issued_at(answered.recv().unwrap()));
        assert_eq!(get(&entry, At(50), silent).unwrap().value, 0);
        assert_eq!([ask(51), ask(99)], [0, 0]);
        answer.send(98).unwrap();
        await_renewal(&entry);
        assert_eq!(ask(99), 98);
    }
}
