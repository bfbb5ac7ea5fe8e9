//! Chooses the seeds of a test and the number of its repetitions.

use std::cell::Cell;
use std::time::{Duration, Instant};
use std::{env, thread};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Outside a soak, a property is checked with one in so many of its seeds.
const SAMPLING: u64 = 6;

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not '{text}'")))
}

/// True if tests run at their full depth.
pub fn is_soak() -> bool {
    number("HIGHWATER_SOAK").is_some_and(|soak| soak > 0) || number("HIGHWATER_RUNS").is_some()
}

/// Chooses a size or a number of repetitions: `usual` in `make ci`, and `soak` in `make soak`.
pub fn depth<T>(usual: T, soak: T) -> T {
    if is_soak() { soak } else { usual }
}

/// The variants in which case number `case` runs. A soak runs all of them; otherwise the cases take turns.
pub fn rotate<T>(case: usize, variants: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut variants = Vec::from_iter(variants);
    if is_soak() { variants } else { vec![variants.swap_remove(case % variants.len())] }
}

/// Draws the next seed of the calling test, and prints it.
pub fn seed() -> u64 {
    let seed = number("HIGHWATER_SEED").unwrap_or_else(|| if is_soak() { rand::random() } else { fixed_seed() });
    println!("{}HIGHWATER_SEED={seed}", depth("", "HIGHWATER_SOAK=1 "));
    seed
}

/// The seeds of a property that a soak checks `runs` times. Each is printed when it is drawn, so the last one printed has failed.
pub fn seeds(runs: usize) -> impl Iterator<Item = u64> {
    let runs = runs as u64;
    let count = match number("HIGHWATER_SEED") {
        Some(_) => 1,
        None => number("HIGHWATER_RUNS").unwrap_or(depth(runs.div_ceil(SAMPLING), runs)),
    };
    let limit = number("HIGHWATER_SECONDS").map_or(Duration::MAX, Duration::from_secs);
    rounds(count, runs, limit).map(|_| seed())
}

/// Counts `count` rounds, or fewer if they take longer than `limit`. The first `required` ones have no limit, because a test may
/// assert that its seeds have covered every case.
fn rounds(count: u64, required: u64, limit: Duration) -> impl Iterator<Item = u64> {
    let start = Instant::now();
    (0..count).take_while(move |&round| round < required || start.elapsed() < limit)
}

/// Derives a seed from the test's name, which is its thread's. With one constant, all tests that share a generator would get the same input.
fn fixed_seed() -> u64 {
    thread_local!(static DRAWN: Cell<u64> = const { Cell::new(0) });
    let thread = thread::current();
    let test = thread.name().and_then(|path| path.rsplit("::").next()).unwrap_or_default();
    xxh3_64_with_seed(test.as_bytes(), DRAWN.replace(DRAWN.get() + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixed_seeds_of(test: &str) -> [u64; 2] {
        thread::Builder::new().name(test.into()).spawn(|| [fixed_seed(), fixed_seed()]).unwrap().join().unwrap()
    }

    #[test]
    fn a_time_limit_ends_only_the_rounds_that_are_not_required() {
        assert_eq!(rounds(200, 3, Duration::MAX).count(), 200);
        assert_eq!(rounds(200, 3, Duration::ZERO).count(), 3);
        assert_eq!(rounds(1, 3, Duration::ZERO).count(), 1);
    }

    #[test]
    fn a_test_has_seeds_of_its_own_and_keeps_them_when_it_moves() {
        let seeds = fixed_seeds_of("joins::inner");
        assert_ne!(seeds[0], seeds[1]);
        assert_eq!(seeds, fixed_seeds_of("queries::inner"));
        assert_ne!(seeds, fixed_seeds_of("joins::outer"));
    }
}
