//! Changes the cluster-wide settings.
//!
//! The required number of approvals cannot exceed the number of approvers, because no update could
//! then start.

use aegis_updates_model::base::address::redact_urls;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::plans::origins::Origins;
use aegis_updates_model::plans::source;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::restrictions::lifted_from_settings;
use crate::state_machine::apply::Context;
use crate::state_machine::approvals;
use crate::state_machine::commands::{Apply, Class, Proposer, Settings};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// The settings to change. A field that is `None` keeps its current value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    /// The URL origins from which releases may be fetched.
    pub url_allow: Option<Vec<String>>,
    /// The URL template for a release that is specified by version only. An empty string clears it.
    pub release_source: Option<String>,
    /// The maximum number of Raft voters. An even number acts as the next lower odd number.
    pub voters_max: Option<usize>,
    /// The number of approvals that an update needs before it starts.
    pub approvals: Option<usize>,
    /// The number of changes to members, administrators or trust between automatic state snapshots.
    /// 0 disables them.
    pub snapshot_every: Option<u64>,
    /// The number of voters that must approve a state snapshot, from a majority to all of them.
    /// 0 restores the default, a majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_approvals: Option<usize>,
}

impl Apply for ChangeSettings {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            url_allow,
            release_source,
            voters_max,
            approvals,
            snapshot_every,
            snapshot_approvals,
        } = self;
        if let Some(asked) = *snapshot_approvals {
            check_snapshot_approvals(state, asked)?;
        }
        let approver_count = approvals::count_approvers(state);
        if let Some(needed) = approvals.filter(|needed| *needed > approver_count) {
            return Err(Refusal::TooFewApprovers {
                needed,
                found: approver_count,
            });
        }
        let cluster = state.head.cluster.as_mut().ok_or(Refusal::NotFormed)?;
        let current = &cluster.settings;
        let new_settings = Settings {
            url_allow: url_allow
                .clone()
                .unwrap_or_else(|| current.url_allow.clone()),
            release_source: match release_source {
                Some(source) => Some(source.clone()).filter(|source| !source.is_empty()),
                None => current.release_source.clone(),
            },
            quorum_loss_grace_ms: current.quorum_loss_grace_ms,
            voters_max: voters_max.unwrap_or(current.voters_max),
            approvals: approvals.unwrap_or(current.approvals),
            snapshot_every: snapshot_every.unwrap_or(current.snapshot_every),
            snapshot_approvals: snapshot_approvals
                .or(current.snapshot_approvals)
                .filter(|count| *count > 0),
        };
        // The release source must be allowed by the resulting allowlist.
        let validated = Origins::parse(&new_settings.url_allow).and_then(|origins| {
            let source = new_settings.release_source.as_ref();
            source.map_or(Ok(()), |source| source::check(source, &origins))
        });
        validated.map_err(|error| Refusal::UrlNotAllowed {
            url: error.url,
            why: error.reason,
            allowed: current.url_allow.clone(),
        })?;
        if new_settings == *current {
            return Ok(Reply::Unchanged);
        }
        let lifted = lifted_from_settings(current, &new_settings);
        cluster.settings = new_settings.clone();
        // Viewers read the journal.
        let release_source = new_settings
            .release_source
            .map(|source| redact_urls(&source));
        context.facts.push(Fact::SettingsChanged {
            url_allow: new_settings.url_allow,
            release_source,
            voters_max: new_settings.voters_max,
            approvals: new_settings.approvals,
            snapshot_every: new_settings.snapshot_every,
            snapshot_approvals: new_settings.snapshot_approvals,
        });
        context.record_lifted(lifted);
        Ok(Reply::Done)
    }
}

fn check_snapshot_approvals(state: &State, asked: usize) -> Result<(), Refusal> {
    let voters = state.head.membership.voters.len();
    let majority = majority(voters);
    if asked == 0 || (majority..=voters).contains(&asked) {
        return Ok(());
    }
    Err(Refusal::SnapshotApprovalsOutOfRange {
        asked,
        majority,
        voters,
    })
}
