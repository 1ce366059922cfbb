//! Manages the *shared file*, a binary from which several nodes of this host were started. The file must
//! hold the highest version that any of those nodes runs.
//!
//! So that the nodes can be updated one at a time, plans replace only a node's *private copy* of the
//! binary. To *move* a node is to configure its process manager to start that copy. But the operator's unit
//! or PM2 ecosystem file still names the shared file, so a start by hand may still run the shared file.
//! Such a start must never put an older binary on newer data.
//!
//! The shared file therefore *follows* the nodes: the daemons replace it when the nodes change their
//! version. They wait until all nodes have moved, because a node that still started from the file would be
//! upgraded by its next reboot.
//!
//! Every second, each daemon runs one *pass* (`run_pass`):
//!
//! 1. It exchanges reports with the other daemons that use the file (`survey`).
//! 2. If an operator has upgraded the database by hand, it overwrites the private copy with the running
//!    binary (`private_copy`).
//! 3. The pure function `decide` determines whether the file must change.
//! 4. If the file must change, the daemon moves its own node. One daemon, normally that of the first node
//!    with the highest version, is *responsible* and also replaces the file.
//! 5. It publishes any problem for `status` (`diagnosis`).
//!
//! An update does not wait for the next pass. The module `first_start` has the file replaced just before
//! the new release first starts.

mod diagnosis;
mod first_start;
mod private_copy;
mod survey;

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_managers::{Relocation, ServiceNeeds};
use aegis_updates_host_os::run_blocking;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::fleet::problem::HostProblem;
use aegis_updates_node::shared_binary::{Decision, History, Sharer, decide};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

use self::survey::Survey;
use super::Executor;
use super::latest::Latest;
use crate::helper::Job;
use crate::shared_binary::Neighbors;
use crate::shared_binary::problem::{Cause, Problem};
use crate::shared_binary::replace::{Part, Prepared, Replacement};

/// How long a failed move or replacement is reported before it is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The pause between two passes while an update waits for their result.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The executor's state for the shared file. A node whose binary is not shared has none.
pub(super) struct SharedFile {
    /// The shared file.
    path: PathBuf,
    /// The exchange of reports with the other daemons on this host.
    neighbors: Neighbors,
    /// Held for a whole pass.
    state: Mutex<State>,
    problem: watch::Sender<Option<Problem>>,
    /// The last pass found that no node that uses the file belongs to a cluster with an active plan.
    is_between_plans: watch::Sender<bool>,
}

/// What one pass leaves for the next.
#[derive(Default)]
struct State {
    /// This node's report to the other daemons.
    own: Sharer,
    /// The value of `own.history` that was last written to disk, or `None` until it has been read.
    stored_history: Option<History>,
    /// When and why the last move or replacement failed.
    failure: Option<(Instant, Cause)>,
    preparation: Option<Preparation>,
    /// This daemon has checked whether an earlier daemon process left a prepared file behind.
    has_checked_leftover: bool,
}

/// An attempt of `first_start` to write the binary `digest` beside the shared file.
struct Preparation {
    digest: Digest,
    /// The file that is ready to be renamed over the shared file. `None` if none was written.
    file: Option<Prepared>,
}

/// What one pass has found and decided.
struct Pass<'a> {
    node: &'a NodeName,
    /// The node's most recent ledger and health probe.
    latest: &'a Latest,
    survey: Survey,
    decision: Decision,
    /// The file will change soon, so no node may keep starting from it.
    must_move: bool,
    /// This daemon replaces the file, or reports the obstacle that prevents the replacement.
    is_responsible: bool,
}

impl SharedFile {
    /// Returns the problem that the last pass found, for `status`.
    pub(crate) fn problem(&self) -> Option<HostProblem> {
        self.problem.borrow().as_ref().map(|problem| HostProblem {
            kind: problem.kind(),
            text: problem.describe(&self.path),
        })
    }

    pub(crate) fn is_between_plans(&self) -> bool {
        *self.is_between_plans.borrow()
    }
}

impl Executor {
    /// Enables the passes if this node's binary is shared. `neighbors` finds the other daemons that use it.
    pub fn with_neighbors(self, neighbors: Neighbors) -> Self {
        let shared_file = self.paths.install.shared().map(|path| SharedFile {
            path: path.into(),
            neighbors,
            state: Mutex::default(),
            problem: watch::Sender::default(),
            is_between_plans: watch::Sender::default(),
        });
        Self {
            shared_file,
            ..self
        }
    }

