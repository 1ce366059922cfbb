//! Compares a restarted database with what it should hold, before its node returns to rotation.
//!
//! A lower count after the restart keeps the node out of rotation only if no client can have deleted the
//! records, and a rollback may still recover them. Any other loss becomes a `Finding`, a note for the
//! operator.
//!
//! To learn what a rollback would recover, the host can make a *control run*: it starts the old binary in
//! a sandbox, on the copy of the data that the rollback would restore, and counts the records. For example,
//! 9 keys were counted behind a fence, and 8 are left after the restart. If the control run finds 9, the node
//! stays out. If it also finds 8, the loss is *final*: the node serves, and the loss is reported.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, CopyId, Finding, Loss, LossCause, LostData, Reading, merge, models_of,
};

/// What one part of the data, a group of models, should hold. Models that were restored from different
/// copies form separate parts.
pub(crate) struct Expected {
    /// Their counts before the restart, or in the copy from which they were restored.
    pub reading: Reading,
    pub basis: Basis,
    /// The copy of the data that a rollback would restore, and the binary that would read it.
    pub source: Option<(CopyId, Digest)>,
    /// The counts of the control run on `source`. `None` if no control run was needed, or if it was
    /// inconclusive.
    pub control: Option<Reading>,
}

/// Whether clients could have changed the data since the expected counts were taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// No client could reach the database since the count, so a lower count means missing records.
    Exact,
    /// The node has been out of rotation since the count, but was still reachable. A client that bypasses
    /// the load balancer may have deleted records.
    Drained,
    /// The node has served since the count, so a lower count means nothing. Only damage that no client
    /// can cause is a loss.
    Old,
}

