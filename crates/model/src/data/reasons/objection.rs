//! The reasons why the data checks refuse a restart, or keep a restarted node out of rotation, with
//! the message that the operator sees.
//!
//! In a message, a `Consent` prints as the advice to add `--accept-loss` with its models. To *convert* a
//! model is to rewrite it in a form that the previous binary reads, for a rollback.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Consent, WRITES_NOT_STORED, join};
use crate::data::copy::CopyId;
use crate::data::error::{DataError, WrongState};
use crate::data::reading::Loss;
use crate::plans::findings::NodeFinding;

const SKIP_ADVICE: &str = ". To proceed without a rehearsal, add --skip-rehearsal";
const UNSAVED_ADVICE: &str =
    "To keep the unsaved records, do not restart the database: see docs/runbooks/missing-data.md. ";
const MANUAL_RESTORE_ADVICE: &str = "--restore-copy needs a database that can count its data. \
    Stop the database and copy the files back: see docs/runbooks/missing-data.md";

/// Why a binary may not start, or a node may not serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Objection {
    /// The `action` would lose data, and the operator has not accepted that.
    #[error("{}", describe_refusal(.action, .losses, .consent, .login))]
    WouldLose {
        action: Action,
        losses: Vec<Loss>,
        consent: Consent,
        /// Why the host has no access to export the secrets, if that is a cause of the loss.
        #[serde(default)]
        login: Option<DataError>,
        /// The records that would be lost exist only in the memory of the running process. If that process
        /// exits, nothing is left to protect, so the refusal no longer applies.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_only_in_memory: bool,
    },
    /// The host cannot store replicated writes while the database is down.
    #[error("{WRITES_NOT_STORED}: {why}. {consent}")]
    WouldMissWrites { why: DataError, consent: Consent },
    /// The binary failed in a trial. `detail` is a phrase that completes "the database …".
    #[error("in the rehearsal, the database {detail}")]
    DoesNotStart { detail: String },
    /// In a trial, the binary reported another version than the plan's.
    #[error(
        "the binary reports version {reported}, but the plan expects {expected}. Correct the version or the file"
    )]
    WrongVersion { reported: String, expected: String },
    /// In a trial for an update, the new binary refused the daemon's login. The daemon needs that login to
    /// import the secrets after the restart.
    #[error(
        "in the rehearsal, the new binary refused the daemon's login, so the secrets could not be carried across the restart"
    )]
    RefusesLogin,
    /// The rehearsal could not run on this host, which says nothing about the binary.
    #[error("the rehearsal cannot run: {}{}", .0, skip_advice(.0))]
    NotRehearsed(DataError),
    /// The conversion of a model was interrupted. Another attempt may succeed, so no consent is asked for.
    #[error("cannot convert {model} for the previous binary: {why}")]
    NotConverted { model: String, why: DataError },
    /// A rollback has converted data and then failed its checks, so this restart first restores the
    /// unconverted files. Only a trial can show whether they need converting again, and it cannot run.
    #[error(
        "the data may need converting again, but the rehearsal cannot run: {why}. Correct that and try again, which loses nothing. {consent} --skip-rehearsal"
    )]
    ConversionNotRehearsed { why: DataError, consent: Consent },
    /// The operator has named a copy that does not exist.
    #[error("this host has no copy {0}; `aegis-updates node copies NODE` lists its copies")]
    NoSuchCopy(CopyId),
    /// The operator has asked to restore from a copy (`--restore-copy`), and must choose the models to
    /// overwrite with `--accept-loss`, but has chosen none of the `restorable` ones. `restorable` is empty
    /// if the database cannot count its data.
    #[error("{}", describe_restorable(.restorable))]
    NothingToRestore { restorable: BTreeSet<String> },
    /// The `--accept-loss` option of a `--restore-copy` command names a model that the database does not
    /// have.
    #[error(
        "--accept-loss {model}: there is no such model. Choose from: {}",
        join(.restorable, ", ")
    )]
    NoSuchModel {
        model: String,
        restorable: BTreeSet<String>,
    },
    /// The installed binary cannot read all of the copy that an operator chose. `losses` is what it misses.
    #[error(
        "the installed binary cannot read all of copy {copy} ({}). First roll the release that wrote it",
        join(.losses, "; ")
    )]
    UnreadableCopy { copy: CopyId, losses: Vec<Loss> },
    /// The daemon could neither verify the restored database nor import its secrets.
    #[error(
        "the archive's users refuse the daemon's login. Use an administrator's login from the time of the \
         backup, both in the running database and in `database.credentials_file`, and try again"
    )]
    ArchiveRefusesLogin,
    /// The restarted database lacks data.
    #[error("data is missing after the restart ({})", join(.0, "; "))]
    Missing(Vec<Loss>),
    /// The restarted database could not be counted.
    #[error("the data is not verified after the restart: {0}")]
    NotVerified(DataError),
    /// The data checks themselves failed. For example, the files could not be copied or restored, or the
    /// checks could not read their own stored state.
    #[error("{}", describe_failure(.0))]
    Failed(DataError),
}

