//! Tests cancellation safety by dropping the future of an update or rollback after each poll in
//! turn. Work in progress may or may not finish. The old or the new binary must be installed, and a
//! second run must complete the operation.

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use aegis_updates_testbed::support::origin::{Mode, Origin};
use tokio::runtime::Runtime;

use crate::job::{Act, Job, Laid, release};
use crate::tally::Tally;

/// More polls than one update needs.
const POLLS_MAX: usize = 2_000;

/// Polls the inner future a limited number of times and then drops it.
struct Limited<F> {
    inner: Pin<Box<F>>,
    left: usize,
}

impl<F: Future> Future for Limited<F> {
    /// `None` if the poll limit was reached.
    type Output = Option<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        self.left -= 1;
        match self.inner.as_mut().poll(context) {
            Poll::Ready(done) => Poll::Ready(Some(done)),
            // Give up now instead of at the next wakeup, so that the drop happens while work is in
            // progress.
            Poll::Pending if self.left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }
}

#[test]
fn an_update_dropped_at_any_await_leaves_old_or_new() {
    sweep("awaits-update", Act::Update);
}

#[test]
fn a_rollback_dropped_at_any_await_leaves_old_or_new() {
    sweep("awaits-rollback", Act::RollBack);
}

fn sweep(net: &'static str, act: Act) {
    let mut tally = Tally::new(net);
    // The origin gets its own runtime, which outlives the runtimes that are dropped.
    let beside = Runtime::new().unwrap();
    let origin = beside.block_on(Origin::start());
    let url = origin.offer("release", release("new"), Mode::Honest);
    for polls in 1..POLLS_MAX {
        match play(act, &url, polls) {
            Ok(None) => {
                assert!(polls > 3, "it was dropped only {polls} times");
                return tally.end();
            }
            Ok(Some(left)) => tally.ran("drop", Ok(left.to_owned())),
            Err(why) => tally.ran("drop", Err(format!("after {polls} polls: {why}"))),
        }
    }
    panic!("no end within {POLLS_MAX} polls");
}

/// Returns which binary was installed after the drop, or `None` if the operation finished first.
fn play(act: Act, url: &str, polls: usize) -> Result<Option<&'static str>, String> {
    let root = tempfile::tempdir().unwrap();
    let job = Job::lay(root.path());
    let laid = Laid::of(&job);
    if act == Act::RollBack {
        Runtime::new()
            .unwrap()
            .block_on(job.run(Act::Update, url))?;
    }
    let ended = {
        let runtime = Runtime::new().unwrap();
        // Dropping a runtime waits for its blocking tasks, as a daemon's shutdown does.
        runtime.block_on(Limited {
            inner: Box::pin(job.run(act, url)),
            left: polls,
        })
    };
    if let Some(done) = ended {
        done?;
        return Ok(None);
    }
    let left = job.look(&laid)?;
    recover(root.path(), act, url)?;
    let wanted = match act {
        Act::Update => "new",
        Act::RollBack => "old",
    };
    let after = job.look(&laid)?;
    if after != wanted {
        return Err(format!("recovery left {after}"));
    }
    job.is_tidy()?;
    Ok(Some(left))
}

fn recover(root: &Path, act: Act, url: &str) -> Result<(), String> {
    let runtime = Runtime::new().unwrap();
    runtime.block_on(Job::at(root).run(act, url))
}
