//! The dry run's model host: the real host state machine, with simulated files and a simulated
//! database.

use std::collections::{BTreeMap, BTreeSet};

use super::group::Letter;
use super::{Stage, Wrong};
use crate::base::digest::Digest;
use crate::base::ids::{MemberId, NodeName};
use crate::fleet::observation::Database;
use crate::host_machine::{
    Action, Applied, Done, Effect, Failure, FailureKind, Gave, HealthProbe, Host as Machine, Input,
    Ledger, Now, Process, Source, advance,
};

/// How long a database loads its data before it is healthy.
const WARM_UP_MS: u64 = 2_000;
/// With `Fault::DiesLater`, the uptime at which a database becomes unhealthy: after verification,
/// but before a typical soak ends.
const FALLS_ILL_MS: u64 = 12_000;

/// One simulated host.
pub struct Host {
    pub member: MemberId,
    pub machine: Machine,
    /// The running binary, or `None` if the database is down.
    pub runs: Option<Digest>,
    pub ready: bool,
    installed: Digest,
    /// The file beside the install path.
    aside: Option<Digest>,
    /// The staged and saved binaries.
    files: BTreeSet<Digest>,
    /// Counts the database's starts, and serves as its PID.
    run: u32,
    started_ms: u64,
    drained: bool,
    /// The current process is unhealthy, whichever binary it runs.
    is_ill: bool,
    /// The ID, the effect and the completion time of the running effect.
    acting: Option<(u64, Effect, u64)>,
    pub unhealthy_since_ms: Option<u64>,
    pub silent_since_ms: Option<u64>,
    /// The daemon is unreachable until this time. The database keeps running.
    pub away_until_ms: u64,
    /// The host is down permanently.
    is_lost: bool,
}

impl Host {
    pub fn new(name: NodeName, member: MemberId, runs: Digest, is_ill: bool) -> Self {
        Self {
            member,
            machine: Machine::new(Ledger::new(name)),
            runs: Some(runs),
            ready: true,
            installed: runs,
            aside: None,
            files: BTreeSet::from([runs]),
            run: 1,
            started_ms: 0,
            drained: false,
            is_ill,
            acting: None,
            unhealthy_since_ms: None,
            silent_since_ms: None,
            away_until_ms: 0,
            is_lost: false,
        }
    }

    pub const fn is_silent(&self, now_ms: u64) -> bool {
        self.is_lost || now_ms < self.away_until_ms
    }

    const fn process(&self) -> Process {
        Process {
            pid: self.run,
            started: self.run as u64,
            kept: true,
        }
    }
}

impl Stage {
    /// Runs one time step of a host: completes a due effect and sends the driver's periodic inputs.
    pub fn lap_host(&mut self, name: &NodeName) {
        let (now_ms, is_cut_off) = (self.now_ms, self.no_quorum_until_ms.is_some());
        let Some(host) = self.hosts.get_mut(name) else {
            return;
        };
        if host.is_silent(now_ms) {
            host.silent_since_ms.get_or_insert(now_ms);
            return;
        }
        host.silent_since_ms = None;
        if let Some((id, act, _)) = host.acting.take_if(|(_, _, ends_ms)| *ends_ms <= now_ms) {
            let result = self.effect(name, &act);
            self.tell(name, Input::Done(Done { id, result }));
        }
        if !is_cut_off {
            self.tell(name, Input::Contact { at_ms: now_ms });
        }
        if let Some(node) = self.state.nodes.get(name) {
            let applied = Applied::of(node, self.plan(), false);
            self.tell(name, Input::Applied(applied));
        }
        self.look(name);
        self.tell(name, Input::Tick);
        self.deliver();
    }

    fn look(&mut self, name: &NodeName) {
        let Some(host) = self.hosts.get(name) else {
            return;
        };
        let database = self.database(host);
        let is_healthy = database.healthy;
        let probe = HealthProbe {
            at_ms: self.now_ms,
            answers: is_healthy,
            unseen: None,
            process: host.runs.map(|_| host.process()),
            database,
            detail: None,
            serves_alone: false,
            managed: Default::default(),
        };
        let now_ms = self.now_ms;
        if let Some(host) = self.hosts.get_mut(name) {
            host.unhealthy_since_ms = if is_healthy {
                None
            } else {
                host.unhealthy_since_ms.or(Some(now_ms))
            };
        }
        self.tell(name, Input::HealthProbe(probe));
    }