/// The models whose loss does not keep a node out of rotation.
#[derive(Default)]
pub(crate) struct Tolerance {
    /// The operator has accepted a loss in these models for the binary that now runs.
    pub accepted: BTreeSet<String>,
    /// The operator has accepted a loss in these models for some attempt of this restart, such as the
    /// update that is now being rolled back. That consent applies only to records that no rollback can
    /// recover.
    pub accepted_earlier: BTreeSet<String>,
    /// No file ever held these models, so keeping the node out would not bring them back.
    pub unrecoverable: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct Verdict {
    /// The losses that keep the node out of rotation.
    pub missing: Vec<Loss>,
    pub findings: Vec<Finding>,
}

/// What a lower count in one model means. Only `Missing` keeps the node out of rotation.
enum Meaning {
    /// The operator has accepted the loss.
    Accepted,
    /// The lower count has a harmless cause: the records can expire, or clients were writing to them.
    Explained,
    /// The records were in no file, and ended with the previous process.
    NeverStored,
    /// The restart has lost records that a rollback would not recover either.
    LostForGood,
    /// A client may have deleted the records, but the host saw no sign of that.
    Unexplained,
    /// The records are missing, and a rollback may recover them.
    Missing,
}

/// Compares the `actual` counts of the restarted database with each part in `expected`. Each
/// loss either keeps the node out of rotation or becomes a finding.
pub(crate) fn judge(expected: &[Expected], actual: &Reading, tolerance: &Tolerance) -> Verdict {
    let mut missing = Vec::new();
    let mut findings = Vec::new();
    for part in expected {
        // Damage is what no client can cause: a file that yields no record, or a vanished model.
        let mut damage = part.reading.damaged_by(actual);
        // `actual` covers every model, so ignore the damage in models of other parts.
        damage.retain(|loss| part.reading.models.contains_key(&loss.model));
        let damaged = models_of(&damage);
        let losses = match part.basis {
            Basis::Exact => part.reading.losses(actual),
            Basis::Drained => merge(part.reading.losses(actual), damage),
            Basis::Old => damage,
        };
        for loss in losses {
            let lost = |cause| Finding::Lost(LostData::new(&loss.model, loss.records(), cause));
            let is_damaged = damaged.contains(&loss.model);
            match interpret(&loss, is_damaged, part, actual, tolerance) {
                Meaning::Accepted => findings.push(Finding::Accepted(loss)),
                Meaning::Explained => findings.push(Finding::FewerRecords(loss)),
                Meaning::NeverStored => findings.push(lost(LossCause::Restart)),
                Meaning::LostForGood => {
                    findings.extend(name_unsaved_items(loss.clone()));
                    findings.push(lost(LossCause::Restart));
                }
                Meaning::Unexplained => findings.push(lost(LossCause::Unexplained)),
                Meaning::Missing => missing.push(loss),
            }
        }
    }
    Verdict { missing, findings }
}

/// Decides what one `loss` in `part` means. `is_damaged` is true if the model has damage that
/// no client can cause.
fn interpret(
    loss: &Loss,
    is_damaged: bool,
    part: &Expected,
    actual: &Reading,
    tolerance: &Tolerance,
) -> Meaning {
    let model = &loss.model;
    if tolerance.accepted.contains(model) {
        return Meaning::Accepted;
    }
    let was_accepted_earlier = tolerance.accepted_earlier.contains(model);
    // Whether the database responds to requests for this model at all.
    let is_served = actual.items(model).is_some();
    // A client with access can delete records, but cannot remove a model or damage a file.
    let may_be_clients = part.basis != Basis::Exact && is_served && !is_damaged;

    // A rollback cannot bring back records that were in no file, so the node may serve. A model that is not
    // served at all gets no such exemption, because the release itself may be broken.
    if is_served && tolerance.unrecoverable.contains(model) {
        return if was_accepted_earlier {
            Meaning::Accepted
        } else {
            Meaning::NeverStored
        };
    }
    // A rollback would recover none of the records, so the node may serve. What remains is to choose how
    // the loss is reported.
    if is_served && part.is_final(loss, actual) {
        return if !is_damaged && is_explained(loss, &part.reading, actual) {
            Meaning::Explained
        } else if was_accepted_earlier {
            Meaning::Accepted
        } else if may_be_clients {
            Meaning::Unexplained
        } else {
            Meaning::LostForGood
        };
    }
    // A rollback may recover the records, so the node stays out unless clients may have deleted them.
    if !may_be_clients {
        Meaning::Missing
    } else if is_changing(loss, [&part.reading, actual]) {
        Meaning::Explained
    } else {
        Meaning::Unexplained
    }
}

/// Returns a second finding for a loss that is `LostForGood`, which names its tables or collections. The
/// first finding, `LostData`, names only the model. Returns `None` for a model without tables or
/// collections, whose only item has the model's own name.
///
/// The records are marked as unsaved, because the files from before the restart, which a rollback would
/// restore, lack them too.
fn name_unsaved_items(mut loss: Loss) -> Option<Finding> {
    let Amount::Records { is_unsaved, .. } = &mut loss.amount else {
        return None;
    };
    *is_unsaved = true;
    let has_names = !loss.all_items(|model, item| item == model);
    has_names.then_some(Finding::FewerRecords(loss))
}

/// Whether clients were writing to every table or collection that has shrunk. A reading marks an item as
/// changing if repeated counts of it differed.
fn is_changing(loss: &Loss, readings: [&Reading; 2]) -> bool {
    loss.all_items(|model, item| readings.iter().any(|it| it.is_changing(model, item)))
}

/// Whether a lower count has a harmless explanation: a client's request was still running during the
/// earlier count, the records can expire, or clients were seen to write.
pub(crate) fn is_explained(loss: &Loss, before: &Reading, after: &Reading) -> bool {
    before.has_running_request
        || loss.all_items(|model, item| before.may_expire(model, item))
        || is_changing(loss, [before, after])
}

impl Expected {
    /// Whether a rollback would recover none of the records in `loss`.
    fn is_final(&self, loss: &Loss, actual: &Reading) -> bool {
        let model = &loss.model;
        // True if the restarted database reads records from every file from which `other` read any.
        let reads_same_files = |other: &Reading| other.files_unread_by(model, actual).is_empty();
        // The control run shows what a rollback would serve. The loss is final if the restarted database
        // has everything that the control run had.
        if let Some(control) = &self.control
            && control.items(model).is_some()
        {
            return control.loss(model, actual).is_none() && reads_same_files(control);
        }
        // Without a control run, assume that restoring the copy (`source`) would recover the records. If
        // there is no such copy, the loss is final only if the records can expire and no file has become
        // unreadable. That keeps expired records from failing the node.
        self.source.is_none()
            && loss.all_items(|model, item| self.reading.may_expire(model, item))
            && reads_same_files(&self.reading)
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
