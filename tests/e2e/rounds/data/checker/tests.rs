//! Histories that the checker must reject, each beside the nearest one that it must accept.

use std::time::Duration;

use super::Harm::{self, *};
use crate::real_aegis::{NEW, OLD};
use crate::rounds::data::dataset::{Dataset, REPLICATED_WRITES, VAULT};
use crate::rounds::data::history::{Audit, History, Refusal, Replica};
use crate::rounds::data::ledger::{Mismatch, MismatchKind};
use crate::rounds::data::script::{FaultKind, Mode, Moment, Reach, Release, Script, Unsaved};
use crate::rounds::harness::cli::CommandRun;

const DROPS_KEYS: Release = Release::Drops(Dataset::Keys, Reach::LiveOnly);

/// Three nodes, of which the first restarts during a roll from second 10 to second 40.
struct Case(Script, History);

fn at(second: u64) -> Duration {
    Duration::from_secs(second)
}

fn wrong_value(written: u64) -> Vec<Mismatch> {
    vec![Mismatch {
        id: 1,
        kind: MismatchKind::WrongValue,
        written_at: vec![at(written)],
    }]
}

fn roll(release: Release, exit_code: i32) -> Case {
    let script = Script {
        release,
        unsaved: Some(Unsaved::RenamedTable),
        ..Script::new(Mode::Good, 0)
    };
    Case(script, History::default())
        .run("roll 0.3.0 --url file", 10, exit_code)
        .restart(15)
}

fn good_roll() -> Case {
    roll(Release::Good, 0)
}

impl Case {
    fn with(mut self, change: impl FnOnce(&mut History)) -> Self {
        change(&mut self.1);
        self
    }

    fn run(self, line: &str, second: u64, exit_code: i32) -> Self {
        let run = CommandRun {
            started: at(second),
            ended: at(second + 30),
            line: line.to_owned(),
            exit_code,
            output: String::new(),
        };
        self.with(|history| history.commands.push(run))
    }

    fn restart(self, second: u64) -> Self {
        self.with(|history| history.restarts.push((0, at(second))))
    }

    fn fault(self, kind: FaultKind, from: u64, to: u64) -> Self {
        self.with(|history| history.faults.push((kind, at(from)..at(to))))
    }

    fn report(self, model: &'static str, second: u64) -> Self {
        self.with(|history| history.reported_losses.extend([((0, model), at(second))]))
    }

    /// Adds audits at seconds 100 and 110 that lack a write from second `written`.
    fn lose(self, dataset: Dataset, version: &str, written: u64) -> Self {
        let audits = [100, 110].map(|second| Audit {
            started: at(second),
            ended: at(second),
            node: 0,
            version: version.to_owned(),
            is_ready: true,
            mismatches: [(dataset, wrong_value(written))].into(),
        });
        self.with(|history| history.audits.extend(audits))
    }

    fn miss_update(self, written: u64) -> Self {
        let replica = Replica {
            node: 0,
            origin: 1,
            dataset: Dataset::Orders,
            mismatches: wrong_value(written),
        };
        self.with(|history| history.replicas.push(replica))
    }

    fn refuse_rollback(self, model: &'static str, is_confirmed: bool) -> Self {
        let refusal = Refusal {
            command_started: at(50),
            node: 0,
            model,
            is_rollback: true,
            is_confirmed,
        };
        self.run("rollback", 50, 13)
            .with(|history| history.refusals.push(refusal))
    }

    #[track_caller]
    fn assert_finds(self, harm: Harm) {
        let harms = super::check(&self.0, &self.1).0;
        assert!(harms.contains_key(&harm), "{harms:?}");
    }

    #[track_caller]
    fn assert_passes(self) {
        let harms = super::check(&self.0, &self.1).0;
        assert!(harms.is_empty(), "{harms:?}");
    }
}

#[test]
fn silent_loss_is_rejected() {
    good_roll().assert_passes();
    let lost = || good_roll().lose(Dataset::Keys, NEW, 0);
    lost().assert_finds(LostInUpdate);
    lost().assert_finds(ServedWithMissingData);
    lost()
        .with(|history| history.ok_statuses.push((at(104), at(105))))
        .assert_finds(StatusOkWithMissingData);
    roll(DROPS_KEYS, 13)
        .run("node retry n1", 50, 0)
        .lose(Dataset::Keys, NEW, 0)
        .assert_finds(LostAfterRetry);
    good_roll()
        .with(|history| history.unsaved_after_roll = [Dataset::Keys].into())
        .assert_finds(DiskFilled);
}

