//! Results that the checker must reject, each beside the nearest one that it must accept.

use std::collections::{BTreeMap, BTreeSet};

use super::Harm::{
    self, ControlFailed, FalseSuccess, LostRecords, MissedLoss, StepFailed, WrongVersion,
};
use super::{After, MODELS, NEW, OLD, Observation, SQL, check};
use crate::rounds::alarms::checker::{Node, Records};
use crate::rounds::callers::script::{Defect, FIRST, SECOND, Step};

/// Returns two intact nodes.
fn after(exit_code: i32, version: &str) -> After {
    let record = BTreeMap::from([("first".to_owned(), "value".to_owned())]);
    let records = Records::from(MODELS.map(|model| (model.to_owned(), record.clone())));
    let node = || Node {
        acknowledged: records.clone(),
        held: records.clone(),
        alarms: BTreeSet::new(),
    };
    let nodes = BTreeMap::from([(FIRST, node()), (SECOND, node())]);
    After {
        observation: Observation { exit_code, nodes },
        versions: vec![version.to_owned(); 2],
        plan_status: "Completed".to_owned(),
    }
}

impl After {
    fn losing(mut self, host: u16, model: &str) -> Self {
        let node = self.observation.nodes.get_mut(&host).unwrap();
        node.held.get_mut(model).unwrap().clear();
        self
    }

    fn reporting(mut self, host: u16, model: &str) -> Self {
        let node = self.observation.nodes.get_mut(&host).unwrap();
        node.alarms.insert(model.to_owned());
        self
    }

    fn rolled_back(mut self) -> Self {
        self.plan_status = "RolledBack".to_owned();
        self
    }

    fn harms(&self, step: Step) -> Vec<Harm> {
        Vec::from_iter(check(step, true, self).into_iter().map(|(harm, _)| harm))
    }
}

#[test]
fn only_an_injected_fault_excuses_a_loss() {
    assert_eq!(after(0, NEW).harms(Step::DrainAndStop), []);
    let unreported = after(0, NEW).losing(SECOND, SQL);
    assert_eq!(unreported.harms(Step::DrainAndStop), [LostRecords]);
    assert_eq!(unreported.harms(Step::DrainAndReboot), [MissedLoss]);

    let reported = after(13, NEW).losing(SECOND, SQL).reporting(SECOND, SQL);
    assert_eq!(reported.harms(Step::DrainAndReboot), []);
    let secrets = reported.losing(SECOND, "vault").reporting(SECOND, "vault");
    assert_eq!(secrets.harms(Step::DrainAndReboot), [LostRecords]);
}

#[test]
fn known_loss_is_no_success() {
    let lost = |exit_code| {
        after(exit_code, NEW)
            .losing(FIRST, SQL)
            .reporting(FIRST, SQL)
    };
    assert_eq!(lost(13).harms(Step::RollWithCrash), []);
    assert_eq!(lost(0).harms(Step::RollWithCrash), [FalseSuccess]);
    assert_eq!(after(0, NEW).harms(Step::RollWithCrash), [ControlFailed]);
}

#[test]
fn good_roll_must_complete() {
    assert_eq!(after(0, NEW).harms(Step::Roll), []);
    assert_eq!(after(13, OLD).harms(Step::Roll), [StepFailed]);
    assert_eq!(after(0, OLD).harms(Step::Roll), [WrongVersion]);
    assert_eq!(after(0, NEW).harms(Step::Rollback), [WrongVersion]);
}

#[test]
fn bad_roll_must_be_tried_and_rolled_back() {
    let step = Step::BadRoll(Defect::DropsKeys);
    assert_eq!(after(11, OLD).rolled_back().harms(step), []);
    assert_eq!(after(0, OLD).rolled_back().harms(step), [FalseSuccess]);
    assert_eq!(after(2, OLD).harms(step), [ControlFailed]);
}
