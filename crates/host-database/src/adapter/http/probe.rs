//! The periodic probe of this host's database, and what it remembers between runs.

use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::fleet::group::{Group, GroupMember};
use aegis_updates_model::fleet::view::Replication;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::access::NamedFiles;
use super::responses::Responses;
use super::{Endpoint, Http};
use crate::adapter::{HealthSample, Peer, Probe};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the members and alarms are cached.
const GROUP_MAX_AGE: Duration = Duration::from_secs(2);
/// How long a changed cluster ID is withheld. Valkey changes its ID in a failover, and samples from
/// before and after it must not look like two clusters.
const CLUSTER_ID_SETTLE_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(super) struct Memory {
    member_id: Option<String>,
    is_learner: bool,
    leader_since: Option<Instant>,
    cluster_id: Option<String>,
    cluster_id_changed: Option<Instant>,
    members: Option<Result<Vec<GroupMember>, String>>,
    alarm: Option<String>,
    group_read: Option<Instant>,
    /// The files of the health commands when those last worked. Empty after a failure with another cause.
    working_files: NamedFiles,
}

impl Memory {
    /// Records the cluster ID, and returns it unless it has changed recently.
    fn settle_cluster_id(&mut self, id: String) -> Option<String> {
        if self
            .cluster_id
            .replace(id.clone())
            .is_some_and(|old| old != id)
        {
            self.cluster_id_changed = Some(Instant::now());
        }
        let changed = self.cluster_id_changed;
        changed
            .is_none_or(|at| at.elapsed() >= CLUSTER_ID_SETTLE_TIME)
            .then_some(id)
    }
}

impl Http {
    pub const fn checks_rejoin(&self) -> bool {
        self.settings.caught_up.is_some()
    }

    /// Checks only the database's health and version.
    pub async fn health(&self) -> HealthSample {
        let endpoints = [Some(&self.settings.health), self.settings.version.as_ref()];
        self.fetch_all(&endpoints, None, self.connection.timeout)
            .await
            .health()
    }

    /// Runs every periodic probe. Each has its own timeout, so one that hangs hides no other.
    pub async fn probe(&self, peers: &[Peer], timeout: Duration) -> Probe {
        let (settings, timeout) = (&self.settings, timeout.min(self.connection.timeout));
        let deadline = Instant::now() + timeout;
        let files = self.inspect_named_files();
        let previous = self.memory.locked().clone();
        let endpoints = [
            Some(&settings.health),
            settings.version.as_ref(),
            settings.caught_up.as_ref().filter(|_| !previous.is_learner),
            settings.leader.as_ref(),
            settings.min_version.as_ref(),
        ];
        let (responses, ()) = tokio::join!(
            self.fetch_all(&endpoints, None, timeout),
            self.refresh_group(&previous, peers, timeout)
        );
        let mut has_response = responses.has_output();
        // A refused login or certificate must not look like a database that is down. A command may
        // retry either until it times out.
        if !has_response && (Instant::now() < deadline || !settings.health.command.is_empty()) {
            let deadline = Instant::now() + CONNECT_TIMEOUT;
            let connected = TcpStream::connect(self.connection.address.as_str());
            has_response = matches!(timeout_at(deadline, connected).await, Ok(Ok(_)));
        }
        let mut health = responses.health();
        let refusal = has_response
            .then(|| self.find_refusal(&responses, files))
            .flatten()
            .filter(|_| !health.healthy);
        if let Some(why) = &refusal {
            health.detail.clone_from(why);
        }
        if health.healthy {
            self.access.store_trust().await;
        }
        Probe {
            is_access_refused: refusal.is_some(),
            health,
            has_response,
            unknown_reason: responses.unknown_reason(),
            replication: self.checks_rejoin().then(|| self.replication(&responses)),
        }
    }

    /// Returns the endpoints on which the health depends.
    pub(super) fn health_endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        [&self.settings.health]
            .into_iter()
            .chain(&self.settings.version)
    }

    fn inspect_named_files(&self) -> NamedFiles {
        let environment = self.access.environment.latest();
        let arguments = self.health_endpoints().flat_map(|it| &it.command);
        let words = arguments.chain(environment.iter().map(|(_, value)| value));
        NamedFiles::inspect(self.settings.environment_file.as_deref(), words)
    }

    /// Describes how the daemon's own files failed the probe, if they did. `files` is their state
    /// before the probe.
    fn find_refusal(&self, responses: &Responses<'_>, files: NamedFiles) -> Option<String> {
        if let Some(refusal) = responses.refusal() {
            return Some(refusal);
        }
        let mut memory = self.memory.locked();
        if !self
            .health_endpoints()
            .any(|it| responses.has_command_failed(it))
        {
            memory.working_files = files;
        } else if let Some(path) = memory.working_files.find_changed() {
            let (failure, path) = (responses.health().detail, path.display());
            return Some(format!(
                "{failure}; check {path}, which has changed since the command last worked"
            ));
        } else {
            memory.working_files = NamedFiles::default();
        }
        None
    }

    async fn refresh_group(&self, previous: &Memory, peers: &[Peer], timeout: Duration) {
        let is_fresh = previous
            .group_read
            .is_some_and(|at| at.elapsed() < GROUP_MAX_AGE);
        if is_fresh || previous.is_learner {
            return;
        }
        let (members, alarm) = tokio::join!(
            self.read_members(previous.member_id.as_deref(), peers, timeout),
            self.read_alarm(timeout)
        );
        let mut memory = self.memory.locked();
        memory.group_read = members
            .as_ref()
            .is_none_or(Result::is_ok)
            .then(Instant::now);
        memory.members = members.map(|it| it.map_err(|error| error.to_string()));
        // A failed probe does not show that an alarm has ended.
        if let Ok(alarm) = alarm {
            memory.alarm = alarm;
        }
    }

    fn replication(&self, responses: &Responses<'_>) -> Replication {
        let (role, caught_up) = (responses.role().unwrap_or_default(), responses.caught_up());
        let mut memory = self.memory.locked();
        memory.is_learner = role.is_learner;
        // A member that is down keeps its ID, and therefore its place in the list of members.
        if role.member_id.is_some() {
            memory.member_id = role.member_id;
        }
        let since = memory.leader_since.unwrap_or_else(Instant::now);
        memory.leader_since = role.is_leader.then_some(since);
        // A member that is still joining may report a provisional cluster ID.
        let cluster_id = role.cluster_id.filter(|_| caught_up.is_ok());
        let group = Group {
            handover: None,
            cluster_id: cluster_id.and_then(|id| memory.settle_cluster_id(id)),
            member_id: memory.member_id.clone(),
            leader_for_ms: memory
                .leader_since
                .map_or(0, |at| at.elapsed().as_millis() as u64),
            members: memory.members.clone().filter(|_| !role.is_learner),
            min_version: self
                .settings
                .min_version
                .as_ref()
                .map(|it| responses.min_version(it).map_err(|why| format!("{why:#}"))),
            alarm: memory
                .alarm
                .clone()
                .filter(|_| responses.has_output() && !role.is_learner),
        };
        Replication {
            group: Box::new(group),
            is_leader: role.is_leader,
            caught_up: caught_up.map_err(|why| format!("{why:#}")),
        }
    }
}
