//! Requests about plans, and the answers around one: lists, previews, what a plan waits for.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::plan::{Direction, Plan, PlanNode, PlanStatus};
use super::problem::Problem;
use super::texts::{Lifetime, Url, Version};
use crate::base::base64::Base64;
use crate::base::digest::Digest;
use crate::base::ids::{NodeName, PlanId};
use crate::control::rehearsal;
use crate::control::service::{self, PreviewNode};
use crate::decision::waiting::Wait;
use crate::fleet::label::Label;
use crate::plans::deadlines::Deadlines;
use crate::plans::gates::BlockedGate;
use crate::plans::origins::archive_at;
use crate::plans::spec::{Kind, Release};
use crate::plans::strategy::Strategy;

/// The first seed's names.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreatePlan {
    /// A rollback is asked for by its own route.
    #[serde(default = "update")]
    pub kind: Kind,
    /// Of an update, which needs one.
    #[schema(value_type = Option<Version>)]
    pub version: Option<String>,
    /// Absent: as this version was last uploaded or rolled, else from the cluster's `release_source`.
    #[schema(value_type = Option<Url>)]
    pub binary_url: Option<String>,
    /// Absent: what the `SHA256SUMS` beside the file says.
    #[schema(value_type = Option<Digest>)]
    pub sha256: Option<String>,
    /// Of the archive in which the program lies, where `sha256` is that of the program.
    #[schema(value_type = Option<Digest>)]
    pub archive_sha256: Option<String>,
    /// It changes the form of the database's data: each node's are copied before, and go back with the program. A signed
    /// release says so itself.
    #[serde(default)]
    pub back_up_data: bool,
    /// It changes the data for good: without a copy of them, nothing goes back once a node has started it.
    #[serde(default)]
    pub irreversible: bool,
    /// Absent: every node that is registered when the plan is executed.
    #[schema(value_type = Option<Vec<NodeName>>)]
    pub nodes: Option<Vec<String>>,
    /// In the place of `nodes`: those of this scope.
    pub scope: Option<NodeName>,
    /// Of those, or of all, only the nodes that have each of these labels now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<Label>,
    /// Of a drain: for how long at most, as in `2h`.
    #[schema(value_type = Option<Lifetime>)]
    pub ttl: Option<String>,
    /// What is left out has its default. Checked apart, so that each malformed value has its own code.
    #[schema(value_type = Option<Strategy>)]
    pub strategy: Option<Value>,
    /// Data models in which a loss does not stop the plan, such as `vault`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_loss: Vec<String>,
    /// Do not try the binary on a copy of the data first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_rehearsal: bool,
    /// End the plan after the rehearsal. It is then `Cancelled`, or `Failed` if data would be lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearse_only: bool,
}

