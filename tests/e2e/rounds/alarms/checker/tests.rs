//! Histories that the checker must reject, each beside the nearest one that it must accept.

use std::collections::{BTreeMap, BTreeSet};

use super::Harm::{self, FalseAlarm, MissedLoss, StepFailed};
use super::{MODELS, Node, Observation, REPLICATED_WRITES, Records, SQL, UNCOUNTED, VAULT};
use crate::rounds::alarms::cluster::script::{
    Event, Outage, Plan, Statement, Step as ClusterStep, Writes,
};
use crate::rounds::alarms::script::{FIRST, SECOND, Step};

const ORDERLY_STEPS: [Step; 5] = [
    Step::Roll,
    Step::RollAndReboot,
    Step::Reboot,
    Step::PlannedRestart,
    Step::RestartUnit(FIRST),
];

const SECRET: Writes = Writes {
    secret: true,
    row: false,
};

/// Two nodes with one record in each model, which the step has left intact.
struct Case {
    refills_secret: bool,
    step: Step,
    /// Replaces `step`. The ports then stand for hosts.
    cluster_step: Option<ClusterStep>,
    after: Observation,
}

fn after(step: Step) -> Case {
    let record = BTreeMap::from([("first".to_owned(), "new".to_owned())]);
    let records = Records::from(MODELS.map(|model| (model.to_owned(), record.clone())));
    let node = || Node {
        acknowledged: records.clone(),
        held: records.clone(),
        alarms: BTreeSet::new(),
    };
    Case {
        refills_secret: false,
        step,
        cluster_step: None,
        after: Observation {
            exit_code: 0,
            nodes: BTreeMap::from([(FIRST, node()), (SECOND, node())]),
        },
    }
}

fn in_cluster(step: ClusterStep) -> Case {
    Case {
        cluster_step: Some(step),
        ..after(Step::Roll)
    }
}

fn outages(is_monitored: bool) -> [Outage; 4] {
    [
        Event::Kill,
        Event::Reboot,
        Event::PowerCut,
        Event::CutEmptiesVault,
    ]
    .map(|event| Outage {
        host: FIRST,
        event,
        is_monitored,
    })
}

impl Case {
    fn with(mut self, port: u16, change: impl FnOnce(&mut Node)) -> Self {
        change(self.after.nodes.get_mut(&port).unwrap());
        self
    }

    fn refill(mut self) -> Self {
        self.refills_secret = true;
        self
    }

    fn lose(self, model: &str) -> Self {
        self.with(FIRST, |node| node.held.get_mut(model).unwrap().clear())
    }

    fn hold(self, model: &str, name: &str, value: &str) -> Self {
        self.with(FIRST, |node| {
            let records = node.held.get_mut(model).unwrap();
            records.insert(name.to_owned(), value.to_owned());
        })
    }

    fn alarm(self, port: u16, model: &str) -> Self {
        self.with(port, |node| {
            node.alarms.insert(model.to_owned());
        })
    }

    #[track_caller]
    fn assert_finds(self, expected: &[Harm]) {
        let found = match self.cluster_step {
            Some(step) => super::check_cluster(step, &self.after),
            None => super::check(self.refills_secret, Some(SECOND), self.step, &self.after),
        };
        let harms = Vec::from_iter(found.iter().map(|(harm, _)| *harm));
        assert_eq!(harms, expected, "{found:?}");
    }

    #[track_caller]
    fn assert_passes(self) {
        self.assert_finds(&[]);
    }
}

#[test]
fn uncounted_loss_needs_a_kill_of_the_node_in_memory() {
    after(Step::Kill(SECOND))
        .alarm(SECOND, UNCOUNTED)
        .assert_passes();
    for (step, port) in [
        (Step::Kill(FIRST), FIRST),
        (Step::Kill(FIRST), SECOND),
        (Step::Pm2Restart(SECOND), SECOND),
        (Step::Reboot, SECOND),
    ] {
        after(step)
            .alarm(port, UNCOUNTED)
            .assert_finds(&[FalseAlarm]);
    }
}

#[test]
fn alarm_after_an_orderly_step_needs_a_loss() {
    for step in ORDERLY_STEPS {
        after(step).assert_passes();
        for model in [VAULT, SQL, REPLICATED_WRITES, "documents"] {
            after(step).alarm(FIRST, model).assert_finds(&[FalseAlarm]);
            after(step)
                .refill()
                .alarm(FIRST, model)
                .assert_finds(&[FalseAlarm]);
        }
    }
}

#[test]
fn loss_needs_an_alarm_for_its_node_and_model() {
    for model in MODELS {
        let lost = || after(Step::Reboot).lose(model);
        lost().assert_finds(&[MissedLoss]);
        lost().alarm(FIRST, model).assert_passes();
        lost()
            .alarm(SECOND, model)
            .assert_finds(&[MissedLoss, FalseAlarm]);
        lost().alarm(FIRST, "documents").assert_finds(&[MissedLoss]);
    }
    after(Step::Roll)
        .lose(SQL)
        .alarm(FIRST, REPLICATED_WRITES)
        .assert_passes();
}

