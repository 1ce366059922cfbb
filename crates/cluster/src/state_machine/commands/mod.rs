//! The commands that can be proposed to the Raft log, one per file.
//!
//! Each command is a struct that implements `Apply`, which defines who may propose it and its
//! effect on the state. The `commands!` list combines them into the `Command` enum.
//!
//! Variant and field names are stored in the log, so their serialized spelling must not change.

pub(crate) mod access;
pub mod cluster;
pub(crate) mod node;
pub mod plan;
pub mod release;
pub(crate) mod snapshot;

use serde::{Deserialize, Serialize};

use self::access::{advance_epoch, create_token, replace_admin, revoke_token, rotate_token};
pub use self::cluster::form_cluster::Settings;
pub use self::cluster::open_membership::Change;
use self::cluster::{
    advance_ca_rotation, change_settings, close_membership, drop_scope, edit_scope, form_cluster,
    invalidate_cache, join_cluster, open_membership, open_term, put_scope, record_handoff_failure,
    record_notified, recover_cluster, start_ca_rotation, tick, update_addresses,
};
pub use self::node::grant::Purpose;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::NodeName;

use self::node::{
    accept_permit, acknowledge_loss, arm_node, clear_drift, fail_node, grant, handle_unreachable,
    inherit_node, label_node, mark_down, observe, record_trouble, record_unreachable, release_slot,
    retry_node, revert_node, skip_node, undrain_node,
};
use self::plan::{
    approve_plan, cancel_plan, create_plan, edit_plan, execute_plan, hold_rolls, override_gate,
    pause_plan, record_no_return, record_quorum_loss, release_hold, restore_backups, resume_plan,
    roll_back_plan,
};
use self::release::{
    lift_quarantine, publish_policy, quarantine_release, record_upload, roll_back_revoked,
    roll_newest, schedule_rolls, trust_repository, update_metadata,
};
use self::snapshot::{
    abort_snapshot, approve_snapshot, propose_snapshot, prune_journal, record_backup, restore_state,
};
use super::apply::Context;
use super::refusal::Refusal;
use super::state::{Reply, State};

/// The behavior of a command.
pub trait Apply {
    /// Returns which party may propose this command.
    fn proposer(&self) -> Proposer<'_>;

    /// Returns whether a follower may forward this command to the leader. Commands that the
    /// leader's daemon must check first, or act on afterwards, are proposed only by that daemon.
    fn is_forwardable(&self) -> bool {
        !matches!(self.proposer(), Proposer::Leader)
    }

    /// Returns how the write fence and the limit on idempotency keys treat this command.
    fn class(&self) -> Class {
        Class::Ordinary
    }

    /// Applies the command. It must finish all checks before it changes anything, because a refusal
    /// does not undo changes.
    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal>;
}

/// The party that may propose a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proposer<'a> {
    /// An API client, whose role was checked by the member that accepted the request, or a member
    /// acting on its own behalf.
    Client,
    /// Only this node's host, so that one host cannot report or act for another.
    Host(&'a NodeName),
    /// Only the leader of the entry's term, so that a former leader's decision cannot take effect.
    Leader,
}

/// How a command is treated by the limit on idempotency keys, and by the write fence that blocks
/// changes while the members hash the state for a state snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Ordinary,
    /// Changes the operator-managed state, and is rejected while a state snapshot's write fence is
    /// up.
    ManagedState,
    /// Stops or rolls back work in progress. No fence or limit may block it, or an operator could
    /// be unable to stop a bad update.
    EmergencyStop,
}

/// Declares `Command`. A variant is stored in the Raft log under its type's name, or under the name after `as`.
macro_rules! commands {
    ($($file:ident :: $name:ident $(as $stored:literal)?,)*) => {
        $(pub use self::$file::$name;)*

        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[expect(clippy::large_enum_variant, reason = "a command lives only until it is applied")]
        pub enum Command {
            $($(#[serde(rename = $stored)])? $name($name),)*
        }

        $(impl From<$name> for Command {
            fn from(command: $name) -> Self {
                Self::$name(command)
            }
        })*

        #[cfg(any(test, feature = "testing"))]
        impl Command {
            pub const NAMES: &[&str] = &[$(stringify!($name),)*];

            pub const fn name(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => stringify!($name),)*
                }
            }
        }

        impl Command {
            fn inner(&self) -> &dyn Apply {
                match self {
                    $(Self::$name(command) => command,)*
                }
            }
        }
    };
}

