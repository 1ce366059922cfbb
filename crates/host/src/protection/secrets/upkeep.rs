//! Looks after the database's secrets between planned restarts.
//!
//! Aegis loses the secrets in its vault when it exits. The host therefore *exports* them to an
//! encrypted file, and *imports* them into the next process. Every second, the `RunMonitor` task gets
//! `facts` from this module, lets the `node` crate choose a `CarryStep`, and passes that step to `run`.
//!
//! - The export stays on disk after its import only while it may be needed again, mainly during a plan, in
//!   which the database may crash. To *renew* it is to export again after the vault has changed.
//! - The *stop unit* is a systemd unit that exports the secrets when systemd stops the holder. To *arm*
//!   it is to create it for that process.
//!
//! A step that changes the stored `Carry` needs a `Session`, which locks the host's stored state. If a plan's
//! action has that lock, the step is skipped, and the monitor decides again a second later.

use std::time::Duration;

use aegis_updates_host_os::ProcessIdentity;
use aegis_updates_model::data::carry::Carry;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::carry_step::{CarryFacts, CarryStep, PlanActivity};
use aegis_updates_node::data::follow_up::FollowUp;
use aegis_updates_node::data::procedure;
use tokio::time::{Instant, timeout};

use super::carried::paths;
use super::stop_unit::Arming;
use super::vault_files::vault_written_in;
use super::volatile::VolatileWatch;
use super::{names, stop_export};
use crate::protection::Protector;
use crate::protection::runs::running_holder;
use crate::protection::session::Session;
use crate::protection::state::State;

/// The interval of the checks in `check_access` and `watch`. A check can send requests, and an Aegis
/// without users logs a warning for each one, so a shorter interval would flood its log.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long `renew_while_serving` may hold the state's lock. A rollback would have to wait for that lock.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause after `renew_while_serving`, as a multiple of the renewal's duration. Without it, a large
/// vault that keeps changing would be read continuously while the database serves clients.
const RENEWAL_PAUSE_FACTOR: u32 = 2;

pub(crate) struct SecretsUpkeep<'a> {
    protector: &'a Protector,
    /// The stop unit made the export, and the host has not learned since then whether a plan is active.
    /// Such a stop happens outside a plan, so this export need not stay on disk after its import.
    is_export_from_stop: bool,
    next_access_check: Instant,
    holder: HolderWatch,
}

/// The timers and observations for one holder. They are reset when the holder changes.
#[derive(Default)]
struct HolderWatch {
    process: Option<ProcessIdentity>,
    next_check: Option<Instant>,
    next_renewal: Option<Instant>,
    /// The modification time of the vault's files when `watch` last recorded the secrets' names. The names
    /// are recorded again once that time changes.
    names_as_of_unix_ms: Option<u64>,
    /// Counts the data of a database that has no data directory, and so loses everything at an exit.
    volatile: VolatileWatch,
}

impl<'a> SecretsUpkeep<'a> {
    pub(crate) fn new(protector: &'a Protector) -> Self {
        Self {
            protector,
            is_export_from_stop: false,
            next_access_check: Instant::now(),
            holder: HolderWatch::default(),
        }
    }

    /// Returns the facts from which the next step is chosen. Returns `None` if the database is not Aegis,
    /// if its data cannot be counted, or during a planned restart, which does its own export and import.
    pub(crate) async fn facts(&mut self, state: &State) -> Result<Option<CarryFacts>, DataError> {
        let site = &self.protector.site;
        if site.adapter.as_aegis().is_err() {
            return Ok(None);
        }
        let Some(carry) = state.records.carry_between_restarts() else {
            return Ok(None);
        };
        // The stop unit may have exported the secrets although the process then kept running. Delete such
        // an export, because a much later import could bring back a secret that was deleted meanwhile.
        stop_export::discard_if_spared(&site.helper).await?;
        self.track_carry(carry);
        self.gather_facts(state, carry).await.map(Some)
    }

    /// Checks at intervals that the host still has the key that decrypts the export, and that the database
    /// still accepts the login that an export needs. `status` reports the results.
    pub(crate) async fn check_access(&mut self) {
        let is_aegis = self.protector.site.adapter.as_aegis().is_ok();
        if is_aegis && self.next_access_check <= Instant::now() {
            self.next_access_check = Instant::now() + CHECK_INTERVAL;
            self.protector.secrets.refresh_problems().await;
        }
    }

