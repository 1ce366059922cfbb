//! Tests cancellation safety by dropping the future of an update or rollback after each poll in
//! turn. Work in progress may or may not finish. The old or the new binary must be installed, and a
//! second run must complete the operation.
//!
//! `HostFiles` runs the daemon's file operations on one host, without a cluster.

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use aegis_updates_testbed::support::origin::{Mode, Origin};
use aegis_updates_testbed::tally::Tally;
use tokio::runtime::Runtime;

use crate::host_files::{Baseline, HostFiles, Operation, release};

/// More polls than one update needs.
const POLLS_MAX: usize = 2_000;

/// Polls the inner future a limited number of times and then drops it.
struct PollLimit<F> {
    inner: Pin<Box<F>>,
    polls_left: usize,
}

impl<F: Future> Future for PollLimit<F> {
    /// `None` if the poll limit was reached.
    type Output = Option<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if self.polls_left == 0 {
            return Poll::Ready(None);
        }
        self.polls_left -= 1;
        match self.inner.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            // Give up now instead of at the next wakeup, so that the drop happens while work is in
            // progress.
            Poll::Pending if self.polls_left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }
}

#[test]
fn update_is_atomic_when_dropped_at_any_await() {
    sweep("awaits-update", Operation::Update);
}

#[test]
fn rollback_is_atomic_when_dropped_at_any_await() {
    sweep("awaits-rollback", Operation::RollBack);
}

/// Drops the operation after one poll, then after two, and so on, until it finishes before the
/// drop.
fn sweep(suite: &'static str, operation: Operation) {
    let mut tally = Tally::new(suite);
    // The release server (the origin) gets its own runtime, which outlives the runtimes that are
    // dropped.
    let origin_runtime = Runtime::new().unwrap();
    let origin = origin_runtime.block_on(Origin::start());
    let url = origin.serve("release", release("new"), Mode::Normal);
    for polls in 1..POLLS_MAX {
        match run_case(operation, &url, polls) {
            Ok(None) => {
                assert!(polls > 3, "the operation finished after only {polls} polls");
                return tally.finish();
            }
            Ok(Some(installed_after_drop)) => {
                tally.record("drop", Ok(installed_after_drop.to_owned()))
            }
            Err(error) => tally.record("drop", Err(format!("after {polls} polls: {error}"))),
        }
    }
    panic!("the operation did not finish within {POLLS_MAX} polls");
}

/// Returns which binary was installed after the drop, or `None` if the operation finished first.
fn run_case(operation: Operation, url: &str, polls: usize) -> Result<Option<&'static str>, String> {
    let root = tempfile::tempdir().unwrap();
    let host_files = HostFiles::create(root.path());
    let baseline = Baseline::capture(&host_files);
    if operation == Operation::RollBack {
        Runtime::new()
            .unwrap()
            .block_on(host_files.run(Operation::Update, url))?;
    }
    let outcome = {
        let runtime = Runtime::new().unwrap();
        // Dropping a runtime waits for its blocking tasks, as a daemon's shutdown does.
        runtime.block_on(PollLimit {
            inner: Box::pin(host_files.run(operation, url)),
            polls_left: polls,
        })
    };
    if let Some(result) = outcome {
        result?;
        return Ok(None);
    }
    let installed_after_drop = host_files.check_installed(&baseline)?;
    recover(root.path(), operation, url)?;
    let expected = match operation {
        Operation::Update => "new",
        Operation::RollBack => "old",
    };
    let installed_after_recovery = host_files.check_installed(&baseline)?;
    if installed_after_recovery != expected {
        return Err(format!(
            "the {installed_after_recovery} binary is installed after the second run"
        ));
    }
    host_files.check_no_leftovers()?;
    Ok(Some(installed_after_drop))
}

fn recover(root: &Path, operation: Operation, url: &str) -> Result<(), String> {
    let runtime = Runtime::new().unwrap();
    runtime.block_on(HostFiles::open(root).run(operation, url))
}
