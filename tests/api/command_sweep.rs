//! Tests that a rejected command never changes the replicated cluster state. It applies many
//! variants of every Raft log command directly to copies of the state, taken at each stage of a
//! plan.
//!
//! Whichever code path rejects a command, the state must be unchanged, and the rejection must not
//! be `Refusal::Internal`, which signals a broken invariant.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::journal::node_trouble::NodeTrouble;
use aegis_updates_cluster::state_machine::apply::apply;
use aegis_updates_cluster::state_machine::commands::{
    AcceptPermit, AdvanceCaRotation, ArmNode, CancelPlan, Change, Command, FailNode, Grant,
    HandleUnreachable, OpenMembership, OpenTerm, PausePlan, Purpose, RecordBackup,
    RecordHandoffFailure, RecordNoReturn, RecordNotified, RecordQuorumLoss, RecordTrouble,
    RecordUnreachable, RecoverCluster, RevertNode, RollBackPlan, RollBackRevoked, RollNewest, Tick,
    UpdateAddresses,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{ClusterMeta, State};
use aegis_updates_cluster::state_machine::submission::Position;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName, PlanId};
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::ca_rotation;
use aegis_updates_model::fleet::ca_rotation::Phase;
use aegis_updates_model::fleet::intent::{Evidence, Permit, PermitKind};
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Observation, Rejoin, Report,
};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::in_process::fixtures::{
    PLAN, healthy_database, node_name, old_binary, submission,
};
use aegis_updates_testbed::in_process::rig::{ME, Rig};

use crate::sample_commands::{
    membership_commands, operator_commands, release_commands, shared_state_commands,
};

/// The proposers to try: the leader, another member and an unknown member.
const MEMBERS: [MemberId; 3] = [ME, MemberId(2), MemberId(9)];
/// The plan IDs to try: the test plan and an unknown one.
pub const PLANS: [PlanId; 2] = [PLAN, PlanId(9)];

/// Returns the node names to try: the three nodes of the cluster and an unknown one.
pub fn nodes() -> Vec<NodeName> {
    [1, 2, 3, 9].map(node_name).to_vec()
}

/// Returns the node's previous, latest and next generation. A generation is a per-node counter that
/// increases whenever the node gets a new desired state.
fn generations(state: &State, node: &NodeName) -> Vec<Generation> {
    let latest = state.nodes.get(node).map(|node| node.generation);
    let latest = latest.unwrap_or(Generation {
        incarnation: 1,
        number: 1,
    });
    let previous = Generation {
        number: latest.number.saturating_sub(1),
        ..latest
    };
    vec![previous, latest, latest.next()]
}

/// Returns samples of each kind of host report.
fn reports() -> Vec<Report> {
    let results = [
        IntentResult::Staged,
        IntentResult::AlreadyOnTarget,
        IntentResult::Updated {
            rejoin: Rejoin::Peers,
        },
        IntentResult::RolledBack {
            rejoin: Rejoin::SelfCheck,
        },
        IntentResult::GrantReturned {
            reason: "no permit".to_owned(),
        },
        IntentResult::Recovered,
        IntentResult::Reverted,
        IntentResult::Failed {
            step: Step::Verifying,
            class: Class::HealthGateFailed,
            detail: "unhealthy".to_owned(),
        },
    ];
    let result_reports = results.into_iter().flat_map(|outcome| {
        [false, true].map(|used_restart_permit| Report::Finished {
            outcome: outcome.clone(),
            used_restart_permit,
        })
    });
    let detail = || "test detail".to_owned();
    let others = [
        Report::Preflight {
            rollback_target: old_binary(),
        },
        Report::Entered(Step::Staging),
        Report::Entered(Step::Draining),
        Report::Entered(Step::Soaking),
        Report::Noticed(Notice::Changed),
        Report::Noticed(Notice::DataLost(LostData {
            model: "vault".to_owned(),
            records: None,
            cause: LossCause::Restart,
        })),
        Report::Noticed(Notice::ExternalChange { detail: detail() }),
        Report::Noticed(Notice::ActedIsolated { detail: detail() }),
    ];
    result_reports.chain(others).collect()
}

/// Returns variants of the commands that a host proposes, such as reports and requests for a
/// permit.
fn host_commands(state: &State) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in nodes() {
        let sequence = state.nodes.get(&node).map_or(0, |node| node.sequence);
        for generation in generations(state, &node) {
            for kind in [PermitKind::Drain, PermitKind::Restart] {
                for attempt in [1, 2] {
                    let permit = Permit {
                        generation,
                        kind,
                        attempt,
                    };
                    let node = node.clone();
                    commands.push(Command::AcceptPermit(AcceptPermit { node, permit }));
                }
            }
            commands.push(Command::ArmNode(ArmNode { node: node.clone() }));
            commands.push(Command::RecoverCluster(RecoverCluster {
                node: node.clone(),
                incarnation: 1,
            }));
            commands.push(Command::UpdateAddresses(UpdateAddresses {
                node: node.clone(),
                address: format!("http://{node}:7"),
                api: String::new(),
                peer: format!("{node}:8"),
            }));
            for report in reports() {
                // Try both a repeated and a new report sequence number.
                for sequence in [sequence, sequence + 1] {
                    for database in [healthy_database(), Database::default()] {
                        commands.push(Command::Observe(Observation {
                            node: node.clone(),
                            generation,
                            sequence,
                            database,
                            report: report.clone(),
                            outlook: None,
                        }));
                    }
                }
            }
        }
    }
    commands
}

