//! The reasons to refuse a restart or to keep a node out of rotation, and the findings that an
//! operator is shown.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::carry::{Export, SETTINGS};
use super::copy::CopyId;
use super::reading::{Amount, Loss};
use super::status::LostData;
use super::unknown::Unknown;
use crate::base::duration::format_duration;
use crate::base::text::format_names;

/// Measured times are rounded up to this, so that similar nodes report the same finding.
const TIMING_STEP_MS: u64 = 5_000;
const UNSAVED_ADVICE: &str =
    "To keep the unsaved records, do not restart the database: see docs/runbooks/missing-data.md. ";
const SKIP_ADVICE: &str = "To proceed without a rehearsal, add --skip-rehearsal";

/// Why a binary may not start, or a node may not serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    WouldLose {
        action: Action,
        losses: Vec<Loss>,
        consent: Consent,
        /// The failed login that keeps the host from exporting the secrets.
        #[serde(default)]
        login: Option<Unknown>,
    },
    /// The host cannot store replicated writes while the database is down.
    WouldMissWrites {
        why: Unknown,
        consent: Consent,
    },
    /// The binary failed in a trial. `detail` is worded to follow "the database".
    DoesNotStart {
        detail: String,
    },
    /// In a trial, the binary reported another version than the plan's.
    WrongVersion {
        reported: String,
        expected: String,
    },
    NotRehearsed(Unknown),
    /// The conversion of a model was interrupted.
    NotConverted {
        model: String,
        why: Unknown,
    },
    NoSuchCopy(CopyId),
    /// `--restore-copy` names none of the `restorable` models. There are none if the database cannot
    /// count its data.
    NothingToRestore {
        restorable: BTreeSet<String>,
    },
    /// `--restore-copy` names a model that the database does not have.
    NoSuchModel {
        model: String,
        restorable: BTreeSet<String>,
    },
    /// The binary cannot read these parts of the copy that an operator chose.
    UnreadableCopy {
        copy: CopyId,
        losses: Vec<Loss>,
    },
    /// The restarted database lacks data.
    Missing(Vec<Loss>),
    /// The restarted database could not be counted.
    NotVerified(Unknown),
    /// The files could not be copied or restored, or the host's records could not be read.
    Failed(Unknown),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Restart,
    /// The restart of a database that has no data directory.
    RestartInMemory,
    Rollback,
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    Accepted(Loss),
    /// `replaced` is the copy that holds the files from before the restore.
    Restored {
        models: BTreeSet<String>,
        from: CopyId,
        replaced: Option<CopyId>,
    },
    /// What the old binary cannot read after the new one has run. Empty if it does not start.
    RollbackWouldLose(Vec<Loss>),
    /// The old binary cannot read this model after the new one has run, but it can be converted.
    RollbackConverts {
        model: String,
    },
    Converted {
        models: BTreeSet<String>,
    },
    /// The version that the new binary reported in the rehearsal.
    ReportsVersion(String),
    /// How long the rehearsal took to stop the new binary and start the old one.
    RollbackRestart {
        took_ms: u64,
    },
    WillCarry(Export),
    Carried(Export),
    NotImported(Unknown),
    /// The database refused the export of the shield's settings after the drain.
    SettingsNotExported(Unknown),
    /// The kinds of data that a restart loses without needing consent.
    Forgotten(Vec<String>),
    /// The files in the data directory that belong to no known model.
    Unclaimed(Vec<String>),
    /// The data directory could not be searched for such files.
    NotSurveyed(Unknown),
    /// The running binary counts these tables or collections, but refuses to list their records.
    NotListed {
        model: String,
        items: Vec<String>,
    },
    /// The running binary failed in the rehearsal, so there is nothing to compare values with.
    ValuesNotCompared,
    RehearsalSkipped,
    Torn {
        model: String,
    },
    NotCounted {
        models: Vec<String>,
    },
    NoSuchModel {
        model: String,
    },
    /// The live database could not be counted, so trials count its files.
    CountedInTrials(Unknown),
    NotCompared(Unknown),
    /// The count fell, and clients or expiry explain it. If the records were unsaved instead, this
    /// names the tables or collections of a `Lost`.
    FewerRecords(Loss),
    WritesNotStored(Unknown),
    Lost(LostData),
}

