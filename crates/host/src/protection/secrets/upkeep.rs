//! The part of the `RunMonitor` that concerns the secrets. It gathers the facts for `next_carry_step`,
//! and adds to each step what only a real host needs: the stop unit, the secrets' names and the pacing.
//!
//! The *holder* is the process whose exit loses the secrets. The *stop unit* exports them when systemd
//! stops that process.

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
use super::volatile::VolatileWatch;
use super::{names, stop_export, vault_written_in};
use crate::protection::Protector;
use crate::protection::runs::running_holder;
use crate::protection::session::Session;
use crate::protection::state::State;

/// An Aegis without users logs a warning for each request, so this cannot be much shorter.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a renewal in a plan may hold the state's lock, which a rollback needs.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);
/// After a renewal in a plan, the next waits this many times its duration. A large vault that keeps
/// changing would otherwise be read without a pause while it serves clients.
const RENEWAL_PAUSE_FACTOR: u32 = 2;

pub(crate) struct SecretsUpkeep<'a> {
    protector: &'a Protector,
    /// See `CarryFacts::is_export_from_stop`.
    is_export_from_stop: bool,
    next_key_check: Instant,
    holder: HolderWatch,
}

/// What the host has seen of one process.
#[derive(Default)]
struct HolderWatch {
    process: Option<ProcessIdentity>,
    next_check: Option<Instant>,
    next_renewal: Option<Instant>,
    /// The time of the vault's files when its names were last recorded.
    named_unix_ms: Option<u64>,
    volatile: VolatileWatch,
}

impl<'a> SecretsUpkeep<'a> {
    pub(crate) fn new(protector: &'a Protector) -> Self {
        Self {
            protector,
            is_export_from_stop: false,
            next_key_check: Instant::now(),
            holder: HolderWatch::default(),
        }
    }

    /// Returns the facts for the next step, or `None` if the host does not follow the secrets now.
    pub(crate) async fn facts(&mut self, state: &State) -> Result<Option<CarryFacts>, DataError> {
        let site = &self.protector.site;
        if site.adapter.as_aegis().is_err() {
            return Ok(None);
        }
        let Some(carry) = state.records.carry_between_restarts() else {
            return Ok(None);
        };
        stop_export::discard_if_spared(&site.helper).await?;
        self.track(carry);
        self.gather_facts(state, carry).await.map(Some)
    }

    /// Checks at intervals that the host could still make and read an export.
    pub(crate) async fn check_access(&mut self) {
        let is_aegis = self.protector.site.adapter.as_aegis().is_ok();
        if is_aegis && self.next_key_check <= Instant::now() {
            self.next_key_check = Instant::now() + CHECK_INTERVAL;
            self.protector.secrets.check_key().await;
        }
    }

    /// Carries out the step that was chosen for `state`.
    pub(crate) async fn run(&mut self, step: CarryStep, state: &State) -> Result<(), DataError> {
        match step {
            CarryStep::Wait => Ok(()),
            CarryStep::Recover => self.catch_up(step).await,
            CarryStep::Import => match self.protector.secrets.can_import().await {
                true => self.catch_up(step).await,
                false => self.postpone_import(state.records.carry()).await,
            },
            CarryStep::RenewExport => {
                match self.protector.plan_activity() {
                    PlanActivity::DrainsNode => self.renew_export().await?,
                    _ => self.renew_while_serving().await,
                }
                self.watch(state).await
            }
            CarryStep::DropExport | CarryStep::RecordVault => {
                self.watch(state).await?;
                self.catch_up(step).await
            }
            CarryStep::Watch => self.watch(state).await,
        }
    }

