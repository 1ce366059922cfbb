//! During an update, puts the new release into a binary file that several nodes share, before that
//! release first starts on the live data.
//!
//! Several nodes on one machine may have been started from the same binary, the *shared file*. So that the
//! nodes can be updated one at a time, each node *moves*: its process manager is set to start a private
//! copy of the binary. But the operator's PM2 configuration still names the shared file, and a start by
//! hand may use it. A new release may rewrite the data as soon as it starts, and an older binary could
//! damage that data. The shared file is therefore replaced before the release starts.
//!
//! The parent module's periodic *pass* (`run_pass`) moves this node and replaces the file as needed. An
//! update cannot wait for the next pass, so it takes two steps of its own:
//!
//! - `prepare_shared_file` runs while the node still serves. It waits until every node has moved, because a
//!   reboot would otherwise start the new release on the other nodes too. It then writes the release beside
//!   the shared file.
//! - `upgrade_shared_file` runs just before the start, and runs a pass that renames the new file into place.
//!
//! If either step fails, the database is started anyway.

use std::path::Path;
use std::time::Duration;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::shared_binary::Decision;
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, Preparation, SharedFile, State};
use crate::executor::Executor;
use crate::helper::Job;
use crate::shared_binary::replace::{Part, Replacement, temporary_path};

/// How long `prepare_shared_file` waits for the other nodes to move and for the release to be written.
const PREPARE_WAIT: Duration = Duration::from_secs(15);
/// How long a start waits for the replacement, which is normally only a rename.
const REPLACE_WAIT: Duration = Duration::from_secs(10);

impl Executor {
    /// Writes the update's target binary beside the shared file, once the other nodes have moved.
    pub(in crate::executor) async fn prepare_shared_file(&self) {
        let Some(shared_file) = &self.shared_file else {
            return;
        };
        let prepare = async {
            while self.try_prepare(shared_file).await == Some(Decision::AwaitMoves) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(PREPARE_WAIT, Box::pin(prepare)).await.is_err() {
            tracing::warn!("the shared binary is not ready for its replacement");
        }
    }

    /// Decides what would happen to the shared file if the update started its target now. If the file would
    /// be replaced, writes the target beside it. Also moves this node, if necessary.
    ///
    /// Returns the decision. Returns `None` if this start does not require a replacement (as in a
    /// downgrade), or if the nodes' state cannot be read.
    async fn try_prepare(&self, shared_file: &SharedFile) -> Option<Decision> {
        let state = &mut *shared_file.state.lock().await;
        let latest = self.latest.borrow().clone();
        let node = &latest.ledger.as_ref()?.node;
        let target = latest.target()?;
        // `state.own` is this node's report to the other daemons. `expect_start` records a start in a
        // report. This start has not happened yet, so only clones of the report may record it.
        let needs_replacement = state.own.clone().expect_start(target);
        if !needs_replacement {
            return None;
        }
        // Move this node to its private copy, if it has not moved yet.
        self.run_pass(shared_file, state).await.ok()?;
        // The survey holds a clone of each node's report. There is none if the shared file is unreadable.
        let Ok(Some(mut survey)) = self.survey(shared_file, state, node, &latest).await else {
            return None;
        };
        let (_, own_report) = survey.sharers.iter_mut().find(|(name, _)| name == node)?;
        own_report.as_mut()?.expect_start(target);
        let decision = self.decide_shared(&survey);
        let was_tried = state
            .preparation
            .as_ref()
            .is_some_and(|it| it.digest == target.digest);
        if decision == Decision::Replace(target.clone()) && !was_tried {
            let prepared = self
                .replace_shared(&shared_file.path, &survey, target.digest, Part::Prepare)
                .await;
            // An error is ignored here. `upgrade_shared_file` then tries to write the file again, and reports
            // the error if that attempt fails too.
            state.preparation = Some(Preparation {
                digest: target.digest,
                file: prepared.ok().flatten(),
            });
        }
        Some(decision)
    }

    /// Records that this node is about to run the binary `digest`, and replaces the shared file if it is
    /// older than that binary. Runs before anything can start that binary on the live data.
    pub(in crate::executor) async fn upgrade_shared_file(&self, digest: Digest) {
        let planned = self.latest.borrow().target().cloned();
        let version = match planned {
            Some(target) if target.digest == digest => Some(target.version),
            _ => self.link.version_of(digest),
        };
        let (Some(shared_file), Some(version)) = (&self.shared_file, version) else {
            return;
        };
        let target = Binary { version, digest };
        let replace = async {
            let state = &mut *shared_file.state.lock().await;
            // A daemon's first pass loads this node's history of binaries from disk. If no pass has run
            // yet, run one now. Loading the history later would overwrite what `expect_start` records.
            if state.stored_history.is_none() {
                self.run_pass(shared_file, state).await?;
            }
            // Forget an earlier failure, because the pass would otherwise wait for its retry delay.
            state.failure = None;
            let needs_replacement = state.own.expect_start(&target);
            if !needs_replacement {
                return Ok(false);
            }
            self.run_pass(shared_file, state).await
        };
        // A pass returns whether another pass is worthwhile, which a start does not wait for.
        let result = timeout(REPLACE_WAIT, Box::pin(replace)).await;
        if !matches!(result, Ok(Ok(_))) {
            tracing::warn!(
                ?result,
                "starting the database before the shared binary is replaced"
            );
        }
    }

    /// Deletes the release that `prepare_shared_file` wrote beside the shared file at `path`. A pass calls this
    /// if no replacement is due, for example because the update was cancelled. The first call also deletes
    /// such a file that was left before the daemon restarted. `file` is the shared file's digest.
    pub(super) async fn discard_prepared(&self, path: &Path, state: &mut State, file: Digest) {
        let may_exist = state.preparation.take().is_some() || !state.has_checked_leftover;
        state.has_checked_leftover = true;
        if may_exist && temporary_path(path).exists() {
            // `Discard` copies nothing, so the source and the digests are placeholders.
            let job = Replacement {
                path: path.into(),
                current: file,
                source: path.into(),
                target: file,
                part: Part::Discard,
            };
            if let Err(why) = self.run_job::<()>(Job::from(job)).await {
                tracing::warn!(%why, "cannot delete the unused file beside the shared binary");
            }
        }
    }
}
