//! The reasons to refuse a restart or to keep a node out of rotation, and the findings that an
//! operator is shown.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::carry::{Export, SETTINGS};
use super::copy::CopyId;
use super::error::{DataError, WrongState};
use super::fence::{CLIENT_WAIT, LAST_RETRY, SHORT_WAIT, longest_wait};
use super::reading::{Amount, Loss};
use super::status::LostData;
use crate::base::duration::{Millis, format_duration};
use crate::base::text::format_names;
use crate::plans::data_policy::DataPolicy;
use crate::plans::findings::{FindingKind, NodeFinding};

/// Measured times are rounded up to this, so that similar nodes report the same finding.
const TIMING_STEP_MS: u64 = 5_000;
const UNSAVED_ADVICE: &str =
    "To keep the unsaved records, do not restart the database: see docs/runbooks/missing-data.md. ";
const SKIP_ADVICE: &str = ". To proceed without a rehearsal, add --skip-rehearsal";
const MANUAL_RESTORE_ADVICE: &str = "--restore-copy needs a database that can count its data. \
    Stop the database and copy the files back: see docs/runbooks/missing-data.md";
const WRITES_NOT_STORED: &str =
    "this host cannot store replicated writes while the database is down";

/// Why a binary may not start, or a node may not serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Objection {
    #[error("{}{}", login_advice(.login), describe_refusal(.action, .losses, .consent))]
    WouldLose {
        action: Action,
        losses: Vec<Loss>,
        consent: Consent,
        /// The failed login that keeps the host from exporting the secrets.
        #[serde(default)]
        login: Option<DataError>,
        /// Only the running process holds the records at stake, so its exit ends the refusal.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_only_in_memory: bool,
    },
    /// The host cannot store replicated writes while the database is down.
    #[error("{WRITES_NOT_STORED}: {why}. {consent}")]
    WouldMissWrites { why: DataError, consent: Consent },
    /// The binary failed in a trial. `detail` is worded to follow "the database".
    #[error("in the rehearsal, the database {detail}")]
    DoesNotStart { detail: String },
    /// In a trial, the binary reported another version than the plan's.
    #[error(
        "the binary reports version {reported}, but the plan expects {expected}. Correct the version or the file"
    )]
    WrongVersion { reported: String, expected: String },
    /// Only an update is refused for this, so it is never stored.
    #[error(
        "in the rehearsal, the new binary refused the daemon's login, so the secrets could not be carried across the restart"
    )]
    RefusesLogin,
    #[error("the rehearsal cannot run: {}{}", .0, skip_advice(.0))]
    NotRehearsed(DataError),
    /// The conversion of a model was interrupted.
    #[error("cannot convert {model} for the previous binary: {why}")]
    NotConverted { model: String, why: DataError },
    /// A restart must repeat a rollback's conversion, and its trial cannot run.
    #[error(
        "the data may need converting again, but the rehearsal cannot run: {why}. Correct that and try again, which loses nothing. {consent} --skip-rehearsal"
    )]
    ConversionNotRehearsed { why: DataError, consent: Consent },
    #[error("this host has no copy {0}; `aegis-updates node copies NODE` lists its copies")]
    NoSuchCopy(CopyId),
    /// `--restore-copy` names none of the `restorable` models. There are none if the database cannot
    /// count its data.
    #[error("{}", describe_restorable(.restorable))]
    NothingToRestore { restorable: BTreeSet<String> },
    /// `--restore-copy` names a model that the database does not have.
    #[error(
        "--accept-loss {model}: there is no such model. Choose from: {}",
        join(.restorable, ", ")
    )]
    NoSuchModel {
        model: String,
        restorable: BTreeSet<String>,
    },
    /// The binary cannot read these parts of the copy that an operator chose.
    #[error(
        "the installed binary cannot read all of copy {copy} ({}). First roll the release that wrote it",
        join(.losses, "; ")
    )]
    UnreadableCopy { copy: CopyId, losses: Vec<Loss> },
    /// The restarted database lacks data.
    #[error("data is missing after the restart ({})", join(.0, "; "))]
    Missing(Vec<Loss>),
    /// The restarted database could not be counted.
    #[error("the data is not verified after the restart: {0}")]
    NotVerified(DataError),
    /// The files could not be copied or restored, or the host's records could not be read.
    #[error("{}", describe_failure(.0))]
    Failed(DataError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Restart,
    /// The restart of a database that has no data directory.
    RestartInMemory,
    Rollback,
    /// An update to a release that does not read stored records.
    BadRelease,
    /// The stop that an operator makes during a drain.
    Stop,
    /// That stop, for a database that has no data directory.
    StopInMemory,
}

