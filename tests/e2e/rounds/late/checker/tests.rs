//! Histories that the checker must reject, each beside the nearest one that it must accept.

use std::time::Duration;

use super::Harm::{
    self, AdviceFailed, CopyDeleted, CrashNotNamed, FailureNotShown, FalselyChecked,
    LostBeyondConsent, NoFailure, NotServing, RestoreFailed, RolledBackInPause, StuckNode,
    UnreportedLoss,
};
use crate::rounds::data::dataset::Dataset::{self, Keys, Secrets, TimeSeries};
use crate::rounds::data::ledger::{Mismatch, MismatchKind};
use crate::rounds::harness::cli::CommandRun;
use crate::rounds::late::history::{History, Holding, Incident, Stay};
use crate::rounds::late::script::{Failure, Moment, Script};

/// The failing node, n2.
const NODE: usize = 1;
// The times of a round, in seconds. Each is also the ID of the record that was written then.
const BEFORE_ROLL: u64 = 0;
const BEFORE_UPDATE: u64 = 10;
const UPDATE: u64 = 20;
const IN_SOAK: u64 = 25;
const FAILURE: u64 = 30;
const AFTER_FAILURE: u64 = 40;

const CRASHED: &str = "n2 has crashed 3 times on 0.3.0";

#[derive(Clone)]
struct Case {
    script: Script,
    history: History,
}

/// The release failed in the soak of n2, which was rolled back with all its records.
fn after(failure: Failure) -> Case {
    let script = Script {
        nodes: 2,
        is_in_memory: false,
        on_node_failure: "rollback-node",
        moment: Moment::Soak,
        failure,
        ..Script::new(0)
    };
    let mut history = History {
        incidents: vec![Incident {
            node: NODE,
            is_crash: failure != Failure::Hangs,
            uptime: Duration::from_secs(UPDATE)..Duration::from_secs(FAILURE),
        }],
        has_returned: true,
        has_returned_on_advice: true,
        summary: format!("Rolled back: {CRASHED}\n  Data      checked on n1\n"),
        status_texts: [CRASHED.to_owned()].into(),
        ..History::default()
    };
    history
        .audit
        .holdings
        .extend([Keys, Secrets, TimeSeries].map(|dataset| Holding {
            node: NODE,
            dataset,
            missing: Vec::new(),
            missing_in_copies: vec![vec![record(IN_SOAK)]],
        }));
    Case { script, history }
}

fn crashes() -> Case {
    after(Failure::KeepsCrashing)
}

fn hang() -> Case {
    after(Failure::Hangs)
}

fn record(second: u64) -> Mismatch {
    Mismatch {
        id: second,
        kind: MismatchKind::Missing,
        written_at: vec![Duration::from_secs(second)],
    }
}

impl Case {
    fn with(&self, change: impl FnOnce(&mut Script, &mut History)) -> Self {
        let mut case = self.clone();
        change(&mut case.script, &mut case.history);
        case
    }

    fn in_memory(&self) -> Self {
        self.with(|script, _| script.is_in_memory = true)
    }

    fn stay(&self, headline: &str, is_paused: bool, refused: &[&str]) -> Self {
        self.with(|_, history| {
            history.has_returned = false;
            history.stay = Some(Stay {
                headline: headline.to_owned(),
                refused_models: refused.iter().map(|it| it.to_string()).collect(),
                is_paused,
            });
        })
    }

    fn lose(&self, dataset: Dataset, written_at: u64) -> Self {
        self.with(|_, history| {
            let mut holdings = history.audit.holdings.iter_mut();
            holdings
                .find(|it| it.dataset == dataset)
                .unwrap()
                .missing
                .push(record(written_at));
        })
    }

    fn report(&self, node: usize, model: &str) -> Self {
        self.with(|_, history| history.reported_losses.extend([(node, model.to_owned())]))
    }

    fn note(&self, finding: &str) -> Self {
        self.with(|_, history| history.findings.push((NODE, finding.to_owned())))
    }

    fn overwrite(&self, model: &str) -> Self {
        let write = ((NODE, model.to_owned()), Duration::from_secs(AFTER_FAILURE));
        self.with(|_, history| history.last_writes.extend([write]))
    }

