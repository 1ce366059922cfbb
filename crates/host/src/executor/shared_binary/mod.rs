//! Keeps a shared file on the highest version that its nodes run, and this node's private copy on
//! the binary that the operator last started. One pass runs every second.

mod first_start;

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_managers::{Relocation, RunningProcess, ServiceNeeds};
use aegis_updates_host_os::files::io_failure;
use aegis_updates_host_os::{ProcessIdentity, json_file, proc, run_blocking, since_boot_ms};
use aegis_updates_host_release::install_running_binary;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::fleet::problem::HostProblem;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_model::plans::version::is_below;
use aegis_updates_node::host_machine::HealthProbe;
use aegis_updates_node::shared_binary::{Access, Decision, History, Sharer, decide, highest};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use super::latest::Latest;
use super::{Executor, HostPaths};
use crate::helper::Job;
use crate::shared_binary::problem::{Cause, Problem};
use crate::shared_binary::replace::{Part, Prepared, Replacement};
use crate::shared_binary::{Neighbor, Neighbors, servers};

/// How long a failed move or replacement is reported before it is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const REFRESH_WAIT: Duration = Duration::from_secs(5);
const HISTORY_FILE: &str = "shared-binary.json";

pub(super) struct Follower {
    path: PathBuf,
    neighbors: Neighbors,
    /// Held for a whole pass.
    state: Mutex<State>,
    problem: watch::Sender<Option<Problem>>,
    /// The last pass found no node of the file in a plan. They can belong to different clusters.
    is_between_plans: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    own: Sharer,
    /// The history as it is on disk. `None` until it has been read.
    stored: Option<History>,
    failure: Option<(Instant, Cause)>,
    /// The replacement that waits for the first start of this binary.
    prepared: Option<(Digest, Option<Prepared>)>,
    /// This daemon has looked for a replacement that an earlier one prepared.
    is_tidy: bool,
}

/// The file and its nodes, as one pass found them.
struct Survey {
    file: Digest,
    members: Vec<Neighbor>,
    sharers: Vec<(NodeName, Option<Sharer>)>,
}

impl Follower {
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

impl Survey {
    fn targets(&self) -> impl Iterator<Item = Digest> {
        self.sharers
            .iter()
            .filter_map(|(_, it)| it.as_ref()?.updating_to)
    }

    fn has_plan(&self) -> bool {
        let mut sharers = self.sharers.iter().flat_map(|(_, it)| it);
        sharers.any(|it| it.is_in_plan || it.updating_to.is_some())
    }

    /// Returns the highest binary, and the first node that runs it.
    fn highest(&self) -> Option<(&Binary, &Neighbor)> {
        let binary = highest(self.file, &self.sharers)?;
        let runs_it = |it: &Sharer| it.history.settled.as_ref() == Some(binary);
        let mut sharers = self.sharers.iter();
        let index = sharers.position(|(_, it)| it.as_ref().is_some_and(runs_it))?;
        Some((binary, self.members.get(index)?))
    }

    /// Finds a verified copy of a binary. A backup can be of a private copy that the database's user
    /// has changed, so it counts only if the shared file has held it.
    fn stored(&self, digest: Digest, paths: &HostPaths) -> Option<PathBuf> {
        let mut sharers = self.sharers.iter().flat_map(|(_, it)| it);
        let was_held = sharers.any(|it| it.history.held.contains(&digest));
        let directories = [&paths.artifacts]
            .into_iter()
            .chain(was_held.then_some(&paths.backups));
        directories
            .map(|it| it.join(digest.to_string()))
            .find(|path| path.exists())
    }

    fn held_back(&self, own: &Sharer, paths: &HostPaths) -> Option<Problem> {
        if let Some(node) = own.awaits_report_of(self.file, &self.sharers) {
            return Some(Problem::AwaitsDaemon(node.clone()));
        }
        let nodes = own.held_back_by(self.file, &self.sharers);
        let binary = own.history.settled.as_ref().filter(|_| !nodes.is_empty())?;
        Some(Problem::HeldBack {
            nodes: nodes.iter().map(ToString::to_string).collect(),
            version: binary.version.clone(),
            source: paths.install.program().into(),
        })
    }

