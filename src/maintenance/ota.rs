//! How a release becomes active, in the second seed's names: whether it may, and the cutover of one scope.

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_api::plans::{CreatePlan, Execute, PlanWriteResponse};
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::ids::NodeName;
/// What becomes of the work that clients have under way.
pub use aegis_updates_core::plans::deadlines::InFlight as InFlightIncompatibilityAction;
use aegis_updates_core::plans::spec::Kind;
/// The hours in which something may be rolled.
pub use aegis_updates_core::plans::window::Window;
pub use aegis_updates_core::policy::{
    Candidate as ActivationCandidate, Decision, Policy as ActivationPolicy, Reason,
};
use serde_json::json;

use super::Error;
use crate::orchestrator::{connect, control_socket};

/// Judges by the same rules as the cluster's leader.
#[derive(Debug, Clone, Copy, Default)]
pub struct OtaPolicyEvaluator;

#[derive(Debug, Clone, Copy)]
pub struct OTAConfig {
    /// How long each host may take to fetch and check the release.
    pub readiness_timeout: Duration,
    /// With so many upgrades at work, none is begun from here.
    pub max_pending: usize,
    /// Otherwise a plan waits until somebody executes it. What must not meet the old is always begun at once.
    pub soft_fork_auto_activate: bool,
}

/// Where a release is to become active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActivationScope {
    Cluster,
    /// As `aegis-updates scope list` shows it.
    Named(String),
    Nodes(Vec<String>),
}

/// Brings one release to one scope after the other.
#[derive(Debug, Clone)]
pub struct OtaManager {
    pub version: String,
    /// `None`: where the cluster finds its releases.
    pub binary_url: Option<String>,
    pub sha256: Option<String>,
    pub config: OTAConfig,
    socket: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionCompatibilityPlan {
    pub plan: String,
    /// Old and new must not talk to each other: nobody is served between them.
    pub partition_required: bool,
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

impl OtaPolicyEvaluator {
    pub const fn new() -> Self {
        Self
    }

    pub fn evaluate_activation(
        &self,
        policy: &ActivationPolicy,
        candidate: &ActivationCandidate<'_>,
    ) -> Decision {
        policy.reasons(candidate).into()
    }
}

impl OtaManager {
    pub fn new(version: impl Into<String>, config: OTAConfig) -> Self {
        Self {
            version: version.into(),
            binary_url: None,
            sha256: None,
            config,
            socket: control_socket(),
        }
    }

    /// `incompatible`: old and new must never run at once there.
    pub async fn begin_scoped_cutover(
        &self,
        scope: &ActivationScope,
        in_flight: InFlightIncompatibilityAction,
        incompatible: bool,
    ) -> Result<SessionCompatibilityPlan, Error> {
        let (nodes, scope) = match scope {
            ActivationScope::Cluster => (None, None),
            ActivationScope::Nodes(names) => (Some(names.clone()), None),
            ActivationScope::Named(name) => {
                let known: Result<NodeName, _> = name.parse();
                let unknown =
                    |_| Error::new("unknown_scope", format!("scope {name} does not exist"));
                (None, Some(known.map_err(unknown)?))
            }
        };
        let client = connect(&self.socket)?;
        let cluster: aegis_updates_api::cluster::Cluster = client.get("/cluster").await?;
        let live = cluster.live_plans.len();
        if live >= self.config.max_pending {
            return Err(Error::new(
                "too_many_pending",
                format!("too many plans are active ({live}); wait for one to finish"),
            ));
        }
        let staging = self.config.readiness_timeout.as_millis();
        let staging = Millis(u64::try_from(staging).unwrap_or(u64::MAX));
        let body = CreatePlan {
            version: Some(self.version.clone()),
            binary_url: self.binary_url.clone(),
            sha256: self.sha256.clone(),
            nodes,
            scope,
            strategy: Some(json!({
                "hard_fork": incompatible,
                "deadlines": { "in_flight": in_flight, "staging": staging },
            })),
            ..CreatePlan::of(Kind::Update)
        };
        let written: PlanWriteResponse = client.post("/plan", &body).await?;
        let plan = written.plan.id().to_string();
        if incompatible || self.config.soft_fork_auto_activate {
            let body = Execute {
                plan_id: plan.clone(),
                revision: None,
                basis: None,
            };
            let _: PlanWriteResponse = client.post("/execute", &body).await?;
        }
        Ok(SessionCompatibilityPlan {
            plan,
            partition_required: incompatible,
            in_flight,
        })
    }
}