/// What an operator has to add to allow a loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consent {
    /// The models to accept, including those that were accepted already.
    pub models: BTreeSet<String>,
    /// No operator ran the refused command, so there is none to add the flag to.
    pub is_automatic: bool,
}

/// Something that the data checks did or noticed, and that does not stop the plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Finding {
    #[error("accepted loss of {0}")]
    Accepted(Loss),
    /// `replaced` is the copy that holds the files from before the restore.
    #[error("restored {} from copy {from}{}", join(.models, ", "), describe_replaced(.replaced))]
    Restored {
        models: BTreeSet<String>,
        from: CopyId,
        replaced: Option<CopyId>,
    },
    /// What the old binary cannot read after the new one has run. Empty if it does not start.
    #[error(
        "the old binary {}, so a rollback would lose later changes to that data",
        describe_unreadable(.0)
    )]
    RollbackWouldLose(Vec<Loss>),
    /// The old binary cannot read this model after the new one has run, but it can be converted.
    #[error(
        "the old binary cannot read the {model} that the new one writes, so a rollback converts them"
    )]
    RollbackConverts { model: String },
    #[error("converted {} for the previous binary", join(.models, ", "))]
    Converted { models: BTreeSet<String> },
    /// The version that the new binary reported in the rehearsal.
    #[error("the new binary reports version {0}")]
    ReportsVersion(String),
    /// How long the rehearsal took to stop the new binary and start the old one.
    #[error(
        "restarting on the old binary took under {} in the rehearsal; a rollback also needs time to drain, and to check, copy or convert data",
        format_duration((.took_ms / TIMING_STEP_MS + 1).saturating_mul(TIMING_STEP_MS))
    )]
    RollbackRestart { took_ms: u64 },
    #[error(
        "direct clients will wait for {}; check their timeouts",
        describe_wait(*.took_ms)
    )]
    LongWait { took_ms: u64 },
    #[error(
        "direct clients will wait for {}, so requests will fail: Aegis's own clients give up if a restart exceeds \
         {LAST_RETRY} (19s from Linux 6.5), and all clients are refused after {CLIENT_WAIT}",
        describe_wait(*.took_ms)
    )]
    RequestsWillFail { took_ms: u64 },
    #[error("found {0} to carry across the restart")]
    WillCarry(Export),
    #[error("carried {0} across the restart")]
    Carried(Export),
    #[error("what the restart forgot is not imported yet, and the daemon keeps trying: {0}")]
    NotImported(DataError),
    /// The database refused the export of the shield's settings after the drain.
    #[error("{SETTINGS} could not be exported, so the restart may lose them: {0}")]
    SettingsNotExported(DataError),
    /// The kinds of data that a restart loses without needing consent.
    #[error("a restart forgets: {}", join(.0, ", "))]
    Forgotten(Vec<String>),
    /// The files in the data directory that belong to no known model.
    #[error("checked only as files, because no model claims them: {}", join(.0, ", "))]
    Unclaimed(Vec<String>),
    /// The data directory could not be searched for such files.
    #[error("files that no model claims are not checked, and could not be listed: {0}")]
    NotSurveyed(DataError),
    /// The running binary counts these tables or collections, but refuses to list their records.
    #[error(
        "{model}: only counts were compared, because the current binary refuses to list {}",
        format_names(.items)
    )]
    NotListed { model: String, items: Vec<String> },
    /// The running binary failed in the rehearsal, so there is nothing to compare values with.
    #[error("only counts were compared, because the current binary failed in the rehearsal")]
    ValuesNotCompared,
    #[error("the rehearsal was skipped (--skip-rehearsal)")]
    RehearsalSkipped,
    #[error("{model} not rehearsed: its files kept changing during the copy")]
    Torn { model: String },
    #[error("not checked, because they cannot be counted: {}", join(.models, ", "))]
    NotCounted { models: Vec<String> },
    #[error("--accept-loss {model} has no effect: there is no such model")]
    NoSuchModel { model: String },
    /// The live database could not be counted, so trials count its files.
    #[error("counted on copies of the data, because {0}")]
    CountedInTrials(DataError),
    #[error("not checked after the restart, because {0}")]
    NotCompared(DataError),
    /// What cannot be counted is not empty (R26).
    #[error("not fully checked: without --data-dir, unregistered metrics cannot be counted")]
    InMemory,
    /// The count fell, and clients or expiry explain it. If the records were unsaved instead, this
    /// names the tables or collections of a `Lost`.
    #[error("{}", describe_fewer_records(.0))]
    FewerRecords(Loss),
    #[error("{WRITES_NOT_STORED}: {0}")]
    WritesNotStored(DataError),
    #[error("{0}")]
    Lost(LostData),
    /// The files that such an exit leaves are no evidence of what the node should hold (R24).
    #[error(
        "the database exited without a confirmed save, so its data could be checked only for damage"
    )]
    UnsavedExit,
    /// `copy` is kept for seven days.
    #[error(
        "fewer records after a crash, unless clients deleted them: {loss}{}",
        describe_kept(.copy)
    )]
    FewerAfterCrash { loss: Loss, copy: Option<CopyId> },
}

