//! Runs blocking work on several threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::{panic, thread};

/// Applies `work` to each item, and returns the results in any order. After an error, it starts no
/// further item. The caller's thread is one of the `threads`, and does all the work if no other can start.
pub fn try_map<T: Sync, R: Send, E: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<R, E> + Sync,
) -> Result<Vec<R>, E> {
    let next = AtomicUsize::new(0);
    let worker = || -> Result<Vec<R>, E> {
        let taken = std::iter::from_fn(|| items.get(next.fetch_add(1, Ordering::Relaxed)));
        let results: Result<Vec<R>, E> = taken.map(&work).collect();
        results.inspect_err(|_| next.store(items.len(), Ordering::Relaxed))
    };
    thread::scope(|scope| {
        let others: Vec<_> = (1..threads.min(items.len()))
            .filter_map(|_| thread::Builder::new().spawn_scoped(scope, worker).ok())
            .collect();
        let mut results = worker()?;
        for other in others {
            results.extend(other.join().unwrap_or_else(|it| panic::resume_unwind(it))?);
        }
        Ok(results)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn every_item_is_mapped_once() {
        let items = Vec::from_iter(0..100);
        let mut results = try_map(&items, 4, |it| Ok::<_, ()>(*it)).unwrap();
        results.sort_unstable();
        assert_eq!(results, items);
    }

    #[test]
    fn error_on_another_thread_is_returned() {
        let caller = thread::current().id();
        let both_started = Barrier::new(2);
        let result = try_map(&[(); 2], 2, |()| {
            both_started.wait();
            (thread::current().id() == caller)
                .then_some(())
                .ok_or("full")
        });
        assert_eq!(result, Err("full"));
    }
}