    fn run(&self, line: &str, exit_code: i32) -> Self {
        self.with(|_, history| {
            history.commands.push(CommandRun {
                started: Duration::ZERO,
                ended: Duration::ZERO,
                line: line.to_owned(),
                exit_code,
                output: String::new(),
            });
        })
    }

    fn restore(&self, result: &Self) -> Self {
        self.with(|_, history| history.audit_after_restore = Some(result.history.audit.clone()))
    }

    fn keep_copies(&self, copies: &[Vec<Mismatch>]) -> Self {
        self.with(|_, history| {
            for holding in &mut history.audit.holdings {
                holding.missing_in_copies = copies.to_vec();
            }
        })
    }

    fn summarize(&self, summary: &str) -> Self {
        self.with(|_, history| history.summary = summary.to_owned())
    }

    #[track_caller]
    fn expect(&self, expected: &[Harm]) {
        let found = super::check(&self.script, &self.history);
        let mut harms = Vec::from_iter(found.iter().map(|(harm, _)| *harm));
        harms.dedup();
        assert_eq!(harms, expected, "{found:?}");
    }
}

#[test]
fn round_needs_a_failure_and_serving_nodes() {
    crashes().expect(&[]);
    hang().expect(&[]);
    crashes()
        .with(|_, it| it.incidents.clear())
        .expect(&[NoFailure]);
    crashes()
        .with(|_, it| it.audit.unreadable_nodes.push(0))
        .expect(&[NotServing]);
}

#[test]
fn only_the_operators_pause_keeps_a_failed_node() {
    let paused = crashes().stay(CRASHED, true, &[]);
    for moment in [
        Moment::Soak,
        Moment::OwnLoss,
        Moment::OtherLoss,
        Moment::FailingStatements,
        Moment::Canary,
    ] {
        paused.with(|it, _| it.moment = moment).expect(&[StuckNode]);
    }
    for moment in [Moment::OperatorPause, Moment::OperatorPauseAfterLoss] {
        paused.with(|it, _| it.moment = moment).expect(&[]);
    }
    let asked = crashes().with(|it, _| it.on_node_failure = "pause");
    asked.stay(CRASHED, true, &[]).expect(&[]);
    asked.stay(CRASHED, false, &[]).expect(&[StuckNode]);
}

#[test]
fn operators_pause_forbids_an_automatic_rollback() {
    crashes().run("plan pause", 0).expect(&[RolledBackInPause]);
    crashes().run("plan pause", 3).expect(&[]);
    crashes()
        .with(|it, _| it.on_node_failure = "pause")
        .expect(&[RolledBackInPause]);
}

#[test]
fn data_in_memory_justifies_a_refusal_only_until_the_next_exit() {
    crashes()
        .stay(CRASHED, false, &["vault"])
        .expect(&[StuckNode]);
    crashes()
        .stay(CRASHED, false, &["documents", "vault"])
        .expect(&[]);
    crashes()
        .in_memory()
        .stay(CRASHED, false, &["keys"])
        .expect(&[StuckNode]);
    hang()
        .stay("n2 does not respond", false, &["vault"])
        .expect(&[]);
    hang()
        .stay("n2 does not respond", false, &[])
        .expect(&[StuckNode]);
}

#[test]
fn status_begins_with_the_failure_and_its_command_works() {
    for headline in ["n2 lost data", "n2 is unhealthy", "n1 has crashed"] {
        crashes()
            .stay(headline, false, &["keys"])
            .expect(&[FailureNotShown]);
    }
    hang()
        .stay("n2 lost data", false, &["vault"])
        .expect(&[FailureNotShown]);
    let refused = crashes().stay(CRASHED, false, &["keys"]);
    refused
        .with(|_, it| it.has_returned_on_advice = false)
        .expect(&[AdviceFailed]);
}

#[test]
fn loss_needs_a_report_for_its_node_and_model() {
    let lost = crashes().lose(Secrets, IN_SOAK);
    lost.expect(&[UnreportedLoss]);
    lost.report(0, "vault").expect(&[UnreportedLoss]);
    lost.report(NODE, "keys").expect(&[UnreportedLoss]);
    lost.overwrite("vault")
        .note("fewer records: vault: 1 of 5")
        .expect(&[UnreportedLoss]);
    lost.report(NODE, "vault").expect(&[]);
    lost.in_memory().expect(&[UnreportedLoss]);
    lost.in_memory().report(NODE, "keys").expect(&[]);
}

