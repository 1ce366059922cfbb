//! Keeps a member from leading if its memory limit is too low for the data.
//!
//! A Valkey replica ignores its own `maxmemory`. Once it leads, it evicts keys on every member, or
//! refuses writes.

use serde::{Deserialize, Serialize};

use super::output::Output;

/// The `capacity` table. Both pointers apply to the `leader` response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Capacity {
    /// A JSON Pointer to the member's limit, where 0 means none. Messages use it as the setting's name.
    pub limit_pointer: String,
    /// A JSON Pointer to the amount in use, in the same unit.
    pub used_pointer: String,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    limit: u64,
    used: u64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Shortage {
    #[error("a pointer in `database.http.capacity` does not lead to a number")]
    Unknown,
    #[error(
        "its `{setting}` is {limit} and it uses {used}, so as the leader it could evict data or refuse writes. \
         Set its `{setting}` to {leader_limit}, as on the leader"
    )]
    LowLimit {
        setting: String,
        limit: u64,
        used: u64,
        leader_limit: u64,
    },
}

impl Capacity {
    pub(super) fn read(&self, output: &Output) -> Option<Usage> {
        let number = |pointer: &str| output.text_at(pointer).ok()?.parse::<u64>().ok();
        Some(Usage {
            limit: number(&self.limit_pointer)?,
            used: number(&self.used_pointer)?,
        })
    }

    /// A full cache is normal, so a limit as high as the leader's always passes. A lower one must
    /// have a fifth to spare, for the writes and replication buffers that come with the role.
    pub(super) fn check(
        &self,
        leader: Option<Usage>,
        successor: Option<Usage>,
    ) -> Result<(), Shortage> {
        let (leader, Usage { limit, used }) = leader.zip(successor).ok_or(Shortage::Unknown)?;
        let is_lower = limit != 0 && (leader.limit == 0 || limit < leader.limit);
        if is_lower && used > limit - limit / 5 {
            return Err(Shortage::LowLimit {
                setting: self.limit_pointer.trim_start_matches('/').to_owned(),
                limit,
                used,
                leader_limit: leader.limit,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_limit_needs_room_for_the_data() {
        let capacity = Capacity {
            limit_pointer: "/limit".to_owned(),
            used_pointer: "/used".to_owned(),
        };
        for (leader, successor, used, may_lead) in [
            (200, 100, 80, true),
            (200, 100, 81, false),
            (0, 100, 150, false),
            (100, 100, 101, true),
            (100, 0, 101, true),
            (0, 0, 101, true),
        ] {
            let usage = |limit| Some(Usage { limit, used });
            let result = capacity.check(usage(leader), usage(successor));
            assert_eq!(result.is_ok(), may_lead, "{leader} {successor} {used}");
        }
    }
}
