//! Exports and imports Aegis's secrets and shield settings, and follows the restarts outside a plan.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use aegis_updates_host_database::adapter::aegis::vault;
use aegis_updates_host_os::process::identity::ProcessIdentity;
use aegis_updates_host_os::process::proc;
use aegis_updates_host_os::system::boot_clock;
use aegis_updates_host_os::system::wall_clock::unix_ms;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::carry::{
    AWAITS_UNSEALING, Carry, Export, ExportMode, Exported, MemoryState, Run,
};
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::data::unknown::Unknown;
use aegis_updates_node::data::host::DataHost as _;
use aegis_updates_node::data::procedure;

use super::carried::{Carried, keep_replaced, paths, probe, read_vault, replaced_problem};
use super::launcher::Helper;
use super::session::Session;
use super::state::State;
use super::{Protector, stop_export};

/// Describes an export whose import is overdue, for `doctor`. Any other export is a normal part of a
/// plan or a drain, and the daemon deletes it afterwards.
pub async fn remaining_export(helper: &Helper) -> Option<String> {
    let path = paths(helper).into_iter().find(|path| path.exists())?;
    let records = State::load(helper).await.ok().map(|it| it.records);
    let is_overdue = records.is_none_or(|it| it.carry().is_import_due() && it.restart().is_none());
    is_overdue.then(|| {
        format!(
            "{} holds secrets or shield settings that are not imported yet. The daemon imports them once the \
             database runs, accepts the login and has an unsealed vault",
            path.display()
        )
    })
}

/// Returns an export that may hold the only copy of some secrets, because no process has them yet.
pub async fn unimported_export(helper: &Helper) -> Option<std::path::PathBuf> {
    let from_stop = stop_export::path(helper);
    if from_stop.exists() {
        return Some(from_stop);
    }
    let path = paths(helper).into_iter().find(|path| path.exists())?;
    let records = State::load(helper).await.ok().map(|it| it.records);
    let is_imported = records
        .is_some_and(|it| !it.carry().is_import_due() && running_holder(it.carry()).is_some());
    (!is_imported).then_some(path)
}

fn current_boot() -> Option<Digest> {
    Some(boot_clock::BootClock::read().ok()?.now().boot)
}

pub(super) fn run_of(process: ProcessIdentity) -> Option<Run> {
    let age_ms = boot_clock::now_ms().saturating_sub(proc::start_ms(process.pid)?);
    Some(Run {
        id: (process.pid, process.start_ticks),
        started_unix_ms: unix_ms().saturating_sub(age_ms),
        boot: current_boot(),
    })
}

/// Returns the holder's process, if it still runs.
pub(super) fn running_holder(carry: &Carry) -> Option<ProcessIdentity> {
    running_process(carry.holder()?.run())
}

/// Returns the process of this run, if it has not exited.
pub(super) fn running_process(run: Run) -> Option<ProcessIdentity> {
    let (pid, start_ticks) = run.id;
    Some(ProcessIdentity { pid, start_ticks })
        .filter(|it| it.is_running() && !run.is_from_another_boot(current_boot()))
}