    /// If the file is due to change, runs passes until it has changed or something has failed.
    pub(super) async fn await_shared_file(&self) {
        while self.sync_shared_file().await == Ok(true) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs one pass. Returns true if the file was due to change and nothing has failed, so that
    /// another pass is worthwhile.
    pub(super) async fn sync_shared_file(&self) -> Result<bool, DataError> {
        let Some(shared_file) = &self.shared_file else {
            return Ok(false);
        };
        self.run_pass(shared_file, &mut *shared_file.state.lock().await)
            .await
    }

    /// Runs the five steps that the module's header lists. Returns whether another pass is worthwhile.
    async fn run_pass(
        &self,
        shared_file: &SharedFile,
        state: &mut State,
    ) -> Result<bool, DataError> {
        let latest = self.latest.borrow().clone();
        let Some(node) = latest.ledger.as_ref().map(|ledger| &ledger.node) else {
            return Ok(false);
        };
        let Some(survey) = self.survey(shared_file, state, node, &latest).await? else {
            // The shared file is missing. Nothing can be started from it, so there is no problem to
            // report.
            shared_file.problem.send_replace(None);
            shared_file.is_between_plans.send_replace(false);
            return Ok(false);
        };
        shared_file
            .is_between_plans
            .send_replace(!survey.has_plan());
        // A failed refresh must not hold up the shared file, so its error is returned last.
        let refreshed = self.refresh_copy(&state.own.history).await;

        let decision = self.decide_shared(&survey);
        let file_must_change = matches!(decision, Decision::AwaitMoves | Decision::Replace(_));
        let pass = Pass {
            node,
            latest: &latest,
            // All nodes move as soon as any node is being updated to a binary that the file does not hold.
            // That update will soon need the file replaced, and then does not have to wait for the moves.
            must_move: file_must_change || survey.targets().any(|target| target != survey.file),
            is_responsible: survey.is_responsible(node, &state.own),
            survey,
            decision,
        };
        // Forget a failure that no longer matters, or whose retry is due.
        state
            .failure
            .take_if(|(at, _)| !pass.must_move || at.elapsed() >= RETRY_DELAY);
        if state.failure.is_none() {
            self.move_and_replace(shared_file, state, &pass).await?;
        }

        let file_problem = self.find_problem(state, &pass).await;
        let copy_problem = refreshed.clone().ok().flatten();
        shared_file
            .problem
            .send_replace(copy_problem.or(file_problem));
        // No replacement is coming, so a prepared file has no use.
        if !pass.must_move {
            self.discard_prepared(&shared_file.path, state, pass.survey.file)
                .await;
        }
        refreshed?;
        Ok(file_must_change && state.failure.is_none())
    }

    /// Decides whether the file must change. `decide` never puts a quarantined release into the file.
    fn decide_shared(&self, survey: &Survey) -> Decision {
        decide(survey.file, &survey.sharers, |it| {
            self.link.is_quarantined(it)
        })
    }

    /// Moves this node if `pass.must_move`, and then replaces the file if that is due and this daemon is
    /// responsible. A failed move or replacement is stored in `state.failure`. Only a failed survey is
    /// returned as an error.
    async fn move_and_replace(
        &self,
        shared_file: &SharedFile,
        state: &mut State,
        pass: &Pass<'_>,
    ) -> Result<(), DataError> {
        let had_moved = state.own.has_moved;
        // If the node has moved and is being updated, do not verify the move again. The update verifies it,
        // and a second query of the process manager would slow the update down.
        let is_left_to_update = had_moved && state.own.updating_to.is_some();
        let mut result = Ok(());
        if pass.must_move && !is_left_to_update {
            result = self
                .move_to_private_copy(pass.latest, pass.survey.has_plan())
                .await;
        }
        state.own.has_moved = pass.must_move && result.is_ok();
        if state.own.has_moved && !had_moved {
            // Publish the move at once, because another node's update may be waiting for it.
            self.survey(shared_file, state, pass.node, pass.latest)
                .await?;
        }
        if let Decision::Replace(binary) = &pass.decision
            && pass.is_responsible
            && result.is_ok()
        {
            // Reuse the file that `first_start` has written in advance, if it holds the same binary.
            let prepared = match state.preparation.take() {
                Some(preparation) if preparation.digest == binary.digest => preparation.file,
                _ => None,
            };
            let part = Part::Commit(prepared);
            let replaced =
                self.replace_shared(&shared_file.path, &pass.survey, binary.digest, part);
            result = replaced.await.map(drop);
        }
        state.failure = result.err().map(|cause| (Instant::now(), cause));
        Ok(())
    }

    /// Asks the process manager which file it would start, and what a move would have to change.
    async fn query_service(&self) -> Result<ServiceNeeds, DataError> {
        let needs = self.process.service_needs().await;
        needs.map_err(|error| DataError::failed(error.to_string()))
    }

    /// Makes the process manager's saved configuration name the private copy, if that is needed.
    async fn move_to_private_copy(&self, latest: &Latest, has_plan: bool) -> Result<(), Cause> {
        let _lock = self.service_lock.lock().await;
        let needs = self.query_service().await.map_err(Cause::NotMoved)?;
        let Some(change) = self.unsaved_move(&needs).await else {
            return Ok(());
        };
        // Outside an update, the move must not change which binary starts. The private copy must
        // equal the running binary or, for a stopped node, the shared file.
        let (install, digests) = (self.paths.install.clone(), self.digests.clone());
        let expected = match latest.running_digest() {
            Some(running) => Some(running),
            None => run_blocking(move || digests.hash_path(install.shared()?).ok()).await,
        };
        if latest.updating_to().is_none() && expected != self.installed().await.ok().flatten() {
            return Err(Cause::StaleCopy);
        }
        // After a crash, PM2 restarts the path that it has in memory. After a reboot, it starts the path in
        // its saved list, which is what a move edits. Outside a plan, a crash and a reboot must start the
        // same file. The move is therefore skipped while PM2 still has the shared file's path in memory.
        // The node still counts as moved, as `Sharer::has_moved` describes.
        let is_pm2 = matches!(needs.relocation, Some(Relocation::Pm2 { .. }));
        if is_pm2 && needs.starts_shared && !has_plan {
            return Ok(());
        }
        self.change_service(change).await.map_err(Cause::NotMoved)
    }

    /// Has the root helper run one `part` of replacing the shared file with the binary `target`: write
    /// the new file beside it, rename the new file over it, or discard the new file.
    async fn replace_shared(
        &self,
        path: &Path,
        survey: &Survey,
        target: Digest,
        part: Part,
    ) -> Result<Option<Prepared>, Cause> {
        let job = Job::from(Replacement {
            path: path.into(),
            current: survey.file,
            source: survey
                .find_copy(target, &self.paths)
                .ok_or(Cause::NoRelease)?,
            target,
            part,
        });
        self.run_job(job).await.map_err(Cause::NotReplaced)
    }
}
