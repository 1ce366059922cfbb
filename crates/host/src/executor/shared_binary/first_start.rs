//! Puts a release into the shared file before its first live start, if an ecosystem file can start
//! that file (R15). A failure never keeps the database down: the next pass repeats and reports it.

use std::path::Path;
use std::time::Duration;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::shared_binary::{Decision, decide};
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

    /// Returns what would be decided if the update started its target now.
    async fn try_prepare(&self, follower: &Follower) -> Option<Decision> {
        let state = &mut *follower.state.lock().await;
        let latest = self.latest.borrow().clone();
        let (node, target) = (&latest.ledger.as_ref()?.node, latest.target()?);
        if !state.own.clone().expect_start(target) {
            return None;
        }
        self.run_pass(follower, state).await.ok()?;
        let mut survey = self.survey(follower, state, node, &latest).await.ok()??;
        let (_, own) = survey.sharers.iter_mut().find(|(name, _)| name == node)?;
        own.as_mut()?.expect_start(target);
        let decision = decide(survey.file, &survey.sharers, |it| {
            self.link.is_quarantined(it)
        });
        if decision == Decision::Replace(target.clone())
            && state.prepared.is_none_or(|(it, _)| it != target.digest)
        {
            let prepared = self
                .replace_shared(&follower.path, &survey, target.digest, Part::Prepare)
                .await;
            // The replacement itself repeats a failure, and reports it.
            state.prepared = Some((target.digest, prepared.unwrap_or_default()));
        }
        Some(decision)
    }

    /// Runs before anything can start `binary` on the live data.
    pub(in crate::executor) async fn raise_shared(&self, binary: Digest) {
        let planned = self
            .latest
            .borrow()
            .target()
            .filter(|it| it.digest == binary)
            .cloned();
        let version = planned
            .map(|it| it.version)
            .or_else(|| self.link.version_of(binary));
        let (Some(follower), Some(version)) = (&self.follower, version) else {
            return;
        };
        let target = Binary {
            version,
            digest: binary,
        };
        let replace = async {
            let state = &mut *follower.state.lock().await;
            if state.stored.is_none() {
                self.run_pass(follower, state).await?;
            }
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

    /// Deletes the file of an update that was withdrawn before its start.
    pub(super) async fn discard_prepared(&self, path: &Path, state: &mut State, file: Digest) {
        let is_first_check = !std::mem::replace(&mut state.is_tidy, true);
        if (state.prepared.take().is_some() || is_first_check) && temporary_path(path).exists() {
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
