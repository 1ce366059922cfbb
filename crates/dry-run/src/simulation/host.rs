//! A host in the dry run, which simulates a plan without touching the cluster. It runs the real host
//! state machine against a `HostModel`.
//!
//! The state machine requests effects. The model completes each after a typical duration, unless
//! the injected `Fault` makes it fail.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::now::Now;
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_node::host_machine::{
    Action, AppliedState, Effect, EffectDone, EffectOutput, Failure, FailureKind, HealthProbe,
    Host as Machine, Input, Ledger, advance,
};
use aegis_updates_node::host_model::HostModel;

use super::{HostMessage, Simulation};
use crate::fault::Fault;

/// How long a database loads its data before it is healthy.
const WARM_UP_MS: u64 = 2_000;
/// With `Fault::DiesLater`, the uptime at which a database becomes unhealthy: after verification,
/// but before a typical soak ends.
const UNHEALTHY_AFTER_MS: u64 = 12_000;

/// One simulated host.
pub(crate) struct Host {
    pub member: MemberId,
    pub machine: Machine,
    pub model: HostModel,
    pub ready: bool,
    started_ms: u64,
    /// The current process is unhealthy, whichever binary it runs.
    is_unhealthy: bool,
    /// The ID, the effect and the completion time of the running effect.
    in_flight: Option<(u64, Effect, u64)>,
    pub unhealthy_since_ms: Option<u64>,
    pub unreachable_since_ms: Option<u64>,
    /// The daemon is unreachable until this time. The database keeps running.
    pub unreachable_until_ms: u64,
    /// The host is down permanently.
    is_lost: bool,
}

impl Host {
    pub(crate) fn new(
        name: NodeName,
        member: MemberId,
        running_digest: Digest,
        is_unhealthy: bool,
    ) -> Self {
        let mut model = HostModel::started(running_digest);
        model.backups.insert(running_digest);
        Self {
            member,
            machine: Machine::new(Ledger::new(name)),
            model,
            ready: true,
            started_ms: 0,
            is_unhealthy,
            in_flight: None,
            unhealthy_since_ms: None,
            unreachable_since_ms: None,
            unreachable_until_ms: 0,
            is_lost: false,
        }
    }

    pub(crate) const fn is_unreachable(&self, now_ms: u64) -> bool {
        self.is_lost || now_ms < self.unreachable_until_ms
    }
}

impl Simulation {
    /// Runs one time step of a host: completes a due effect and sends the inputs that the real
    /// daemon sends periodically.
    pub(crate) fn step_host(&mut self, name: &NodeName) {
        let (now_ms, is_isolated) = (self.now_ms, self.no_quorum_until_ms.is_some());
        let Some(host) = self.hosts.get_mut(name) else {
            return;
        };
        if host.is_unreachable(now_ms) {
            host.unreachable_since_ms.get_or_insert(now_ms);
            return;
        }
        host.unreachable_since_ms = None;
        if let Some((id, effect, _)) = host.in_flight.take_if(|(_, _, ends_ms)| *ends_ms <= now_ms)
        {
            let result = self.apply_effect(name, &effect);
            self.send(name, Input::EffectDone(EffectDone { id, result }));
        }
        if !is_isolated {
            self.send(name, Input::Contact { at_ms: now_ms });
        }
        if let Some(node) = self.state.nodes.get(name) {
            // `false`: the model never ends an operator's drain.
            let applied =
                AppliedState::for_node(node, self.plan(), false, self.state.nodes.values());
            self.send(name, Input::AppliedState(applied));
        }
        self.probe(name);
        self.send(name, Input::Tick);
        self.deliver();
    }

    /// Sends the state machine a health probe of the model database, and tracks how long it has
    /// been unhealthy.
    fn probe(&mut self, name: &NodeName) {
        let Some(host) = self.hosts.get(name) else {
            return;
        };
        let database = self.database(host);
        let is_healthy = database.healthy;
        let probe = HealthProbe {
            at_ms: self.now_ms,
            inspected_ms: 0,
            waited_ms: 0,
            reports_healthy: is_healthy,
            has_response: false,
            is_access_refused: false,
            process_error: None,
            process: host.model.identity(),
            database,
            detail: None,
            serves_alone: false,
            replication: None,
            manager: Default::default(),
        };
        let now_ms = self.now_ms;
        if let Some(host) = self.hosts.get_mut(name) {
            host.unhealthy_since_ms = if is_healthy {
                None
            } else {
                host.unhealthy_since_ms.or(Some(now_ms))
            };
        }
        self.send(name, Input::HealthProbe(probe));
    }