impl From<&Finding> for NodeFinding {
    fn from(finding: &Finding) -> Self {
        let kind = match finding {
            Finding::Forgotten(data) => FindingKind::Forgets { data: data.clone() },
            Finding::Carried(export) => FindingKind::Carried {
                secrets: export.secrets,
            },
            Finding::ReportsVersion(_)
            | Finding::RollbackRestart { .. }
            | Finding::WillCarry(_)
            | Finding::RollbackConverts { .. } => FindingKind::Detail,
            _ => FindingKind::Notice,
        };
        Self::new(kind, finding)
    }
}

impl Finding {
    /// Returns what an operator should know about a restart of this length, if anything.
    pub const fn of_wait(took_ms: u64) -> Option<Self> {
        if took_ms > LAST_RETRY.0 {
            Some(Self::RequestsWillFail { took_ms })
        } else if took_ms > SHORT_WAIT.0 {
            Some(Self::LongWait { took_ms })
        } else {
            None
        }
    }

    pub const fn is_lost(&self) -> bool {
        matches!(self, Self::Lost(_))
    }
}

impl Consent {
    /// Decides whether `policy` allows a loss in the models `at_stake`. Every refusal of a loss gets its
    /// `Consent` here. Accepting `other-files` also covers the models `in_other_files`.
    pub fn check(
        policy: &DataPolicy,
        at_stake: &BTreeSet<String>,
        in_other_files: &BTreeSet<String>,
    ) -> Result<(), Self> {
        let missing = at_stake - &policy.accepted(in_other_files);
        if missing.is_empty() {
            return Ok(());
        }
        Err(Self {
            models: &missing | &policy.accept_loss,
            is_automatic: policy.recovery,
        })
    }

    /// Like `check`, for one model that `other-files` does not cover.
    pub fn check_model(policy: &DataPolicy, model: &str) -> Result<(), Self> {
        Self::check(
            policy,
            &BTreeSet::from([model.to_owned()]),
            &BTreeSet::new(),
        )
    }
}

impl Objection {
    /// Returns the options that the message asks for, as a finding. Returns `None` if no option helps.
    pub fn required_options(&self) -> Option<NodeFinding> {
        let (models, skips_rehearsal) = match self {
            // The advice is not to roll it, so a command that proceeds would mislead.
            Self::WouldLose {
                action: Action::BadRelease,
                ..
            } => return None,
            Self::WouldLose { consent, .. } | Self::WouldMissWrites { consent, .. } => {
                (consent.models.clone(), false)
            }
            Self::ConversionNotRehearsed { consent, .. } => (consent.models.clone(), true),
            Self::NotRehearsed(why) if !why.is_disk_full() => (BTreeSet::new(), true),
            Self::Failed(DataError::Blind { model }) => (BTreeSet::from([model.clone()]), false),
            _ => return None,
        };
        Some(NodeFinding::refused(models, skips_rehearsal))
    }
}

impl From<WrongState> for Objection {
    fn from(state: WrongState) -> Self {
        Self::Failed(state.into())
    }
}

impl From<DataError> for Objection {
    fn from(why: DataError) -> Self {
        Self::Failed(why)
    }
}

fn describe_wait(restart_ms: u64) -> String {
    format!(
        "{} at worst during a restart of {}, according to the rehearsal",
        format_duration(longest_wait(Millis(restart_ms)).0),
        format_duration(restart_ms)
    )
}

fn join<T: ToString>(parts: impl IntoIterator<Item = T>, separator: &str) -> String {
    let parts: Vec<String> = parts.into_iter().map(|part| part.to_string()).collect();
    parts.join(separator)
}