const fn update() -> Kind {
    Kind::Update
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Execute {
    #[schema(value_type = PlanId)]
    pub plan_id: String,
    /// The previewed or shown revision; refused when the plan was changed since.
    pub revision: Option<u64>,
    /// Of a preview; refused when the nodes, or what they run, have changed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basis: Option<Digest>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Resume {
    pub direction: Option<Direction>,
}

/// What is not given stays as it is.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EditPlan {
    #[schema(value_type = Option<Deadlines>)]
    pub deadlines: Option<Value>,
    /// Another place of the same file. Hosts that still fetch it begin anew there.
    #[schema(value_type = Option<Url>)]
    pub binary_url: Option<String>,
    /// Of another file, until the plan is executed. Whoever says so is its maker from then on.
    #[schema(value_type = Option<Digest>)]
    pub sha256: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Revisions {
    /// It also grows when the plan is steered.
    pub revision: u64,
    /// The newest ten, oldest first; the journal has all.
    pub edits: Vec<Edit>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Edit {
    /// That the plan had afterwards.
    pub revision: u64,
    pub by: String,
    pub reason: Option<String>,
    pub at: Option<String>,
    /// As in `verify 2m → 10m`.
    pub changes: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Approve {
    /// Of the plan as it was looked at.
    pub revision: u64,
    /// Over the text that `aegis-updates plan approve` signs, by the key of the token that sends it.
    pub signature: Base64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RollBack {
    /// Of a final plan; absent: all its nodes.
    #[schema(value_type = Option<Vec<NodeName>>)]
    pub nodes: Option<Vec<String>>,
    /// Data models in which a loss does not stop the plan, such as `vault`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_loss: Vec<String>,
    /// Do not try the binary on a copy of the data first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_rehearsal: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShownPlan {
    pub plan: Plan,
    /// Null after a linearizable read.
    pub stale_ms: Option<u64>,
}

/// The write is committed. Of the plan nothing but its id is told when it cannot be shown at this moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanWritten {
    #[schema(value_type = Object)]
    pub plan: Written,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Written {
    Whole(Box<Plan>),
    Named { id: PlanId },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Plans {
    /// Newest first.
    pub plans: Vec<Plan>,
    pub next_cursor: Option<PlanId>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanNodes {
    pub nodes: Vec<PlanNode>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    pub plan: PlanId,
    pub status: PlanStatus,
    pub detail: Option<String>,
    /// Of a live plan, with whatever else in the cluster needs a person; empty when nothing is waited for.
    pub waits: Vec<ExplainedWait>,
    pub stale_ms: Option<u64>,
}

/// A wait, with the deprecated fields that older clients read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExplainedWait {
    #[serde(flatten)]
    pub wait: Wait,
    /// When the wait started, on the cluster's `run_ms` clock. Use `for_ms`.
    #[schema(deprecated)]
    pub since_ms: Option<u64>,
    /// When `next` happens, on the cluster's `run_ms` clock. Use `left_ms`.
    #[schema(deprecated)]
    pub until_ms: Option<u64>,
    /// The first three commands of `help`.
    #[serde(default)]
    #[schema(deprecated, required = true)]
    pub commands: Vec<String>,
}

impl ExplainedWait {
    pub fn new(wait: Wait, run_ms: u64) -> Self {
        let commands = wait.help.iter().take(3).map(|help| help.command.clone());
        Self {
            since_ms: wait.for_ms.map(|for_ms| run_ms.saturating_sub(for_ms)),
            until_ms: wait.left_ms.map(|left_ms| run_ms.saturating_add(left_ms)),
            commands: commands.collect(),
            wait,
        }
    }
}

impl Deref for ExplainedWait {
    type Target = Wait;

    fn deref(&self) -> &Wait {
        &self.wait
    }
}

/// What executing a plan would meet now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Preview {
    /// In the order in which they would be taken.
    pub waves: Vec<Vec<PreviewNode>>,
    pub handoff_to: Option<NodeName>,
    pub min_available: usize,
    /// About how long all of it takes.
    pub takes_ms: u64,
    /// What a person should know of single nodes before.
    pub cautions: Vec<String>,
    /// Of the release. To create just what was previewed, send both along.
    pub sha256: Option<Digest>,
    pub archive_sha256: Option<Digest>,
    pub blocked: Vec<BlockedGate>,
    /// The same list as `blocked`.
    #[serde(default)]
    #[schema(deprecated, required = true)]
    pub red: Vec<BlockedGate>,
    pub ready: bool,
    /// What it rests on; `execute` takes it. Absent until each of its nodes has reported what it runs.
    pub basis: Option<Digest>,
    pub refused: Option<Problem>,
}

impl CreatePlan {
    /// For all nodes; nothing more is said.
    pub const fn of(kind: Kind) -> Self {
        Self {
            kind,
            version: None,
            binary_url: None,
            sha256: None,
            archive_sha256: None,
            back_up_data: false,
            irreversible: false,
            accept_loss: Vec::new(),
            skip_rehearsal: false,
            rehearse_only: false,
            nodes: None,
            scope: None,
            labels: Vec::new(),
            ttl: None,
            strategy: None,
        }
    }
}

impl Written {
    pub fn id(&self) -> PlanId {
        match self {
            Self::Whole(plan) => plan.id,
            Self::Named { id } => *id,
        }
    }
}

impl Preview {
    pub fn of(
        preview: service::Preview,
        release: Option<&Release>,
        refused: Option<Problem>,
    ) -> Self {
        let mut nodes = preview.waves.iter().flatten();
        let is_had = nodes.all(|node| node.artifact_error.is_none());
        Self {
            waves: preview.waves,
            handoff_to: preview.handoff_to,
            min_available: preview.min_available,
            takes_ms: preview.takes_ms,
            cautions: preview.cautions,
            sha256: release.map(|release| release.sha256),
            archive_sha256: release.and_then(|release| archive_at(&release.url)),
            ready: preview.blocked.is_empty() && refused.is_none() && is_had,
            red: preview.blocked.clone(),
            blocked: preview.blocked,
            basis: preview.basis,
            refused,
        }
    }
}

/// A plan played against the cluster as it is, once for each thing that may go wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Simulated {
    pub played: Vec<Played>,
    /// What a scope says about going back, where that counts before the plan's strategy.
    #[serde(default)]
    pub caution: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Played {
    /// As in `a host is lost in its restart`.
    pub when: String,
    /// How the plan ends; `Paused`: it waits for a person.
    pub status: PlanStatus,
    /// So many nodes run this version then.
    pub runs: BTreeMap<String, usize>,
    /// So many nodes were out of the balancer at once.
    pub away_most: u32,
    pub took_ms: u64,
    pub detail: Option<String>,
}

impl From<rehearsal::Played> for Played {
    fn from(played: rehearsal::Played) -> Self {
        Self {
            when: played.wrong.told().to_owned(),
            status: PlanStatus::from(&played.status),
            runs: played.runs,
            away_most: played.away_most,
            took_ms: played.took_ms,
            detail: played.detail,
        }
    }
}
