//! Runs the product's data checks on the model hosts of a run that has data, and injects the faults
//! that concern them. It takes the place of the host crate's `Protector`.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::data::carry_step::PlanActivity;
use aegis_updates_node::data::procedure::{self, Prepared, Purpose};
use aegis_updates_node::host_machine::{
    DataCopy, DataEffect, DataOutcome, Effect, Failure, Input, LaunchConfig, Protection,
};

use super::World;
use crate::simulation::data::database::VAULT;
use crate::simulation::data::host::{ModelHost, complete};
use crate::simulation::data::quirks::Quirk;

impl World {
    /// Runs `step` on a host, and records the rules that it breaks. Returns `None` if the run has no
    /// data.
    pub fn with_data<T>(
        &mut self,
        id: MemberId,
        step: impl FnOnce(&mut ModelHost<'_>) -> T,
    ) -> Option<T> {
        let (has_faults, index) = (self.in_fault_phase(), self.index_of(id));
        let mut host = ModelHost {
            config: self.config.data.as_ref()?,
            host: &mut self.members[index].host,
            random: &mut self.actor_random,
            now_ms: self.now,
            has_faults,
            is_killed: false,
        };
        let output = step(&mut host);
        for (rule, detail) in host.host.data.promises.violations.drain(..) {
            self.truth.record_check(rule, id, Err(detail));
        }
        for situation in std::mem::take(&mut host.host.data.situations) {
            self.coverage.record_situation(situation);
        }
        if host.is_killed {
            self.record_data_fault(id, "daemon killed in a data check");
            let until_ms = self.now + self.actor_random.between(100, 5_000);
            self.crash_daemon(id, until_ms);
        }
        Some(output)
    }

    /// Runs one step of the data checks. Returns `None` if the run has no data.
    pub(super) fn run_data_check(
        &mut self,
        id: MemberId,
        effect: &DataEffect,
    ) -> Option<Result<DataOutcome, Failure>> {
        let (mut is_protected, mut has_stepped_aside) = (false, false);
        let result = self.with_data(id, |host| match effect {
            DataEffect::Rehearse(task) => host.rehearse(task).map(|it| it.findings),
            DataEffect::Protect(task) => {
                let Prepared {
                    is_checked,
                    findings,
                } = host.protect(task)?;
                is_protected = is_checked;
                Ok(findings)
            }
            DataEffect::Compare => host.verify(),
            DataEffect::Replay => {
                complete(procedure::confirm_reported(host))?;
                host.finish_long_request();
                host.host.data.set_terms(None);
                has_stepped_aside = std::mem::take(&mut host.host.data.listener.has_stepped_aside);
                Ok(Vec::new())
            }
        })?;
        self.record_data_situations(&result);
        if self.member(id).host.data.step.has_waited {
            self.coverage
                .record_situation("a data check waits for a save");
        }
        let outcome = |findings: Vec<Finding>| DataOutcome {
            protection: Protection {
                comparison_due: is_protected,
                stays_down: is_protected,
                holds_writes: is_protected,
                may_step_aside: self.member(id).host.data.records.may_step_aside(),
            },
            has_stepped_aside,
            ..DataOutcome::from_findings(&findings)
        };
        Some(result.map(outcome).map_err(Failure::from))
    }

    /// Makes the comparison after a start slow. Its load fails the probes until shortly after its end.
    pub(super) fn prolong_verification(&mut self, id: MemberId, ends_ms: &mut u64) {
        let extra_ms = self.config.data.as_ref().map_or(0, |it| it.verification_ms);
        let member = self.member_mut(id);
        // A comparison that was killed with its daemon causes no load.
        if extra_ms > 0
            && member.agent.running.is_some()
            && member.agent.disk.step() == Some(Step::Verifying)
            && let Some(process) = &mut member.host.model.running
        {
            *ends_ms += extra_ms;
            process.unhealthy_until_ms = process.unhealthy_until_ms.max(*ends_ms + 500);
            self.coverage.record_situation("a verification is slow");
        }
    }

    fn record_data_situations(&mut self, result: &Result<Vec<Finding>, Objection>) {
        let situation = |finding: &Finding| match finding {
            Finding::FewerRecords(_) => Some("a lower count is explained"),
            Finding::Restored { from, .. } if from.number().is_none() => {
                Some("a --back-up-data copy is restored")
            }
            Finding::Restored { .. } => Some("data is restored"),
            Finding::Converted { .. } => Some("data is converted"),
            Finding::Carried(_) => Some("secrets are carried"),
            Finding::Accepted(_) => Some("a loss is accepted"),
            Finding::NotCompared(_) => Some("a node serves unchecked"),
            Finding::Lost(_) => Some("a loss is reported"),
            _ => None,
        };
        let situations = match result {
            Ok(findings) => findings.iter().filter_map(situation).collect(),
            Err(Objection::WouldLose { .. }) => vec!["a loss is refused"],
            Err(Objection::Missing(_)) => vec!["data is missing"],
            Err(_) => vec!["a data check has no result"],
        };
        for situation in situations {
            self.coverage.record_situation(situation);
        }
    }

    /// Copies and restores files before a planned start.
    pub(super) fn prepare_files(
        &mut self,
        id: MemberId,
        binary: Digest,
        launch: LaunchConfig,
        copy: Option<&DataCopy>,
    ) -> Result<(), Failure> {
        let copy = copy.map(|it| (CopyId::whole_directory(it.plan, it.binary), it.binary));
        let purpose = match (&copy, launch) {
            (Some((copy, writer)), _) => Purpose::BackedUpUpdate(copy, *writer),
            (None, LaunchConfig::Previous { .. }) => Purpose::Rollback,
            (None, _) => Purpose::Other,
        };
        let is_requested = self.is_rollback_requested(id);
        let prepare = |host: &mut ModelHost<'_>| {
            host.host.data.promises.is_rollback_requested |= is_requested;
            complete(procedure::before_start(host, binary, purpose))
        };
        let result = self.with_data(id, prepare).unwrap_or(Ok(()));
        if matches!(result, Err(Objection::WouldLose { .. })) {
            self.coverage
                .record_situation("a loss is refused after the stop");
        }
        Ok(result?)
    }

