//! During an update, puts the new release into a binary file that several nodes share, before that
//! release first starts on the live data.
//!
//! The node itself runs a private copy, but an operator's PM2 ecosystem file can still start the
//! shared file. A release may rewrite the data as soon as it starts, so from then on that file must
//! not be older. There are two steps:
//!
//! - `prepare_shared` runs while the node still serves. It waits until every node has *moved* to
//!   its private copy, and writes the release beside the shared file.
//! - `raise_shared` runs just before the start, and renames that file into place.
//!
//! A failure never keeps the database down. The *pass* that the parent module runs every second
//! (`run_pass`) repeats the replacement, and reports the failure.

use std::path::Path;
use std::time::Duration;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::shared_binary::Decision;
use tokio::time::{sleep, timeout};

use super::{Follower, State};
use crate::executor::{Executor, SHARED_POLL_INTERVAL};
use crate::helper::Job;
use crate::shared_binary::replace::{Part, Replacement, temporary_path};

/// How long a node that still serves waits for the others to move, and for the new file.
const PREPARE_WAIT: Duration = Duration::from_secs(15);
/// How long a start waits for the replacement, which is normally only a rename.
const REPLACE_WAIT: Duration = Duration::from_secs(10);

impl Executor {
    /// Writes the update's target beside the shared file, once the other nodes have moved.
    pub(in crate::executor) async fn prepare_shared(&self) {
        let Some(follower) = &self.follower else {
            return;
        };
        let prepare = async {
            while self.try_prepare(follower).await == Some(Decision::AwaitMoves) {
                sleep(SHARED_POLL_INTERVAL).await;
            }
        };
        if timeout(PREPARE_WAIT, Box::pin(prepare)).await.is_err() {
            tracing::warn!("the shared binary is not ready for its replacement");
        }
    }

    /// Finds out what would be decided if the update started its target now, and writes the file if
    /// that is a replacement. Returns `None` if this start does not concern the shared file, or if the
    /// facts cannot be read.
    async fn try_prepare(&self, follower: &Follower) -> Option<Decision> {
        let state = &mut *follower.state.lock().await;
        let latest = self.latest.borrow().clone();
        let node = &latest.ledger.as_ref()?.node;
        let target = latest.target()?;
        // `expect_start` records the start, which has not happened yet, so it only gets copies here.
        let concerns_file = state.own.clone().expect_start(target);
        if !concerns_file {
            return None;
        }
        // The pass moves this node.
        self.run_pass(follower, state).await.ok()?;
        let mut survey = self.survey(follower, state, node, &latest).await.ok()??;
        let (_, own_report) = survey.sharers.iter_mut().find(|(name, _)| name == node)?;
        own_report.as_mut()?.expect_start(target);
        let decision = self.decide_shared(&survey);
        let was_tried = state
            .prepared
            .is_some_and(|(digest, _)| digest == target.digest);
        if decision == Decision::Replace(target.clone()) && !was_tried {
            let prepared = self
                .replace_shared(&follower.path, &survey, target.digest, Part::Prepare)
                .await;
            // After a failure, the replacement itself writes the file, and reports a second failure.
            state.prepared = Some((target.digest, prepared.unwrap_or_default()));
        }
        Some(decision)
    }

    /// Records that this node is about to run `digest`, and replaces the shared file if that makes it
    /// outdated. Runs before anything can start that binary on the live data.
    pub(in crate::executor) async fn raise_shared(&self, digest: Digest) {
        let planned = self.latest.borrow().target().cloned();
        let version = match planned {
            Some(target) if target.digest == digest => Some(target.version),
            _ => self.link.version_of(digest),
        };
        let (Some(follower), Some(version)) = (&self.follower, version) else {
            return;
        };
        let target = Binary { version, digest };
        let replace = async {
            let state = &mut *follower.state.lock().await;
            // The first pass loads the history, which would overwrite what `expect_start` records.
            if state.stored.is_none() {
                self.run_pass(follower, state).await?;
            }
            // The start cannot wait for the retry delay of an earlier failure.
            state.failure = None;
            match state.own.expect_start(&target) {
                true => self.run_pass(follower, state).await,
                false => Ok(false),
            }
        };
        let result = timeout(REPLACE_WAIT, Box::pin(replace)).await;
        if !matches!(result, Ok(Ok(_))) {
            tracing::warn!(
                ?result,
                "starting the database before the shared binary is replaced"
            );
        }
    }
    /// Deletes the file that was written beside the shared one for an update that was then
    /// withdrawn. The first call also looks for one that an earlier daemon left behind.
    pub(super) async fn discard_prepared(&self, path: &Path, state: &mut State, file: Digest) {
        let may_exist = state.prepared.take().is_some() || !state.has_checked_leftover;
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
