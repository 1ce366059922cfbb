//! Reads what a runbook needs to know about a rollout: its progress, what a scope runs, why a plan
//! failed, and whether it rolls back automatically.

use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::PlanResponse;
use aegis_updates_api::scopes::{ScopeResponse, SelectNodes};
use aegis_updates_api::upgrades::{UpgradeProgress, open_plans};
pub use aegis_updates_cluster::state_machine::scope_status::{Residency, Transition};
pub use aegis_updates_model::base::failure::Class as FailureClass;
use aegis_updates_model::base::ids::{PlanId, ScopeName};
use aegis_updates_model::plans::strategy::OnNodeFailure;
pub use aegis_updates_model::scopes::RollbackPreference;

use super::{ActivationScope, Error, MaintenanceService};

/// Whether the old and new versions of a plan may run at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompatibilityClass {
    /// Both versions may run side by side.
    SoftFork,
    /// Every node of the plan stops before any starts the new version.
    HardFork,
}

/// The state of a group of nodes, from [`MaintenanceService::scope_status`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScopeStatus {
    /// Whether none, some or all of the nodes run the release of `plan`.
    pub residency: Residency,
    /// The operation that is pending or in progress.
    pub transition: Transition,
    /// The ID of the nodes' latest update.
    pub plan: Option<String>,
    /// The preference of the named scopes that contain these nodes. If `None`, each plan decides.
    pub rollback_preference: Option<RollbackPreference>,
}

impl MaintenanceService {
    /// Returns the staging progress and the approvals of every plan that is active or needs
    /// approvals to start, oldest first.
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon cannot read the cluster state.
    pub async fn upgrade_progress(&self) -> Result<Vec<UpgradeProgress>, Error> {
        let plans = open_plans(&self.client()?).await?.plans;
        Ok(plans.iter().rev().map(UpgradeProgress::from).collect())
    }

    /// Returns a scope's residency, transition, latest update and rollback preference.
    ///
    /// # Errors
    ///
    /// Returns `unknown_scope` or `unknown_node` if the scope or one of the given nodes does not exist.
    pub async fn scope_status(&self, scope: &ActivationScope) -> Result<ScopeStatus, Error> {
        let mut selection = SelectNodes::default();
        match scope {
            ActivationScope::Cluster => {}
            ActivationScope::Nodes(names) => selection.nodes = Some(names.clone()),
            ActivationScope::Named(name) => {
                let unknown =
                    |_| Error::new("unknown_scope", format!("scope {name} does not exist"));
                selection.scope = Some(name.parse::<ScopeName>().map_err(unknown)?);
            }
        }
        let ScopeResponse { scope, .. } = self.client()?.selection_status(&selection).await?;
        Ok(ScopeStatus {
            residency: scope.residency,
            transition: scope.transition,
            plan: scope.plan.map(|id| id.to_string()),
            rollback_preference: scope.rollback,
        })
    }

    /// Returns whether a plan is a soft fork or a hard fork.
    ///
    /// # Errors
    ///
    /// Returns `unknown_plan` if the plan does not exist.
    pub async fn compatibility_class(&self, plan: &str) -> Result<CompatibilityClass, Error> {
        Ok(if self.read_plan(plan).await?.strategy.hard_fork {
            CompatibilityClass::HardFork
        } else {
            CompatibilityClass::SoftFork
        })
    }

    /// Returns whether an update rolls a failed node back automatically or waits for an operator.
    ///
    /// An irreversible update is always `Manual`. Even with `Automatic`, a rollback that would lose
    /// data waits for an operator.
    ///
    /// # Errors
    ///
    /// Returns `unknown_plan` if the plan does not exist.
    pub async fn rollback_preference(&self, plan: &str) -> Result<RollbackPreference, Error> {
        let plan = self.read_plan(plan).await?;
        if plan.point_of_no_return.is_some() {
            return Ok(RollbackPreference::Manual);
        }
        // A hard fork that paused halfway would leave the database down.
        if plan.strategy.hard_fork {
            return Ok(RollbackPreference::Automatic);
        }
        // A plan's strategy includes the preference of its scopes only once it has started.
        if plan.status == PlanStatus::Pending && plan.version.is_some() {
            let nodes = plan.node_statuses.keys().map(ToString::to_string).collect();
            let scope = self.scope_status(&ActivationScope::Nodes(nodes)).await?;
            if let Some(preference) = scope.rollback_preference {
                return Ok(preference);
            }
        }
        Ok(match plan.strategy.on_node_failure {
            OnNodeFailure::Pause => RollbackPreference::Manual,
            OnNodeFailure::RollbackNode | OnNodeFailure::RollbackAll => {
                RollbackPreference::Automatic
            }
        })
    }

    /// Returns the cause of a plan's rollback, otherwise the failure of one of its nodes, otherwise
    /// the revocation of its release or the loss of quorum that paused it.
    ///
    /// # Errors
    ///
    /// Returns `unknown_plan` if the plan does not exist.
    pub async fn failure_class(&self, plan: &str) -> Result<Option<FailureClass>, Error> {
        let plan = self.read_plan(plan).await?;
        let quorum_lost = plan.quorum_lost.then_some(FailureClass::QuorumLost);
        Ok(plan.failure.or(quorum_lost))
    }

    async fn read_plan(&self, id: &str) -> Result<Plan, Error> {
        let unknown = |_| Error::new("unknown_plan", format!("invalid plan ID `{id}`"));
        let id = id.parse::<PlanId>().map_err(unknown)?;
        let response: PlanResponse = self.client()?.plan(&id).await?;
        Ok(response.plan)
    }
}
