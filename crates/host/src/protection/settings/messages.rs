//! The notes and refusals that tell an operator about an *edit*: a change to the database's
//! arguments or variables that the running process does not have yet.
//!
//! An edit is made in a systemd unit, in the daemon's configuration, or in PM2's *ecosystem file*.
//! `NextStart` holds the settings that the next start would use, and their `Source`. A plan first tries
//! those settings on a copy of the data, in the *rehearsal*. A variable may hold a secret, so no
//! message includes the value of one.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use aegis_updates_host_managers::pm2::Recreation;
use aegis_updates_host_managers::{Hidden, ManagerError};
use aegis_updates_host_os::{files, shell_quote};
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::host_machine::{Failure, FailureKind};

use super::next::{NextStart, Source};

const MOVE_ADVICE: &str = "Revert the edit, or see docs/reference/settings.md to move the node";

/// A fact about the settings that does not stop a plan. `plan preview` prints it, and a running plan stores
/// it as a *finding*, a message for the operator.
///
/// PM2 reads an ecosystem file once, and then uses its own stored copy of the settings. A `Recreation`
/// holds the commands with which an operator can make PM2 load the file again: the *manual steps*.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Note {
    /// The host cannot determine the next settings, for example because a wrapper script starts the
    /// database, or cannot rehearse them safely. The `Hidden` value is the reason.
    #[error("the rehearsal uses the running settings, because {0}")]
    Hidden(Hidden),
    /// Holds the name of the systemd unit.
    #[error(
        "{0} has changed on disk, and a restart applies that only after `systemctl daemon-reload`"
    )]
    NotLoaded(String),
    #[error(
        "no ecosystem file is known, so PM2 keeps its stored settings. For later edits, set \
         `database.ecosystem_file` as docs/reference/settings.md describes"
    )]
    NoFile(Box<Recreation>),
    #[error(
        "the ecosystem file {} cannot be evaluated, so no edit of it is applied: {why}. Correct that, or remove \
         `database.ecosystem_file`", .path.display()
    )]
    NotEvaluated { path: PathBuf, why: DataError },
    /// The daemon detects an edit by comparing the ecosystem file with a stored earlier version, the
    /// *baseline*, and that baseline is unreadable. The message omits the parser's error, which can
    /// quote the value of a variable.
    #[error(
        "edits of the ecosystem file cannot be detected, so none is applied: {0}. Delete that file, revert \
         any pending edit, restart the daemon, then edit again"
    )]
    UnreadableBaseline(files::Error),
    /// PM2's `--env` option selects one of the file's sets of variables. This holds the names of the
    /// sets that may be in use.
    #[error(
        "no edit of the ecosystem file is applied, because it is not certain which --env is in use. Set \
         `database.ecosystem_env` to one of {0:?}, and restart the daemon"
    )]
    UncertainEnv(Vec<String>),
    /// These keys were edited, but their values may depend on the operator's shell. The host cannot see
    /// that shell, so it could compute wrong values.
    #[error("a plan cannot apply the edit of {} in the ecosystem file", quote_keys(.0))]
    NotApplied(BTreeSet<String>, Box<Recreation>),
    /// These keys were not edited, but have another value in PM2 than in the file.
    #[error(
        "PM2 keeps its own value of {}, which differed from the ecosystem file's before any edit",
        quote_keys(.0)
    )]
    Differs(BTreeSet<String>, Box<Recreation>),
    /// The old binary fails with the new settings, which endangers a rollback. `detail` is a phrase
    /// without a subject, such as "does not start".
    #[error("with the new settings, the old binary {detail}. {advice}")]
    OldBinaryFails {
        detail: String,
        advice: &'static str,
    },
    #[error("the old binary could not be tried with the new settings: {0}")]
    OldBinaryNotTried(DataError),
}

