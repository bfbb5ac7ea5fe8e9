//! Runs independent jobs on several threads: requests that wait for a store, and the work of a commit.

use highwater_core::error::{Error, Result};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The results of `job` for each of `items`, in their order, from up to so many `threads` called `name`. No job begins after one has failed.
pub(crate) fn map_on_threads<I: Sync, T: Send>(
    name: &str,
    threads: usize,
    items: &[I],
    job: impl Fn(&I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let threads = threads.min(items.len());
    if threads <= 1 {
        return items.iter().map(job).collect();
    }

    // Each thread begins with the item of its own number, and then takes the next one that is left.
    let next = AtomicUsize::new(threads);
    let work = |mut number: usize| {
        let mut results = Vec::new();
        while let Some(item) = items.get(number) {
            results.push((number, job(item).inspect_err(|_| next.store(items.len(), Relaxed))?));
            number = next.fetch_add(1, Relaxed);
        }
        Ok::<_, Error>(results)
    };
    std::thread::scope(|scope| {
        let start = |first| std::thread::Builder::new().name(name.into()).spawn_scoped(scope, move || work(first));
        let mut results = Vec::new();
        let mut failure = None;
        for thread in Vec::from_iter((0..threads).map(start)) {
            let joined =
                thread.map_err(|error| Error::unavailable(format!("cannot start a thread: {error}"))).and_then(
                    |thread| thread.join().map_err(|_| Error::internal(format!("thread \"{name}\" panicked")))?,
                );
            match joined {
                Ok(more) => results.extend(more),
                Err(error) => _ = failure.get_or_insert(error),
            }
        }
        results.sort_unstable_by_key(|(number, _)| *number);
        failure.map_or_else(|| Ok(results.into_iter().map(|(_, result)| result).collect()), Err)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;

    #[test]
    fn jobs_overlap_and_results_keep_their_order() {
        let items = Vec::from_iter(0..12);
        let together = Barrier::new(4);
        let meet = |item: &i32| {
            together.wait();
            Ok(*item)
        };
        assert_eq!(map_on_threads("test", 4, &items, meet).unwrap(), items);
        let fail = |item: &i32| if *item == 7 { Err(Error::internal("7")) } else { Ok(()) };
        assert!(map_on_threads("test", 4, &items, fail).is_err());
    }
}
