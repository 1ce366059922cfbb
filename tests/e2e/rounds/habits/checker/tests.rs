//! Histories that the checker must reject, next to similar ones that it must accept.

use super::*;

const PORT: u16 = 7001;
const START: Step = Step::Habit(Habit::StartFromFile);
const ROLL_BACK: Step = Step::Plan(Plan::RollBack, None);

fn fresh() -> History {
    let node = Node {
        version: OLD.to_owned(),
        is_writable: true,
        ..Node::default()
    };
    let nodes = BTreeMap::from([(PORT, node.clone()), (LEFT_OUT, node)]);
    History {
        start: Observation {
            nodes,
            ..Observation::default()
        },
        steps: Vec::new(),
    }
}

fn rolled() -> History {
    fresh().then(Step::Plan(Plan::RollSome, None), starts(PORT, NEW))
}

fn starts(port: u16, version: &str) -> impl FnOnce(&mut Observation) {
    move |host| {
        let node = host.nodes.get_mut(&port).unwrap();
        node.version = version.to_owned();
        node.pid.push('1');
    }
}

impl History {
    fn then(mut self, step: Step, change: impl FnOnce(&mut Observation)) -> Self {
        let mut after = self
            .steps
            .last()
            .map_or(&self.start, |(_, last)| last)
            .clone();
        change(&mut after);
        self.steps.push((step, after));
        self
    }

    #[track_caller]
    fn assert_harms(&self, expected: &[Harm]) {
        let harms = check_round(self, fresh);
        assert_eq!(
            Vec::from_iter(harms.iter().map(|(harm, _)| *harm)),
            expected
        );
    }
}

#[test]
fn only_a_rollback_may_start_the_older_binary() {
    rolled()
        .then(ROLL_BACK, starts(PORT, OLD))
        .assert_harms(&[]);
    rolled()
        .then(START, starts(PORT, OLD))
        .assert_harms(&[Harm::OlderBinaryStarted]);
}

#[test]
fn downgrade_that_hides_records_must_be_reported_and_repaired() {
    for (version, is_unreported, missing, harm) in [
        (NEW, false, 0, None),
        (OLD, false, 0, None),
        (NEW, true, 0, Some(Harm::DowngradeNotReported)),
        (OLD, false, 3, Some(Harm::RecordsLost)),
    ] {
        let history = rolled().then(Step::Habit(Habit::DowngradeToPin), |host| {
            starts(PORT, version)(host);
            let node = host.nodes.get_mut(&PORT).unwrap();
            (node.had_unreported_downgrade, node.missing) = (is_unreported, missing);
        });
        history.assert_harms(harm.as_slice());
    }
}

#[test]
fn habit_may_start_only_a_version_in_use() {
    rolled()
        .then(START, starts(LEFT_OUT, NEW))
        .assert_harms(&[]);
    let rolled_back = rolled().then(ROLL_BACK, starts(PORT, OLD));
    rolled_back
        .then(START, starts(PORT, NEW))
        .assert_harms(&[Harm::UnannouncedUpgrade]);
}

#[test]
fn warning_excuses_no_loss_or_outage() {
    let warned = || rolled().then(START, |host| host.status_names_shared_file = true);
    warned()
        .then(START, |host| host.nodes.get_mut(&PORT).unwrap().missing = 1)
        .assert_harms(&[Harm::RecordsLost]);
    warned()
        .then(START, |host| {
            host.nodes.get_mut(&PORT).unwrap().is_writable = false
        })
        .assert_harms(&[Harm::NodeDown]);
    warned()
        .then(START, starts(PORT, ""))
        .assert_harms(&[Harm::NodeDown]);
}

#[test]
fn only_a_reported_override_excuses_a_failed_habit() {
    for (history, habit, is_reported, is_excused) in [
        (rolled(), Habit::UpgradeByHand, true, true),
        (rolled(), Habit::UpgradeByHand, false, false),
        (fresh(), Habit::UpgradeByHand, true, false),
        (rolled(), Habit::ArchiveData, true, false),
    ] {
        let history = history.then(Step::Habit(habit), |host| {
            host.exit_code = 1;
            host.status_names_shared_file = is_reported;
        });
        history.assert_harms((!is_excused).then_some(Harm::HabitFailed(habit)).as_slice());
    }
}

#[test]
fn only_a_restart_that_happened_excuses_a_rolled_back_plan() {
    let restart = Event::RestartUpdatedNode;
    for (event, event_exit_code, harm) in [
        (restart, Some(0), None),
        (restart, Some(1), Some(Harm::EventFailed(restart))),
        (restart, None, Some(Harm::WrongExitCode)),
        (Event::KillDaemon, Some(0), Some(Harm::WrongExitCode)),
    ] {
        let history = fresh().then(Step::Plan(Plan::RollAll, Some(event)), |host| {
            host.exit_code = ROLLED_BACK;
            host.event_exit_code = event_exit_code;
        });
        history.assert_harms(harm.as_slice());
    }
}

#[test]
fn plan_must_leave_the_versions_that_it_reports() {
    rolled()
        .then(ROLL_BACK, |_| {})
        .assert_harms(&[Harm::WrongVersionAfterPlan]);
    fresh()
        .then(Step::Plan(Plan::RollAll, None), starts(PORT, NEW))
        .assert_harms(&[Harm::WrongVersionAfterPlan]);
    rolled()
        .then(Step::Plan(Plan::RollBad, None), starts(LEFT_OUT, NEW))
        .assert_harms(&[Harm::WrongExitCode]);
}

