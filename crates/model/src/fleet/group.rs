//! What a database reports about its own replication group. The group can differ from the cluster
//! of daemons: it may have members without a daemon, and members that do not vote.

use serde::{Deserialize, Serialize};

use super::handover::Handover;
use crate::plans::version::is_below;

/// One member's view of its group. A field is `None` if the adapter has no probe for it, and `Err`
/// if that probe gave no result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Group {
    /// Identifies the group. Also `None` while it is unknown.
    pub cluster_id: Option<String>,
    /// This member's ID in `members`. Also `None` while it is unknown.
    pub member_id: Option<String>,
    /// How long this member has reported without a break that it leads.
    pub leader_for_ms: u64,
    pub members: Option<Result<Vec<GroupMember>, String>>,
    /// The oldest version that can run in the group.
    pub min_version: Option<Result<String, String>>,
    /// The active alarms, in the database's own words.
    pub alarm: Option<String>,
    /// Set if the database elects no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
}

/// An entry in the database's list of members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    pub id: String,
    /// The member's name or address, or its ID if it has neither.
    pub name: String,
    pub is_voter: bool,
    /// This host probed the member and found it caught up. It probes only members without a daemon.
    pub is_caught_up: bool,
}

/// Returns the reason if `version` cannot run in a group with this minimum version.
pub fn check_version(version: &str, min_version: &str) -> Result<(), String> {
    if is_below(version, min_version) {
        return Err(format!(
            "the database is past its point of no return: it requires at least version {min_version}, so {version} would not start"
        ));
    }
    Ok(())
}