    /// Called when `good` is saved as the last good binary.
    pub(super) fn retire_copies(&mut self, id: MemberId, good: Digest) -> Result<(), Failure> {
        if self.member(id).host.copied_binaries().next().is_none() {
            return Ok(());
        }
        let retired = self.with_data(id, |it| complete(procedure::retire_whole_copies(it, good)));
        Ok(retired.unwrap_or(Ok(())).map_err(Objection::Failed)?)
    }

    /// Checks the nodes that serve, and lets clients write.
    pub(super) fn step_data_clients(&mut self) {
        if self.config.data.is_none() {
            return;
        }
        for id in self.member_ids() {
            // A node gives up its slot once its database stays down by itself.
            let member = self.member(id);
            let node = self.oracle.state.nodes.get(&member.name);
            let keeps_failing = member
                .host
                .model
                .running
                .as_ref()
                .is_none_or(|it| !it.is_stable());
            if keeps_failing && node.is_some_and(|it| it.slot.is_none() && it.database.drained) {
                self.truth.stop_counting_as_down(id);
            }
            self.review_fence(id);
            let is_awake = self.is_awake(id);
            // A balancer learns of readiness only from a running daemon.
            let is_polled = is_awake && self.member(id).agent.machine.is_some();
            self.with_data(id, |model| {
                if !is_awake && model.draws(Quirk::LapsingFence, 20) {
                    model.host.data.fence = None;
                }
                let host = &mut *model.host;
                let serves = is_polled && host.serves(model.now_ms) && host.data.fence.is_none();
                if let Some(process) = host.model.running.as_ref().filter(|_| serves) {
                    host.data
                        .check_serving(process.digest, model.config.conduct_of(process.digest));
                }
                if is_awake && model.random.percent(5) {
                    host.data.maintain_fence();
                }
                if model.random.percent(8) {
                    model.serve_client();
                }
            });
            if is_polled {
                let is_periodic = self.actor_random.percent(5);
                self.follow_up(id, is_periodic);
            }
            if self.in_fault_phase() && self.actor_random.next() % 60_000 < self.config.fault_rate {
                self.inject_data_fault(id);
            }
        }
    }

    /// Runs one pass of the daemon's task that follows the database's runs.
    pub fn follow_up(&mut self, id: MemberId, is_periodic: bool) {
        let member = self.member(id);
        // The step of the data checks that is running holds their lock.
        let running = member.agent.running.as_ref();
        if running.is_some_and(|it| matches!(it.effect, Effect::Data(_))) || !self.is_awake(id) {
            return;
        }
        let intent = member.state.nodes.get(&member.name);
        let intent = intent.and_then(|node| node.intent.as_ref());
        let plan = PlanActivity::of(member.state.active_plan().is_some(), intent);
        let machine = member.agent.machine.as_ref();
        let is_node_failing = machine.is_none_or(|it| it.is_failing());
        let delivery = self.with_data(id, |it| {
            let facts = it.facts(plan, is_node_failing);
            it.follow_up(&facts, is_periodic)
        });
        let Some(delivery) = delivery.filter(|it| !it.is_empty()) else {
            return;
        };
        for input in Input::of_delivery(delivery.clone()) {
            self.send_input(id, input);
        }
        if self.is_awake(id) {
            self.with_data(id, |it| {
                complete(procedure::confirm_delivery(it, &delivery))
            });
        }
    }

    fn inject_data_fault(&mut self, id: MemberId) {
        let until_ms = self.now + self.actor_random.between(500, 15_000);
        let until_ms = until_ms.min(self.config.faults_end_ms);
        let drawn = self.actor_random.between(0, 3);
        let data = &mut self.member_mut(id).host.data;
        let (name, deadline_ms) = match drawn {
            0 => ("counts time out", &mut data.stalled_until_ms),
            1 => ("login refused", &mut data.login_refused_until_ms),
            2 => ("disk full", &mut data.disk_full_until_ms),
            _ => {
                data.fence = None;
                return self.record_data_fault(id, "listener killed");
            }
        };
        *deadline_ms = until_ms;
        self.record_data_fault(id, name);
    }

    fn record_data_fault(&mut self, id: MemberId, name: &'static str) {
        let event = format_args!("FAULT {name} (member {id})");
        self.trace.record(self.now, event);
        *self.coverage.faults.entry(name).or_default() += 1;
    }

    /// Draws the data flags of an operator's command.
    pub(super) fn data_flags(&mut self) -> DataPolicy {
        let mut policy = DataPolicy::default();
        if let Some(data) = &self.config.data {
            let is_carried = data.can_export && data.has_login;
            let accepts_vault =
                data.uses_vault && self.actor_random.percent(if is_carried { 10 } else { 80 });
            policy
                .accept_loss
                .extend(accepts_vault.then(|| VAULT.to_owned()));
            policy.skip_rehearsal = self.actor_random.percent(10);
        }
        policy
    }
}
