//! Runs the steps of a history as log entries, and reports what the product did.

use aegis_updates_cluster::state_machine::commands::plan::roll_back_plan::newest_update;
use aegis_updates_cluster::state_machine::commands::{
    ApprovePlan, CancelPlan, ChangeSettings, Command, CreateToken, DropScope, EditScope,
    ExecutePlan, LiftQuarantine, PutScope, QuarantineRelease, RestoreState, RollBackPlan,
    ScheduleRolls, Tick, TrustRepository, UpdateMetadata,
};
use aegis_updates_cluster::state_machine::managed_state;
use aegis_updates_cluster::state_machine::test_log::{TestCluster, name, spec};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::approval::statement;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

use super::history::{
    APPROVERS, NODES, Name, Node, Outcome, Roll, RollbackPolicy, Scope, Started, Step,
};
use super::publisher::{Publisher, digest, to_semver, version_of, wall_ms};
use super::{hosts, settings};

/// The error is the text of the product's refusal.
type Answer = Result<(), String>;

pub struct Product {
    cluster: TestCluster,
    publisher: Publisher,
    backups: Vec<RestoreState>,
    pending: Option<PlanId>,
    hour: u64,
    /// The outcome of the current step so far.
    outcome: Outcome,
}

impl Product {
    /// Forms a cluster that has approver tokens and trusts an empty repository.
    pub fn new() -> Self {
        let mut product = Self {
            cluster: new_cluster(wall_ms(0)),
            publisher: Publisher::new(),
            backups: Vec::new(),
            pending: None,
            hour: 0,
            outcome: Outcome::default(),
        };
        let repository = product.publisher.repository();
        product.submit(TrustRepository { repository }).unwrap();
        product.create_approvers().unwrap();
        product
    }

    pub fn run(&mut self, step: &Step) -> Outcome {
        // The product orders plans by their start times.
        self.cluster.wall_ms += 1;
        self.outcome.refusal = self.answer(step).err();
        self.outcome.stored = settings::stored(&self.cluster.state);
        if let Some(plan) = self.cluster.state.active_plan() {
            let id = plan.id;
            self.outcome.started = Some(describe(plan));
            hosts::finish_plan(&mut self.cluster);
            assert_eq!(self.cluster.state.plans[&id].status, Status::Completed);
        }
        std::mem::take(&mut self.outcome)
    }

    fn answer(&mut self, step: &Step) -> Answer {
        match *step {
            Step::Publish(version, ref release) => {
                self.publisher.add(version, release);
                self.publish()
            }
            Step::Revoke(version) => {
                self.publisher.manifest(version).revoked = Some("it loses writes".to_owned());
                self.publish()
            }
            Step::Supersede { version, by } => {
                self.publisher.manifest(version).superseded_by = Some(to_semver(by));
                self.publish()
            }
            Step::SetScope(scope_name, ref scope) => self.set_scope(scope_name, scope),
            Step::AddNode(scope, node) => self.edit_scope(scope, Some(node), None),
            Step::RemoveNode(scope, node) => self.edit_scope(scope, None, Some(node)),
            Step::RemoveScope(scope) => self.submit(DropScope {
                name: scope.parse().unwrap(),
            }),
            Step::SetPolicy(window, ref cohorts) => self.submit(ScheduleRolls {
                window: Some(window.map(settings::to_window)),
                cohorts: Some(cohorts.iter().map(ToString::to_string).collect()),
            }),
            Step::SetApprovals(count) => self.set_approvals(count),
            Step::Quarantine(version) => self.submit(QuarantineRelease {
                sha256: digest(version),
                version: to_semver(version).to_string(),
            }),
            Step::Unquarantine(version) => self.submit(LiftQuarantine {
                sha256: digest(version),
            }),
            Step::Create(ref request) => self.create(request),
            Step::Approve(approver) => self.approve(approver),
            Step::Execute => self.submit(ExecutePlan {
                plan: self.pending.unwrap(),
                revision: None,
                preview_digest: None,
            }),
            Step::Cancel => self.submit(CancelPlan {
                plan: self.pending.unwrap(),
            }),
            Step::RollBack => self.submit(RollBackPlan {
                plan: newest_update(&self.cluster.state).unwrap().id,
                nodes: None,
                data: Default::default(),
            }),
            Step::Decide => {
                if let Some(command) = hosts::proposal(&self.cluster) {
                    self.cluster.apply_as_leader(command);
                }
                Ok(())
            }
            Step::WaitHours(hours) => {
                self.hour += hours;
                self.cluster.wall_ms = wall_ms(self.hour);
                self.cluster.apply_as_leader(Tick::after(0).into());
                Ok(())
            }
            Step::BackUp { is_older } => {
                self.back_up(is_older);
                Ok(())
            }
            Step::Restore {
                backup,
                own_approvals,
                ref own_scope,
            } => self.restore(backup, own_approvals, own_scope.as_ref()),
        }
    }

    fn publish(&mut self) -> Answer {
        self.publisher.sign(self.cluster.wall_ms);
        self.poll_repository()
    }

    fn poll_repository(&mut self) -> Answer {
        let metadata = self.publisher.verified.metadata.clone();
        self.submit(UpdateMetadata { metadata })
    }

    fn set_scope(&mut self, scope_name: Name, scope: &Scope) -> Answer {
        let scope = settings::to_scope(scope_name, scope);
        self.submit(PutScope::whole(scope))
    }

    fn edit_scope(&mut self, scope: Name, add: Option<Node>, remove: Option<Node>) -> Answer {
        self.submit(EditScope {
            name: scope.parse().unwrap(),
            add: add.into_iter().map(name).collect(),
            remove: remove.into_iter().map(name).collect(),
        })
    }

