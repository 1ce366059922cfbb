//! The interface between the host state machine and the data checks: the effects that it can request, and the
//! outcome or failure that each returns. The module `data_checks` decides when they run, and `data::procedure`
//! implements them.

use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::review::Risk;
use serde::{Deserialize, Serialize};

use super::input::{Failure, FailureKind};

/// An effect that belongs to the data checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataEffect {
    /// Tries the target on a copy of the data. Fails if it would lose data that is not accepted.
    Rehearse(DataTask),
    /// Shuts clients out, counts the data and decides what to restore. Fails if data would be lost.
    Protect(DataTask),
    /// Counts the data again. A `Permanent` failure means that data is missing.
    Compare,
    /// Delivers the stored writes, and lets clients and peers reach the database again. It has two more
    /// duties:
    ///
    /// - It tells the data checks that the ledger has recorded the losses that `Compare` reported, so that
    ///   they stop reporting those losses.
    /// - It waits for the commands that the process manager runs after a start, such as systemd's
    ///   `ExecStartPost=`. A `Permanent` failure means that one of those commands failed.
    Replay,
}

impl DataEffect {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Rehearse(_) => "rehearse",
            Self::Protect(_) => "protect_data",
            Self::Compare => "compare_data",
            Self::Replay => "replay_writes",
        }
    }
}

/// Which protections are in effect for one restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// The comparison is still due.
    #[serde(rename = "compares")]
    pub comparison_due: bool,
    /// The database must stay down while its data is copied or restored.
    pub stays_down: bool,
    /// Clients are shut out or replicated writes are stored, until a `Replay`.
    pub holds_writes: bool,
    /// This restart is a rollback that starts the last verified binary on the files that it wrote itself.
    /// If that start fails, neither the binary nor the data can be the cause, so the host may try again
    /// without the firewall rules that shut clients out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_step_aside: bool,
}

/// The output of a successful data effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataOutcome {
    /// The protections that are now in effect. Two effects set this: `Protect`, and the effect that exports
    /// the database's secrets before a reboot.
    pub protection: Protection,
    /// Findings for the operator.
    pub notes: Vec<NodeFinding>,
    /// Replicated writes were dropped, so the plan must pause.
    pub pause: bool,
    pub lost: Vec<LostData>,
    /// What the operator should expect of the node next. Only the export before a reboot sets this.
    pub outlook: Option<Outlook>,
    /// The host has *stepped aside*: in a rollback, the database failed to start while firewall rules shut
    /// clients out, so the host removed the rules and started it again. Only `Replay` sets this.
    pub has_stepped_aside: bool,
    /// A database process has exited, and nothing confirms that it saved its data first.
    pub has_unsaved_exit: bool,
}

impl DataOutcome {
    /// Converts the findings of a rehearsal, and marks those that an operator should review as a risk.
    /// The cluster decides whether the plan pauses for them.
    ///
    /// The finding `RequestsWillFail` predicts that the restart will take longer than clients can wait.
    /// Other load on the machine inflates that prediction, so the finding counts as a risk only if
    /// `will_fail_requests` is set, which means that the prediction holds without that load.
    pub fn from_rehearsal(findings: &[Finding], will_fail_requests: bool) -> Self {
        // `ValuesNotCompared` means that the old binary failed in the rehearsal, on its own data.
        let is_old_broken = findings.contains(&Finding::ValuesNotCompared);
        let mut outcome = Self::from_findings(findings);
        for (finding, note) in findings.iter().zip(&mut outcome.notes) {
            let risk = match finding {
                // An empty list means that the old binary did not start on the files that the new release
                // left. If the old binary also fails on its own data, the new release is not to blame.
                Finding::RollbackWouldLose(losses) if losses.is_empty() && is_old_broken => {
                    continue;
                }
                Finding::RollbackWouldLose(_) => Risk::RollbackLoss,
                Finding::RequestsWillFail { .. } if will_fail_requests => Risk::RequestsWillFail,
                _ => continue,
            };
            note.kind = FindingKind::NeedsReview { risk };
        }
        outcome
    }

    pub fn from_findings(findings: &[Finding]) -> Self {
        let lost = findings.iter().filter_map(|finding| match finding {
            Finding::Lost(lost) => Some(lost.clone()),
            _ => None,
        });
        Self {
            notes: findings.iter().map(NodeFinding::from).collect(),
            lost: lost.collect(),
            has_unsaved_exit: findings.contains(&Finding::UnsavedExit),
            ..Self::default()
        }
    }
}

impl From<Objection> for Failure {
    fn from(objection: Objection) -> Self {
        let kind = failure_kind(&objection);
        Self {
            // Only missing data is evidence against the release. Any other failure is the host's own.
            is_own: !matches!(objection, Objection::Missing(_)),
            is_refusal: matches!(objection, Objection::WouldLose { .. }),
            ends_with_process: matches!(
                objection,
                Objection::WouldLose {
                    is_only_in_memory: true,
                    ..
                }
            ),
            required_options: objection.required_options().map(Box::new),
            ..Self::new(kind, objection.to_string())
        }
    }
}

/// Classifies an objection by whether a retry could overcome it.
fn failure_kind(objection: &Objection) -> FailureKind {
    match objection {
        Objection::NotRehearsed(why)
        | Objection::Failed(why)
        | Objection::ConversionNotRehearsed { why, .. }
        | Objection::NotConverted { why, .. }
            if why.is_disk_full() =>
        {
            FailureKind::DiskFull
        }
        Objection::NotRehearsed(why)
        | Objection::Failed(why)
        | Objection::ConversionNotRehearsed { why, .. }
        | Objection::WouldMissWrites { why, .. }
            if why.may_pass() =>
        {
            FailureKind::Transient
        }
        Objection::NotVerified(_) | Objection::NotConverted { .. } => FailureKind::Transient,
        _ => FailureKind::Permanent,
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::reading::{Amount, Loss};

    use super::*;

    fn risks(findings: &[Finding]) -> Vec<Risk> {
        let notes = DataOutcome::from_rehearsal(findings, true).notes;
        notes.iter().filter_map(|it| it.kind.risk()).collect()
    }

    #[test]
    fn wait_is_a_risk_only_if_it_fails_requests_and_was_timed_alone() {
        assert!(risks(Finding::of_wait(15_000).as_slice()).is_empty());
        let long = Finding::of_wait(15_001);
        assert_eq!(risks(long.as_slice()), [Risk::RequestsWillFail]);
        let disturbed = DataOutcome::from_rehearsal(long.as_slice(), false);
        assert_eq!(disturbed.notes[0].kind, FindingKind::Notice);
    }

    #[test]
    fn rollback_is_a_risk_unless_the_old_binary_fails_anyway() {
        let unreadable = || Finding::RollbackWouldLose(vec![Loss::new("keys", Amount::Uncounted)]);
        let no_start = || Finding::RollbackWouldLose(Vec::new());
        let broken = || Finding::ValuesNotCompared;
        assert_eq!(risks(&[unreadable()]), [Risk::RollbackLoss]);
        assert_eq!(risks(&[no_start()]), [Risk::RollbackLoss]);
        assert_eq!(risks(&[unreadable(), broken()]), [Risk::RollbackLoss]);
        assert!(risks(&[no_start(), broken()]).is_empty());
        let model = "documents".to_owned();
        assert!(risks(&[Finding::RollbackConverts { model }]).is_empty());
    }
}