/// Returns variants of the commands that the leader proposes.
fn leader_commands(state: &State) -> Vec<Command> {
    let mut commands = vec![
        Command::OpenTerm(OpenTerm { idle_ms: None }),
        Command::OpenTerm(OpenTerm {
            idle_ms: Some(60_000),
        }),
        Command::Tick(Tick { previous_ms: 1 }),
        Command::Tick(Tick {
            previous_ms: 60_000,
        }),
    ];
    let sha256 = Digest::of(b"new");
    commands.push(Command::RollNewest(RollNewest { sha256 }));
    commands.extend(PLANS.map(|plan| Command::RollBackRevoked(RollBackRevoked { plan })));
    // An arbitrary position in the audit log.
    let position = (1, 0);
    commands.push(Command::RecordNotified(RecordNotified {
        position,
        receiver: None,
    }));
    commands.push(Command::RecordTrouble(RecordTrouble {
        node: "n1".parse().unwrap(),
        trouble: Some(NodeTrouble::Unreachable),
    }));
    let (ca_digest, phase) = (sha256, Phase::Trust);
    commands.push(Command::AdvanceCaRotation(AdvanceCaRotation {
        step: ca_rotation::Step { ca_digest, phase },
        ready: BTreeSet::new(),
    }));
    for target in [None, Some(MemberId(2))] {
        let reason = "the target is lagging".to_owned();
        commands.push(Command::RecordHandoffFailure(RecordHandoffFailure {
            target,
            reason,
        }));
    }
    for plan in PLANS {
        commands.push(
            RecordNoReturn {
                plan,
                node: node_name(2),
            }
            .into(),
        );
        let down_nodes = vec![node_name(2)];
        commands.push(Command::RecordQuorumLoss(RecordQuorumLoss {
            plan,
            down_nodes,
        }));
        let revision = state.plans.get(&plan).map_or(1, |plan| plan.revision);
        for node in nodes() {
            let (snapshot, backup_result) = ("s-1".parse().unwrap(), Ok("backup-1".to_owned()));
            commands.push(Command::RecordBackup(RecordBackup {
                snapshot,
                node: node.clone(),
                result: backup_result,
            }));
            commands.extend([false, true].map(|is_reachable| {
                let node = node.clone();
                Command::RecordUnreachable(RecordUnreachable {
                    unreachable_for_ms: None,
                    plan,
                    node,
                    is_reachable,
                })
            }));
            for expected_generation in generations(state, &node) {
                commands.push(Command::FailNode(FailNode {
                    plan,
                    node: node.clone(),
                    expected_generation,
                    class: Class::Unreachable,
                    detail: "unreachable".to_owned(),
                    last_progress_run_ms: None,
                }));
                commands.push(Command::HandleUnreachable(HandleUnreachable {
                    plan,
                    node: node.clone(),
                    expected_generation,
                }));
                commands.extend(grants(plan, revision, &node, expected_generation));
            }
        }
    }
    for node in nodes() {
        for expected_generation in generations(state, &node) {
            let node = node.clone();
            commands.push(Command::RevertNode(RevertNode {
                node,
                expected_generation,
            }));
        }
    }
    commands
}

/// Returns variants of a grant, the leader's decision to disrupt a node: for each purpose, with
/// missing, healthy or unhealthy health samples (`Evidence`), and with the right or a wrong plan
/// revision.
fn grants(
    plan: PlanId,
    revision: u64,
    node: &NodeName,
    expected_generation: Generation,
) -> Vec<Command> {
    let purposes = [
        Purpose::Update,
        Purpose::Rollback {
            is_unhealthy: false,
        },
        Purpose::Rollback { is_unhealthy: true },
    ];
    let make_evidence = |healthy| {
        let make_evidence = |number| Evidence {
            node: node_name(number),
            healthy,
            age_ms: 1,
        };
        [1, 2, 3].map(make_evidence).to_vec()
    };
    let mut commands = Vec::new();
    for purpose in purposes {
        for evidence in [Vec::new(), make_evidence(true), make_evidence(false)] {
            for revision in [revision, revision + 1] {
                commands.push(Command::Grant(Grant {
                    plan,
                    revision,
                    node: node.clone(),
                    expected_generation,
                    purpose,
                    evidence: evidence.clone(),
                    others: None,
                }));
            }
        }
    }
    commands
}