    fn set_approvals(&mut self, count: usize) -> Answer {
        self.submit(ChangeSettings {
            approvals: Some(count),
            ..ChangeSettings::default()
        })
    }

    /// Builds the plan from the signed release, as the HTTP API does.
    fn create(&mut self, request: &Roll) -> Answer {
        let verified = &self.publisher.verified;
        let signed = verified.find(&to_semver(request.version)).unwrap();
        let nodes = self.cluster.state.nodes.values();
        let running = nodes.filter_map(|node| node.database.version.as_deref());
        let allowed = verified.check_can_start(signed, running);
        allowed.map_err(|error| error.to_string())?;
        let mut release = signed.to_release();
        release.back_up_data |= request.back_up_data;
        let strategy = Strategy {
            hard_fork: request.hard_fork || release.hard_fork,
            allow_downgrade: request.allow_downgrade,
            ..Strategy::default()
        };
        let selected = request.nodes.iter().copied().map(name).collect();
        self.submit(Command::CreatePlan(Spec {
            release: Some(release),
            nodes: (request.nodes.len() < NODES.len()).then_some(selected),
            ..spec(strategy)
        }))?;
        self.pending = Some(PlanId(self.cluster.state.head.plans_created));
        Ok(())
    }

    fn create_approvers(&mut self) -> Answer {
        APPROVERS.into_iter().try_for_each(|approver| {
            self.submit(CreateToken {
                id: approver.to_owned(),
                hash: Digest::of(approver.as_bytes()),
                grants: Permission::Role(Role::Approver),
                ttl_ms: u64::MAX,
                key: Some(key(approver).public_key().as_ref().to_vec().into()),
            })
        })
    }

    fn approve(&mut self, approver: Name) -> Answer {
        let state = &self.cluster.state;
        let plan = &state.plans[&self.pending.unwrap()];
        let text = statement(
            &state.head.cluster.as_ref().unwrap().id,
            plan.id,
            plan.revision,
            plan.release.as_ref().unwrap(),
            plan.data.as_ref(),
        );
        let approval = ApprovePlan {
            plan: plan.id,
            revision: plan.revision,
            signature: key(approver).sign(text.as_bytes()).as_ref().to_vec().into(),
        };
        self.submit_as(approver, Role::Approver, approval.into())
    }

    fn back_up(&mut self, is_older: bool) {
        let rows = match is_older {
            true => managed_state::rows_without_attempts(&self.cluster.state),
            false => managed_state::rows(&self.cluster.state),
        };
        let rows = rows.unwrap().into_iter();
        let rows = rows.map(|(key, value)| (String::from_utf8(key).unwrap(), value.into()));
        self.backups.push(RestoreState {
            cluster: "lost".to_owned(),
            epoch: 1,
            // `cluster restore` does not send the plans.
            rows: rows.filter(|(key, _)| !key.starts_with("plan/")).collect(),
        });
    }

    fn restore(
        &mut self,
        backup: usize,
        own_approvals: usize,
        own_scope: Option<&(Name, Scope)>,
    ) -> Answer {
        let mut cluster = new_cluster(self.cluster.wall_ms);
        for number in NODES {
            cluster.node(number).database = self.cluster.node(number).database.clone();
        }
        self.cluster = cluster;
        if own_approvals > 0 || own_scope.is_some() {
            self.create_approvers()?;
            self.set_approvals(own_approvals)?;
        }
        if let Some((scope_name, scope)) = own_scope {
            self.set_scope(scope_name, scope)?;
        }
        self.submit(self.backups[backup].clone())?;
        self.poll_repository()
    }

    fn submit(&mut self, command: impl Into<Command>) -> Answer {
        self.submit_as("admin", Role::Admin, command.into())
    }

    fn submit_as(&mut self, id: &str, role: Role, command: Command) -> Answer {
        let id = id.to_owned();
        let result = self
            .cluster
            .apply_as(Principal::Token { id, role }, command);
        let lifted = self.cluster.facts.iter().flat_map(settings::lifted);
        self.outcome.lifted.extend(lifted);
        result.map(drop).map_err(|refusal| refusal.to_string())
    }
}

fn new_cluster(wall_ms: u64) -> TestCluster {
    let mut cluster = TestCluster::with_nodes(NODES.len() as u64);
    cluster.wall_ms = wall_ms;
    cluster
}

fn key(approver: Name) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(Digest::of(approver.as_bytes()).as_bytes()).unwrap()
}

fn describe(plan: &Plan) -> Started {
    let strategy = &plan.strategy;
    let hard_fork = strategy.hard_fork;
    let Some(release) = &plan.release else {
        let target = |node| {
            let binary = plan.target_of(node).unwrap();
            (settings::node_of(node), version_of(&binary.version))
        };
        let targets = plan.nodes.keys().map(target).collect();
        return Started::Rollback { targets, hard_fork };
    };
    let roll = Roll {
        version: release.version.minor,
        nodes: plan.nodes.keys().map(settings::node_of).collect(),
        hard_fork,
        back_up_data: plan.backs_up_data(),
        allow_downgrade: strategy.allow_downgrade,
    };
    let policy = match strategy.on_node_failure {
        OnNodeFailure::RollbackNode => None,
        OnNodeFailure::RollbackAll => Some(RollbackPolicy::Automatic),
        OnNodeFailure::Pause => Some(RollbackPolicy::Manual),
    };
    Started::Update(roll, policy)
}
