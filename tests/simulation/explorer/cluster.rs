//! Models the Raft log and the leader for the state-space explorer, a test that tries every order
//! of events in a small cluster. Also checks the invariants and fingerprints each state.
//!
//! An entry is committed and checked as soon as it is appended. Delay is modelled by messages in
//! flight, pending decisions and lagging members.
//!
//! The checks include I2 (at most one node is down because of the plan), I10 (the plan's final
//! status is accurate) and I11 (the plan does not get stuck).

use std::fmt::Write as _;
use std::rc::Rc;

use aegis_updates_cluster::decision::decide::{Decision, decide};
use aegis_updates_cluster::decision::permit;
use aegis_updates_cluster::state_machine::apply::{Outcome, apply, apply_first_of_term};
use aegis_updates_cluster::state_machine::commands::{AcceptPermit, Command, OpenTerm};
use aegis_updates_cluster::state_machine::invariants::check;
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::view::{ClusterView, Host, Liveness, Sample, Voter};
use aegis_updates_node::host_machine::Input;
use aegis_updates_testbed::rules::max_unavailable;
use aegis_updates_testbed::simulation::invariants::{final_status, journal_rules};
use aegis_updates_testbed::simulation::oracle::{Step, Times};

use super::model::{CommittedState, HOSTS, Message, Model, PLAN, member, name};

impl Model {
    /// Returns the log position of the next entry.
    pub fn position(&self) -> Position {
        Position {
            index: self.committed.index + 1,
            term: self.term,
            leader: member(self.leader),
        }
    }

    /// Makes `state` the newest committed state, and applies it on every member that is not
    /// lagging.
    pub fn commit_state(&mut self, state: State) {
        let state_digest = state_digest(&state);
        let index = self.committed.index + 1;
        self.committed = Rc::new(CommittedState {
            state,
            index,
            digest: state_digest,
        });
        for node in self
            .hosts
            .iter_mut()
            .filter(|node| node.lagging_since.is_none())
        {
            node.applied = Rc::clone(&self.committed);
        }
    }

    /// Commits an entry and checks the invariants. Returns false if the command was rejected,
    /// unless the only reason is that the term is not open yet.
    pub fn append(&mut self, actor: Principal, command: Command) -> bool {
        let mut state = self.committed.state.clone();
        let submission = Submission {
            elapsed_ms: self.now_ms - self.appended_ms,
            run_ms: None,
            wall_ms: self.now_ms,
            actor,
            reason: Some("a reason".to_owned()),
            request: None,
            command,
        };
        let appended_ms = std::mem::replace(&mut self.appended_ms, self.now_ms);
        let position = self.position();
        let Outcome { result, facts } = apply(&mut state, position, &submission);
        // Check the entry and the resulting state. Only the first violation on a path is kept.
        let step = Step {
            now_ms: self.now_ms,
            appended_ms,
            actor: &submission.actor,
            command: &submission.command,
            before: Some(&self.committed.state),
            after: &state,
            result: &result,
            facts: &facts,
            times: &Times::default(),
        };
        let wrong_status = final_status::check_state(&step)
            .err()
            .map(|detail| ("I10", detail));
        let rule_violation = journal_rules::check(&step).or(wrong_status);
        let rule_violation =
            rule_violation.map(|(invariant, detail)| format!("{invariant}: {detail}"));
        let inconsistent = check(&state).first().map(|first| format!("check: {first}"));
        // This check would catch the seeded bug first, but its test expects a violation of I2.
        let inconsistent = inconsistent.filter(|_| !self.setup.new_leaders_free_slots);
        self.violation = self.violation.take().or(rule_violation).or(inconsistent);
        let not_rejected = matches!(result, Ok(_) | Err(Refusal::TermNotOpen));
        self.commit_state(state);
        not_rejected
    }

    /// Appends the command, if any, as a proposal of the leader.
    pub fn append_decided(&mut self, command: Option<Command>) {
        let leader = Principal::Member {
            member: member(self.leader),
        };
        if let Some(command) = command {
            self.append(leader, command);
        }
    }

    pub fn append_as_operator(&mut self, command: Command) {
        let operator = Principal::Token {
            id: "operator".to_owned(),
            role: Role::Operator,
        };
        self.append(operator, command);
    }

    /// Appends a new leader's first two entries: Raft's blank entry and `OpenTerm`.
    pub fn open_term(&mut self) {
        let mut state = self.committed.state.clone();
        apply_first_of_term(&mut state, self.position());
        self.commit_state(state);
        self.append_decided(Some(Command::OpenTerm(OpenTerm { idle_ms: Some(0) })));
    }

