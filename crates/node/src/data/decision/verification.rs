//! Compares a restarted database with what it should hold, before its node returns to rotation.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, CopyId, Finding, Loss, LossCause, LostData, Reading, merge, models_of,
};

/// What some models should hold.
pub(crate) struct Expected {
    pub reading: Reading,
    pub basis: Basis,
    /// The copy that a rollback would restore, and the binary that would read it.
    pub source: Option<(CopyId, Digest)>,
    /// What that binary reads from it now. `None` unless a trial was needed and conclusive.
    pub control: Option<Reading>,
}

/// What a lower count means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// No client could reach the database since, so records are missing.
    Exact,
    /// The node has been out of rotation since, but a direct client may have deleted them.
    Drained,
    /// The node has served since, so it means nothing.
    Old,
}

/// The losses that do not keep a node out of rotation.
#[derive(Default)]
pub(crate) struct Tolerance {
    pub accepted: BTreeSet<String>,
    /// A loss that was accepted for an update is not accepted for its rollback, unless it is final.
    pub accepted_earlier: BTreeSet<String>,
    /// No file ever held these models, so keeping the node out would not bring them back.
    pub unrecoverable: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct Verdict {
    pub missing: Vec<Loss>,
    pub findings: Vec<Finding>,
}

pub(crate) fn judge(expected: &[Expected], actual: &Reading, tolerance: &Tolerance) -> Verdict {
    let mut verdict = Verdict::default();
    for part in expected {
        let Expected { reading, basis, .. } = part;
        let mut damage = reading.damaged_by(actual);
        damage.retain(|loss| reading.models.contains_key(&loss.model));
        let damaged = models_of(&damage);
        let losses = match basis {
            Basis::Exact => reading.losses(actual),
            Basis::Drained => merge(reading.losses(actual), damage),
            Basis::Old => damage,
        };
        for loss in losses {
            let model = &loss.model;
            let lost = |cause| Finding::Lost(LostData::new(model, loss.records(), cause));
            let is_served = actual.items(model).is_some();
            // A client with access can delete records, but cannot remove a route or damage a file.
            let may_be_clients = *basis != Basis::Exact && is_served && !damaged.contains(model);
            let finding = if tolerance.accepted.contains(model) {
                Finding::Accepted(loss)
            } else if tolerance.unrecoverable.contains(model) && is_served {
                match tolerance.accepted_earlier.contains(model) {
                    true => Finding::Accepted(loss),
                    false => lost(LossCause::Restart),
                }
            } else if is_served && part.is_final(&loss, actual) {
                if !damaged.contains(model) && is_explained(&loss, reading, actual) {
                    Finding::FewerRecords(loss)
                } else if tolerance.accepted_earlier.contains(model) {
                    Finding::Accepted(loss)
                } else if *basis == Basis::Exact || damaged.contains(model) {
                    verdict.findings.extend(name_unsaved_items(loss.clone()));
                    lost(LossCause::Restart)
                } else {
                    lost(LossCause::Unexplained)
                }
            } else if may_be_clients && is_changing(&loss, [reading, actual]) {
                Finding::FewerRecords(loss)
            } else if may_be_clients {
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

/// Names the tables or collections of a final loss, because `LostData` has only the model.
fn name_unsaved_items(mut loss: Loss) -> Option<Finding> {
    let Amount::Records { is_unsaved, .. } = &mut loss.amount else {
        return None;
    };
    *is_unsaved = true;
    let has_names = !loss.all_items(|model, item| item == model);
    has_names.then_some(Finding::FewerRecords(loss))
}

/// Whether clients were seen to change every table or collection that has shrunk.
fn is_changing(loss: &Loss, readings: [&Reading; 2]) -> bool {
    loss.all_items(|model, item| readings.iter().any(|it| it.is_changing(model, item)))
}

/// Whether expiry or a client accounts for a lower count.
pub(crate) fn is_explained(loss: &Loss, before: &Reading, after: &Reading) -> bool {
    before.has_running_request
        || loss.all_items(|model, item| before.may_expire(model, item))
        || is_changing(loss, [before, after])
}

impl Expected {
    /// Whether a rollback would recover none of these records (R12).
    fn is_final(&self, loss: &Loss, actual: &Reading) -> bool {
        let model = &loss.model;
        let control = self.control.as_ref().filter(|it| it.items(model).is_some());
        match (&self.source, control) {
            (_, Some(control)) => {
                control.loss(model, actual).is_none()
                    && !models_of(&control.unread_by(actual)).contains(model)
            }
            (Some(_), None) => false,
            // Expiry must not fail a node that has no other binary or no copy to go back to.
            (None, None) => {
                loss.all_items(|model, item| self.reading.may_expire(model, item))
                    && !models_of(&self.reading.unread_by(actual)).contains(model)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::reading::reading;

    use super::*;

    #[test]
    fn lower_count_is_missing_data_only_if_clients_were_shut_out() {
        let tolerance = Tolerance {
            accepted: BTreeSet::new(),
            accepted_earlier: BTreeSet::new(),
            unrecoverable: BTreeSet::new(),
        };
        let judge = |basis, actual| {
            let expected = Expected {
                reading: reading("keys=9"),
                basis,
                source: None,
                control: None,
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
    fn node_fails_only_if_a_rollback_may_recover_something() {
        let tolerance = Tolerance::default();
        let plain = |_: &mut Reading| {};
        let busy = |it: &mut Reading| it.has_running_request = true;
        let recent = |it: &mut Reading| it.lasting = it.differences(&reading("timeseries=0"));
        for (model, [before, after], control, prepare, outcome) in [
            ("keys", [9, 8], Some(9), plain as fn(&mut Reading), "fails"),
            ("keys", [9, 8], None, plain, "fails"),
            ("keys", [9, 7], Some(8), plain, "fails"),
            ("keys", [9, 8], Some(8), plain, "loss"),
            ("keys", [9, 8], Some(8), busy, "note"),
            ("keys", [9, 8], Some(9), busy, "fails"),
            // The file is gone, which no request explains.
            ("keys", [9, 0], Some(0), busy, "loss"),
            ("timeseries", [1, 0], Some(0), plain, "note"),
            ("timeseries", [1, 0], Some(0), recent, "loss"),
            ("timeseries", [1, 0], Some(1), plain, "fails"),
        ] {
            let holding = |count| reading(&format!("{model}={count}"));
            let mut expected = Expected {
                reading: holding(before),
                basis: Basis::Exact,
                source: Some((CopyId::numbered(1), Digest::of(b"old"))),
                control: control.map(holding),
            };
            prepare(&mut expected.reading);
            let verdict = judge(&[expected], &holding(after), &tolerance);
            let actual = match (&verdict.missing[..], &verdict.findings[..]) {
                ([_], []) => "fails",
                ([], [Finding::Lost(_)]) => "loss",
                ([], [Finding::FewerRecords(_)]) => "note",
                other => panic!("{other:?}"),
            };
            assert_eq!(actual, outcome, "{model}: {before}, {after}, {control:?}");
        }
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