/// Why a plan does not start the database with its next settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    /// The settings were edited outside aegis-updates (*drift*), and the plan lacks `--allow-drift`.
    #[error("{0}; revert the edit, or add `--allow-drift` to apply it")]
    Drift(Box<NextStart>),
    #[error(
        "the new settings change --port from {from} to {to}, which a plan cannot do. {MOVE_ADVICE}"
    )]
    Port { from: String, to: String },
    #[error(
        "the new settings change --data-dir from {} to {}, so the database would start without its data. {MOVE_ADVICE}",
        .from.display(), .to.as_deref().unwrap_or(Path::new("none")).display()
    )]
    DataDir { from: PathBuf, to: Option<PathBuf> },
    #[error("the new --data-dir {} is not empty. Choose another directory, or move its files away", .0.display())]
    NotEmpty(PathBuf),
    #[error("the database's user cannot write to the new --data-dir; run `install -d -o {user} {}`", quote_path(.path))]
    NotWritable { path: PathBuf, user: u32 },
    /// systemd would refuse the start, for example because the unit's `EnvironmentFile=` is missing.
    #[error("the unit would not start, because {0}")]
    CannotStart(Hidden),
    /// The plan has `--allow-drift`, but the ecosystem file's edits cannot be read.
    #[error(transparent)]
    NotEvaluated(Note),
    #[error("cannot read the settings of the next start: {0}")]
    Manager(#[from] ManagerError),
    #[error("cannot save the new settings: {0}")]
    NotSaved(DataError),
    #[error("cannot check the settings of the next start: {0}")]
    Unknown(#[from] DataError),
}

impl Note {
    /// Returns the commands that apply the ecosystem file by hand, if they would resolve this note.
    fn manual_steps(&self) -> Option<&Recreation> {
        match self {
            Self::NoFile(steps) | Self::NotApplied(_, steps) | Self::Differs(_, steps) => {
                Some(steps)
            }
            _ => None,
        }
    }

    /// Returns the message, with the commands for any manual steps.
    pub(crate) fn for_preview(&self) -> String {
        match self.manual_steps() {
            Some(steps) => format!(
                "{self}. To apply the file by hand, run `aegis-updates node drain NODE --reason settings`, \
                 then{} `{steps}`, then `aegis-updates node undrain NODE`",
                steps.conditions()
            ),
            None => self.to_string(),
        }
    }

    /// Returns the message that a plan stores as a finding. It omits the manual steps, because a long
    /// finding is truncated, and an operator who ran only the first commands would leave the database
    /// stopped.
    pub(crate) fn for_finding(&self) -> String {
        if self.manual_steps().is_none() {
            return self.to_string();
        }
        format!("{self}. The preview and docs/reference/settings.md have the manual steps")
    }

    /// Whether this is a `Note::Hidden`, which the preview shows only if there is an edit.
    pub(crate) const fn is_hidden(&self) -> bool {
        matches!(self, Self::Hidden(_))
    }

    /// Whether to show this note only in a plan that restarts the database without changing its binary. An
    /// operator runs such a plan in order to apply settings, and these notes warn that PM2 will keep its
    /// stored ones. In an update, they would be noise.
    pub(crate) const fn concerns_only_restarts(&self) -> bool {
        matches!(self, Self::NoFile(_) | Self::Differs(..))
    }
}

impl Source {
    /// Returns the advice for `Note::OldBinaryFails`: how to return to the old binary, given that a
    /// rollback would start it with the new settings, with which it fails.
    pub(super) const fn rollback_advice(&self) -> &'static str {
        match self {
            Self::Ecosystem { .. } => {
                "Once the node has served, a rollback keeps them: revert the edit and roll the old release with \
                 --allow-downgrade --allow-drift instead"
            }
            _ => {
                "A rollback keeps the edited unit, so revert the edit and run `systemctl daemon-reload` first"
            }
        }
    }
}

impl NextStart {
    /// Returns a sentence that names the edit as a possible cause of a failure, or `None` if there
    /// is no edit.
    pub(super) fn suspicion(&self) -> Option<String> {
        self.description.as_ref()?;
        let next_step = match self.source {
            Source::Unit(_) => ", and run `systemctl daemon-reload`",
            Source::Ecosystem { .. } => ", and apply that with --allow-drift",
            _ => "",
        };
        Some(format!(
            "{self}. If that is the cause, correct or revert the edit{next_step}"
        ))
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        // An error in reading the settings may go away, so it is `Transient`. The other refusals need an
        // operator.
        let kind = match &refusal {
            Refusal::Unknown(why) | Refusal::NotSaved(why) if why.is_disk_full() => {
                FailureKind::DiskFull
            }
            Refusal::Manager(_) | Refusal::Unknown(_) => FailureKind::Transient,
            _ => FailureKind::Permanent,
        };
        Self {
            // `is_own` marks a failure that is not the release's fault, so the release is not quarantined.
            is_own: true,
            ..Self::new(kind, refusal.to_string())
        }
    }
}

/// Writes a sentence that says where the edit was made and what it changes.
impl fmt::Display for NextStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Source::Unknown | Source::Configuration => f.write_str("the configuration")?,
            Source::Unit(unit) => f.write_str(unit)?,
            Source::Ecosystem { path, .. } => write!(f, "the ecosystem file {}", path.display())?,
        }
        let change = self.description.as_deref().unwrap_or("as before");
        write!(f, " now starts the database {change}")
    }
}

/// A derived implementation would print the values of the variables.
impl fmt::Debug for NextStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn quote_path(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}

fn quote_keys(keys: &BTreeSet<String>) -> String {
    Vec::from_iter(keys.iter().map(|key| format!("`{key}`"))).join(", ")
}