impl Session<'_> {
    pub(super) async fn memory_state(&self) -> Result<MemoryState, Unknown> {
        let run = self.running.and_then(run_of);
        let written_unix_ms = match self.location().map(|it| vault_written_in(&it.path)) {
            None => None,
            Some(Ok(written)) => written,
            // The daemon's sandbox hides the directory.
            Some(Err(_)) => self.survey().await?.and_then(|it| it.vault_written_unix_ms),
        };
        Ok(MemoryState {
            run,
            written_unix_ms,
        })
    }

    pub(super) async fn export_memory(&self, mode: ExportMode) -> Result<Exported, Unknown> {
        if !self.protector.carries_secrets {
            return Err(Unknown::unavailable("`database.carry_secrets` is off"));
        }
        let (aegis, helper) = (self.protector.adapter.as_aegis()?, &self.protector.helper);
        if self.protector.control().fence().is_some() {
            self.protector.disarm_stop_unit();
        }
        let vault = read_vault(aegis, mode).await?;
        if mode == ExportMode::Probe {
            return Ok(probe(aegis, vault).await);
        }
        let (carry, earlier) = (self.state.records.carry(), Carried::read(helper).await?);
        let (carried, exported) = earlier.renew(aegis, vault, mode, carry).await?;
        // Its successor would have responded with nothing.
        if !self.running.is_some_and(ProcessIdentity::is_running) {
            return Err(Unknown::failed("the database exited during the export"));
        }
        carried.write(helper).await?;
        stop_export::discard(helper).await?;
        Ok(exported)
    }

    pub(super) async fn import_memory(&self, mut parts: Export) -> Result<Export, Unknown> {
        tracing::info!("importing what a restart forgot");
        let aegis = self.protector.adapter.as_aegis()?;
        let carried = Carried::read(&self.protector.helper).await?;
        let mut imported = Ok(());
        if parts.secrets > 0 {
            let control = self.protector.control();
            let fence = control.fence();
            let is_fenced = || fence.is_some() && control.fence() == fence;
            imported = match aegis.import_secrets(&carried.secrets, is_fenced).await {
                Ok(replaced) if self.state.records.carry().is_from_stop() => {
                    keep_replaced(&self.protector.helper, [&carried.replaced, &replaced]).await
                }
                result => result.map(drop),
            };
            // The leader must learn of a sealed vault before it takes the next node.
            let refusal = imported.clone().err().filter(|why| !why.is_interruption());
            self.protector.memory.import_refusal.send_replace(refusal);
            // A node may return to rotation with a sealed vault, and needs its shield by then.
            if imported != Err(Unknown::sealed()) || self.state.records.restart().is_none() {
                imported.clone()?;
            }
            parts.secrets = carried.secrets.0.len() as u64;
        }
        parts.has_settings &= !carried.shield.is_default();
        if parts.has_settings
            && let Err(why) = aegis.import_shield(carried.shield, unix_ms()).await
        {
            if why.is_interruption() || why.is_login() {
                return Err(why);
            }
            tracing::warn!(%why, "the database refuses the shield's settings");
            parts.has_settings = false;
        }
        imported.map(|()| parts)
    }

    pub(super) async fn remove_export(&self) -> Result<(), Unknown> {
        Carried::default().write(&self.protector.helper).await
    }
}

pub(super) fn vault_written_in(data_dir: &Path) -> io::Result<Option<u64>> {
    vault::written_unix_ms(inspector(data_dir)?)
}

/// Returns a function that reads a file's metadata without the root helper. This fails if the daemon's
/// sandbox hides the directory. The function fails at a link, which only the database's user may follow.
pub(super) fn inspector(
    data_dir: &Path,
) -> io::Result<impl Fn(&Path) -> io::Result<Option<fs::Metadata>>> {
    fs::read_dir(data_dir)?
        .next()
        .ok_or(ErrorKind::NotFound)??;
    Ok(move |entry: &Path| {
        let mut path = data_dir.to_owned();
        let mut found = None;
        for component in entry {
            path.push(component);
            found = match fs::symlink_metadata(&path) {
                Ok(metadata) if metadata.is_symlink() => return Err(ErrorKind::InvalidInput.into()),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                metadata => Some(metadata?),
            };
        }
        Ok(found)
    })
}