impl fmt::Display for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.secrets;
        let noun = if count == 1 { "secret" } else { "secrets" };
        let secrets = (count > 0).then(|| format!("{count} {noun}"));
        let settings = self.has_settings.then_some("the shield's settings");
        let parts = secrets.as_deref().into_iter().chain(settings);
        f.write_str(&join(parts, " and "))
    }
}

impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("To proceed anyway, ")?;
        if self.is_automatic {
            f.write_str("run `aegis-updates rollback` and ")?;
        }
        write!(f, "add --accept-loss {}", join(&self.models, ","))
    }
}

fn login_advice(login: &Option<DataError>) -> String {
    match login {
        Some(why) => {
            format!("{why}. Correct that and try again, which loses nothing. Without a login, ")
        }
        None => String::new(),
    }
}

fn describe_refusal(action: &Action, losses: &[Loss], consent: &Consent) -> String {
    let advice = match action {
        _ if losses.iter().any(Loss::is_unsaved) => UNSAVED_ADVICE,
        Action::Rollback => "Use --accept-loss-on NODE to limit consent to this node. ",
        _ => "",
    };
    let losses = join(losses, "; ");
    let subject = match action {
        Action::Restart => "the restart",
        Action::RestartInMemory => "the database runs without --data-dir, so the restart",
        Action::Rollback => "the rollback",
        Action::Stop => "stopping the database",
        Action::StopInMemory => "the database runs without --data-dir, so stopping it",
        Action::BadRelease => {
            let models = join(&consent.models, ",");
            return format!(
                "the release is bad: the rehearsal shows that it would lose data ({losses}). Do not roll it, and \
                 report the loss to its authors. {advice}Only if it is meant to drop that data, add --accept-loss {models}"
            );
        }
    };
    let command = match action {
        Action::Stop | Action::StopInMemory => " to the drain",
        _ => "",
    };
    format!("{subject} would lose data ({losses}). {advice}{consent}{command}")
}

fn skip_advice(why: &DataError) -> &'static str {
    // Without space for a rehearsal, there is none for the copy either.
    if why.is_disk_full() { "" } else { SKIP_ADVICE }
}

fn describe_restorable(restorable: &BTreeSet<String>) -> String {
    if restorable.is_empty() {
        return MANUAL_RESTORE_ADVICE.to_owned();
    }
    let models = join(restorable, ", ");
    format!("--accept-loss names no model that a copy can restore. Choose from: {models}")
}

fn describe_failure(why: &DataError) -> String {
    match why {
        DataError::Blind { model } => format!(
            "{why}, so a restart may lose them. Check `database.data_dir`, make the database save its data, \
             and try again. To proceed anyway, add --accept-loss {model}"
        ),
        _ => format!("the data cannot be protected: {why}"),
    }
}

fn describe_replaced(replaced: &Option<CopyId>) -> String {
    match replaced {
        Some(copy) => format!("; the replaced files are in {copy}"),
        None => String::new(),
    }
}

fn describe_kept(copy: &Option<CopyId>) -> String {
    match copy {
        Some(copy) => format!("; the earlier files are in copy {copy} for at least 7 days"),
        None => String::new(),
    }
}

fn describe_unreadable(losses: &[Loss]) -> String {
    if losses.is_empty() {
        return "does not start on the new one's data".to_owned();
    }
    let losses = join(losses, "; ");
    format!("cannot read all that the new one writes ({losses})")
}

fn describe_fewer_records(loss: &Loss) -> String {
    match &loss.amount {
        Amount::Records { items, .. } if loss.is_unsaved() => {
            let items = format_names(items);
            format!("the lost records of {} were in {items}", loss.model)
        }
        _ => format!("fewer records, which expired or which clients were changing: {loss}"),
    }
}

pub fn does_not_start(detail: &str) -> Objection {
    let detail = detail.to_owned();
    Objection::DoesNotStart { detail }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consent_adds_only_the_uncovered_models_to_the_accepted_ones() {
        let set = |models: &[&str]| BTreeSet::from_iter(models.iter().map(|it| (*it).to_owned()));
        let policy = DataPolicy::new(&["other-files".to_owned()], false).unwrap();
        let check = |models: &[&str]| Consent::check(&policy, &set(models), &set(&["graph"]));
        assert_eq!(check(&["graph"]), Ok(()));
        let consent = check(&["graph", "vault"]).unwrap_err();
        assert_eq!(consent.models, set(&["other-files", "vault"]));
        assert!(!consent.is_automatic);
        let consent = Consent::check_model(&DataPolicy::recovery(), "vault").unwrap_err();
        assert!(consent.is_automatic);
    }
}
