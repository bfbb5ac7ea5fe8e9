//! Sends several blocking requests at a time, each from a thread of its own.

use highwater_core::error::Result;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

/// Calls `request` for all `items`, at most `limit` at a time, and returns the results in their order. No call begins after one has failed.
pub(crate) fn map_concurrently<T: Sync, R: Send>(
    items: &[T],
    limit: usize,
    request: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut results = Vec::new();
        loop {
            let number = next.fetch_add(1, Relaxed);
            let Some(item) = items.get(number) else { return results };
            results.push((number, request(item).inspect_err(|_| next.store(items.len(), Relaxed))));
        }
    };
    let mut results = thread::scope(|scope| {
        let name = || thread::current().name().unwrap_or("request").to_owned();
        // the caller works, too, so a thread that cannot start only costs time
        let start = |_| thread::Builder::new().name(name()).spawn_scoped(scope, work).ok();
        let threads: Vec<_> = (1..limit.min(items.len())).filter_map(start).collect();
        let mut results = work();
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        results
    });
    results.sort_unstable_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Cuts `items` into consecutive chunks whose sizes add up to at most `bytes_max`. A larger item is a chunk by itself.
pub fn chunks_within<T>(mut items: &[T], bytes_max: u64, size: impl Fn(&T) -> u64) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0_u64;
        let fitting = items.iter().take_while(|item| {
            bytes = bytes.saturating_add(size(item));
            bytes <= bytes_max
        });
        let (chunk, rest) = items.split_at_checked(fitting.count().max(1))?;
        items = rest;
        Some(chunk)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_core::error::Error;
    use std::sync::Barrier;

    #[test]
    fn requests_overlap_and_results_keep_their_order() {
        let items = Vec::from_iter(0..12);
        let together = Barrier::new(4);
        let results = map_concurrently(&items, 4, |item| {
            together.wait();
            Ok(*item)
        });
        assert_eq!(results.unwrap(), items);
        assert!(
            map_concurrently(&items, 4, |item| if *item == 7 { Err(Error::internal("7")) } else { Ok(()) }).is_err()
        );
    }

    #[test]
    fn only_a_single_item_exceeds_the_size_of_a_chunk() {
        let chunks = chunks_within(&[4_u64, 6, 1, 20, 3], 10, |size| *size).map(<[u64]>::to_vec);
        assert_eq!(Vec::from_iter(chunks), [vec![4, 6], vec![1], vec![20], vec![3]]);
    }
}
