//! The model of Raft and the leader for the dry run, which simulates a plan without touching the
//! cluster. While there is a quorum, every entry commits immediately.

use aegis_updates_cluster::decision::decide::decide;
use aegis_updates_cluster::decision::permit;
use aegis_updates_cluster::state_machine::apply::{apply, apply_first_of_term};
use aegis_updates_cluster::state_machine::commands::{AcceptPermit, Command, OpenTerm, Tick};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::view::{self, ClusterView, Liveness, Sample, Voter};
use aegis_updates_node::host_machine::Input;

use super::host::Host;
use super::{LEADER_OUTAGE_MS, Simulation};
use crate::fault::Fault;
use crate::simulation::HostMessage;

/// Bounds the decision loop. A leader never makes this many decisions in one time step.
const DECISIONS_MAX: usize = 100;
const TICK_MS: u64 = 1_000;

impl Simulation {
    /// Commits a command as the leader.
    pub(crate) fn submit(&mut self, command: Command) -> Result<Reply, Refusal> {
        self.append(self.leader, command)
    }

    /// Applies a command that `member` proposed, as the next log entry.
    fn append(&mut self, member: MemberId, command: Command) -> Result<Reply, Refusal> {
        let elapsed_ms = self.now_ms - self.appended_ms;
        self.appended_ms = self.now_ms;
        let submission = Submission {
            elapsed_ms,
            run_ms: None,
            wall_ms: self.state.head.clock.wall_ms + elapsed_ms,
            actor: Principal::Member { member },
            reason: None,
            request: None,
            command,
        };
        let position = self.position();
        apply(&mut self.state, position, &submission).result
    }

    fn position(&self) -> Position {
        Position {
            index: self.state.head.applied + 1,
            term: self.state.head.term.number,
            leader: self.leader,
        }
    }

    /// Runs one time step of the leader: appends a tick if it is due, handles host messages and
    /// commits the leader's decisions.
    pub(crate) fn step_leader(&mut self) {
        if self.now_ms - self.ticked_ms >= TICK_MS {
            self.ticked_ms = self.now_ms;
            // Ignore a rejection. The plan's status shows any consequence.
            let _ = self.submit(Command::Tick(Tick::after(0)));
        }
        self.deliver();
        for _ in 0..DECISIONS_MAX {
            let decision = decide(&self.state, &self.view());
            if let Some(target) = decision.handoff {
                // A leadership transfer takes no time in the model.
                self.open_term(target, 0);
                continue;
            }
            let Some(command) = decision.proposal else {
                break;
            };
            if self.submit(command).is_err() {
                break;
            }
        }
    }

    /// Starts a new term under `leader`, after `idle_ms` without a quorum.
    fn open_term(&mut self, leader: MemberId, idle_ms: u64) {
        self.leader = leader;
        let position = self.position();
        let next = Position {
            term: position.term + 1,
            ..position
        };
        apply_first_of_term(&mut self.state, next);
        let idle_ms = Some(idle_ms);
        let _ = self.submit(Command::OpenTerm(OpenTerm { idle_ms }));
    }

    /// Handles the queued reports and permit requests.
    pub(crate) fn deliver(&mut self) {
        if self.no_quorum_until_ms.is_some() {
            // Drop the messages. Hosts resend them.
            return self.messages.clear();
        }
        while let Some((sender, message)) = self.messages.pop_front() {
            let Some(member) = self.hosts.get(&sender).map(|host| host.member) else {
                continue;
            };
            match message {
                HostMessage::Report(report) => {
                    let sequence = report.sequence;
                    if self.append(member, Command::Observe(report)).is_err() {
                        self.send(&sender, Input::ReportRefused { sequence });
                    }
                }
                HostMessage::Permit(permit) => {
                    // As in production, the leader checks the permit before it appends it.
                    let verdict = permit::check_permit(&self.state, &self.view(), &sender, &permit);
                    let node = sender.clone();
                    let requested = permit.clone();
                    let accept = AcceptPermit { node, permit };
                    let verdict =
                        verdict
                            .map_err(|refusal| format!("{refusal:?}"))
                            .and_then(|()| {
                                let accepted = self.append(member, Command::AcceptPermit(accept));
                                accepted.map_err(|refusal| refusal.to_string())
                            });
                    if let Err(reason) = verdict {
                        let permit = requested;
                        self.send(&sender, Input::PermitRefused { permit, reason });
                    }
                }
            }
        }
    }

