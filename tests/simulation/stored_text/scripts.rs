//! Scripted Raft logs that make the state machine store messages that random simulation runs rarely
//! or never produce. They go into the fixture that checks stored text for compatibility with older
//! releases.
//!
//! Each script is named for the messages that it produces. `record` checks that they appear, so the
//! scripts have no assertions. Numbers identify nodes: 2 is `n2`, and `n1` leads.

use aegis_updates_cluster::state_machine::commands::plan::edit_plan::Source;
use aegis_updates_cluster::state_machine::commands::*;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{MemberId, SnapshotId};
use aegis_updates_model::base::limits::{
    DATABASE_BACKUP_MAX, PENDING_EXPIRY, RUN_STEP_MAX, SNAPSHOT_WAIT_MAX, WRITE_BLOCK_MAX,
};
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::{IntentResult, Rejoin};
use aegis_updates_model::plans::plan::Direction;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};
use aegis_updates_model::releases::quarantine::Revocation;
use aegis_updates_model::releases::repository::{Metadata, Repository};

use super::Entry;
use super::builder::{Log, PLAN, name, release};

const UPDATED: IntentResult = IntentResult::Updated {
    rejoin: Rejoin::Peers,
};
const ROLLED_BACK: IntentResult = IntentResult::RolledBack {
    rejoin: Rejoin::Peers,
};

/// Runs every script on a new cluster with the listed number of hosts. Returns each script's name
/// and log.
pub fn all() -> Vec<(&'static str, Vec<Entry>)> {
    macro_rules! scripts {
        ($($script:ident on $hosts:literal,)*) => {
            vec![$({
                let mut log = Log::with_formed_cluster($hosts);
                $script(&mut log);
                (stringify!($script), log.entries)
            },)*]
        };
    }
    scripts! {
        aborted_snapshots on 3,
        membership_changes on 9,
        edits_and_expiry on 3,
        alarm on 3,
        quarantines on 3,
        epoch_fence on 3,
        operator_actions on 3,
        unconfirmed_responses on 3,
        two_canaries on 3,
        cancelled_hard_fork on 3,
        partly_reverted_restart on 3,
        rollback_before_retry on 3,
        changed_after_update on 3,
        cancelled_without_response on 3,
    }
}

/// Aborts a state snapshot in each possible way.
fn aborted_snapshots(log: &mut Log) {
    // Proposes a snapshot with an optional expected digest, and backups of the listed databases.
    let propose = |log: &mut Log, expected, databases: &[u64]| {
        log.append_as_admin(ProposeSnapshot {
            epoch: None,
            expected,
            databases: databases.iter().copied().map(name).collect(),
            ..ProposeSnapshot::default()
        });
        SnapshotId(log.state.head.snapshots_proposed)
    };
    // An operator aborts it.
    let snapshot = propose(log, None, &[]);
    log.append_as_admin(AbortSnapshot { snapshot });
    // It times out.
    propose(log, None, &[]);
    log.wait(WRITE_BLOCK_MAX);
    // The members or administrators change.
    propose(log, None, &[]);
    log.advance_epoch();
    // The members report another digest than the expected one.
    let snapshot = propose(log, Some(Digest::of(b"expected")), &[]);
    for number in [1, 2] {
        let approval = ApproveSnapshot {
            snapshot,
            node: name(number),
            digest: Digest::of(b"found"),
            signed: None,
        };
        log.append_as_member(number, approval);
    }
    // A database backup times out.
    propose(log, None, &[2]);
    log.wait(DATABASE_BACKUP_MAX);
    // The database backup for a plan's snapshot fails.
    let strategy = Strategy {
        snapshot: true,
        ..Strategy::default()
    };
    log.stage(Some(release()), strategy);
    let backup = RecordBackup {
        snapshot: SnapshotId(log.state.head.snapshots_proposed),
        node: name(2),
        result: Err("disk full".to_owned()),
    };
    log.append_as_member(2, backup);
    log.wait(RUN_STEP_MAX);
    // An open membership change keeps the snapshot from starting.
    let change = Change::Demote { node: name(3) };
    log.append_as_admin(OpenMembership { change });
    propose(log, None, &[]);
    log.wait(SNAPSHOT_WAIT_MAX);
}

fn membership_changes(log: &mut Log) {
    let [known, unknown] = [2, 99].map(MemberId);
    for change in [
        Change::Add { member: known },
        Change::Add { member: unknown },
        Change::Promote { node: name(9) },
        Change::Remove {
            node: name(9),
            reachable: true,
        },
    ] {
        log.append_as_admin(OpenMembership { change });
        log.append_as_member(1, CloseMembership { done: false });
    }
    log.append_as_admin(LabelNode {
        node: name(2),
        set: vec!["role=replica".parse().unwrap()],
        remove: Vec::new(),
    });
    // Eight nodes are down, so the message has to shorten its list of names.
    log.start(Some(release()), Strategy::default());
    let lost = (2..=9).map(name).collect();
    log.append_as_member(
        1,
        RecordQuorumLoss {
            plan: PLAN,
            down_nodes: lost,
        },
    );
}