    /// Passes one input to the host's state machine and performs the resulting actions.
    pub(crate) fn send(&mut self, name: &NodeName, input: Input) {
        let now = Now {
            // A constant boot ID, because model hosts never reboot.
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
                    self.messages
                        .push_back((name.clone(), HostMessage::Report(report)));
                }
                Action::RequestPermit(permit) => {
                    self.messages
                        .push_back((name.clone(), HostMessage::Permit(permit)));
                }
                Action::Run { id, effect } => {
                    let ends_ms = self.now_ms + duration_ms(&effect);
                    host.in_flight = Some((id, effect, ends_ms));
                }
                Action::Cancel { .. } => {
                    if let Some((_, effect, ends_ms)) = &mut host.in_flight
                        && effect.is_interruptible()
                    {
                        *ends_ms = self.now_ms;
                    }
                }
            }
        }
    }

    /// Returns the database's state as its host would report it.
    pub(crate) fn database(&self, host: &Host) -> Database {
        let healthy = host
            .model
            .running
            .is_some_and(|running_digest| self.is_healthy(host, running_digest));
        let version = host
            .model
            .running
            .and_then(|running_digest| self.versions.get(&running_digest));
        Database {
            digest: host.model.running,
            installed: Some(host.model.installed),
            version: version.filter(|_| healthy).cloned(),
            healthy,
            drained: host.model.drained,
        }
    }

    fn is_healthy(&self, host: &Host, running_digest: Digest) -> bool {
        let uptime_ms = self.now_ms.saturating_sub(host.started_ms);
        let is_new = Some(running_digest) == self.target;
        let fails = match self.fault {
            Fault::NeverHealthy => is_new,
            Fault::DiesLater => is_new && uptime_ms >= UNHEALTHY_AFTER_MS,
            _ => false,
        };
        !fails && !host.is_unhealthy && uptime_ms >= WARM_UP_MS
    }

    /// Whether every other node of the plan runs the target.
    fn is_last(&self, name: &NodeName) -> bool {
        let mut others = self.plan().into_iter().flat_map(|plan| plan.nodes.keys());
        others.all(|other| {
            let host = self.hosts.get(other);
            other == name || host.is_some_and(|host| host.model.running == self.target)
        })
    }

    /// Applies an effect to the model, unless the injected fault makes it fail.
    fn apply_effect(&mut self, name: &NodeName, effect: &Effect) -> Result<EffectOutput, Failure> {
        if matches!(effect, Effect::Stop { .. }) {
            self.inject_member_fault();
        }
        let peers = self.peers(name);
        let (now_ms, fault, target) = (self.now_ms, self.fault, self.target);
        let fails_as_last_node = fault == Fault::LastNeverHealthy && self.is_last(name);
        if let Some(failure) = self.injected_failure(name, effect) {
            return Err(failure);
        }
        // `Fault::HostLost` takes down the first host that stops its database.
        let is_lost = fault == Fault::HostLost
            && matches!(effect, Effect::Stop { .. })
            && !self.fault_injected;
        self.fault_injected |= is_lost;
        let Some(host) = self.hosts.get_mut(name) else {
            return Ok(EffectOutput::Nothing);
        };
        let was_down = host.model.running.is_none();
        let output = host.model.apply(effect, now_ms)?;
        match effect {
            Effect::Stop { .. } => host.is_lost = is_lost,
            Effect::Start { .. } if was_down => {
                host.started_ms = now_ms;
                host.is_unhealthy = fails_as_last_node && host.model.running == target;
            }
            Effect::AskPeers { .. } => return Ok(EffectOutput::Peers(peers)),
            _ => {}
        }
        Ok(output)
    }

    /// Returns when each healthy peer last saw this node's database. The start count stands in for
    /// a timestamp, so the value increases after a restart. With `Fault::NeverRejoins`, peers never
    /// see the new binary.
    fn peers(&self, name: &NodeName) -> BTreeMap<String, Option<u64>> {
        let is_unseen =
            |host: &Host| self.fault == Fault::NeverRejoins && host.model.running == self.target;
        let visible_host = self.hosts.get(name).filter(|host| !is_unseen(host));
        let starts = visible_host.map_or(0, |host| host.model.pid);
        let last_seen = Some(u64::from(starts));
        let others = self.hosts.iter().filter(|(other, host)| {
            let running_digest = host
                .model
                .running
                .filter(|_| !host.is_lost && *other != name);
            running_digest.is_some_and(|running_digest| self.is_healthy(host, running_digest))
        });
        others
            .map(|(other, _)| (other.to_string(), last_seen))
            .collect()
    }

    /// Returns the injected failure for this effect, if any. The first host to reach the effect
    /// fails on every attempt. Rollbacks never fail.
    fn injected_failure(&mut self, name: &NodeName, effect: &Effect) -> Option<Failure> {
        use FailureKind::{DiskFull, Permanent, TimedOut};
        let (kind, detail) = match (self.fault, effect) {
            (Fault::NotFetched, Effect::Stage { .. }) => (
                Permanent,
                "the downloaded file does not match the expected digest",
            ),
            (Fault::NotBackedUp, Effect::BackUp { .. }) => (DiskFull, "the disk is full"),
            (Fault::NotDrained, Effect::Drain { .. })
            | (Fault::NotFlushed, Effect::Flush { .. }) => {
                (Permanent, "the database rejected the request")
            }
            (Fault::NotSwapped, Effect::Swap { .. }) => {
                (Permanent, "the install directory is read-only")
            }
            (Fault::NeverStops, Effect::Stop { .. }) => (TimedOut, "the process is still running"),
            (Fault::NeverStarts, Effect::Start { .. }) => {
                (Permanent, "the process exited immediately")
            }
            _ => return None,
        };
        let work = self.hosts.get(name)?.machine.ledger.work.as_ref()?;
        // Apart from a failed download, faults apply only once the leader has granted the node's
        // update.
        let is_affected = work.intent.grant.is_some() || self.fault == Fault::NotFetched;
        // `is_answered` means that the work has already finished.
        if !is_affected || work.is_rollback() || work.is_answered() {
            return None;
        }
        let is_first = self.faulty_node.get_or_insert_with(|| name.clone()) == name;
        is_first.then(|| Failure::new(kind, detail))
    }
}

/// Returns an effect's typical duration on an idle host with a few gigabytes of data.
const fn duration_ms(effect: &Effect) -> u64 {
    match effect {
        Effect::Stage { .. } => 5_000,
        Effect::WaitDrained { .. } | Effect::Flush { .. } | Effect::BackUp { .. } => 1_000,
        Effect::Prepare { .. } => 500,
        Effect::Stop { .. } | Effect::Start { .. } => 1_500,
        _ => 0,
    }
}
