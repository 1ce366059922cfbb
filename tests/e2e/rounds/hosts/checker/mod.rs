//! Decides whether a step did harm that a restart by hand on the same host did not.
//!
//! A request may get 401 after a restart, and may fail if the daemon was killed. The summary counts
//! each step by its ending, as in `RollCompleted`. Only these other endings are accepted:
//!
//! | Ending | Condition |
//! |---|---|
//! | `RefusedForAllowList`, `RefusedForMasquerade` | The firewall filters or translates the daemon's source address, the output names that address, and no node was stopped |
//! | `RolledBackForPortCheck` | A node with a peer requires a closed port, and the output reports a start without the firewall rules of aegis-updates. Requests may fail |
//! | `RolledBackForCrash` | The release crashes |

mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::script::{Action, Firewall, Login, Point, Script, Step};
use crate::real_aegis::{NEW, OLD};

/// The source address of the daemon's own requests, which a refusal must name.
const DAEMON_ADDRESS: &str = "127.174.97.1";
const STEP_ASIDE_NOTE: &str = "without the firewall rules of aegis-updates";

// Exit codes.
const STILL_RUNNING: i32 = 6;
const FAILED: i32 = 10;
const ROLLED_BACK: i32 = 11;
const NEEDS_OPERATOR: i32 = 13;

/// What happened during one step, and the host's state after it.
#[derive(Default, Deserialize)]
pub struct Observation {
    pub exit_code: i32,
    /// The output of the plan and of `status`, on one line.
    pub output: String,
    pub was_node_stopped: bool,
    pub was_daemon_killed: bool,
    pub not_serving: BTreeSet<String>,
    /// The versions of the nodes that serve.
    pub versions: BTreeSet<String>,
    pub quarantined: BTreeSet<String>,
    pub missing_records: BTreeSet<String>,
    pub missing_secrets: BTreeSet<String>,
    /// The commands that tried to write, as `NODE:POINT`.
    pub attempted_writes: BTreeSet<String>,
    pub acknowledged_writes: BTreeSet<String>,
    pub stopped_dependents: BTreeSet<String>,
    /// The HTTP status of each client request, or 0 if it got no response.
    pub responses: Vec<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    NotServing,
    WrongVersion,
    GoodReleaseQuarantined,
    RecordMissing,
    SecretMissing,
    CommandWriteFailed,
    DependentStopped,
    RequestsFailed,
    PlanStuck,
    FailedWithoutCause,
}

/// How a step ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Completed,
    RefusedForAllowList,
    RefusedForMasquerade,
    /// The unit requires a closed port, while the listener accepts the peer's connections.
    RolledBackForPortCheck,
    RolledBackForCrash,
    Stuck,
    FailedWithoutCause,
}

/// A reported cause counts only if the host has it.
pub fn classify(script: &Script, step: Step, after: &Observation) -> Ending {
    let is_refused = !after.was_node_stopped && after.output.contains(DAEMON_ADDRESS);
    let port_check = (Point::ExecStartPre, Action::RequireClosedPort);
    let has_stepped_aside = script.nodes > 1
        && script.commands.contains(&port_check)
        && after.output.contains(STEP_ASIDE_NOTE);
    match (after.exit_code, script.firewall) {
        (0, _) => Ending::Completed,
        _ if step == Step::RestartByHand => Ending::FailedWithoutCause,
        (STILL_RUNNING | NEEDS_OPERATOR, _) => Ending::Stuck,
        (_, Firewall::AllowLocalhost) if is_refused => Ending::RefusedForAllowList,
        (_, Firewall::Masquerade) if is_refused => Ending::RefusedForMasquerade,
        (ROLLED_BACK, _) if has_stepped_aside => Ending::RolledBackForPortCheck,
        // An earlier node keeps its new settings.
        (FAILED, _) if has_stepped_aside && step == Step::Restart => Ending::RolledBackForPortCheck,
        (ROLLED_BACK, _) if script.crashes && step == Step::Roll => Ending::RolledBackForCrash,
        _ => Ending::FailedWithoutCause,
    }
}

/// Returns each harm with an example.
pub fn check(
    script: &Script,
    control: &Observation,
    step: Step,
    after: &Observation,
) -> BTreeMap<Harm, String> {
    let ending = classify(script, step, after);
    let mut harms = BTreeMap::new();
    let mut report = |harm, names: &BTreeSet<String>| {
        if let Some(first) = names.first() {
            harms.insert(harm, format!("{first} ({} in all)", names.len()));
        }
    };
    report(
        Harm::NotServing,
        &(&after.not_serving - &control.not_serving),
    );
    report(Harm::RecordMissing, &after.missing_records);
    // Aegis forgets its secrets at a restart by hand.
    if step != Step::RestartByHand {
        report(Harm::SecretMissing, &after.missing_secrets);
    }
    let failed_writes = &after.attempted_writes - &after.acknowledged_writes;
    report(
        Harm::CommandWriteFailed,
        &(&failed_writes & &control.acknowledged_writes),
    );
    report(
        Harm::DependentStopped,
        &(&after.stopped_dependents - &control.stopped_dependents),
    );
    let mut quarantined = after.quarantined.clone();
    quarantined.retain(|version| !(script.crashes && version == NEW));
    report(Harm::GoodReleaseQuarantined, &quarantined);
    if let Some(expected) = expected_version(step, ending) {
        report(
            Harm::WrongVersion,
            &(&after.versions - &BTreeSet::from([expected.to_owned()])),
        );
    }

    let failed = count_failed_requests(script, after);
    if failed > 0 && !after.was_daemon_killed && ending != Ending::RolledBackForPortCheck {
        harms.insert(
            Harm::RequestsFailed,
            format!("{failed} of {}", after.responses.len()),
        );
    }
    let failure = match ending {
        Ending::Stuck => Some(Harm::PlanStuck),
        Ending::FailedWithoutCause => Some(Harm::FailedWithoutCause),
        _ => None,
    };
    harms.extend(failure.map(|harm| (harm, format!("exit code {}", after.exit_code))));
    harms
}

fn expected_version(step: Step, ending: Ending) -> Option<&'static str> {
    match (step, ending) {
        (_, Ending::Stuck | Ending::FailedWithoutCause) => None,
        (Step::Roll, Ending::Completed) => Some(NEW),
        (Step::Roll, _) | (Step::Rollback, Ending::Completed) => Some(OLD),
        _ => None,
    }
}

fn count_failed_requests(script: &Script, after: &Observation) -> usize {
    let was_logged_out = script.login != Login::None && after.was_node_stopped;
    let has_failed = |status: &&u16| match **status {
        200..300 => false,
        401 => !was_logged_out,
        _ => true,
    };
    after.responses.iter().filter(has_failed).count()
}
