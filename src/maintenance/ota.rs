//! `OtaManager` (over-the-air updates) rolls a release out to one scope at a time. For each scope
//! it asks a daemon to create a plan.

use std::time::Duration;

use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plans::{CreatePlan, Execute, PlanRef, PlanResponse, PlanWriteResponse};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::NodeName;
/// What happens to clients' in-flight work when a node is drained.
pub use aegis_updates_model::plans::deadlines::InFlight as InFlightIncompatibilityAction;
use aegis_updates_model::plans::spec::Kind;
use serde_json::json;

use super::Error;
use crate::connection::{Connection, Selector};

/// The configuration of an [`OtaManager`].
#[derive(Debug, Clone, Copy)]
pub struct OTAConfig {
    /// How long each host may take to download and verify the release. Defaults to one hour.
    pub readiness_timeout: Duration,
    /// The number of active plans at which the manager stops creating new ones. Defaults to 5.
    pub max_pending: usize,
    /// Whether to start a plan immediately if the caller does not declare it incompatible. If
    /// `false`, the default, the plan stays pending until it is executed.
    pub soft_fork_auto_activate: bool,
}

/// The nodes on which to activate a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActivationScope {
    /// Every node.
    Cluster,
    /// The nodes of a scope, as `aegis-updates scope list` shows it.
    Named(String),
    /// The nodes with these names.
    Nodes(Vec<String>),
}

/// Rolls one release, one scope at a time.
#[derive(Debug, Clone)]
pub struct OtaManager {
    /// The release's version.
    pub version: String,
    /// The release's URL. Defaults to the trusted repository's or, without one, to an earlier
    /// upload or plan of this version and then to the cluster's `release_source`.
    pub binary_url: Option<String>,
    /// The release's SHA-256 digest in hexadecimal. Defaults to its signed or published digest.
    pub sha256: Option<String>,
    /// Timeouts and limits for the plans that this manager creates.
    pub config: OTAConfig,
    pub(super) connection: Connection,
}

/// How a created plan treats client sessions. The values are read from the plan, and can differ
/// from the requested ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionCompatibilityPlan {
    /// The plan's ID, such as `p-17`.
    pub plan: String,
    /// Whether the plan is a hard fork: all of its nodes stop before any restarts, so the database
    /// is unavailable in between.
    pub partition_required: bool,
    /// What happens to in-flight work when a node is drained.
    pub in_flight: InFlightIncompatibilityAction,
}

impl Default for OTAConfig {
    fn default() -> Self {
        Self {
            readiness_timeout: Duration::from_secs(3_600),
            max_pending: 5,
            soft_fork_auto_activate: false,
        }
    }
}

impl OtaManager {
    /// Creates a manager for `version`, without connecting to the daemon.
    pub fn new(version: impl Into<String>, config: OTAConfig) -> Self {
        Self {
            version: version.into(),
            binary_url: None,
            sha256: None,
            config,
            connection: Connection::local(Selector::default()),
        }
    }

    /// Creates a plan that rolls the release to `scope`, and returns without waiting for it to end.
    ///
    /// Set `incompatible` if the old and new versions must never run at the same time. The plan is
    /// then a hard fork and starts immediately. Otherwise, it starts only if
    /// [`OTAConfig::soft_fork_auto_activate`] is set.
    ///
    /// A signed release can force a hard fork even if `incompatible` is `false`. To review that
    /// before any downtime, leave `soft_fork_auto_activate` unset, check
    /// [`SessionCompatibilityPlan::partition_required`], and then call
    /// [`execute_plan`](crate::orchestrator::UpdateOrchestrator::execute_plan).
    ///
    /// # Errors
    ///
    /// Returns `unknown_scope` if the scope does not exist, `too_many_pending` if
    /// [`OTAConfig::max_pending`] plans are active, or the daemon's error if it rejects the plan. A
    /// plan that is created but cannot start stays pending.
    pub async fn begin_scoped_cutover(
        &self,
        scope: &ActivationScope,
        in_flight: InFlightIncompatibilityAction,
        incompatible: bool,
    ) -> Result<SessionCompatibilityPlan, Error> {
        let request = CreatePlan {
            strategy: Some(json!({
                "hard_fork": incompatible,
                "deadlines": { "in_flight": in_flight, "staging": self.staging_timeout() },
            })),
            ..self.plan_request(scope)?
        };
        let client = self.connection.client()?;
        let cluster: aegis_updates_api::cluster::Cluster = client.cluster().await?;
        let active = cluster.live_plans.len();
        if active >= self.config.max_pending {
            return Err(Error::new(
                "too_many_pending",
                format!("too many plans are active ({active}); wait for one to finish"),
            ));
        }
        let created: PlanWriteResponse = client.create_plan(&request).await?;
        // The response contains either the whole plan or only its ID.
        let plan = match created.plan {
            PlanRef::Whole(plan) => *plan,
            PlanRef::Named(plan) => {
                let response: PlanResponse = client.plan(&plan.id).await?;
                response.plan
            }
        };
        if incompatible || self.config.soft_fork_auto_activate {
            let body = Execute {
                plan_id: plan.id.to_string(),
                revision: None,
                basis: None,
            };
            client.execute_plan(&body, None).await?;
        }
        Ok(SessionCompatibilityPlan {
            plan: plan.id.to_string(),
            partition_required: plan.strategy.hard_fork,
            in_flight: plan.strategy.deadlines.in_flight,
        })
    }

    /// Builds the request to roll this release to `scope` with the default strategy.
    pub(super) fn plan_request(&self, scope: &ActivationScope) -> Result<CreatePlan, Error> {
        let (nodes, scope) = match scope {
            ActivationScope::Cluster => (None, None),
            ActivationScope::Nodes(names) => (Some(NodeRef::names(names)), None),
            ActivationScope::Named(name) => {
                let parsed: Result<NodeName, _> = name.parse();
                let unknown =
                    |_| Error::new("unknown_scope", format!("scope {name} does not exist"));
                (None, Some(parsed.map_err(unknown)?))
            }
        };
        Ok(CreatePlan {
            version: Some(self.version.clone()),
            binary_url: self.binary_url.clone(),
            sha256: self.sha256.clone(),
            nodes,
            scope,
            ..CreatePlan::new(Kind::Update)
        })
    }

    fn staging_timeout(&self) -> Millis {
        let millis = self.config.readiness_timeout.as_millis();
        Millis(u64::try_from(millis).unwrap_or(u64::MAX))
    }
}
