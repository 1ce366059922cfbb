//! Approvals of an update plan by operators other than its author, and the text that they sign.
//!
//! Approvers sign on their own machines, so an attacker who compromises the cluster cannot forge an
//! approval.

use serde::{Deserialize, Serialize};

use super::data_policy::DataPolicy;
use super::origins::archive_digest;
use super::spec::{Kind, Release};
use crate::base::base64::Base64;
use crate::base::ids::{HookName, PlanId};

/// One operator's approval, as stored in the plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The id of the approver's API token.
    pub by: String,
    /// The public key. The signature was verified before this was stored.
    pub key: Base64,
    /// The plan's revision that was approved; a later one needs a new approval.
    pub revision: u64,
    /// When the plan was approved, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

/// Returns the text that an approver signs. It binds the approval to the cluster, the plan and its
/// revision, the release, and the data policy.
pub fn statement(
    cluster: &str,
    plan: PlanId,
    revision: u64,
    release: &Release,
    data: Option<&DataPolicy>,
) -> String {
    let Release {
        version, sha256, ..
    } = release;
    // The archive's digest covers the other files that are unpacked with the binary.
    let archive = archive_digest(&release.url).map(|archive| format!("archive {archive}\n"));
    let data = data.map(DataPolicy::statement_lines).unwrap_or_default();
    let data: String = data.into_iter().map(|line| line + "\n").collect();
    format!(
        "aegis-updates: I approve\ncluster {cluster}\nplan {plan}\nrevision {revision}\nversion {version}\n\
         sha256 {sha256}\n{}{data}",
        archive.unwrap_or_default()
    )
}

/// Like `statement`, for a plan without a release: a restart or drain that runs `hooks`, a restart
/// that restores a data-directory copy, or a rollback that restores database backups.
pub fn maintenance_statement(
    cluster: &str,
    plan: PlanId,
    revision: u64,
    kind: Kind,
    hooks: &[HookName],
    data: Option<&DataPolicy>,
) -> String {
    let action = match kind {
        Kind::Update => "update",
        Kind::Restart => "restart",
        Kind::Drain => "drain",
        Kind::Rollback => "restore",
    };
    let hooks: String = hooks
        .iter()
        .flat_map(|hook| ["hook ", hook.as_str(), "\n"])
        .collect();
    // Only the restore of a copy needs approval for its data policy.
    let data = data.filter(|data| data.restore_copy.is_some());
    let data = data.map(DataPolicy::statement_lines).unwrap_or_default();
    let data: String = data.into_iter().map(|line| line + "\n").collect();
    format!(
        "aegis-updates: I approve\ncluster {cluster}\nplan {plan}\nrevision {revision}\naction {action}\n{hooks}{data}"
    )
}