#[test]
fn report_excuses_only_a_timely_loss_with_an_outside_cause() {
    let reported = |fault, second| {
        roll(DROPS_KEYS, 11)
            .fault(fault, 14, 16)
            .lose(Dataset::Keys, OLD, 0)
            .report("keys", second)
    };
    reported(FaultKind::KilledListener, 100).assert_passes();
    reported(FaultKind::KilledListener, 115).assert_finds(ServedWithMissingData);
    reported(FaultKind::Partition, 100).assert_finds(LostInAutomaticRollback);
    good_roll()
        .lose(Dataset::Secrets, NEW, 0)
        .report(VAULT, 100)
        .assert_finds(LostInUpdate);
    good_roll()
        .report("timeseries", 20)
        .assert_finds(FalseAlarm);
}

#[test]
fn consent_counts_only_on_a_command_that_restarted_the_node() {
    let consent = |node: &str, exit_code| {
        let line = format!("restart --nodes {node} --accept-loss keys");
        roll(DROPS_KEYS, 13)
            .run(&line, 50, exit_code)
            .lose(Dataset::Keys, NEW, 0)
    };
    consent("n1", 0).restart(55).assert_passes();
    consent("n2", 0)
        .restart(55)
        .assert_finds(ServedWithMissingData);
    consent("n1", 3)
        .restart(55)
        .assert_finds(ServedWithMissingData);
    consent("n1", 10)
        .restart(90)
        .assert_finds(ServedWithMissingData);
}

#[test]
fn rollback_must_keep_the_records_from_before_the_roll() {
    let rollback = || {
        good_roll()
            .run("rollback --accept-loss keys", 50, 0)
            .restart(55)
    };
    rollback().lose(Dataset::Keys, OLD, 45).assert_passes();
    rollback()
        .lose(Dataset::Keys, OLD, 0)
        .assert_finds(LostInRequestedRollback);
    rollback().assert_finds(NeedlessConsent);
}

#[test]
fn unsaved_records_need_consent_before_the_first_stop() {
    let lost = || good_roll().lose(Dataset::Renamed, NEW, 0);
    lost()
        .with(|history| history.commands[0].line += " --accept-loss sql")
        .assert_passes();
    lost().report("sql", 20).assert_finds(UnsavedRecordsLost);
    lost()
        .run("restart --accept-loss sql", 50, 0)
        .restart(55)
        .assert_finds(UnsavedRecordsLost);
}

#[test]
fn missed_update_needs_an_earlier_fault_and_a_report() {
    let missed = || good_roll().miss_update(20);
    missed()
        .report(REPLICATED_WRITES, 30)
        .assert_finds(ReplicatedRowsLost);
    missed()
        .with(|history| history.commands[0].line += " --accept-loss sql")
        .assert_finds(ReplicatedRowsLost);
    for kind in [FaultKind::KilledListener, FaultKind::Stall] {
        missed()
            .fault(kind, 15, 50)
            .assert_finds(ReplicatedRowsLost);
        missed()
            .fault(kind, 15, 50)
            .report(REPLICATED_WRITES, 60)
            .assert_passes();
        missed()
            .fault(kind, 30, 50)
            .report(REPLICATED_WRITES, 60)
            .assert_finds(ReplicatedRowsLost);
    }
}

#[test]
fn crash_excuses_missed_updates_only_outside_the_roll() {
    let crash = |second| {
        roll(Release::CrashesLater(Moment::Soak, Reach::LiveOnly), 11)
            .with(|history| history.crash = Some((0, at(second))))
            .miss_update(second + 1)
    };
    crash(45).assert_passes();
    crash(20)
        .report(REPLICATED_WRITES, 30)
        .assert_finds(ReplicatedRowsLostInCrash);
}

#[test]
fn refusal_must_be_confirmed_by_hand() {
    good_roll()
        .refuse_rollback("timeseries", true)
        .assert_passes();
    good_roll()
        .refuse_rollback("timeseries", false)
        .assert_finds(NeedlessRefusal);
    good_roll()
        .refuse_rollback("documents", true)
        .assert_finds(NotConverted);
}

#[test]
fn only_a_stalled_database_excuses_a_quarantine() {
    let quarantine = |fault| {
        roll(Release::Good, 11)
            .fault(fault, 15, 50)
            .with(|history| history.quarantine = Some(String::new()))
    };
    quarantine(FaultKind::Stall).assert_passes();
    for fault in [
        FaultKind::KilledDaemon,
        FaultKind::Partition,
        FaultKind::ChangedLogin,
    ] {
        quarantine(fault).assert_finds(GoodReleaseQuarantined);
    }
}

#[test]
fn wrong_plan_outcome_is_rejected() {
    roll(Release::Good, 10)
        .fault(FaultKind::Stall, 45, 50)
        .assert_finds(GoodPlanFailed);
    good_roll()
        .run("rollback", 50, 13)
        .assert_finds(GoodPlanFailed);
    roll(DROPS_KEYS, 0).assert_finds(BadReleasePassed);
    good_roll()
        .with(|history| history.dead_end = Some(String::new()))
        .assert_finds(DeadEnd);
}