impl Protector {
    /// Imports the export after an unplanned restart of the database, and deletes it once the plan
    /// has ended. Returns what such a restart has lost, until `confirm_crash_reported`.
    pub async fn catch_up(&self) -> Result<Vec<LostData>, Unknown> {
        let (Some(carry), Ok(aegis)) =
            (self.memory.carry.borrow().clone(), self.adapter.as_aegis())
        else {
            return Ok(Vec::new());
        };
        let holder = running_holder(&carry);
        if stop_export::is_stop_pending(&self.helper).await? {
            return Ok(Vec::new());
        }
        let is_due = if holder.is_none() && carry.holder().is_some() || !carry.lost().is_empty() {
            true
        } else if carry.is_import_due() || carry.is_in_doubt() || holder.is_none() {
            self.adapter.health().await.healthy && !self.is_still_sealed().await
        } else {
            Box::pin(self.refresh_export(&carry)).await?;
            let is_spent = self.arm_stop_unit(holder).await && !self.needs_export(&carry);
            is_spent && paths(&self.helper).iter().any(|path| path.exists())
                || Box::pin(self.watch_memory(&carry)).await?
        };
        if !is_due {
            return Ok(Vec::new());
        }
        let Some(mut session) = Session::try_open(self).await.transpose()? else {
            return Ok(Vec::new());
        };
        session.process().await?;
        // The export stays until the next stop is certain to make another.
        let is_armed = self.arm_stop_unit(session.running).await;
        let is_needed = self.needs_export(session.state.records.carry()) || !is_armed;
        if let Some(launch) = session
            .state
            .last_launch()
            .filter(|_| holder.is_none() && session.running.is_some())
        {
            let directory = session.location().map(|it| it.path);
            let keeps_secrets = aegis.keeps_secrets(launch, directory.as_deref()).await;
            session
                .state
                .records
                .carry_mut()
                .record_keeps_secrets(keeps_secrets);
            session.persist().await?;
        }
        let result = procedure::catch_up(&mut session, is_needed).await;
        let refusal = result.as_ref().err().filter(|why| !why.is_interruption());
        self.memory.import_refusal.send_replace(refusal.cloned());
        let lost = procedure::lost_in_crash(&session.state.records);
        if lost.iter().any(|it| it.model == vault::VAULT_MODEL) {
            Box::pin(self.record_secrets_lost()).await;
        }
        match result {
            Err(why) if lost.is_empty() => Err(why),
            _ => Ok(lost),
        }
    }

    /// A plan keeps its export for a crash, and so does a node that it leaves unhealthy. An export from a
    /// stop does not wait for the cluster's state.
    fn needs_export(&self, carry: &Carry) -> bool {
        let (applied, flag) = (self.link.applied(), &self.memory.is_export_from_stop);
        flag.send_modify(|it| *it = applied.is_none() && (*it || carry.is_from_stop()));
        applied.map_or(!*flag.borrow(), |it| it.is_plan_active || self.is_failing())
    }

    /// Describes the exported secrets that the database lacks.
    pub fn import_problem(&self) -> Option<String> {
        match self.import_refusal() {
            Some(why) if why == Unknown::sealed() => Some(AWAITS_UNSEALING.to_owned()),
            Some(why) => Some(format!(
                "the secrets from before a restart cannot be imported: {why}"
            )),
            None => replaced_problem(&self.helper),
        }
    }

    pub fn awaits_unsealing(&self) -> bool {
        self.import_refusal() == Some(Unknown::sealed())
    }

    /// Returns why the database has refused an import that is still due.
    fn import_refusal(&self) -> Option<Unknown> {
        let why = self.memory.import_refusal.borrow().clone()?;
        let carry = self.memory.carry.borrow().clone()?;
        let is_due = carry.is_import_due() && carry.export().secrets > 0;
        (is_due || stop_export::path(&self.helper).exists()).then_some(why)
    }

    /// Whether the last import met a sealed vault, and that has not changed.
    async fn is_still_sealed(&self) -> bool {
        let was_sealed = *self.memory.import_refusal.borrow() == Some(Unknown::sealed());
        match self.adapter.as_aegis() {
            Ok(aegis) if was_sealed => aegis.vault_status().await.is_ok_and(|it| it.sealed),
            _ => false,
        }
    }

    pub async fn confirm_crash_reported(&self) -> Result<(), Unknown> {
        procedure::confirm_crash_reported(&mut Session::open(self).await?).await
    }
}