#[test]
fn side_effects_are_rejected() {
    let roll = Step::Plan(Plan::RollSome, None);
    for step in [
        Step::SetUp,
        Step::Preview,
        Step::Depart(Departure::Leave),
        roll,
    ] {
        rolled()
            .then(step, starts(LEFT_OUT, OLD))
            .assert_harms(&[Harm::UnplannedRestart]);
    }
    fresh()
        .then(Step::Preview, |host| host.files.push('1'))
        .assert_harms(&[Harm::PreviewChangedHost]);
    rolled()
        .then(roll, |host| host.alerts = 1)
        .assert_harms(&[Harm::AlertFired]);
}

#[test]
fn harm_in_the_control_is_reported_and_excuses_nothing() {
    let harmed = || fresh().then(START, starts(PORT, ""));
    let harms = check_round(&harmed(), harmed);
    assert_eq!(
        [harms[0].0, harms[1].0],
        [Harm::NodeDown, Harm::ControlFailed]
    );
}

#[test]
fn habit_in_a_soak_excuses_only_a_rollback() {
    const PAUSED: i32 = 13;
    let habit = Habit::StartFromFile;
    for (exit_code, event_exit_code, version, missing, harm) in [
        (0, Some(0), NEW, 0, None),
        (ROLLED_BACK, Some(0), OLD, 0, None),
        (ROLLED_BACK, Some(0), OLD, 1, Some(Harm::RecordsLost)),
        (ROLLED_BACK, Some(0), NEW, 0, Some(Harm::UnannouncedUpgrade)),
        (ROLLED_BACK, None, OLD, 0, Some(Harm::WrongExitCode)),
        (PAUSED, Some(0), OLD, 0, Some(Harm::WrongExitCode)),
        (0, Some(0), OLD, 0, Some(Harm::WrongVersionAfterPlan)),
        (0, Some(1), NEW, 0, Some(Harm::HabitFailed(habit))),
    ] {
        let history = fresh().then(Step::InSoak(Plan::RollSome, habit), |host| {
            starts(PORT, version)(host);
            host.nodes.get_mut(&PORT).unwrap().missing = missing;
            (host.exit_code, host.event_exit_code) = (exit_code, event_exit_code);
        });
        history.assert_harms(harm.as_slice());
    }
}

#[test]
fn rollback_must_stick_or_warn() {
    for (has_warned, harm) in [(true, None), (false, Some(Harm::UnannouncedUpgrade))] {
        rolled()
            .then(START, starts(LEFT_OUT, NEW))
            .then(ROLL_BACK, |host| {
                starts(PORT, OLD)(host);
                host.status_names_shared_file = has_warned;
            })
            .then(START, starts(PORT, NEW))
            .assert_harms(harm.as_slice());
    }
}

#[test]
fn only_the_stated_gap_excuses_an_old_copy_after_a_departure() {
    use Departure::{Leave, PurgePackage, RemovePackage, StopDaemons};
    for (departure, has_private_path, is_saved, is_excused) in [
        (StopDaemons, true, false, true),
        (StopDaemons, true, true, false),
        (StopDaemons, false, false, false),
        (Leave, true, false, false),
        (RemovePackage, true, false, false),
        (PurgePackage, true, false, false),
    ] {
        let mut history = fresh()
            .then(Step::Depart(departure), |host| {
                host.nodes.get_mut(&PORT).unwrap().has_private_path = has_private_path;
            })
            .then(Step::Habit(Habit::UpgradeFromFile), starts(PORT, NEW));
        if is_saved {
            history = history.then(Step::Habit(Habit::SaveList), |_| {});
        }
        history
            .then(Step::Habit(Habit::Reboot), starts(PORT, OLD))
            .assert_harms((!is_excused).then_some(Harm::OlderBinaryStarted).as_slice());
    }
}

#[test]
fn reboot_must_keep_a_build_of_the_same_version() {
    let sets_own_build = |value| {
        move |host: &mut Observation| host.nodes.get_mut(&PORT).unwrap().runs_own_build = value
    };
    rolled()
        .then(Step::Depart(Departure::PurgePackage), |_| {})
        .then(Step::Habit(Habit::UpgradeFromFile), sets_own_build(true))
        .then(Step::Habit(Habit::Reboot), sets_own_build(false))
        .assert_harms(&[Harm::OlderBinaryStarted]);
}

#[test]
fn plan_must_keep_the_kill_timeout() {
    rolled()
        .then(Step::Plan(Plan::RollSome, None), |host| {
            host.nodes.get_mut(&PORT).unwrap().kill_timeout = "300000".to_owned();
        })
        .assert_harms(&[Harm::KillTimeoutChanged]);
}

#[test]
fn harmful_advice_is_rejected() {
    for step in [Step::ApplyEdit, Step::ApplyEditByHand] {
        let after = |change: fn(&mut Node)| {
            fresh().then(step, |host| change(host.nodes.get_mut(&EDITED).unwrap()))
        };
        after(|node| node.pid.push('1')).assert_harms(&[]);
        after(|node| node.version.clear()).assert_harms(&[Harm::NodeDown]);
        after(|node| node.has_development_value = true)
            .assert_harms(&[Harm::DevelopmentValueApplied]);
        after(|node| node.has_needless_consent = true).assert_harms(&[Harm::ConsentTooWide]);
        fresh()
            .then(step, starts(LEFT_OUT, OLD))
            .assert_harms(&[Harm::UnplannedRestart]);
    }
}