    /// A plan may still correct the file, so during an update only a started release is reported.
    fn problem(&self, cause: Cause, paths: &HostPaths) -> Option<Problem> {
        let (binary, node) = self
            .highest()
            .filter(|(it, _)| self.targets().all(|target| target == it.digest))?;
        Some(Problem::Differs {
            version: binary.version.clone(),
            source: self
                .stored(binary.digest, paths)
                .unwrap_or(node.install_path.clone()),
            cause,
        })
    }
}

impl Executor {
    /// Makes the shared file, if there is one, follow the nodes that `neighbors` lists.
    pub fn with_neighbors(self, neighbors: Neighbors) -> Self {
        let follower = self.paths.install.shared().map(|path| Follower {
            path: path.into(),
            neighbors,
            state: Mutex::default(),
            problem: watch::Sender::default(),
            is_between_plans: watch::Sender::default(),
        });
        Self { follower, ..self }
    }

    /// Records a probe. If it shows a start from the shared file, the private copy follows first.
    /// `status` would otherwise advise a roll to that outdated copy.
    pub(super) async fn record_probe(&self, mut probe: HealthProbe) -> HealthProbe {
        self.latest.send_modify(|it| it.probe = Some(probe.clone()));
        let (running, installed) = (probe.database.digest, probe.database.installed);
        if self.follower.is_some()
            && running.is_some()
            && running != installed
            && self.latest.borrow().is_idle()
        {
            // The next pass repeats a failure, and logs it.
            let _ = timeout(REFRESH_WAIT, self.follow_shared()).await;
            probe.database.installed = self.installed().await.unwrap_or(installed);
            self.latest.send_modify(|it| it.probe = Some(probe.clone()));
        }
        probe
    }

    /// Runs one pass. Returns whether the file has yet to change, and nothing is known to prevent it.
    pub(super) async fn follow_shared(&self) -> Result<bool, DataError> {
        let Some(follower) = &self.follower else {
            return Ok(false);
        };
        self.run_pass(follower, &mut *follower.state.lock().await)
            .await
    }

    async fn run_pass(&self, follower: &Follower, state: &mut State) -> Result<bool, DataError> {
        let latest = self.latest.borrow().clone();
        let Some(node) = latest.ledger.as_ref().map(|ledger| &ledger.node) else {
            return Ok(false);
        };
        let Some(survey) = self.survey(follower, state, node, &latest).await? else {
            // Nothing can be started from a file that is missing.
            follower.problem.send_replace(None);
            follower.is_between_plans.send_replace(false);
            return Ok(false);
        };
        follower.is_between_plans.send_replace(!survey.has_plan());
        let refreshed = self.refresh_copy(&state.own.history).await;
        let decision = decide(survey.file, &survey.sharers, |it| {
            self.link.is_quarantined(it)
        });
        let is_due = matches!(decision, Decision::AwaitMoves | Decision::Replace(_));
        // The nodes move during the first update, so that the file can follow it at once.
        let must_move = is_due || survey.targets().any(|target| target != survey.file);
        // One node replaces the file, or reports why it must not.
        let is_first = survey.highest().is_some_and(|(binary, first)| {
            first.name == *node
                || state.own.updating_to.is_some()
                    && state.own.history.settled.as_ref() == Some(binary)
        });
        state
            .failure
            .take_if(|(at, _)| !must_move || at.elapsed() >= RETRY_DELAY);
        if state.failure.is_none() {
            // An update repeats the move itself, and another query would slow down its restart.
            let is_covered = state.own.has_moved && state.own.updating_to.is_some();
            let mut result = if must_move && !is_covered {
                self.move_for_shared(&latest, survey.has_plan()).await
            } else {
                Ok(())
            };
            let had_moved =
                std::mem::replace(&mut state.own.has_moved, must_move && result.is_ok());
            if state.own.has_moved && !had_moved {
                // Another node's update may be waiting for this report.
                self.survey(follower, state, node, &latest).await?;
            }
            if let Decision::Replace(binary) = &decision
                && is_first
                && result.is_ok()
            {
                let prepared = state.prepared.take().filter(|(it, _)| *it == binary.digest);
                let part = Part::Commit(prepared.and_then(|(_, it)| it));
                result = self
                    .replace_shared(&follower.path, &survey, binary.digest, part)
                    .await
                    .map(drop);
            }
            state.failure = result.err().map(|cause| (Instant::now(), cause));
        }
        let is_known = state
            .own
            .history
            .followed
            .as_ref()
            .is_some_and(|it| it.digest == survey.file);
        let is_overridden = decision == Decision::Keep
            && !(is_known && state.own.access == Access::CoveredBehindLink)
            && self.is_overridden(&survey, &latest).await;
        let cause = match decision {
            Decision::Report(_, obstacle) => is_first.then_some(Cause::Obstacle(obstacle)),
            _ => state.failure.clone().map(|(_, cause)| cause),
        };
        let problem = refreshed
            .clone()
            .ok()
            .flatten()
            .or(is_overridden.then_some(Problem::Overridden))
            .or_else(|| survey.held_back(&state.own, &self.paths));
        follower
            .problem
            .send_replace(problem.or_else(|| survey.problem(cause?, &self.paths)));
        if !must_move {
            self.discard_prepared(&follower.path, state, survey.file)
                .await;
        }
        refreshed.map(|_| is_due && state.failure.is_none())
    }