    /// Passes one input to the host's state machine and performs the resulting actions.
    pub fn tell(&mut self, name: &NodeName, input: Input) {
        let now = Now {
            boot: Digest::from_bytes([1; 32]),
            ms: self.now_ms,
        };
        let Some(host) = self.hosts.get_mut(name) else {
            return;
        };
        for action in advance(&mut host.machine, input, now) {
            match action {
                Action::Persist | Action::HealthProbe => {}
                Action::SetReady(ready) => host.ready = ready,
                Action::Propose(report) => {
                    self.letters
                        .push_back((name.clone(), Letter::Report(report)));
                }
                Action::Ask(permit) => {
                    self.letters
                        .push_back((name.clone(), Letter::Permit(permit)));
                }
                Action::Run { id, act } => {
                    let ends_ms = self.now_ms + lasts(&act);
                    host.acting = Some((id, act, ends_ms));
                }
                Action::Cancel { .. } => {
                    if let Some((_, act, ends_ms)) = &mut host.acting
                        && act.ends_early()
                    {
                        *ends_ms = self.now_ms;
                    }
                }
            }
        }
    }

    pub fn database(&self, host: &Host) -> Database {
        let healthy = host.runs.is_some_and(|runs| self.is_healthy(host, runs));
        let version = host.runs.and_then(|runs| self.versions.get(&runs));
        Database {
            digest: host.runs,
            installed: Some(host.installed),
            version: version.filter(|_| healthy).cloned(),
            healthy,
            drained: host.drained,
        }
    }

    fn is_healthy(&self, host: &Host, runs: Digest) -> bool {
        let up_ms = self.now_ms.saturating_sub(host.started_ms);
        let is_new = Some(runs) == self.target;
        let fails = match self.wrong {
            Wrong::NeverHealthy => is_new,
            Wrong::DiesLater => is_new && up_ms >= FALLS_ILL_MS,
            _ => false,
        };
        !fails && !host.is_ill && up_ms >= WARM_UP_MS
    }

    /// Whether every other node of the plan runs the target.
    fn is_last(&self, name: &NodeName) -> bool {
        let mut others = self.plan().into_iter().flat_map(|plan| plan.nodes.keys());
        others.all(|other| {
            let host = self.hosts.get(other);
            other == name || host.is_some_and(|host| host.runs == self.target)
        })
    }

    /// Applies an effect to the model, unless the injected fault makes it fail.
    fn effect(&mut self, name: &NodeName, act: &Effect) -> Result<Gave, Failure> {
        if matches!(act, Effect::Stop { .. }) {
            self.lose_members();
        }
        let peers = self.peers(name);
        let (now_ms, wrong, target) = (self.now_ms, self.wrong, self.target);
        let is_last = wrong == Wrong::LastNeverHealthy && self.is_last(name);
        if let Some(failure) = self.fails(name, act) {
            return Err(failure);
        }
        let is_lost =
            wrong == Wrong::HostLost && matches!(act, Effect::Stop { .. }) && !self.went_wrong;
        self.went_wrong |= is_lost;
        let Some(host) = self.hosts.get_mut(name) else {
            return Ok(Gave::Nothing);
        };
        let lacks = |what: &str| Failure::new(FailureKind::Lasting, what);
        match act {
            Effect::WaitDrained { .. }
            | Effect::Flush { .. }
            | Effect::Check { .. }
            | Effect::Data(_) => {}
            Effect::Stage { target, .. } => drop(host.files.insert(target.digest)),
            Effect::CheckBackup { digest, .. } if !host.files.contains(digest) => {
                return Err(lacks("the previous binary is missing"));
            }
            Effect::CheckBackup { .. } => {}
            Effect::Drain { .. } => host.drained = true,
            Effect::Undrain => host.drained = false,
            Effect::BackUp { digest, .. } => drop(host.files.insert(*digest)),
            Effect::Prepare { digest, from, .. } => match from {
                Source::Running => host.aside = host.runs,
                Source::Staged | Source::Backup => {
                    host.aside = host.files.get(digest).copied();
                }
            },
            Effect::RemovePrepared => host.aside = None,
            Effect::Swap { digest, .. } if host.installed == *digest => {}
            Effect::Swap { not_after_ms, .. }
                if not_after_ms.is_some_and(|limit| now_ms > limit) =>
            {
                return Err(Failure::new(
                    FailureKind::Lapsed,
                    "the deadline for replacing the binary has passed",
                ));
            }
            Effect::Swap { digest, .. } => match host.aside.take() {
                Some(aside) if aside == *digest => host.installed = aside,
                _ => return Err(lacks("no binary is staged next to the install path")),
            },
            Effect::Stop { .. } => {
                host.runs = None;
                host.is_lost = is_lost;
            }
            Effect::Start { digest, .. } => {
                if host.runs.is_none() {
                    host.runs = Some(host.installed);
                    host.run += 1;
                    host.started_ms = now_ms;
                    host.is_ill = is_last && Some(host.installed) == target;
                }
                let (process, digest) = (host.process(), *digest);
                return Ok(Gave::Started { process, digest });
            }
            Effect::AskPeers { .. } => return Ok(Gave::Peers(peers)),
        }
        Ok(Gave::Nothing)
    }

