//! Compares a restarted database with what it should hold, before its node returns to rotation.

use std::collections::BTreeSet;

use super::reading::{Amount, Loss, Reading, merge, models_of};
use super::reasons::Finding;
use super::status::{LossCause, LostData};

/// What some models should hold.
pub(super) struct Expected {
    pub reading: Reading,
    pub basis: Basis,
}

/// What a lower count means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// No client could reach the database since, so records are missing.
    Exact,
    /// The node has been out of rotation since, but a direct client may have deleted them.
    Drained,
    /// The node has served since, so it means nothing.
    Old,
}

/// The losses that do not keep a node out of rotation.
pub(super) struct Tolerance {
    pub accepted: BTreeSet<String>,
    /// No file ever held these models, so keeping the node out would not bring them back.
    pub unrecoverable: BTreeSet<String>,
    /// A lower count that direct clients could explain is reported, which pauses the plan.
    pub reports_possible_loss: bool,
}

#[derive(Default)]
pub(super) struct Verdict {
    pub missing: Vec<Loss>,
    pub findings: Vec<Finding>,
}

pub(super) fn judge(expected: &[Expected], actual: &Reading, tolerance: &Tolerance) -> Verdict {
    let mut verdict = Verdict::default();
    for Expected { reading, basis } in expected {
        let mut damage = actual.damage_since(reading);
        damage.retain(|loss| reading.models.contains_key(&loss.model));
        let damaged = models_of(&damage);
        let losses = match basis {
            Basis::Exact => reading.losses(actual),
            Basis::Drained => merge(reading.losses(actual), damage),
            Basis::Old => damage,
        };
        for loss in losses {
            let model = &loss.model;
            let lost = |cause| {
                Finding::Lost(LostData {
                    model: model.clone(),
                    records: loss.records(),
                    cause,
                })
            };
            let is_served = actual.items(model).is_some();
            let finding = if tolerance.accepted.contains(model) {
                Finding::Accepted(loss)
            } else if tolerance.unrecoverable.contains(model) && is_served {
                lost(LossCause::Restart)
            } else if *basis == Basis::Exact || !is_served || damaged.contains(model) {
                verdict.missing.push(loss);
                continue;
            } else if is_changing(&loss, [reading, actual]) {
                Finding::FewerRecords(loss)
            } else if tolerance.reports_possible_loss {
                lost(LossCause::Unexplained)
            } else {
                verdict.missing.push(loss);
                continue;
            };
            verdict.findings.push(finding);
        }
    }
    verdict
}

/// Whether clients were seen to change every table or collection that has shrunk.
fn is_changing(loss: &Loss, readings: [&Reading; 2]) -> bool {
    let Amount::Records { items, .. } = &loss.amount else {
        return false;
    };
    let mut items = items.iter().map(|item| (loss.model.clone(), item.clone()));
    items.all(|item| readings.iter().any(|it| it.changing.contains(&item)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::reading::tests::reading;

    #[test]
    fn lower_count_is_missing_data_only_if_clients_were_shut_out() {
        let tolerance = Tolerance {
            accepted: BTreeSet::new(),
            unrecoverable: BTreeSet::new(),
            reports_possible_loss: true,
        };
        let judge = |basis, actual| {
            let expected = Expected {
                reading: reading("keys=9"),
                basis,
            };
            let verdict = judge(&[expected], &reading(actual), &tolerance);
            (verdict.missing.len(), verdict.findings.len())
        };
        assert_eq!(judge(Basis::Exact, "keys=8"), (1, 0));
        assert_eq!(judge(Basis::Drained, "keys=8"), (0, 1));
        assert_eq!(judge(Basis::Old, "keys=8"), (0, 0));
        // No client makes a model's files disappear.
        assert_eq!(judge(Basis::Old, "keys=0"), (1, 0));
    }

    #[test]
    fn writes_to_one_table_do_not_explain_a_loss_in_another() {
        let mut before = reading("sql/busy=5 sql/quiet=9");
        before.changing = before.differences(&reading("sql/busy=6 sql/quiet=9"));
        for (after, is_explained) in [
            ("sql/busy=2 sql/quiet=9", true),
            ("sql/busy=2 sql/quiet=0", false),
        ] {
            let after = reading(after);
            let loss = before.loss("sql", &after).unwrap();
            assert_eq!(is_changing(&loss, [&before, &after]), is_explained);
        }
    }
}
