//! Prepares a drained node for a restart that an operator makes, such as a reboot of its host.
//!
//! The host does not see that stop coming, so it exports the secrets in advance. `catch_up` imports
//! them, as it does after a crash.

use std::fmt;

use super::carry::note_exit;
use crate::base::text::format_names;
use crate::data::carry::{Export, ExportMode};
use crate::data::facts::Storage;
use crate::data::host::{DataHost, Process};
use crate::data::reading::Loss;
use crate::data::reasons::describe_export;
use crate::data::unknown::Unknown;
use crate::fleet::observation::Outlook;

/// What a reboot does to a drained node's data.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RebootNote {
    Exported(Export),
    /// What the vault holds and the export does not.
    Unexportable(Loss),
    NotExported(Unknown),
    SettingsNotExported(Unknown),
    NoDataDirectory,
    ReplicatedWrites,
    /// The other nodes on the same machine.
    SharedHost(Vec<String>),
}

/// Exports what the database holds only in memory. Fails if another attempt may succeed. A refusal
/// becomes a note instead, because the host must remain maintainable.
pub async fn export_for_reboot(host: &mut impl DataHost) -> Result<Vec<RebootNote>, Unknown> {
    let mut records = host.load().await?;
    let Process::Running(_) = host.process().await? else {
        return Ok(Vec::new());
    };
    let Some(memory) = note_exit(host, &mut records).await? else {
        return Ok(Vec::new());
    };
    let (carry, storage) = (&mut records.carry, host.layout().storage);
    let mut notes =
        Vec::from_iter((storage == Storage::Memory).then_some(RebootNote::NoDataDirectory));
    let mode = match carry.is_import_due {
        true => ExportMode::Merge,
        false => ExportMode::Replace,
    };
    match host.export(mode).await {
        Ok(exported) => {
            carry.export = exported.export;
            carry.is_export_partial = !exported.left.is_empty();
            carry.follow(memory, None);
            notes.extend((!carry.export.is_empty()).then_some(RebootNote::Exported(carry.export)));
            notes.extend(exported.left.into_iter().map(RebootNote::Unexportable));
            notes.extend(
                exported
                    .settings_refusal
                    .map(RebootNote::SettingsNotExported),
            );
            records.is_uncountable = false;
        }
        Err(why) if why.is_interruption() => return Err(why),
        // The database has no vault.
        Err(Unknown::NotCountable) if !memory.is_in_use() => {}
        Err(why) => {
            // Lets `catch_up` report the loss. An earlier export must not appear to be current.
            if carry.export.secrets == 0 {
                carry.follow(memory, None);
            }
            notes.push(if memory.is_in_use() || storage != Storage::Directory {
                RebootNote::NotExported(why)
            } else {
                RebootNote::SettingsNotExported(why)
            });
        }
    }
    host.store(&records).await?;
    Ok(notes)
}

impl RebootNote {
    pub const fn outlook(&self) -> Outlook {
        match self {
            Self::Exported(_) => Outlook::RebootKeepsData,
            _ => Outlook::RebootMayLoseData,
        }
    }
}

impl fmt::Display for RebootNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let warning = match self {
            Self::Exported(export) => {
                let export = describe_export(*export);
                return write!(f, "exported {export}, which the daemon imports after a reboot during this drain");
            }
            Self::Unexportable(loss) => format!("may lose what cannot be exported from the {loss}"),
            Self::NotExported(why) => format!("may lose all secrets and the shield's settings, which were not exported: {why}"),
            Self::SettingsNotExported(why) => format!("may lose the shield's settings, which were not exported: {why}"),
            Self::NoDataDirectory => "loses all data that was not exported, because the database runs without --data-dir".to_owned(),
            Self::ReplicatedWrites => "loses the replicated writes (SQL) that peers accept while this node is down. Pause SQL writes until it runs again".to_owned(),
            Self::SharedHost(nodes) => format!(
                "also stops {} on the same host, whose secrets are not exported. Only one node can be drained at a time, so save those secrets yourself first",
                format_names(nodes)
            ),
        };
        write!(f, "a reboot {warning}")
    }
}