    /// Ends an outage when its time is over, by electing a reachable voter.
    pub(crate) fn restore_quorum_if_due(&mut self) {
        let Some(until_ms) = self.no_quorum_until_ms else {
            return;
        };
        if self.now_ms >= until_ms {
            self.no_quorum_until_ms = None;
            let idle_ms = self.now_ms - self.appended_ms;
            let reachable = |host: &&Host| !host.is_unreachable(self.now_ms);
            let voters = &self.state.head.membership.voters;
            let mut reachable = self
                .hosts
                .values()
                .filter(reachable)
                .map(|host| host.member);
            let new_leader = reachable.find(|member| voters.contains(member));
            self.open_term(new_leader.unwrap_or(self.leader), idle_ms);
        }
    }

    /// Injects a loss of the leader or the quorum, once. Called when a database stops.
    pub(crate) fn inject_member_fault(&mut self) {
        // An election takes half a second, and a loss of quorum lasts a minute.
        let until_ms = match self.fault {
            Fault::LeaderLost => self.now_ms + 500,
            Fault::QuorumLost => self.now_ms + 60_000,
            _ => return,
        };
        if std::mem::replace(&mut self.fault_injected, true) {
            return;
        }
        self.no_quorum_until_ms = Some(until_ms);
        let (leader, now_ms) = (self.leader, self.now_ms);
        let mut hosts = self.hosts.values_mut();
        if self.fault == Fault::LeaderLost
            && let Some(host) = hosts.find(|host| host.member == leader)
        {
            host.unreachable_until_ms = now_ms + LEADER_OUTAGE_MS;
        }
    }

    /// Builds the leader's view of the members and their health.
    fn view(&self) -> ClusterView {
        let hosts = self.hosts.iter();
        let voters = self.state.head.membership.voters.iter();
        let voter = |member: &MemberId| {
            let mut hosts = self.hosts.values();
            let host = hosts.find(|host| host.member == *member);
            let caught_up = host.is_some_and(|host| !host.is_unreachable(self.now_ms));
            (*member, Voter { caught_up })
        };
        let clock = |member: &MemberId| (*member, self.state.head.clock.wall_ms);
        ClusterView {
            local_member: Some(self.leader),
            is_leader: self.state.head.term.opened,
            term: self.state.head.term.number,
            quorum_ack_age: Some(Millis(0)),
            membership_changing: false,
            is_split: false,
            voters: voters.clone().map(voter).collect(),
            clocks: voters.map(clock).collect(),
            hosts: hosts
                .map(|(name, host)| (name.clone(), self.host_view(host)))
                .collect(),
        }
    }

    /// Builds the leader's view of one host: unreachable, or with a current health sample.
    fn host_view(&self, host: &Host) -> view::Host {
        let outage_ms = host
            .unreachable_since_ms
            .map(|since_ms| self.now_ms - since_ms);
        if let Some(unreachable_ms) = outage_ms.filter(|_| host.is_unreachable(self.now_ms)) {
            let age = Millis(unreachable_ms);
            return view::Host {
                liveness: Liveness::Unreachable { age },
                unreachable_for: age,
                // The leader probes the database itself once the host's last sample is stale.
                probe_result: (age > HEALTH_AGE_MAX).then_some(host.model.running.is_some()),
                ..view::Host::default()
            };
        }
        let database = self.database(host);
        let ledger = &host.machine.ledger;
        let sample = Sample {
            healthy: database.healthy,
            version: database.version,
            digest: database.digest,
            ready: host.ready,
            drained: database.drained,
            safe_to_stop: Ok(()),
            has_response: false,
            is_health_unknown: false,
            replication: None,
            disk_free_bytes: u64::MAX,
            generation: ledger.newest_generation,
            step: ledger.step(),
            remarks: Default::default(),
        };
        let age = Millis(0);
        let unhealthy_for = host
            .unhealthy_since_ms
            .map(|since| Millis(self.now_ms - since));
        view::Host {
            liveness: Liveness::Recent {
                age,
                sample: sample.into(),
            },
            unhealthy_for,
            ..view::Host::default()
        }
    }
}
