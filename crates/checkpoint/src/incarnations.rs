//! The identity that a pipeline gets with each new store. Its markers carry it, and it tells which of two stores is the later one.
//!
//! It has 16 hex digits: 5 random ones, and the milliseconds since 1970. Before 0.6.0 all were random, so those name a time that is almost
//! never in the life of a pipeline.

use crate::store::nonce;
use highwater_core::error::Result;
use highwater_core::time::Micros;

const RANDOM_DIGITS: usize = 5;

/// A new incarnation that begins at `time`. It is all random if that is not known.
pub(crate) fn create(time: Option<Micros>) -> Result<String> {
    let random = nonce()?;
    Ok(time.map_or(random.clone(), |time| format!("{random:.RANDOM_DIGITS$}{:011x}", time.max(0) / 1000)))
}

/// The time at which `incarnation` has begun.
pub fn start_of(incarnation: &str) -> Option<Micros> {
    Micros::from_str_radix(incarnation.get(RANDOM_DIGITS..)?, 16).ok()?.checked_mul(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incarnation_keeps_its_length_and_has_its_time() {
        let incarnation = create(Some(1_799_530_000_123_456)).unwrap();
        assert_eq!((incarnation.len(), start_of(&incarnation)), (16, Some(1_799_530_000_123_000)));
    }
}