impl Finding {
    pub const fn is_lost(&self) -> bool {
        matches!(self, Self::Lost(_))
    }
}

impl From<Unknown> for Hold {
    fn from(why: Unknown) -> Self {
        Self::Failed(why)
    }
}

fn join<T: ToString>(parts: impl IntoIterator<Item = T>, separator: &str) -> String {
    let parts: Vec<String> = parts.into_iter().map(|part| part.to_string()).collect();
    parts.join(separator)
}

pub(super) fn describe_export(
    Export {
        secrets,
        has_settings,
    }: Export,
) -> String {
    let noun = if secrets == 1 { "secret" } else { "secrets" };
    let secrets = (secrets > 0).then(|| format!("{secrets} {noun}"));
    let settings = has_settings.then(|| "the shield's settings".to_owned());
    join(secrets.into_iter().chain(settings), " and ")
}

impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command = if self.is_automatic {
            "run `aegis-updates rollback` and "
        } else {
            ""
        };
        let models = join(&self.models, ",");
        write!(f, "To proceed anyway, {command}add --accept-loss {models}")
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WouldLose {
                action,
                losses,
                consent,
                login,
            } => {
                if let Some(why) = login {
                    write!(f, "{why}. Correct that and try again, which loses nothing. Without a login, ")?;
                }
                let advice = match action {
                    _ if losses.iter().any(Loss::is_unsaved) => UNSAVED_ADVICE,
                    Action::RestartInMemory => "To update only the other nodes, list them in --nodes. ",
                    Action::Restart | Action::Rollback => "",
                };
                let action = match action {
                    Action::Restart => "the restart",
                    Action::RestartInMemory => {
                        "the database runs without --data-dir, so the restart"
                    }
                    Action::Rollback => "the rollback",
                };
                let losses = join(losses, "; ");
                write!(f, "{action} would lose data ({losses}). {advice}{consent}")
            }
            Self::WouldMissWrites { why, consent } => {
                write!(f, "{}. {consent}", Finding::WritesNotStored(why.clone()))
            }
            Self::DoesNotStart { detail } => write!(
                f,
                "in the rehearsal, which has no network access to peers, the database {detail}"
            ),
            Self::WrongVersion { reported, expected } => write!(
                f,
                "the binary reports version {reported}, but the plan expects {expected}. Correct the version or the file"
            ),
            // Without space for a rehearsal, there is none for the copy either.
            Self::NotRehearsed(why) if why.is_disk_full() => {
                write!(f, "the rehearsal cannot run: {why}")
            }
            Self::NotRehearsed(why) => write!(f, "the rehearsal cannot run: {why}. {SKIP_ADVICE}"),
            Self::NotConverted { model, why } => write!(f, "cannot convert {model} for the previous binary: {why}"),
            Self::NoSuchCopy(copy) => write!(
                f,
                "this host has no copy {copy}; `aegis-updates node copies NODE` lists its copies"
            ),
            Self::NothingToRestore { restorable } if restorable.is_empty() => f.write_str(
                "--restore-copy needs a database that can count its data. Stop the database and copy the files \
                 back: see docs/runbooks/missing-data.md",
            ),
            Self::NothingToRestore { restorable } => write!(
                f,
                "--accept-loss names no model that a copy can restore. Choose from: {}",
                join(restorable, ", ")
            ),
            Self::NoSuchModel { model, restorable } => write!(
                f,
                "--accept-loss {model}: there is no such model. Choose from: {}",
                join(restorable, ", ")
            ),
            Self::UnreadableCopy { copy, losses } => write!(
                f,
                "the installed binary cannot read all of copy {copy} ({}). First roll the release that wrote it",
                join(losses, "; ")
            ),
            Self::Missing(losses) => write!(
                f,
                "data is missing after the restart ({})",
                join(losses, "; ")
            ),
            Self::NotVerified(why) => {
                write!(f, "the data is not verified after the restart: {why}")
            }
            Self::Failed(why @ Unknown::Blind { model }) => write!(
                f,
                "{why}, so a restart may lose them. Check `database.data_dir`, make the database save its data, \
                 and try again. To proceed anyway, add --accept-loss {model}"
            ),
            Self::Failed(why) => write!(f, "the data cannot be protected: {why}"),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accepted(loss) => write!(f, "accepted loss of {loss}"),
            Self::Restored {
                models,
                from,
                replaced,
            } => {
                write!(f, "restored {} from copy {from}", join(models, ", "))?;
                let replaced = replaced.as_ref();
                replaced.map_or(Ok(()), |copy| {
                    write!(f, "; the replaced files are in {copy}")
                })
            }
            Self::RollbackWouldLose(losses) => {
                let problem = if losses.is_empty() {
                    "does not start on the new one's data".to_owned()
                } else {
                    let losses = join(losses, "; ");
                    format!("cannot read all that the new one writes ({losses})")
                };
                write!(
                    f,
                    "the old binary {problem}, so a rollback would lose later changes to that data"
                )
            }
            Self::RollbackConverts { model } => write!(
                f,
                "the old binary cannot read the {model} that the new one writes, so a rollback converts them"
            ),
            Self::Converted { models } => write!(
                f,
                "converted {} for the previous binary",
                join(models, ", ")
            ),
            Self::ReportsVersion(version) => write!(f, "the new binary reports version {version}"),
            Self::RollbackRestart { took_ms } => write!(
                f,
                "restarting on the old binary took under {} in the rehearsal; a rollback also needs time to drain, and to check, copy or convert data",
                format_duration((took_ms / TIMING_STEP_MS + 1).saturating_mul(TIMING_STEP_MS))
            ),
            Self::WillCarry(export) => write!(
                f,
                "found {} to carry across the restart",
                describe_export(*export)
            ),
            Self::Carried(export) => {
                write!(f, "carried {} across the restart", describe_export(*export))
            }
            Self::NotImported(why) => write!(
                f,
                "what the restart forgot is not imported yet, and the daemon keeps trying: {why}"
            ),
            Self::SettingsNotExported(why) => write!(
                f,
                "{SETTINGS} could not be exported, so the restart may lose them: {why}"
            ),
            Self::Forgotten(kinds) => write!(f, "a restart forgets: {}", kinds.join(", ")),
            Self::Unclaimed(files) => write!(
                f,
                "checked only as files, because no model claims them: {}",
                files.join(", ")
            ),
            Self::NotSurveyed(why) => write!(
                f,
                "files that no model claims are not checked, and could not be listed: {why}"
            ),
            Self::NotListed { model, items } => write!(
                f,
                "{model}: only counts were compared, because the current binary refuses to list {}",
                format_names(items)
            ),
            Self::ValuesNotCompared => f.write_str(
                "only counts were compared, because the current binary failed in the rehearsal",
            ),
            Self::RehearsalSkipped => f.write_str("the rehearsal was skipped (--skip-rehearsal)"),
            Self::Torn { model } => write!(
                f,
                "{model} not rehearsed: its files kept changing during the copy"
            ),
            Self::NotCounted { models } => write!(
                f,
                "not checked, because they cannot be counted: {}",
                models.join(", ")
            ),
            Self::NoSuchModel { model } => write!(
                f,
                "--accept-loss {model} has no effect: there is no such model"
            ),
            Self::CountedInTrials(why) => write!(f, "counted on copies of the data, because {why}"),
            Self::NotCompared(why) => write!(f, "not checked after the restart, because {why}"),
            Self::FewerRecords(Loss {
                model,
                amount:
                    Amount::Records {
                        items,
                        is_unsaved: true,
                        ..
                    },
            }) => write!(
                f,
                "the lost records of {model} were in {}",
                format_names(items)
            ),
            Self::FewerRecords(loss) => {
                write!(
                    f,
                    "fewer records, which expired or which clients were changing: {loss}"
                )
            }
            Self::WritesNotStored(why) => write!(
                f,
                "this host cannot store replicated writes while the database is down: {why}"
            ),
            Self::Lost(lost) => lost.fmt(f),
        }
    }
}