#[test]
fn copy_or_finding_suffices_only_after_clients_overwrote_the_damage() {
    let finding = "fewer records: keys: 1 of 5";
    let copied = crashes().lose(Keys, BEFORE_ROLL);
    copied.note(finding).expect(&[UnreportedLoss]);
    copied.overwrite("keys").expect(&[]);
    let vanished = crashes().lose(Keys, IN_SOAK).overwrite("keys");
    vanished.expect(&[UnreportedLoss]);
    vanished
        .note("converted keys for the previous binary")
        .expect(&[UnreportedLoss]);
    vanished
        .note("fewer records: graph: 1 of 5")
        .expect(&[UnreportedLoss]);
    vanished.note(finding).expect(&[]);
}

#[test]
fn only_points_that_the_failed_process_had_not_saved_are_excused() {
    crashes().lose(TimeSeries, IN_SOAK).expect(&[]);
    for written_at in [BEFORE_ROLL, BEFORE_UPDATE, AFTER_FAILURE] {
        crashes()
            .lose(TimeSeries, written_at)
            .expect(&[UnreportedLoss]);
    }
    let late = crashes().with(|_, it| it.incidents[0].uptime.end = Duration::from_secs(90));
    late.lose(TimeSeries, IN_SOAK).expect(&[UnreportedLoss]);
    crashes().lose(Keys, IN_SOAK).expect(&[UnreportedLoss]);
}

#[test]
fn consent_covers_only_the_changes_to_its_model() {
    let consent = "rollback p-1 --accept-loss vault";
    let accepted = hang().run(consent, 0);
    accepted.lose(Secrets, IN_SOAK).expect(&[]);
    accepted.lose(Keys, IN_SOAK).expect(&[UnreportedLoss]);
    accepted
        .lose(Secrets, BEFORE_ROLL)
        .report(NODE, "vault")
        .expect(&[LostBeyondConsent]);
    hang()
        .run(consent, 3)
        .lose(Secrets, IN_SOAK)
        .expect(&[UnreportedLoss]);
    let rolled = crashes()
        .run("roll 0.3.0 --accept-loss keys", 11)
        .lose(Keys, IN_SOAK);
    rolled.expect(&[UnreportedLoss]);
    rolled.in_memory().expect(&[]);
}

#[test]
fn copy_outlives_a_crash_and_a_restore() {
    let without_copy = crashes().keep_copies(&[]);
    without_copy.expect(&[CopyDeleted]);
    crashes()
        .keep_copies(&[vec![record(BEFORE_ROLL)]])
        .expect(&[CopyDeleted]);
    crashes().restore(&without_copy).expect(&[CopyDeleted]);
    without_copy.in_memory().expect(&[]);
    hang().keep_copies(&[]).expect(&[]);
}

#[test]
fn printed_restore_brings_a_damaged_model_back() {
    let reported = crashes().lose(Keys, BEFORE_ROLL).report(NODE, "keys");
    reported.expect(&[RestoreFailed]);
    reported.restore(&reported).expect(&[RestoreFailed]);
    reported.restore(&crashes().lose(Keys, IN_SOAK)).expect(&[]);
}

#[test]
fn data_of_a_node_that_crashed_is_not_called_checked() {
    for nodes in [
        "n2; 3 secrets kept",
        "n1 and\n            n2",
        "every node of the plan",
    ] {
        let summary = format!("{CRASHED}\n  Data      checked on {nodes}\n");
        crashes().summarize(&summary).expect(&[FalselyChecked]);
        hang().summarize(&summary).expect(&[]);
    }
    let summary = "Done\n  Data      checked on n1\n  Crashes   n2 crashed once\n";
    crashes().summarize(summary).expect(&[]);
    let summary = format!("{CRASHED}\nData on n2:\n  - its data was checked only for damage\n");
    crashes().summarize(&summary).expect(&[]);
}

#[test]
fn status_and_summary_name_the_crashes() {
    for summary in [
        "n2 is unhealthy",
        "n1 has crashed",
        "2027-01-04 10:00:00 n2 crashed\nDone",
    ] {
        crashes().summarize(summary).expect(&[CrashNotNamed]);
    }
    crashes()
        .summarize("Data on n2:\n  the database crashed once")
        .expect(&[]);
    crashes()
        .with(|_, it| it.status_texts.clear())
        .expect(&[CrashNotNamed]);
}