#[test]
fn loss_does_not_excuse_an_alarm_for_an_intact_model() {
    let reported = || after(Step::Reboot).lose("keys").alarm(FIRST, "keys");
    reported().alarm(FIRST, VAULT).assert_finds(&[FalseAlarm]);
    reported()
        .alarm(FIRST, REPLICATED_WRITES)
        .assert_finds(&[FalseAlarm]);
}

#[test]
fn old_value_and_returned_secret_are_losses() {
    for (name, value) in [("first", "old"), ("deleted", "new")] {
        let changed = || after(Step::Reboot).hold(VAULT, name, value);
        changed().assert_finds(&[MissedLoss]);
        changed().alarm(FIRST, VAULT).assert_passes();
    }
}

#[test]
fn gap_excuses_only_the_refilled_vault_of_the_stopped_node() {
    for step in [Step::Kill(FIRST), Step::Pm2Restart(FIRST)] {
        let gap = || after(step).refill();
        gap().assert_passes();
        gap().alarm(FIRST, VAULT).assert_passes();
        gap().alarm(SECOND, VAULT).assert_finds(&[FalseAlarm]);
        gap().alarm(FIRST, SQL).assert_finds(&[FalseAlarm]);
        gap().lose(VAULT).assert_finds(&[MissedLoss]);
        after(step).alarm(FIRST, VAULT).assert_finds(&[FalseAlarm]);
        gap()
            .lose(VAULT)
            .with(FIRST, |node| node.acknowledged = node.held.clone())
            .alarm(FIRST, VAULT)
            .assert_finds(&[FalseAlarm]);
    }
}

#[test]
fn failed_step_is_rejected() {
    let mut case = after(Step::Roll);
    case.after.exit_code = 13;
    case.assert_finds(&[StepFailed]);
}

#[test]
fn outage_in_a_plan_excuses_only_the_replicated_writes_of_its_host() {
    for outage in outages(false) {
        let gap = || {
            in_cluster(ClusterStep::OutageInPlan(
                Plan::Roll,
                outage,
                Some(Statement::Update),
            ))
        };
        gap().assert_passes();
        gap().alarm(FIRST, REPLICATED_WRITES).assert_passes();
        gap()
            .alarm(SECOND, REPLICATED_WRITES)
            .assert_finds(&[FalseAlarm]);
        for model in MODELS {
            gap().alarm(FIRST, model).assert_finds(&[FalseAlarm]);
        }
        let missed = || gap().hold(SQL, "first", "old");
        missed().assert_finds(&[MissedLoss]);
        missed().alarm(FIRST, REPLICATED_WRITES).assert_passes();
    }
}

#[test]
fn outage_in_a_plan_raises_no_alarm_if_no_client_wrote_sql() {
    for outage in outages(false) {
        let quiet = || in_cluster(ClusterStep::OutageInPlan(Plan::Roll, outage, None));
        quiet().assert_passes();
        quiet()
            .alarm(FIRST, REPLICATED_WRITES)
            .assert_finds(&[FalseAlarm]);
    }
}

#[test]
fn write_during_an_outage_outside_a_plan_is_a_loss_only_if_it_was_missed() {
    let writes = Writes {
        secret: false,
        row: true,
    };
    for outage in outages(false) {
        let arrived = || in_cluster(ClusterStep::Outage(outage, writes));
        arrived()
            .alarm(FIRST, REPLICATED_WRITES)
            .assert_finds(&[FalseAlarm]);
        let missed = || arrived().lose(SQL);
        missed().assert_finds(&[MissedLoss]);
        missed().alarm(FIRST, REPLICATED_WRITES).assert_passes();
        missed()
            .alarm(SECOND, REPLICATED_WRITES)
            .assert_finds(&[MissedLoss, FalseAlarm]);
    }
}

#[test]
fn outage_outside_a_plan_is_no_gap() {
    let steps = outages(false).map(|outage| ClusterStep::Outage(outage, SECRET));
    for step in steps
        .into_iter()
        .chain([ClusterStep::RebootAfterPlan(Plan::Roll, FIRST)])
    {
        in_cluster(step).assert_passes();
        for model in [VAULT, REPLICATED_WRITES] {
            in_cluster(step)
                .alarm(FIRST, model)
                .assert_finds(&[FalseAlarm]);
        }
        in_cluster(step).lose(VAULT).assert_finds(&[MissedLoss]);
    }
}

#[test]
fn monitor_excuses_an_alarm_for_its_vault_but_no_silent_loss() {
    for outage in outages(true) {
        let gap = || in_cluster(ClusterStep::Outage(outage, SECRET));
        gap().alarm(FIRST, VAULT).assert_passes();
        gap().alarm(SECOND, VAULT).assert_finds(&[FalseAlarm]);
        gap()
            .alarm(FIRST, REPLICATED_WRITES)
            .assert_finds(&[FalseAlarm]);
        gap().lose(VAULT).assert_finds(&[MissedLoss]);
    }
}