    /// Carries out the step that was chosen for `state`:
    ///
    /// - `Wait` does nothing, because systemd is stopping the holder.
    /// - `Recover` records the holder's exit, and reports any lost secrets.
    /// - `Import` makes the running process the holder, and imports the export into it if that is due.
    /// - `RenewExport` exports again, and `DropExport` deletes an export that is no longer needed.
    /// - `RecordVault` stores when the vault's files were written, which shows after a crash that the holder
    ///   had secrets to lose.
    /// - `Watch` only calls `watch`.
    pub(crate) async fn run(&mut self, step: CarryStep, state: &State) -> Result<(), DataError> {
        match step {
            CarryStep::Wait => Ok(()),
            CarryStep::Recover => self.update_carry(step).await,
            CarryStep::Import => {
                if self.protector.secrets.can_import().await {
                    self.update_carry(step).await
                } else {
                    self.postpone_import(state.records.carry()).await
                }
            }
            CarryStep::RenewExport => {
                // An operator may reboot a drained node at any time, so its export is renewed without a
                // pause.
                match self.protector.plan_activity() {
                    PlanActivity::DrainsNode => self.renew_export().await?,
                    _ => self.renew_while_serving().await,
                }
                self.watch(state).await
            }
            CarryStep::DropExport | CarryStep::RecordVault => {
                self.watch(state).await?;
                self.update_carry(step).await
            }
            CarryStep::Watch => self.watch(state).await,
        }
    }

    /// Sets `is_export_from_stop` if the `Carry` shows such an export, and keeps it set until the host knows
    /// whether a plan is active. Resets the `HolderWatch` if the holder has changed.
    fn track_carry(&mut self, carry: &Carry) {
        let is_cluster_unknown = self.protector.plan_activity() == PlanActivity::Unknown;
        self.is_export_from_stop =
            is_cluster_unknown && (self.is_export_from_stop || carry.is_from_stop());
        let process = running_holder(carry);
        if self.holder.process != process {
            self.holder = HolderWatch {
                process,
                ..HolderWatch::default()
            };
        }
    }

    async fn gather_facts(&self, state: &State, carry: &Carry) -> Result<CarryFacts, DataError> {
        let helper = &self.protector.site.helper;
        let plan = self.protector.plan_activity();
        let has_vault_changed = self.sees_vault_change(state, carry, plan);
        Ok(CarryFacts {
            plan,
            is_node_failing: self.protector.is_failing(),
            is_export_from_stop: self.is_export_from_stop,
            is_stop_pending: stop_export::is_stop_pending(helper).await?,
            is_holder_running: self.holder.process.is_some(),
            has_export_file: paths(helper).iter().any(|path| path.exists()),
            has_vault_changed,
        })
    }

    /// Whether the vault's files show that the holder has changed a secret. Unless a change would be urgent,
    /// the files are inspected only once per `CHECK_INTERVAL`, and this returns false in between.
    fn sees_vault_change(&self, state: &State, carry: &Carry, plan: PlanActivity) -> bool {
        // A crash is reported as a loss only if the host has seen a secret.
        let awaits_first_secret = carry.holder().is_some_and(|it| !it.has_stored_secrets());
        // Until the export is renewed, a crash or a reboot would lose the change.
        let may_renew = plan == PlanActivity::DrainsNode || !carry.export().is_empty();
        let is_due = awaits_first_secret || may_renew || self.holder.is_check_due();
        let has_changed = |written_unix_ms| carry.has_changed(written_unix_ms);
        is_due && self.vault_written(state).is_some_and(has_changed)
    }

    /// Inspects the vault's files, and returns:
    ///
    /// - `Some(Some(unix_ms))` if they hold secrets, which were last written at that time.
    /// - `Some(None)` if they hold none.
    /// - `None` if there is no data directory, or if the daemon's systemd sandbox hides it.
    fn vault_written(&self, state: &State) -> Option<Option<u64>> {
        let location = self.protector.site.location_of(state.last_launch())?;
        vault_written_in(&location.path).ok()
    }

    async fn arm_stop_unit(&self, process: Option<ProcessIdentity>) -> Arming {
        match (&self.protector.secrets.stop_unit, process) {
            (Some(unit), Some(process)) => unit.arm(process).await,
            _ => Arming::Settled,
        }
    }