fn edits_and_expiry(log: &mut Log) {
    log.create(Some(release()), Strategy::default());
    let mut deadlines = Strategy::default().deadlines;
    deadlines.verify = Millis::seconds(600);
    log.append_as_admin(EditPlan {
        plan: PLAN,
        deadlines,
        source: Some(Source {
            url: "http://origin/other".to_owned(),
            sha256: Digest::of(b"other"),
        }),
        revision: None,
        kept_waits: Default::default(),
    });
    // Creating another plan expires the first, which was never executed.
    log.wall_ms += PENDING_EXPIRY.0 + 1;
    log.create(Some(release()), Strategy::default());
}

/// Grants an update to a node that never reported a binary to roll back to, which raises an alarm.
fn alarm(log: &mut Log) {
    log.start(Some(release()), Strategy::default());
    for number in 1..=3 {
        log.respond(number, IntentResult::Staged);
    }
    log.grant(2, Purpose::Update);
}

fn quarantines(log: &mut Log) {
    log.start(Some(release()), Strategy::default());
    let (sha256, version) = (release().sha256, release().version.to_string());
    let revocation = Revocation {
        version: version.clone(),
        reason: "loses writes".to_owned(),
    };
    log.append_as_admin(QuarantineRelease { sha256, version });
    let repository = Repository {
        url: "http://origin/repository/".to_owned(),
        metadata: Metadata {
            revoked: [(sha256, revocation)].into(),
            ..Metadata::default()
        },
        product: "aegis-server".to_owned(),
        root: String::new(),
        window: None,
        cohorts: Default::default(),
    };
    log.append_as_admin(TrustRepository { repository });
}

/// Advances the identity epoch during a hard fork.
fn epoch_fence(log: &mut Log) {
    log.start(Some(release()), hard_fork_strategy());
    log.advance_epoch();
}

fn operator_actions(log: &mut Log) {
    log.start(Some(release()), Strategy::default());
    let (plan, node, direction) = (PLAN, name(3), None);
    log.append_as_admin(SkipNode { plan, node });
    log.append_as_admin(HoldRolls { ttl_ms: 1 });
    log.append_as_admin(PausePlan { plan });
    log.append_as_admin(ResumePlan { plan, direction });
    log.reason = Some("maintenance".to_owned());
    log.append_as_member(1, PausePlan { plan });
}

/// Hosts report success without the evidence for it.
fn unconfirmed_responses(log: &mut Log) {
    log.stage(Some(release()), Strategy::default());
    log.restart(2);
    log.respond_running(2, Digest::of(b"unknown"), UPDATED);
    log.grant(
        2,
        Purpose::Rollback {
            is_unhealthy: false,
        },
    );
    log.respond(2, ROLLED_BACK);
    let strategy = Strategy {
        allow_drift: true,
        ..Strategy::default()
    };
    log.start(None, strategy);
    log.respond(3, ROLLED_BACK);
}

fn two_canaries(log: &mut Log) {
    let strategy = Strategy {
        canary: 2,
        ..Strategy::default()
    };
    log.stage(Some(release()), strategy);
    for number in [2, 3] {
        log.restart(number);
        log.respond_running(number, release().sha256, UPDATED);
    }
}

fn cancelled_hard_fork(log: &mut Log) {
    log.stage(Some(release()), hard_fork_strategy());
    for number in [2, 3] {
        log.grant(number, Purpose::Update);
    }
    log.permit(2, PermitKind::Drain);
    log.append_as_admin(CancelPlan { plan: PLAN });
}

fn partly_reverted_restart(log: &mut Log) {
    let strategy = Strategy {
        on_node_failure: OnNodeFailure::RollbackNode,
        ..Strategy::default()
    };
    log.stage(None, strategy);
    log.restart(2);
    log.respond(2, UPDATED);
    log.restart(3);
    log.respond(3, failed_result());
}

fn rollback_before_retry(log: &mut Log) {
    let strategy = Strategy {
        on_node_failure: OnNodeFailure::Pause,
        ..Strategy::default()
    };
    log.stage(Some(release()), strategy);
    log.restart(2);
    log.respond_running(2, release().sha256, failed_result());
    let (plan, node) = (PLAN, name(2));
    log.append_as_admin(RetryNode { plan, node });
    let direction = Some(Direction::Back);
    log.append_as_admin(ResumePlan { plan, direction });
}

fn changed_after_update(log: &mut Log) {
    log.stage(Some(release()), Strategy::default());
    log.restart(2);
    log.respond_running(2, release().sha256, UPDATED);
    log.respond_running(2, Digest::of(b"unknown"), UPDATED);
}

fn cancelled_without_response(log: &mut Log) {
    let strategy = Strategy {
        rollback_deadline: Millis::seconds(1),
        ..Strategy::default()
    };
    log.stage(Some(release()), strategy);
    log.restart(2);
    log.append_as_admin(CancelPlan { plan: PLAN });
    log.wait(RUN_STEP_MAX);
}

fn hard_fork_strategy() -> Strategy {
    Strategy {
        hard_fork: true,
        max_unavailable: 3,
        min_available: Some(0),
        allow_downtime: true,
        ..Strategy::default()
    }
}

fn failed_result() -> IntentResult {
    IntentResult::Failed {
        step: Step::Verifying,
        class: Class::HealthGateFailed,
        detail: "HTTP 503".to_owned(),
    }
}