commands! {
    create_plan::CreatePlan,
    approve_plan::ApprovePlan,
    edit_plan::EditPlan,
    execute_plan::ExecutePlan,
    pause_plan::PausePlan,
    override_gate::OverrideGate,
    resume_plan::ResumePlan,
    cancel_plan::CancelPlan,
    roll_back_plan::RollBackPlan,
    restore_backups::RestoreBackups,
    retry_node::RetryNode,
    skip_node::SkipNode,
    release_slot::ReleaseSlot,
    mark_down::MarkNodeDown,
    mark_down::MarkNodeUp,
    clear_drift::ClearDrift,
    arm_node::ArmNode,
    label_node::LabelNode,
    undrain_node::UndrainNode,
    create_token::CreateToken,
    rotate_token::RotateToken,
    revoke_token::RevokeToken,
    open_membership::OpenMembership,
    close_membership::CloseMembership,
    change_settings::ChangeSettings,
    start_ca_rotation::StartCaRotation as "ReplaceAuthority",
    advance_ca_rotation::AdvanceCaRotation as "AdvanceAuthority",
    trust_repository::TrustRepository,
    update_metadata::UpdateMetadata as "KeepMetadata",
    record_upload::RecordUpload as "KeepUpload",
    quarantine_release::QuarantineRelease,
    lift_quarantine::LiftQuarantine,
    schedule_rolls::ScheduleRolls,
    invalidate_cache::InvalidateCache,
    propose_snapshot::ProposeSnapshot,
    approve_snapshot::ApproveSnapshot,
    record_backup::RecordBackup as "NoteBackup",
    abort_snapshot::AbortSnapshot,
    prune_journal::PruneJournal,
    restore_state::RestoreState as "RestoreRecords",
    replace_admin::ReplaceAdmin,
    advance_epoch::AdvanceEpoch,
    hold_rolls::HoldRolls,
    release_hold::ReleaseHold,
    put_scope::PutScope as "KeepScope",
    drop_scope::DropScope,
    edit_scope::EditScope,
    roll_newest::RollNewest,
    roll_back_revoked::RollBackRevoked as "LeaveRevoked",
    record_notified::RecordNotified as "KeepNotified",
    record_trouble::RecordTrouble,
    form_cluster::FormCluster,
    join_cluster::JoinCluster,
    recover_cluster::RecoverCluster,
    update_addresses::UpdateAddresses as "MoveNode",
    observe::Observe,
    accept_permit::AcceptPermit,
    open_term::OpenTerm,
    tick::Tick,
    grant::Grant,
    revert_node::RevertNode,
    record_handoff_failure::RecordHandoffFailure as "FailHandoff",
    fail_node::FailNode,
    handle_unreachable::HandleUnreachable as "GiveUpNode",
    record_unreachable::RecordUnreachable as "NoteCutOff",
    record_quorum_loss::RecordQuorumLoss as "LoseQuorum",
    acknowledge_loss::AcknowledgeLoss,
    record_no_return::RecordNoReturn,
    publish_policy::PublishPolicy,
    inherit_node::InheritNode,
}

impl Apply for Command {
    fn proposer(&self) -> Proposer<'_> {
        self.inner().proposer()
    }

    fn is_forwardable(&self) -> bool {
        self.inner().is_forwardable()
    }

    fn class(&self) -> Class {
        self.inner().class()
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        check_proposer(state, context, self.proposer())?;
        self.inner().apply(state, context)
    }
}

/// Rejects the command unless the entry's actor is a party that may propose it.
fn check_proposer(
    state: &State,
    context: &Context<'_>,
    proposer: Proposer<'_>,
) -> Result<(), Refusal> {
    let is_member = |member| *context.actor == Principal::Member { member };
    match proposer {
        Proposer::Client => Ok(()),
        Proposer::Host(name) if is_member(state.node(name)?.member) => Ok(()),
        Proposer::Host(name) => Err(Refusal::ForeignReport { node: name.clone() }),
        Proposer::Leader if is_member(context.position.leader) => Ok(()),
        Proposer::Leader => Err(Refusal::NotTheLeader),
    }
}