    /// Arms the stop unit for the running process, and then has the `node` crate carry out `step`, which
    /// updates the `Carry` and may import or delete the export. Does nothing if the state's lock is taken.
    async fn update_carry(&mut self, step: CarryStep) -> Result<(), DataError> {
        let Some(mut session) = Session::try_begin(self.protector).await? else {
            return Ok(());
        };
        session.state.observe_process().await?;
        let arming = self.arm_stop_unit(session.state.running()).await;
        // Some versions and settings keep secrets across a restart. Record whether a new process does.
        // Ask again while an import is due, because the process may have become the holder before it could
        // respond to requests.
        let may_be_new_process =
            self.holder.process.is_none() || session.state.records.carry().is_import_due();
        if may_be_new_process && session.state.running().is_some() {
            record_keeps_secrets(&mut session).await?;
        }
        // Beginning a session moves any export that the stop unit has made into the `Carry`, so the
        // caller's facts may be out of date.
        let carry = session.state.records.carry();
        self.track_carry(carry);
        let facts = self.gather_facts(&session.state, carry).await?;
        // If the stop unit could not be armed yet, the next stop would export nothing, so keep the
        // current export.
        let needs_export = facts.needs_export() || arming == Arming::Postponed;
        let due = FollowUp::Carry { step, needs_export };
        let result = Box::pin(procedure::follow_up(&mut session, due)).await;
        self.protector.secrets.record_import_result(&result);
        result
    }

    /// Records the running process as the holder while the import has to wait, because the database is
    /// unhealthy or its vault is sealed. Clients may store new secrets in the process meanwhile, and the
    /// host notices their loss at an exit only if the process is the holder.
    async fn postpone_import(&self, carry: &Carry) -> Result<(), DataError> {
        if carry.is_import_due()
            && carry.holder().is_none()
            && let Some(mut session) = Session::try_begin(self.protector).await?
        {
            Box::pin(procedure::postpone_import(&mut session)).await?;
        }
        Ok(())
    }

    async fn renew_export(&self) -> Result<(), DataError> {
        let Some(mut session) = Session::try_begin(self.protector).await? else {
            return Ok(());
        };
        let due = FollowUp::Carry {
            step: CarryStep::RenewExport,
            needs_export: true,
        };
        Box::pin(procedure::follow_up(&mut session, due)).await
    }

    /// Renews the export within `RENEWAL_TIMEOUT`. Does nothing if the database is unhealthy, or during
    /// the pause after the previous renewal.
    async fn renew_while_serving(&mut self) {
        let began = Instant::now();
        if self.holder.next_renewal.is_some_and(|at| began < at)
            || !self.protector.site.adapter.health().await.healthy
        {
            return;
        }
        let renewed = timeout(RENEWAL_TIMEOUT, self.renew_export()).await;
        self.holder.next_renewal = Some(Instant::now() + began.elapsed() * RENEWAL_PAUSE_FACTOR);
        // Only log a failure. Returning it would delay the monitor's next step for the secrets, which
        // may be the urgent reaction to a crash.
        match renewed {
            Ok(Ok(())) => {}
            Ok(Err(why)) => tracing::warn!(%why, "cannot renew the export of the secrets"),
            Err(_) => tracing::warn!("timed out renewing the export of the secrets"),
        }
    }

    /// Keeps the stop unit armed, and records at intervals what an exit of the holder would lose, so that
    /// an operator can be told after a crash. It records the names of the secrets or, for a database
    /// without a data directory, the kinds of data that have records.
    async fn watch(&mut self, state: &State) -> Result<(), DataError> {
        self.arm_stop_unit(self.holder.process).await;
        let Protector {
            site, state_file, ..
        } = self.protector;
        // If the lock is taken, a plan's action is running, and records what the holder has.
        if !self.holder.is_check_due() || state_file.try_lock().await?.is_none() {
            return Ok(());
        }
        self.holder.next_check = Some(Instant::now() + CHECK_INTERVAL);
        if site.location_of(state.last_launch()).is_none() {
            return Box::pin(self.holder.volatile.update(site, state_file, state)).await;
        }
        if let Some(written) = self.vault_written(state)
            && written != self.holder.names_as_of_unix_ms
        {
            let recorded = names::record_held(site).await;
            // After an interruption, leave `names_as_of_unix_ms` unchanged, so that the next check tries again.
            if !recorded.is_err_and(|why| why.is_interruption()) {
                self.holder.names_as_of_unix_ms = written;
            }
        }
        Ok(())
    }
}

impl HolderWatch {
    fn is_check_due(&self) -> bool {
        self.next_check.is_none_or(|at| at <= Instant::now())
    }
}

/// Stores whether the running version and its settings keep the secrets in the database's files.
async fn record_keeps_secrets(session: &mut Session<'_>) -> Result<(), DataError> {
    let aegis = session.site.adapter.as_aegis()?;
    let Some(launch) = session.state.last_launch() else {
        return Ok(());
    };
    let directory = session.state.location().map(|it| it.path);
    let keeps_secrets = aegis.keeps_secrets(launch, directory.as_deref()).await;
    let carry = session.state.records.carry_mut();
    carry.record_keeps_secrets(keeps_secrets);
    session.state.persist().await
}