    /// Updates and publishes this node's report, and reads the others. Returns `None` if the file
    /// cannot be read.
    async fn survey(
        &self,
        follower: &Follower,
        state: &mut State,
        node: &NodeName,
        latest: &Latest,
    ) -> Result<Option<Survey>, DataError> {
        let (path, digests) = (follower.path.clone(), self.digests.clone());
        let Ok(file) = run_blocking(move || digests.hash_path(&path)).await else {
            return Ok(None);
        };
        if state.stored.is_none() {
            let path = self.ledger.sibling(HISTORY_FILE);
            state.own.history = load_history(path, file, self.link.version_of(file)).await?;
            state.stored = Some(History::default());
        }
        let mut own = state.own.clone();
        own.running = latest.running_digest();
        own.updating_to = latest.updating_to();
        own.is_in_plan = self.link.active_plan().is_some_and(|plan| !plan.is_drain);
        own.access = self.process.shared_access().unwrap_or(own.access);
        // The file may hold the binary that this node is about to leave.
        own.history
            .follow(file, false, &[(node.clone(), Some(state.own.clone()))]);
        if let Some(digest) = latest.settled(since_boot_ms()) {
            let version = latest.running().map(|it| it.version);
            let version = version.or_else(|| self.link.version_of(digest));
            if let Some(version) = version {
                own.history.settle(Binary { version, digest });
            }
        }

        let (path, digests) = (follower.path.clone(), self.digests.clone());
        let (neighbors, node) = (follower.neighbors.clone(), node.clone());
        let (stored, history_path) = (state.stored.clone(), self.ledger.sibling(HISTORY_FILE));
        let exchange = move || {
            let mut members = neighbors();
            let digest_of = |pid| digests.hash_file(&proc::open_executable(pid).ok()?).ok();
            let mut servers = servers(&path, &members).into_iter();
            // A node that has left may be stopped, and start from the file next.
            let has_left_on_file = |it: &Neighbor| {
                !it.is_member && digests.hash_path(&it.install_path).ok() == Some(file)
            };
            let is_run_by_other = members.iter().any(has_left_on_file)
                || servers.any(|it| it.node.is_none() && digest_of(it.pid) == Some(file));
            members.retain(|it| it.is_member);
            for member in members.iter().filter(|it| it.name == node) {
                member.publish(own.clone())?;
            }
            let sharers: Vec<_> = members
                .iter()
                .map(|it| (it.name.clone(), it.report()))
                .collect();
            own.history.follow(file, is_run_by_other, &sharers);
            if stored.as_ref() != Some(&own.history) {
                json_file::write(&history_path, &own.history)?;
            }
            Ok((
                own,
                Survey {
                    file,
                    members,
                    sharers,
                },
            ))
        };
        let (own, survey) = run_blocking(exchange).await.map_err(io_failure)?;
        state.stored = Some(own.history.clone());
        state.own = own;
        Ok(Some(survey))
    }

    /// Whether the file holds a binary that no plan installed, and that this node would not start.
    async fn is_overridden(&self, survey: &Survey, latest: &Latest) -> bool {
        latest.installed().is_some_and(|it| it != survey.file)
            && survey.targets().next().is_none()
            && self.link.version_of(survey.file).is_none()
            && self.needs().await.is_ok_and(|it| !it.starts_shared)
    }

    async fn needs(&self) -> Result<ServiceNeeds, DataError> {
        let needs = self.process.service_needs().await;
        needs.map_err(|error| DataError::failed(error.to_string()))
    }

