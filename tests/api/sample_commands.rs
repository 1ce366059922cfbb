//! Valid and invalid samples of the state machine's client and membership commands. The tests in
//! `command_sweep` apply them to many cluster states, to check that a rejected command changes
//! nothing.
//!
//! Node, member and plan number 9 do not exist in those states.

use aegis_updates_cluster::state_machine::commands::plan::edit_plan::Source;
use aegis_updates_cluster::state_machine::commands::{
    AbortSnapshot, AcknowledgeLoss, AdvanceEpoch, ApprovePlan, ApproveSnapshot, CancelPlan, Change,
    ChangeSettings, ClearDrift, CloseMembership, Command, DropScope, EditPlan, EditScope,
    ExecutePlan, HoldRolls, InheritNode, InvalidateCache, LabelNode, LiftQuarantine, MarkNodeDown,
    MarkNodeUp, OpenMembership, OverrideGate, PausePlan, ProposeSnapshot, PruneJournal,
    PublishPolicy, PutScope, QuarantineRelease, RecordUpload, ReleaseHold, ReleaseSlot,
    ReplaceAdmin, RestoreBackups, RestoreState, ResumePlan, RetryNode, RevokeToken, RollBackPlan,
    RotateToken, ScheduleRolls, SkipNode, StartCaRotation, TrustRepository, UndrainNode,
    UpdateMetadata,
};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{MemberId, PlanId, SnapshotId};
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Direction;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::releases::distribution::SharingPolicy;
use aegis_updates_model::releases::quarantine::Revocation;
use aegis_updates_model::scopes::Scope;
use aegis_updates_testbed::chaos::harness::bootstrap::founder;
use aegis_updates_testbed::in_process::fixtures::{
    join_token, joiner, node_name, repository, spec, token,
};

use crate::command_sweep::{PLANS, nodes};

/// Commands for plans, nodes and tokens.
pub fn operator_commands() -> Vec<Command> {
    let mut commands = vec![
        Command::CreatePlan(spec(None, Strategy::default())),
        Command::CreatePlan(spec(Some(&[]), Strategy::default())),
        Command::CreatePlan(spec(Some(&[9]), Strategy::default())),
        Command::RevokeToken(RevokeToken { id: "x".to_owned() }),
        token("viewer-1", "another", Permission::Join),
        join_token("join", Digest::of(b"join")),
        Command::LabelNode(LabelNode {
            node: node_name(2),
            set: vec!["role=replica".parse().unwrap()],
            remove: Vec::new(),
        }),
        Command::InheritNode(InheritNode {
            old: node_name(2),
            new: node_name(3),
        }),
        Command::RotateToken(RotateToken {
            id: "viewer-1".to_owned(),
            hash: Digest::of(b"rotated"),
            ttl_ms: 1,
        }),
    ];
    // Every plan command, for existing and unknown plans.
    for plan in PLANS {
        for revision in [None, Some(7)] {
            commands.push(Command::ExecutePlan(ExecutePlan {
                plan,
                revision,
                preview_digest: None,
            }));
        }
        for direction in [None, Some(Direction::Forward), Some(Direction::Back)] {
            commands.push(Command::ResumePlan(ResumePlan { plan, direction }));
        }
        commands.push(Command::PausePlan(PausePlan { plan }));
        commands.extend(edit_commands(plan));
        for gate in Gate::ALL {
            commands.push(Command::OverrideGate(OverrideGate {
                plan,
                gate,
                withdrawn: false,
            }));
        }
        commands.push(Command::CancelPlan(CancelPlan { plan }));
        let data = Default::default();
        commands.push(RestoreBackups { plan, data }.into());
        for nodes in [
            None,
            Some([node_name(2)].into()),
            Some([node_name(9)].into()),
        ] {
            commands.push(Command::RollBackPlan(RollBackPlan {
                plan,
                nodes,
                data: Default::default(),
            }));
        }
        for node in nodes() {
            let node_to_retry = node.clone();
            commands.push(Command::RetryNode(RetryNode {
                plan,
                node: node_to_retry,
            }));
            commands.push(Command::SkipNode(SkipNode { plan, node }));
        }
    }
    // Every node command. `ReleaseSlot` stops counting a node as being updated.
    for node in nodes() {
        commands.push(Command::ClearDrift(ClearDrift { node: node.clone() }));
        commands.push(AcknowledgeLoss { node: node.clone() }.into());
        commands.push(MarkNodeUp { node: node.clone() }.into());
        for is_reachable in [false, true] {
            let node = node.clone();
            commands.push(MarkNodeDown { node, is_reachable }.into());
        }
        for (host_is_off, reachable) in [(false, false), (false, true), (true, false), (true, true)]
        {
            let node = node.clone();
            commands.push(Command::ReleaseSlot(ReleaseSlot {
                node,
                host_is_off,
                is_reachable: reachable,
            }));
        }
    }
    commands
}

/// Edits of a plan's deadlines: with the same source, with a new URL, and with a new URL and
/// digest.
fn edit_commands(plan: PlanId) -> [Command; 3] {
    let new_source = |sha256: &[u8]| Source {
        url: "https://ok.example/elsewhere".to_owned(),
        sha256: Digest::of(sha256),
    };
    [None, Some(new_source(b"new")), Some(new_source(b"other"))].map(|source| {
        let deadlines = Deadlines {
            verify: Millis::seconds(600),
            ..Deadlines::default()
        };
        Command::EditPlan(EditPlan {
            plan,
            deadlines,
            source,
            revision: None,
            kept_waits: Default::default(),
        })
    })
}

