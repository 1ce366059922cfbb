//! Somebody else's yes to a plan. It is signed on the machine of whoever gives it, so nobody who breaks into the cluster
//! can say it for them.

use serde::{Deserialize, Serialize};

use super::data_policy::DataPolicy;
use super::origins::archive_at;
use super::spec::Release;
use crate::base::base64::Base64;
use crate::base::ids::PlanId;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The id of the approver's API token.
    pub by: String,
    /// The public key. The signature was verified before this was stored.
    pub key: Base64,
    /// The plan's revision that was approved; a later one needs a new approval.
    pub revision: u64,
    pub wall_ms: u64,
}

/// What is signed: this plan for this release, as it is now, in this cluster.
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
    // What else is unpacked with the program.
    let archive = archive_at(&release.url).map(|archive| format!("archive {archive}\n"));
    let data = data.map(DataPolicy::lines).unwrap_or_default();
    let data: String = data.into_iter().map(|line| line + "\n").collect();
    format!(
        "aegis-updates: I approve\ncluster {cluster}\nplan {plan}\nrevision {revision}\nversion {version}\n\
         sha256 {sha256}\n{}{data}",
        archive.unwrap_or_default()
    )
}