/// What would cause a loss. It determines the wording of the refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Restart,
    /// The restart of a database that has no data directory.
    RestartInMemory,
    Rollback,
    /// An update to a release that cannot read some of the stored records.
    BadRelease,
    /// An operator's stop of the database while the node is drained.
    Stop,
    /// Like `Stop`, for a database that has no data directory.
    StopInMemory,
}

impl Action {
    /// Whether a refusal offers `--accept-loss` for secrets to which only the daemon lacks access.
    ///
    /// The remedy is to restore that access. But a bad release may itself deny it, and the rollback is then
    /// the node's only way out.
    const fn offers_loss_without_access(self) -> bool {
        matches!(self, Self::Rollback)
    }
}

impl Objection {
    /// Returns the consent that the message offers as a way to proceed.
    pub const fn offered_consent(&self) -> Option<&Consent> {
        match self {
            Self::WouldLose {
                action,
                login: Some(_),
                ..
            } if !action.offers_loss_without_access() => None,
            Self::WouldLose { consent, .. } | Self::WouldMissWrites { consent, .. } => {
                Some(consent)
            }
            _ => None,
        }
    }

    /// Returns the options that the message asks for (`--accept-loss`, `--skip-rehearsal`) in a
    /// form from which the cluster can build a command. Returns `None` if no option helps.
    pub fn required_options(&self) -> Option<NodeFinding> {
        let (models, skips_rehearsal) = match self {
            // The message advises against rolling this release, so do not offer a command that rolls it
            // anyway.
            Self::WouldLose {
                action: Action::BadRelease,
                ..
            } => return None,
            Self::WouldLose { .. } | Self::WouldMissWrites { .. } => {
                (self.offered_consent()?.models.clone(), false)
            }
            Self::ConversionNotRehearsed { consent, .. } => (consent.models.clone(), true),
            // Skipping the rehearsal does not help on a full disk, because the restart needs room for a
            // copy too.
            Self::NotRehearsed(why) if !why.is_disk_full() => (BTreeSet::new(), true),
            // `Blind` means that the running binary has records of `model`, but finds none in a copy of its
            // own files. A restart may lose them, so the operator must accept that loss.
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

/// Returns `Objection::DoesNotStart` with this detail.
pub fn does_not_start(detail: &str) -> Objection {
    let detail = detail.to_owned();
    Objection::DoesNotStart { detail }
}

/// Builds the message of `Objection::WouldLose`. `denial` is why the daemon cannot export the secrets.
fn describe_refusal(
    action: &Action,
    losses: &[Loss],
    consent: &Consent,
    denial: &Option<DataError>,
) -> String {
    let loss = describe_loss(action, losses, consent);
    match denial {
        None => loss,
        Some(why) if action.offers_loss_without_access() => {
            format!(
                "{why}. Correct that and try again, which keeps the secrets. Without access, {loss}"
            )
        }
        Some(why) => {
            format!("{why}, so the daemon cannot export the secrets. Correct that and try again")
        }
    }
}

/// Describes what would be lost, how to avoid that, and how to proceed anyway.
fn describe_loss(action: &Action, losses: &[Loss], consent: &Consent) -> String {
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
    // An operator drains the node with aegis-updates, but then stops the database with another tool. The
    // message therefore says that `--accept-loss` belongs on the drain command.
    let command = match action {
        Action::Stop | Action::StopInMemory => " to the drain",
        _ => "",
    };
    format!("{subject} would lose data ({losses}). {advice}{consent}{command}")
}

fn skip_advice(why: &DataError) -> &'static str {
    // Do not suggest `--skip-rehearsal` on a full disk, because the restart needs room for a copy too.
    if why.is_disk_full() { "" } else { SKIP_ADVICE }
}

fn describe_restorable(restorable: &BTreeSet<String>) -> String {
    if restorable.is_empty() {
        return MANUAL_RESTORE_ADVICE.to_owned();
    }
    let models = join(restorable, ", ");
    format!("--accept-loss names no model that a copy can restore. Choose from: {models}")
}

/// Builds the message of `Objection::Failed`. Only `Blind` comes with advice, because the operator can
/// accept that loss and proceed.
fn describe_failure(why: &DataError) -> String {
    match why {
        DataError::Blind { model } => format!(
            "{why}, so a restart may lose them. Check `database.data_dir`, make the database save its data, \
             and try again. To proceed anyway, add --accept-loss {model}"
        ),
        _ => format!("the data cannot be protected: {why}"),
    }
}