/// Commands for the release repository and quarantine. `command_sweep` relies on the order of the
/// first two.
pub fn release_commands() -> Vec<Command> {
    let mut repository = repository();
    let revocation = Revocation {
        version: "1.1.0".to_owned(),
        reason: "it loses writes".to_owned(),
    };
    let sha256 = Digest::of(b"new");
    let quarantine = Command::QuarantineRelease(QuarantineRelease {
        sha256,
        version: "1.1.0".to_owned(),
    });
    let lift = Command::LiftQuarantine(LiftQuarantine { sha256 });
    let trust = Command::TrustRepository(TrustRepository {
        repository: repository.clone(),
    });
    // Newer repository metadata that revokes the quarantined release.
    let metadata = &mut repository.metadata;
    metadata.versions.timestamp = 1;
    metadata.revoked.insert(sha256, revocation);
    let metadata = metadata.clone();
    let update_metadata = Command::UpdateMetadata(UpdateMetadata { metadata });
    let window = "daily 00:00-00:00".parse().ok();
    let schedule = Command::ScheduleRolls(ScheduleRolls {
        window: Some(window),
        cohorts: None,
    });
    let publish = PublishPolicy::Sharing(SharingPolicy { enabled: false }).into();
    vec![trust, quarantine, update_metadata, lift, schedule, publish]
}

/// Commands for forming and joining a cluster, settings, CA rotation and membership changes.
pub fn membership_commands() -> Vec<Command> {
    let founder = founder("another", node_name(1));
    let mut commands = vec![
        Command::FormCluster(founder),
        Command::JoinCluster(joiner(2, Digest::of(b"guessed"))),
        Command::ChangeSettings(ChangeSettings {
            url_allow: Some(vec![
                "https://ok.example/".to_owned(),
                "https://".to_owned(),
            ]),
            voters_max: Some(3),
            ..ChangeSettings::default()
        }),
        Command::ChangeSettings(ChangeSettings {
            url_allow: Some(vec!["nonsense".to_owned()]),
            ..ChangeSettings::default()
        }),
    ];
    commands.extend([true, false].map(|done| Command::CloseMembership(CloseMembership { done })));
    commands.push(Command::StartCaRotation(StartCaRotation {
        certificate_pem: String::new(),
        authority: Digest::of(b"new"),
    }));
    for node in nodes() {
        let changes = [
            Change::Promote { node: node.clone() },
            Change::Demote { node: node.clone() },
            Change::Remove {
                node: node.clone(),
                reachable: true,
            },
            Change::Remove {
                node,
                reachable: false,
            },
        ];
        commands.extend(changes.map(|change| Command::OpenMembership(OpenMembership { change })));
    }
    let member = MemberId(9);
    let change = Change::Add { member };
    commands.push(Command::OpenMembership(OpenMembership { change }));
    commands
}

/// Commands for state snapshots, restores, approvals, scopes, holds and other shared cluster state.
pub fn shared_state_commands() -> Vec<Command> {
    let mut commands = Vec::new();
    let snapshot = SnapshotId(1);
    commands.extend([
        Command::ProposeSnapshot(ProposeSnapshot::default()),
        Command::ApproveSnapshot(ApproveSnapshot {
            snapshot,
            node: node_name(1),
            digest: Digest::of(b"records"),
            signed: None,
        }),
        Command::AbortSnapshot(AbortSnapshot { snapshot }),
        Command::RestoreState(RestoreState {
            cluster: "lost".to_owned(),
            epoch: 1,
            rows: Vec::new(),
        }),
        Command::ReplaceAdmin(ReplaceAdmin {
            old: "x".to_owned(),
            new: "y".to_owned(),
            signatures: Vec::new(),
            at_epoch: None,
        }),
        Command::AdvanceEpoch(AdvanceEpoch { from: 9_999 }),
        Command::PruneJournal(PruneJournal {
            chain: Digest::of(b"nothing"),
            through: None,
        }),
        Command::PutScope(PutScope::whole(Scope {
            name: node_name(2),
            nodes: [node_name(2)].into(),
            approvers: ["nobody".to_owned()].into(),
            rollback: None,
        })),
        Command::EditScope(EditScope {
            name: node_name(2),
            add: [node_name(1)].into(),
            remove: [node_name(2)].into(),
        }),
        Command::DropScope(DropScope { name: node_name(2) }),
        Command::RecordUpload(RecordUpload {
            release: spec(None, Strategy::default()).release.unwrap(),
        }),
        Command::HoldRolls(HoldRolls { ttl_ms: 1 }),
        Command::ReleaseHold(ReleaseHold {
            all: false,
            holder: None,
        }),
        Command::UndrainNode(UndrainNode {
            node: node_name(2),
            after_ms: 0,
        }),
        Command::InvalidateCache(InvalidateCache {
            keys: vec!["row".to_owned()],
            epoch: 1,
        }),
    ]);
    commands.extend(PLANS.map(|plan| {
        Command::ApprovePlan(ApprovePlan {
            plan,
            revision: 1,
            signature: vec![1, 2, 3].into(),
        })
    }));
    commands
}