/// Returns a labelled cluster state for each stage of a plan.
async fn stages() -> Vec<(&'static str, State)> {
    let mut stages = Vec::new();
    for (stage, rig) in [
        ("unformed", Rig::unformed().await),
        ("formed", Rig::with_nodes(3).await),
        ("pending", Rig::pending().await),
        ("running", Rig::running().await),
        ("staged", Rig::staged().await),
        ("granted", Rig::granted().await),
        ("permitted", Rig::permitted().await),
    ] {
        stages.push((stage, (*rig.state()).clone()));
        rig.shutdown().await;
    }
    // Derive more stages by applying one further command wherever it is accepted.
    let [trust, quarantine, ..] = &release_commands()[..] else {
        unreachable!("the list starts with the trust and quarantine commands");
    };
    let extra_commands = [
        ("repository trusted", trust.clone()),
        ("release quarantined", quarantine.clone()),
        ("paused", Command::PausePlan(PausePlan { plan: PLAN })),
        (
            "rolling back",
            Command::RollBackPlan(RollBackPlan {
                plan: PLAN,
                nodes: None,
                data: Default::default(),
            }),
        ),
        ("cancelled", Command::CancelPlan(CancelPlan { plan: PLAN })),
        (
            "membership changing",
            Command::OpenMembership(OpenMembership {
                change: Change::Add {
                    member: MemberId(9),
                },
            }),
        ),
    ];
    for (stage, state) in stages.clone() {
        for (added, command) in &extra_commands {
            let mut state = state.clone();
            if try_apply(&mut state, ME, command).is_ok() {
                let label = format!("{stage}, {added}");
                stages.push((label.leak(), state));
            }
        }
    }
    stages
}

/// Applies `command` as the next log entry, proposed by `member`.
fn try_apply(state: &mut State, member: MemberId, command: &Command) -> Result<(), Refusal> {
    let position = Position {
        index: state.head.applied + 1,
        term: state.head.term.number,
        leader: ME,
    };
    let outcome = apply(state, position, &submission(member, command.clone()));
    outcome.result.map(|_| ())
}

/// Compares two states, ignoring what even a rejected command advances: the clock, the applied
/// index and the term. Idempotency keys are compared, because these commands carry none.
fn is_unchanged(one: &State, other: &State) -> bool {
    // Destructure the state, so that a new field causes a compile error here.
    let State {
        head,
        nodes,
        plans,
        tokens,
        requests,
        repositories,
        quarantine,
        snapshots,
        scopes,
        floors,
        uploads,
        attempts,
        checkpoint,
    } = one;
    let head = ClusterMeta {
        clock: other.head.clock,
        clock_history: other.head.clock_history.clone(),
        term: other.head.term.clone(),
        applied: other.head.applied,
        ..head.clone()
    };
    head == other.head
        && *nodes == other.nodes
        && *plans == other.plans
        && *tokens == other.tokens
        && *requests == other.requests
        && *repositories == other.repositories
        && *quarantine == other.quarantine
        && *snapshots == other.snapshots
        && *scopes == other.scopes
        && *floors == other.floors
        && *uploads == other.uploads
        && *attempts == other.attempts
        && *checkpoint == other.checkpoint
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_commands_leave_state_unchanged() {
    let (mut tried_commands, mut rejection_codes) = (BTreeSet::new(), BTreeSet::new());
    // Keep one example per command and message, which is enough to diagnose a failure.
    let mut failures = BTreeMap::new();
    for (stage, state) in stages().await {
        let commands = [
            operator_commands(),
            membership_commands(),
            release_commands(),
            shared_state_commands(),
            host_commands(&state),
            leader_commands(&state),
        ];
        let mut scratch = state.clone();
        for command in commands.iter().flatten() {
            tried_commands.insert(Command::name(command));
            for member in MEMBERS {
                // An accepted command may change the state, so start again from a fresh copy.
                let Err(refusal) = try_apply(&mut scratch, member, command) else {
                    scratch = state.clone();
                    continue;
                };
                let description = format!("{stage}: member {member}: {command:?}: {refusal:?}");
                let is_internal = matches!(refusal, Refusal::Internal { .. });
                if is_internal || !is_unchanged(&scratch, &state) {
                    failures
                        .entry((Command::name(command), refusal.to_string()))
                        .or_insert(description);
                    scratch = state.clone();
                }
                rejection_codes.insert(refusal.code());
            }
        }
    }
    let failures: Vec<_> = failures.into_values().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(tried_commands, Command::NAMES.iter().copied().collect());
    // Check that the sweep reaches a broad range of rejections. The table in `main.rs` covers each
    // one at least once.
    assert!(rejection_codes.len() >= 30, "{rejection_codes:?}");
}
