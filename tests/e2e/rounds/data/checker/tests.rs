//! Histories that the checker must reject, each beside the nearest one that it must accept.

use std::time::Duration;

use super::Harm::{self, *};
use crate::real_aegis::{NEW, OLD};
use crate::rounds::data::dataset::{Dataset, REPLICATED_WRITES, VAULT};
use crate::rounds::data::history::{Audit, Exchange, History, InjectedFault, Refusal, Replica};
use crate::rounds::data::ledger::{Mismatch, MismatchKind};
use crate::rounds::data::script::{
    FaultKind, Login, Mode, Moment, Reach, Release, Script, Unsaved,
};
use crate::rounds::data::transport::{NoResponse, ROUTES, Route};
use crate::rounds::harness::cli::CommandRun;

const DROPS_KEYS: Release = Release::Drops(Dataset::Keys, Reach::LiveOnly);
const REFUSED: Result<u16, NoResponse> = Err(NoResponse::NotConnected);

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

fn broken(after: u64, is_reused: bool) -> Result<u16, NoResponse> {
    let after = at(after);
    Err(NoResponse::Broken { after, is_reused })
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
        let (node, period) = (0, at(from)..at(to));
        self.with(|history| history.faults.push(InjectedFault { kind, node, period }))
    }

    fn outage(self, from: u64, to: u64) -> Self {
        self.with(|history| history.outages.push((0, at(from)..at(to))))
    }

    fn request(self, route: Route, second: u64, result: Result<u16, NoResponse>) -> Self {
        let exchange = Exchange {
            node: 0,
            route,
            line: String::new(),
            logged_in: at(0),
            started: at(second),
            ended: at(second),
            result,
        };
        self.with(|history| history.exchanges.push(exchange))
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
    reported(FaultKind::KilledListener, 100)
        .with(|history| history.faults[0].node = 1)
        .assert_finds(ServedWithMissingData);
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

#[test]
fn kill_excuses_missed_updates_only_on_its_node_and_while_it_lasts() {
    let missed = |kind, written| {
        good_roll()
            .outage(12, 21)
            .fault(kind, 20, 20)
            .miss_update(written)
            .report(REPLICATED_WRITES, 60)
    };
    for kind in [FaultKind::KilledDaemon, FaultKind::KilledListener] {
        missed(kind, 21).assert_passes();
        missed(kind, 9).assert_finds(ReplicatedRowsLost);
        missed(kind, 35).assert_finds(ReplicatedRowsLost);
        let elsewhere = || missed(kind, 21).with(|history| history.replicas[0].node = 2);
        elsewhere().assert_finds(ReplicatedRowsLost);
        // Only the report is about another node.
        elsewhere()
            .with(|history| history.faults[0].node = 2)
            .assert_finds(ReplicatedRowsLost);
    }
    missed(FaultKind::KilledListener, 13).assert_passes();
    missed(FaultKind::KilledDaemon, 13).assert_finds(ReplicatedRowsLost);
    missed(FaultKind::KilledHelper, 21).assert_finds(ReplicatedRowsLost);
}

#[test]
fn fault_excuses_only_a_failure_that_it_can_cause() {
    let causes = [
        (FaultKind::Partition, "quorum was\n  lost"),
        (FaultKind::KilledDaemon, "staging timed out"),
        (FaultKind::KilledHelper, "the helper process failed"),
        (FaultKind::KilledListener, "cannot store replicated writes"),
        (FaultKind::ChangedLogin, "the database refused the login"),
        (FaultKind::FullDisk, "No space left on device"),
    ];
    let failed = |output: &str| {
        good_roll()
            .run("rollback", 50, 10)
            .with(|history| history.commands[1].output = output.to_owned())
    };
    for (index, (kind, output)) in causes.into_iter().enumerate() {
        failed(output).fault(kind, 55, 60).assert_passes();
        let healed = || failed(output).fault(kind, 15, 20);
        healed().assert_finds(GoodPlanFailed);
        healed().outage(12, 60).assert_passes();
        let (_, unrelated) = causes[(index + 1) % causes.len()];
        failed(unrelated)
            .fault(kind, 55, 60)
            .assert_finds(GoodPlanFailed);
    }
    roll(Release::Good, 5)
        .fault(FaultKind::Stall, 15, 20)
        .assert_finds(GoodPlanFailed);
    failed("counted on copies of the data, because the database requires a login")
        .fault(FaultKind::ChangedLogin, 55, 60)
        .assert_finds(GoodPlanFailed);
    let refused = || failed("a node's restart took so long that its clients were refused");
    refused()
        .fault(FaultKind::KilledDaemon, 55, 60)
        .assert_passes();
    refused()
        .fault(FaultKind::KilledHelper, 55, 60)
        .assert_finds(GoodPlanFailed);
    let paused = || roll(Release::Good, 13).fault(FaultKind::KilledListener, 15, 15);
    paused().assert_finds(GoodPlanFailed);
    paused().report(REPLICATED_WRITES, 40).assert_passes();
}

#[test]
fn failed_request_needs_a_fault() {
    for route in ROUTES {
        let sent = |result| good_roll().outage(12, 18).request(route, 14, result);
        sent(Ok(200)).assert_passes();
        for result in [REFUSED, broken(0, false), Ok(404), Ok(502), Ok(503)] {
            sent(result).assert_finds(RequestFailed);
            sent(result)
                .fault(FaultKind::KilledListener, 13, 13)
                .assert_passes();
        }
    }
}

#[test]
fn requests_must_wait_for_30_seconds() {
    for route in ROUTES {
        let sent = |second, result| good_roll().outage(12, 50).request(route, second, result);
        for result in [REFUSED, Ok(503)] {
            sent(20, result).assert_finds(RequestFailed);
            sent(40, result).assert_finds(RequestFailed);
            sent(42, result).assert_passes();
        }
    }
}

#[test]
fn long_restart_excuses_only_its_own_refusals() {
    let sent = |second, result| {
        good_roll()
            .outage(12, 60)
            .request(Route::Direct, second, result)
    };
    sent(55, REFUSED).assert_passes();
    sent(62, REFUSED).assert_finds(RequestFailed);
    sent(55, broken(0, false)).assert_finds(RequestFailed);
    sent(55, Err(NoResponse::TimedOut)).assert_finds(RequestFailed);
    // The connect timeout has expired.
    sent(55, REFUSED)
        .with(|history| history.exchanges[0].started = at(15))
        .assert_finds(RequestFailed);
    sent(55, REFUSED)
        .request(Route::Direct, 30, Ok(200))
        .assert_finds(RequestFailed);
    sent(55, REFUSED)
        .with(|history| history.exchanges[0].node = 1)
        .assert_finds(RequestFailed);
}

#[test]
fn running_request_is_reset_only_after_its_grace_period() {
    for route in ROUTES {
        let reset = |drained, second, after| {
            good_roll()
                .outage(drained, 25)
                .request(route, second, broken(after, false))
        };
        reset(9, 14, 5).assert_passes();
        reset(9, 14, 4).assert_finds(RequestFailed);
        reset(12, 14, 5).assert_finds(RequestFailed);
        // This request has waited for the new process.
        reset(9, 20, 8).assert_finds(RequestFailed);
    }
}

#[test]
fn host_refuses_clients_early_only_after_it_has_given_up() {
    let refused = |exit_code, second| {
        roll(DROPS_KEYS, exit_code)
            .outage(30, 50)
            .request(Route::Direct, second, REFUSED)
    };
    refused(13, 41).assert_passes();
    refused(13, 35).assert_finds(RequestFailed);
    refused(11, 41).assert_finds(RequestFailed);
}

#[test]
fn login_is_forgotten_only_in_a_restart() {
    let rejected = |login, logged_in| {
        let mut case = good_roll().request(Route::Nginx, 20, Ok(401));
        case.0.login = login;
        case.with(|history| history.exchanges[0].logged_in = at(logged_in))
    };
    rejected(Login::Configured, 5).assert_passes();
    rejected(Login::Configured, 18).assert_finds(RequestFailed);
    rejected(Login::Disabled, 5).assert_finds(RequestFailed);
}

#[test]
fn one_request_may_race_the_closing_of_its_pooled_connection() {
    let reset = |second, after| {
        good_roll()
            .outage(12, 18)
            .request(Route::Pooled, second, broken(after, true))
    };
    reset(13, 0).assert_passes();
    reset(13, 1).assert_finds(RequestFailed);
    reset(10, 0).assert_finds(RequestFailed);
    reset(16, 0).assert_finds(RequestFailed);
    reset(13, 0)
        .request(Route::Pooled, 14, broken(0, true))
        .assert_finds(RequestFailed);
}

#[test]
fn crash_excuses_requests_only_on_its_node_until_it_recovers() {
    let refused = |node, second| {
        roll(Release::CrashesLater(Moment::Soak, Reach::LiveOnly), 11)
            .with(|history| history.crash = Some((node, at(20))))
            .restart(25)
            .request(Route::Direct, second, REFUSED)
    };
    refused(0, 21).assert_passes();
    refused(0, 19).assert_finds(RequestFailed);
    refused(1, 21).assert_finds(RequestFailed);
    refused(0, 105)
        .lose(Dataset::Keys, OLD, 0)
        .assert_finds(RequestFailed);
}