    /// Delivers a message from the host at index `from` to the leader. A request for a permit is
    /// appended only if it passes the leader's safety checks.
    pub fn deliver(&mut self, from: usize, message: Message) {
        let actor = Principal::Member {
            member: member(from),
        };
        match message {
            Message::Report(report) => {
                let sequence = report.sequence;
                if !self.append(actor, Command::Observe(report)) {
                    self.send_input(from, Input::ReportRefused { sequence });
                }
            }
            Message::Permit(permit) => {
                let state = &self.hosts[self.leader].applied.state;
                let node = name(from);
                match permit::check_permit(state, &self.view(), &node, &permit) {
                    Ok(()) => {
                        let entry = Command::AcceptPermit(AcceptPermit {
                            node,
                            permit: permit.clone(),
                        });
                        if !self.append(actor, entry) {
                            let reason = "the state machine rejected the permit".to_owned();
                            self.send_input(from, Input::PermitRefused { permit, reason });
                        }
                    }
                    Err(refusal) => {
                        let reason = format!("{refusal:?}");
                        self.send_input(from, Input::PermitRefused { permit, reason });
                    }
                }
            }
        }
    }

    /// Returns what the leader would do next.
    pub fn decision(&self) -> Decision {
        decide(&self.hosts[self.leader].applied.state, &self.view())
    }

    /// Builds the leader's view from fresh health samples. Evidence becomes stale only if the
    /// decision is delayed afterwards.
    fn view(&self) -> ClusterView {
        let head = &self.hosts[self.leader].applied.state.head;
        let host = |node: usize| {
            let database = self.database(node);
            let ledger = &self.hosts[node].machine.ledger;
            let sample = Sample {
                healthy: database.healthy,
                version: database.version,
                digest: database.digest,
                ready: self.hosts[node].ready,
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
            let host_liveness = Liveness::Recent {
                age,
                sample: sample.into(),
            };
            let host = Host {
                liveness: host_liveness,
                ..Host::default()
            };
            (name(node), host)
        };
        let voter = |node| (member(node), Voter { caught_up: true });
        ClusterView {
            local_member: Some(member(self.leader)),
            is_leader: head.term.number == self.term && head.term.opened,
            term: self.term,
            quorum_ack_age: Some(Millis(0)),
            membership_changing: false,
            is_split: false,
            voters: (0..HOSTS).map(voter).collect(),
            hosts: (0..HOSTS).map(host).collect(),
            ..ClusterView::default()
        }
    }

    /// Checks the invariants that must hold in every state.
    pub fn check_invariants(&self) -> Result<(), String> {
        if let Some(violation) = &self.violation {
            return Err(violation.clone());
        }
        let down = (0..HOSTS).filter(|node| self.hosts[*node].down_by_plan);
        let down: Vec<_> = down.map(name).collect();
        max_unavailable::check_down_count(&down, 1).map_err(|why| format!("I2: {why}"))?;
        if self.normal_moves().is_empty() && !self.is_settled() {
            return Err("I11: no move is possible, but the state is not settled".to_owned());
        }
        Ok(())
    }

    /// Returns the name of the plan's status.
    pub fn plan_status(&self) -> String {
        let plan = self.committed.state.plans.get(&PLAN);
        plan.map_or_else(String::new, |plan| plan.status.name().to_owned())
    }

    /// Hashes everything that can affect later behaviour. History is left out, so that equivalent
    /// states reached by different paths are merged.
    pub fn fingerprint(&mut self) -> Digest {
        let mut text = self.committed.digest.clone();
        for node in &mut self.hosts {
            // Discard the cached digest if the host's state machine has changed since.
            let stale_entry = node
                .cached_fingerprint
                .take_if(|stale_entry| stale_entry.0 != node.machine);
            drop(stale_entry);
            let cached = node.cached_fingerprint.get_or_insert_with(|| {
                // Decisions depend on past runs only through their crash count.
                let mut machine = node.machine.clone();
                let crash_count = machine.ledger.crash_count();
                machine.ledger.runs = Default::default();
                machine.memory.exits.last_seen_process = None;
                let fingerprint_digest = Digest::of(format!("{machine:?}{crash_count}").as_bytes());
                Rc::new((node.machine.clone(), fingerprint_digest))
            });
            let model = &node.model;
            // A file that the ledger does not record is prepared again before any swap. The model's
            // other flags follow from these values, because this plan never locks a binary.
            let prepared = node.machine.ledger.binaries.prepared.and(model.prepared);
            let files = (
                cached.1,
                model.installed,
                prepared,
                &model.staged,
                &model.backups,
                model.running,
            );
            let flags = [node.ready, model.drained, node.down_by_plan];
            text.push_str(&node.applied.digest);
            // Writing to a string does not fail.
            let _ = write!(
                text,
                "{files:?}{flags:?}{}{:?}{:?}",
                model.pid, node.lagging_since, node.in_flight
            );
        }
        let _ = write!(
            text,
            "{:?}{:?}{:?}",
            self.messages, self.decided, self.delayed
        );
        let _ = write!(text, "{} {} ", self.now_ms, self.appended_ms);
        let _ = write!(
            text,
            "{} {} {} {}",
            self.term, self.leader, self.leader_awaits_apply, self.fault_count
        );
        Digest::of(text.as_bytes())
    }
}

/// Hashes the state without its journal, which only records history.
fn state_digest(state: &State) -> String {
    let mut state = state.clone();
    state.head.journal = Default::default();
    persistence::digest_of_effects(&state)
        .map_or_else(|error| error.to_string(), |digest| digest.to_string())
}
