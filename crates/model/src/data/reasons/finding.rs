//! The notes that the data checks add to a plan, with the text that the operator sees.
//!
//! - To *carry* the secrets and the settings of Aegis's *shield* (its request filter) is to export them
//!   before a restart, which erases them, and to import them afterwards.
//! - To *convert* a model is to rewrite its files in the format that the old binary reads.
//! - *Direct clients* connect without a load balancer, and wait while their node restarts.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{WRITES_NOT_STORED, join};
use crate::base::duration::{Millis, format_duration};
use crate::base::text::format_names;
use crate::data::carry::{Export, SETTINGS};
use crate::data::copy::CopyId;
use crate::data::error::DataError;
use crate::data::fence::{CLIENT_WAIT, LAST_RETRY, SHORT_WAIT, longest_wait};
use crate::data::reading::{Amount, Loss};
use crate::data::status::LostData;
use crate::plans::findings::{FindingKind, NodeFinding};

/// The time in `RollbackRestart` is rounded up to a multiple of this, so that nodes with similar times
/// report the same text.
const TIMING_STEP_MS: u64 = 5_000;

/// Something that the data checks did or noticed, and that does not stop the plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Finding {
    /// The operator has allowed this loss with `--accept-loss`.
    #[error("accepted loss of {0}")]
    Accepted(Loss),
    /// `replaced` is the copy that holds the files from before the restore.
    #[error("restored {} from copy {from}{}", join(.models, ", "), describe_replaced(.replaced))]
    Restored {
        models: BTreeSet<String>,
        from: CopyId,
        replaced: Option<CopyId>,
    },
    /// In the rehearsal, the old binary could not read this data after the new binary had run on it. The
    /// list is empty if the old binary did not start at all.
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
    /// The restart is forecast to take `took_ms`, which may exceed a client's own timeout.
    #[error(
        "direct clients will wait for {}; check their timeouts",
        describe_wait(*.took_ms)
    )]
    LongWait { took_ms: u64 },
    /// The restart is forecast to take `took_ms`, which is so long that waiting clients can time out.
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
    /// The restart is over, but importing the exported secrets or settings has failed so far.
    #[error("what the restart forgot is not imported yet, and the daemon keeps trying: {0}")]
    NotImported(DataError),
    #[error("the node has the archive's files, but may lack its secrets; repeat `node restore`")]
    ArchiveNotImported,
    /// The database refused to export the shield's settings just before the restart.
    #[error("{SETTINGS} could not be exported, so the restart may lose them: {0}")]
    SettingsNotExported(DataError),
    /// The kinds of data that a restart loses and for which no `--accept-loss` is needed, such as login
    /// sessions.
    #[error("a restart forgets: {}", join(.0, ", "))]
    Forgotten(Vec<String>),
    /// The files in the data directory that belong to no known model.
    #[error("checked only as files, because no model claims them: {}", join(.0, ", "))]
    Unclaimed(Vec<String>),
    /// The data directory could not be searched for files that belong to no known model.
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
    /// The database kept writing this model's files, so the rehearsal got no consistent copy of them.
    #[error("{model} not rehearsed: its files kept changing during the copy")]
    Torn { model: String },
    #[error("not checked, because they cannot be counted: {}", join(.models, ", "))]
    NotCounted { models: Vec<String> },
    #[error("--accept-loss {model} has no effect: there is no such model")]
    NoSuchModel { model: String },
    /// The live database's records could not be counted, so trials have counted them on copies of its
    /// files instead.
    #[error("counted on copies of the data, because {0}")]
    CountedInTrials(DataError),
    #[error("not checked after the restart, because {0}")]
    NotCompared(DataError),
    /// Aegis can hold time series whose metric was never registered, and only its saved files reveal
    /// those. A database without a data directory is therefore never reported as fully checked.
    #[error("not fully checked: without --data-dir, unregistered metrics cannot be counted")]
    InMemory,
    /// A record count is lower after the restart. This variant serves two cases, which `Loss::is_unsaved`
    /// tells apart:
    ///
    /// - If `is_unsaved` is false, the decrease is harmless: the records have expired, or clients were
    ///   changing them.
    /// - If it is true, the stopped process had never saved the records, so they are lost. A separate
    ///   `Lost` finding reports that, and this one only names the affected tables or collections.
    #[error("{}", describe_fewer_records(.0))]
    FewerRecords(Loss),
    /// The host cannot store the writes that peers replicate while the database is down.
    #[error("{WRITES_NOT_STORED}: {0}")]
    WritesNotStored(DataError),
    /// Data is lost, or may be, without an operator's consent.
    #[error("{0}")]
    Lost(LostData),
    /// The database has exited, as in a crash, and the host could not confirm that it saved its data first.
    /// The files may be out of date, so their record counts do not show what the node should hold.
    #[error(
        "the database exited without a confirmed save, so its data could be checked only for damage"
    )]
    UnsavedExit,
    /// A count after a crash is lower than the last one before it. `copy` holds files from before the
    /// crash.
    #[error(
        "fewer records after a crash, unless clients deleted them: {loss}{}",
        describe_kept(.copy)
    )]
    FewerAfterCrash { loss: Loss, copy: Option<CopyId> },
}

/// Converts a finding to the form that the cluster stores: its text, and a kind that determines how it
/// is shown.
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
    /// Returns the warning for a restart that is forecast to take `took_ms`, or `None` up to `SHORT_WAIT`.
    ///
    /// A waiting client's kernel repeats its connection attempt at growing intervals. `LAST_RETRY` is the
    /// time of the last attempt that is sure to come before the client times out, so requests fail if the
    /// restart takes longer.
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

/// Describes the longest wait of a client during a restart of `restart_ms`. The wait is longer than the
/// restart, because the client connects only when TCP next retries the connection.
fn describe_wait(restart_ms: u64) -> String {
    format!(
        "{} at worst during a restart of {}, according to the rehearsal",
        format_duration(longest_wait(Millis(restart_ms)).0),
        format_duration(restart_ms)
    )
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
