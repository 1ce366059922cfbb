//! Histories that the checker must reject, each beside the nearest one that it must accept.

use std::time::Duration;

use super::Harm::{
    self, AdviceFailed, CopyDeleted, CrashNotNamed, CrashesUnderOk, DaemonStayedDown,
    FailureNotShown, FalseAlarm, FalselyChecked, GoodReleaseBlamed, LongHang, LossUnderOk,
    LostBeyondConsent, NoFailure, NotServing, RestoreFailed, RolledBackInPause,
    RolledBackOutsidePlan, StartedAfterStop, StopIgnored, StuckNode, UnreportedLoss,
};
use crate::rounds::data::dataset::Dataset::{self, Keys, Secrets, TimeSeries};
use crate::rounds::data::ledger::{Mismatch, MismatchKind};
use crate::rounds::harness::cli::CommandRun;
use crate::rounds::late::history::{
    Deadlock, FullDisk, History, Holding, Incident, Inspection, Stay, Stop,
};
use crate::rounds::late::script::{Afterwards, Damage, Failure, Moment, Remainder, Script};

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
        uses_secrets: true,
        damage: None,
        ..Script::new(0)
    };
    let mut history = History {
        incidents: vec![Incident {
            node: NODE,
            is_crash: matches!(failure, Failure::KeepsCrashing | Failure::CrashesOnce),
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

/// The release failed after the plan. `status` named the crashes, and its `rollback` worked.
fn after_plan(failure: Failure) -> Case {
    after(failure).with(|script, history| {
        script.moment = Moment::AfterPlan;
        history.has_returned = false;
        history.summary = "Done\n  Data      checked on every node\n".to_owned();
        history.inspection = Some(Inspection {
            headline: CRASHED.to_owned(),
            rollback: Some("rollback".to_owned()),
            ..Inspection::default()
        });
    })
}

/// The times count from the deadlock, in seconds.
fn deadlock(signalled: Option<u64>, ended: u64) -> Case {
    let time = |seconds| Duration::from_secs(FAILURE + seconds);
    let deadlock = Deadlock {
        period: time(0)..time(ended),
        signalled: signalled.map(time),
    };
    after(Failure::Deadlocks).with(|_, history| history.deadlocks.push(deadlock))
}

fn stop(was_started: bool, is_plan_paused: bool) -> Case {
    after(Failure::OperatorStop).with(|_, history| {
        history.incidents.clear();
        history.has_returned = false;
        history.stop = Some(Stop {
            was_started,
            is_plan_paused,
        });
    })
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
        self.report_as(node, model, "restart")
    }

    fn report_as(&self, node: usize, model: &str, cause: &str) -> Self {
        self.with(|_, history| {
            let causes = history.reported_losses.entry((node, model.to_owned()));
            causes.or_default().insert(cause.to_owned());
        })
    }

    fn leave_keys(&self, remainder: Remainder, afterwards: Afterwards) -> Self {
        let damage = Damage {
            dataset: Keys,
            remainder,
            afterwards,
        };
        self.with(|script, _| script.damage = Some(damage))
    }

    fn inspect(&self, change: impl FnOnce(&mut Inspection)) -> Self {
        self.with(|_, history| change(history.inspection.as_mut().unwrap()))
    }

    /// The disk is full for ten seconds from this one.
    fn fill_disk(&self, second: u64, has_daemon_returned: bool) -> Self {
        let full_disk = FullDisk {
            period: Duration::from_secs(second)..Duration::from_secs(second + 10),
            has_daemon_returned,
        };
        self.with(|_, history| history.full_disk = Some(full_disk))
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
    lost.report(0, "vault")
        .expect(&[UnreportedLoss, FalseAlarm]);
    lost.report(NODE, "keys")
        .expect(&[UnreportedLoss, FalseAlarm]);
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

#[test]
fn loss_after_the_plan_is_reported_before_the_rollback() {
    let harmless = after_plan(Failure::CrashesOnce);
    harmless.inspect(|it| it.is_ok = true).expect(&[]);
    let torn = harmless.inspect(|it| it.lost_models = ["keys".to_owned()].into());
    torn.inspect(|it| it.is_ok = true).expect(&[LossUnderOk]);
    torn.inspect(|it| it.reported_models = ["vault".to_owned()].into())
        .expect(&[UnreportedLoss]);
    torn.inspect(|it| it.reported_models = it.lost_models.clone())
        .expect(&[]);
}

#[test]
fn rollback_after_the_plan_keeps_the_only_good_copy() {
    after_plan(Failure::CrashesOnce)
        .keep_copies(&[vec![record(BEFORE_ROLL)]])
        .expect(&[CopyDeleted]);
}

#[test]
fn repeated_crashes_after_the_plan_lead_status_with_a_rollback() {
    let dying = after_plan(Failure::KeepsCrashing);
    dying.expect(&[]);
    dying
        .inspect(|it| it.is_ok = true)
        .expect(&[CrashesUnderOk]);
    dying
        .inspect(|it| it.headline = "n2 lost secrets".to_owned())
        .expect(&[FailureNotShown]);
    dying
        .inspect(|it| it.rollback = None)
        .expect(&[AdviceFailed]);
    dying
        .with(|_, it| it.has_returned_on_advice = false)
        .expect(&[AdviceFailed]);
    dying
        .with(|_, it| it.has_returned = true)
        .expect(&[RolledBackOutsidePlan]);
}

#[test]
fn deadlock_is_killed_soon_after_its_stop_timeout() {
    deadlock(Some(20), 52).expect(&[]);
    deadlock(Some(20), 80).expect(&[LongHang]);
    deadlock(Some(120), 150).expect(&[LongHang]);
    deadlock(None, 52).expect(&[]);
    deadlock(None, 150).expect(&[LongHang]);
}

#[test]
fn operators_stop_only_pauses_the_plan() {
    let paused = stop(false, true);
    paused.expect(&[]);
    stop(true, true).expect(&[StartedAfterStop]);
    stop(false, false).expect(&[StopIgnored]);
    paused
        .with(|_, it| it.quarantined.push("0.3.0".to_owned()))
        .expect(&[GoodReleaseBlamed]);
    paused
        .with(|_, it| it.has_returned = true)
        .expect(&[GoodReleaseBlamed]);
    paused.lose(TimeSeries, IN_SOAK).expect(&[UnreportedLoss]);
    paused.report(NODE, "keys").expect(&[FalseAlarm]);
}

#[test]
fn daemon_returns_after_a_full_disk() {
    crashes().fill_disk(UPDATE, true).expect(&[]);
    crashes()
        .fill_disk(UPDATE, false)
        .expect(&[DaemonStayedDown]);
}

#[test]
fn full_disk_excuses_unsaved_points_only_until_the_next_save() {
    let lost_at = |second| {
        let crashed =
            crashes().with(|_, it| it.incidents[0].uptime.end = Duration::from_secs(second));
        crashed.lose(TimeSeries, IN_SOAK)
    };
    lost_at(70).expect(&[UnreportedLoss]);
    lost_at(70).fill_disk(45, true).expect(&[]);
    lost_at(100).fill_disk(45, true).expect(&[UnreportedLoss]);
    lost_at(100).fill_disk(80, true).expect(&[UnreportedLoss]);
}

#[test]
fn alarm_needs_a_loss_on_its_node_and_model() {
    crashes().report(NODE, "keys").expect(&[FalseAlarm]);
    crashes()
        .lose(Keys, IN_SOAK)
        .report(NODE, "keys")
        .expect(&[]);
    let repaired = crashes().leave_keys(Remainder::Half, Afterwards::Untouched);
    repaired.report(NODE, "keys").expect(&[]);
    repaired.report(0, "keys").expect(&[FalseAlarm]);
    repaired.report(NODE, "graph").expect(&[FalseAlarm]);
}

#[test]
fn emptied_model_is_a_possible_loss_only_if_the_next_process_rewrote_it() {
    let emptied = |afterwards| crashes().leave_keys(Remainder::NoRecords, afterwards);
    let untouched = emptied(Afterwards::Untouched);
    untouched.expect(&[]);
    untouched
        .report_as(NODE, "keys", "overwritten")
        .expect(&[FalseAlarm]);
    let rewritten = emptied(Afterwards::RewrittenEmpty);
    rewritten.expect(&[]);
    rewritten.report_as(NODE, "keys", "overwritten").expect(&[]);
    for cause in ["restart", "unexplained"] {
        rewritten
            .report_as(NODE, "keys", cause)
            .expect(&[FalseAlarm]);
    }
}

#[test]
fn torn_file_that_was_rewritten_empty_needs_a_report() {
    let lost = crashes()
        .leave_keys(Remainder::Nothing, Afterwards::RewrittenEmpty)
        .lose(Keys, BEFORE_ROLL);
    lost.note("fewer records: keys: 0 of 5")
        .expect(&[UnreportedLoss]);
    lost.report_as(NODE, "keys", "overwritten")
        .restore(&crashes())
        .expect(&[]);
}

#[test]
fn alarm_that_clients_cannot_refute_needs_a_fault_that_explains_it() {
    for model in ["vault", "replicated-writes"] {
        crashes().report(NODE, model).expect(&[]);
        crashes().report(0, model).expect(&[FalseAlarm]);
    }
    crashes()
        .with(|it, _| it.uses_secrets = false)
        .report(NODE, "vault")
        .expect(&[FalseAlarm]);
    crashes().report(NODE, "users").expect(&[FalseAlarm]);
    let full = crashes().fill_disk(UPDATE, true);
    full.report(NODE, "users").expect(&[]);
    full.report(NODE, "keys").expect(&[FalseAlarm]);
}