    /// Returns each healthy peer's `last_seen` value for this host. It increases with each start.
    fn peers(&self, name: &NodeName) -> BTreeMap<String, Option<u64>> {
        let is_unseen = |host: &Host| self.wrong == Wrong::NeverRejoins && host.runs == self.target;
        let seen = self.hosts.get(name).filter(|host| !is_unseen(host));
        let run = seen.map_or(0, |host| host.run);
        let heard = Some(u64::from(run));
        let others = self.hosts.iter().filter(|(other, host)| {
            let runs = host.runs.filter(|_| !host.is_lost && *other != name);
            runs.is_some_and(|runs| self.is_healthy(host, runs))
        });
        others
            .map(|(other, _)| (other.to_string(), heard))
            .collect()
    }

    /// Returns the injected failure for this effect, if any. The first host to reach the effect
    /// fails on every attempt. Rollbacks never fail.
    fn fails(&mut self, name: &NodeName, act: &Effect) -> Option<Failure> {
        use FailureKind::{DiskFull, Lasting, TimedOut};
        let (kind, what) = match (self.wrong, act) {
            (Wrong::NotFetched, Effect::Stage { .. }) => (
                Lasting,
                "the downloaded file does not match the expected digest",
            ),
            (Wrong::NotBackedUp, Effect::BackUp { .. }) => (DiskFull, "the disk is full"),
            (Wrong::NotDrained, Effect::Drain { .. })
            | (Wrong::NotFlushed, Effect::Flush { .. }) => {
                (Lasting, "the database rejected the request")
            }
            (Wrong::NotSwapped, Effect::Swap { .. }) => {
                (Lasting, "the install directory is read-only")
            }
            (Wrong::NeverStops, Effect::Stop { .. }) => (TimedOut, "the process is still running"),
            (Wrong::NeverStarts, Effect::Start { .. }) => {
                (Lasting, "the process exited immediately")
            }
            _ => return None,
        };
        let work = self.hosts.get(name)?.machine.ledger.work.as_ref()?;
        let is_its_turn = work.intent.granted.is_some() || self.wrong == Wrong::NotFetched;
        if !is_its_turn || work.goes_back() || work.is_answered() {
            return None;
        }
        let is_first = self.struck.get_or_insert_with(|| name.clone()) == name;
        is_first.then(|| Failure::new(kind, what))
    }
}

/// Returns an effect's typical duration on an idle host with a few gigabytes of data.
const fn lasts(act: &Effect) -> u64 {
    match act {
        Effect::Stage { .. } => 5_000,
        Effect::WaitDrained { .. } | Effect::Flush { .. } | Effect::BackUp { .. } => 1_000,
        Effect::Prepare { .. } => 500,
        Effect::Stop { .. } | Effect::Start { .. } => 1_500,
        _ => 0,
    }
}
