//! Runs bulk work, such as staging a release, at low priority so that it does not delay the database.
//!
//! On Linux the nice value belongs to a thread, and its new threads and processes inherit it. An
//! unprivileged thread cannot raise its priority again. Each piece of low-priority work therefore
//! gets a thread of its own, and Tokio's threads, which also start the database, are never lowered.
//!
//! The kernel derives a thread's I/O priority from its nice value, but most I/O schedulers ignore
//! it. `ThrottledWriter` therefore also paces the writes of a low-priority thread.

use std::sync::OnceLock;
use std::{panic, thread};

use rustix::process::{getpriority_process, setpriority_process};

use super::blocking;

/// Gives a thread a third of the normal CPU weight, so that it still meets its deadline on a
/// saturated host.
const NICE_INCREMENT: i32 = 5;

/// The nice value of this process before any thread was lowered.
static NORMAL_NICE: OnceLock<i32> = OnceLock::new();

tokio::task_local! {
    static IS_BACKGROUND: bool;
}

/// Permanently lowers the CPU and I/O priority of the calling thread, and of the threads and
/// processes that it starts later. A second call has no further effect, and a failure is ignored.
pub fn lower_priority() {
    let lowered = getpriority_process(None).and_then(|current| {
        let low = *NORMAL_NICE.get_or_init(|| current) + NICE_INCREMENT;
        setpriority_process(None, low.max(current))
    });
    if let Err(error) = lowered {
        tracing::debug!(%error, "failed to lower the priority of background work");
    }
}

/// Whether `lower_priority` has lowered this thread, or the thread that started it.
pub fn has_low_priority() -> bool {
    NORMAL_NICE
        .get()
        .is_some_and(|normal| getpriority_process(None).is_ok_and(|nice| nice > *normal))
}

/// Sets whether `work` is a background task, whose calls to `run_blocking` have low priority. A task
/// that it spawns does not inherit the setting.
pub fn scope<F: Future>(is_background: bool, work: F) -> impl Future<Output = F::Output> {
    IS_BACKGROUND.scope(is_background, work)
}

/// Whether the caller is a background task. Never true in replay tests, which are single-threaded.
pub fn is_background_task() -> bool {
    !cfg!(feature = "replay") && IS_BACKGROUND.try_with(|value| *value).unwrap_or(false)
}

/// Like `blocking::run_blocking`, but at low priority if the caller is a background task.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    blocking::run_blocking(with_task_priority(work)).await
}

/// Wraps blocking work so that it has the priority of the current task, whichever thread calls it.
pub fn with_task_priority<T: Send>(work: impl FnOnce() -> T + Send) -> impl FnOnce() -> T + Send {
    let is_background = is_background_task();
    move || {
        if is_background {
            run_lowered(work)
        } else {
            work()
        }
    }
}

/// Runs `work` on a new low-priority thread and waits for it. If no thread can be started, runs it
/// on this one at normal priority.
fn run_lowered<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let mut work = Some(work);
    let mut run_once = || work.take().map(|work| work());
    let result = thread::scope(|threads| {
        let builder = thread::Builder::new().name("background".to_owned());
        let spawned = builder.spawn_scoped(threads, || {
            lower_priority();
            run_once()
        });
        spawned
            .ok()?
            .join()
            .unwrap_or_else(|payload| panic::resume_unwind(payload))
    });
    // `result` is `None` only if no thread started, and `work` has then not been taken.
    result
        .or_else(run_once)
        .expect("one of the two threads ran the work")
}

#[cfg(all(test, not(feature = "replay")))]
mod tests {
    use super::*;

    const NICE_MAX: i32 = 19;

    fn nice() -> i32 {
        getpriority_process(None).unwrap()
    }

    fn low_nice() -> i32 {
        (nice() + NICE_INCREMENT).min(NICE_MAX)
    }

    #[test]
    fn background_task_does_not_lower_the_pool_thread() {
        let (normal, low) = (nice(), low_nice());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        runtime.block_on(async {
            assert_eq!(scope(true, run_blocking(nice)).await, low);
            assert_eq!(scope(false, run_blocking(nice)).await, normal);
            assert_eq!(run_blocking(nice).await, normal);
            assert!(!run_blocking(has_low_priority).await);
        });
        assert_eq!(nice(), normal);
    }

    #[test]
    fn low_priority_is_inherited_and_not_cumulative() {
        let inherited = run_lowered(|| {
            lower_priority();
            thread::spawn(|| (nice(), has_low_priority()))
                .join()
                .unwrap()
        });
        assert_eq!(inherited, (low_nice(), nice() < NICE_MAX));
    }

    #[test]
    #[should_panic(expected = "the work failed")]
    fn panic_reaches_the_caller() {
        run_lowered::<()>(|| panic!("the work failed"));
    }
}