    /// Copies the running binary to the install path if it was started from the shared file. A
    /// reboot could otherwise start the private copy on data that a newer binary has served.
    async fn refresh_copy(&self, history: &History) -> Result<Option<Problem>, DataError> {
        let Ok(files) = self.prepared_binary.clone().try_lock_owned() else {
            return Ok(None);
        };
        let latest = self.latest.borrow().clone();
        // The database changes its files before it reports a version.
        let loading = history.followed.clone();
        let running = latest
            .running()
            .or(loading.filter(|it| latest.running_digest() == Some(it.digest)));
        let running = running.filter(|it| latest.installed() != Some(it.digest));
        let Some(running) = running.filter(|_| latest.is_between_actions()) else {
            return Ok(None);
        };
        let process = RunningProcess::find(&*self.process, &self.digests).await;
        let process = process
            .ok()
            .flatten()
            .filter(|it| it.digest == running.digest);
        let Some(ProcessIdentity { pid, .. }) = process.map(|it| it.identity) else {
            return Ok(None);
        };
        // A wrapper that has been running since before the move still sees the shared file.
        let shared = self.paths.install.shared();
        let runs_shared_file = shared.is_some_and(|it| proc::executes(pid, it));
        if !runs_shared_file && !self.needs().await?.starts_shared {
            return Ok(None);
        }
        // A plan installed the copy if the cluster knows its version.
        let planned = latest.installed().and_then(|it| self.link.version_of(it));
        if planned.is_some_and(|version| is_below(&running.version, &version)) {
            return Ok(latest.is_idle().then_some(Problem::OlderStart));
        }
        tracing::info!(version = running.version, "updating the private copy");
        let path = self.paths.install.program().to_owned();
        let copied = run_blocking(move || {
            // The copy continues if this future is dropped.
            let _files = files;
            install_running_binary(pid, &path)
        });
        copied.await.map(|()| None).map_err(io_failure)
    }

    async fn move_for_shared(&self, latest: &Latest, has_plan: bool) -> Result<(), Cause> {
        let _lock = self.service_lock.lock().await;
        let needs = self.needs().await.map_err(Cause::NotMoved)?;
        let Some(change) = self.unsaved_move(&needs).await else {
            return Ok(());
        };
        // The move must not change which binary starts. A stopped node would start the shared one.
        let (install, digests) = (self.paths.install.clone(), self.digests.clone());
        let current = match latest.running_digest() {
            Some(running) => Some(running),
            None => run_blocking(move || digests.hash_path(install.shared()?).ok()).await,
        };
        if latest.updating_to().is_none() && current != self.installed().await.ok().flatten() {
            return Err(Cause::StaleCopy);
        }
        // Between plans, PM2's saved list names what a crash would start (R21).
        let is_pm2 = matches!(needs.relocation, Some(Relocation::Pm2 { .. }));
        if is_pm2 && needs.starts_shared && !has_plan {
            return Ok(());
        }
        self.change_service(change).await.map_err(Cause::NotMoved)
    }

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
            source: survey.stored(target, &self.paths).ok_or(Cause::NoRelease)?,
            target,
            part,
        });
        self.run_job(job).await.map_err(Cause::NotReplaced)
    }
}

/// Reads the history, or starts one for a shared file with this digest and version.
async fn load_history(
    path: PathBuf,
    file: Digest,
    version: Option<String>,
) -> Result<History, DataError> {
    match run_blocking(move || json_file::read(&path)).await {
        Ok(Some(history)) => return Ok(history),
        // It may record a newer database. Without this report, no daemon changes the file.
        Err(error) => return Err(io_failure(error)),
        Ok(None) => {}
    }
    let mut history = History::default();
    history.followed = version.map(|version| Binary {
        version,
        digest: file,
    });
    Ok(history)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn history_starts_over_only_if_its_file_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(HISTORY_FILE);
        let load = || load_history(path.clone(), Digest::of(b"db"), Some("1.0.0".to_owned()));
        assert_eq!(load().await.unwrap().followed.unwrap().version, "1.0.0");
        json_file::write(&path, &History::default()).unwrap();
        assert_eq!(load().await.unwrap(), History::default());
        fs::write(&path, "{").unwrap();
        assert!(load().await.is_err());
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(load().await.is_err());
    }
}