    /// Brings this task's own state in line with the carry.
    fn track(&mut self, carry: &Carry) {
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
        // A crash before the first secret is recorded can go unreported.
        let seems_empty = carry.holder().is_some_and(|it| !it.has_stored_secrets());
        let may_renew = plan == PlanActivity::DrainsNode || !carry.export().is_empty();
        let reads_vault = seems_empty || may_renew || self.holder.is_check_due();
        let written = reads_vault.then(|| self.vault_written(state)).flatten();
        Ok(CarryFacts {
            plan,
            is_node_failing: self.protector.is_failing(),
            is_export_from_stop: self.is_export_from_stop,
            is_stop_pending: stop_export::is_stop_pending(helper).await?,
            is_holder_running: self.holder.process.is_some(),
            has_export_file: paths(helper).iter().any(|path| path.exists()),
            has_vault_changed: written.is_some_and(|it| carry.has_changed(it)),
        })
    }

    /// Returns `None` without a data directory, or if the daemon's sandbox hides it. Only a survey of
    /// all files would then show a change.
    fn vault_written(&self, state: &State) -> Option<Option<u64>> {
        let location = self.protector.site.location_of(state.last_launch())?;
        vault_written_in(&location.path).ok()
    }

    async fn arm_stop_unit(&self, process: Option<ProcessIdentity>) -> Arming {
        match self.protector.secrets.stop_unit.as_ref().zip(process) {
            Some((unit, process)) => unit.arm(process).await,
            None => Arming::Settled,
        }
    }

    /// Runs a step that may import or delete the export, unless a step of a plan is running.
    async fn catch_up(&mut self, step: CarryStep) -> Result<(), DataError> {
        let Some(mut session) = Session::try_begin(self.protector).await? else {
            return Ok(());
        };
        session.state.observe_process().await?;
        let arming = self.arm_stop_unit(session.state.running()).await;
        // A process can become the holder before it serves, while its import waits.
        let is_new = self.holder.process.is_none() || session.state.records.carry().is_import_due();
        if is_new && session.state.running().is_some() {
            record_keeps_secrets(&mut session).await?;
        }
        // The session may have adopted an export from a stop.
        let carry = session.state.records.carry();
        self.track(carry);
        let facts = self.gather_facts(&session.state, carry).await?;
        // The export stays until the next stop is certain to make another.
        let needs_export = facts.needs_export() || arming == Arming::Postponed;
        let due = FollowUp::Carry { step, needs_export };
        let result = Box::pin(procedure::follow_up(&mut session, due)).await;
        self.protector.secrets.record_import_result(&result);
        result
    }

    /// Runs `procedure::postpone_import`, unless it has nothing to do or a step of a plan is running.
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

    /// Renews the export without delaying a rollback for long, or loading the database continuously.
    async fn renew_while_serving(&mut self) {
        let began = Instant::now();
        if self.holder.next_renewal.is_some_and(|at| began < at)
            || !self.protector.site.adapter.health().await.healthy
        {
            return;
        }
        let renewed = timeout(RENEWAL_TIMEOUT, self.renew_export()).await;
        self.holder.next_renewal = Some(Instant::now() + began.elapsed() * RENEWAL_PAUSE_FACTOR);
        // An error would also postpone the reaction to a crash.
        match renewed {
            Ok(Ok(())) => {}
            Ok(Err(why)) => tracing::warn!(%why, "cannot renew the export of the secrets"),
            Err(_) => tracing::warn!("timed out renewing the export of the secrets"),
        }
    }

    /// Keeps the stop unit armed, and records at intervals what an exit of the holder would lose.
    async fn watch(&mut self, state: &State) -> Result<(), DataError> {
        self.arm_stop_unit(self.holder.process).await;
        let Protector {
            site, state_file, ..
        } = self.protector;
        // A step of a plan makes its own record.
        if !self.holder.is_check_due() || state_file.try_lock().await?.is_none() {
            return Ok(());
        }
        self.holder.next_check = Some(Instant::now() + CHECK_INTERVAL);
        if site.location_of(state.last_launch()).is_none() {
            return Box::pin(self.holder.volatile.update(site, state_file, state)).await;
        }
        if let Some(written) = self.vault_written(state)
            && written != self.holder.named_unix_ms
        {
            let recorded = names::record_held(site).await;
            if !recorded.is_err_and(|why| why.is_interruption()) {
                self.holder.named_unix_ms = written;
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
