//! Shuts clients out during a planned restart (`restart`), and keeps that fence from becoming the outage
//! (R18): tries it, lets the restart's own commands finish, steps aside, and reviews a fence that outlasts
//! the host's attempts.

mod restart;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_os::tcp::StateFlags;
use aegis_updates_host_os::{
    MutexExt as _, is_local_address, proc, run_blocking, since_boot_ms, tcp,
};
use aegis_updates_model::base::address::port_of;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_node::data::fence::{Review, Terms, review};
use aegis_updates_node::data::replication::Note;
use aegis_updates_node::host_machine::HealthProbe;
use tokio::time::{sleep, timeout};

pub(super) use self::restart::boot_time;
use super::listener_start::POLL_INTERVAL;
use super::peers::local_settings;
use super::site::Site;
use super::standby::Standby;
use super::state::State;
use super::state_file::StateFile;
use crate::helper::Job;
use crate::helper::listener::{Obstacle, try_source};

/// How long the listener may take to confirm new terms.
const TERMS_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns what would keep the daemon from the database at `host:port` behind a fence.
pub async fn find_obstacle(address: &str) -> Option<Obstacle> {
    let settings = local_settings(address, None).await.ok();
    let database = settings.filter(|it| it.refuses_clients)?.database;
    try_source(database).await?.err()
}

/// Directs the listener during a planned restart.
pub struct FenceControl {
    site: Arc<Site>,
    state_file: Arc<StateFile>,
    standby: Arc<Standby>,
    /// `None` until the driver has run.
    is_progressing: Mutex<Option<bool>>,
    /// The result of the last review, and since when it applies.
    cause: Mutex<Option<(FenceCause, u64)>>,
}

impl FenceControl {
    pub(super) fn new(site: Arc<Site>, state_file: Arc<StateFile>, standby: Arc<Standby>) -> Self {
        Self {
            site,
            state_file,
            standby,
            is_progressing: Mutex::default(),
            cause: Mutex::default(),
        }
    }

    /// Implements `DataHost::try_fence`.
    pub(super) async fn check_source(&self) -> Result<(), DataError> {
        // A host that cannot install the rules does not need the address.
        if self.site.adapter.can_refuse_clients()
            && let Some(obstacle) = find_obstacle(&self.site.address).await
            && self.site.helper.run::<()>(Job::ProbeListener).await.is_ok()
        {
            return Err(DataError::unavailable(obstacle.to_string()));
        }
        Ok(())
    }

    /// Whether a listener keeps clients from the database.
    pub(crate) fn shuts_clients_out(&self) -> bool {
        self.site.control().shuts_clients_out()
    }

    /// Whether this host expects to skip the waits for a load balancer.
    pub(crate) fn skips_balancer_waits(&self) -> bool {
        let readiness = &self.site.readiness;
        self.makes_clients_wait() && readiness.has_no_balancer() && !readiness.is_followed()
    }

    pub(super) fn makes_clients_wait(&self) -> bool {
        let state = self.state_file.published();
        let is_uncountable = state.is_some_and(|it| it.records.is_uncountable());
        self.site.clients_wait && self.site.adapter.can_refuse_clients() && !is_uncountable
    }

    /// Records the result of `Host::is_restart_progressing`.
    pub(crate) fn note_progress(&self, is_progressing: bool) {
        let earlier = self.is_progressing.locked().replace(is_progressing);
        if earlier != Some(is_progressing) {
            self.site.control().set_given_up(!is_progressing);
        }
    }

    pub(crate) fn has_given_up(&self) -> bool {
        *self.is_progressing.locked() == Some(false)
    }

    /// Returns why clients are still shut out, although the host has given up.
    pub(crate) fn cause(&self) -> Option<FenceCause> {
        let cause = self.cause.locked().map(|(cause, _)| cause);
        cause.filter(|_| self.has_given_up() && self.shuts_clients_out())
    }

    /// Lets clients in if the host has given up and the fence protects nothing. Called every second.
    pub(crate) async fn review(&self, probe: &HealthProbe) -> Result<(), DataError> {
        if !self.has_given_up() || !self.shuts_clients_out() {
            *self.cause.locked() = None;
            return Ok(());
        }
        let (now_ms, earlier) = (since_boot_ms(), *self.cause.locked());
        let earlier = earlier.map(|(cause, since_ms)| (cause, now_ms - since_ms));
        match review(
            &State::load(&self.site.helper).await?.records,
            &probe.database,
            probe.responds(),
            earlier,
        ) {
            Review::Keep(cause) if earlier.is_some_and(|it| it.0 == cause) => {}
            Review::Keep(cause) => {
                *self.cause.locked() = Some((cause, now_ms));
            }
            // A new attempt ends `has_given_up` before it takes this lock.
            Review::LetIn => {
                if let Some(_state) = self.state_file.try_lock().await?
                    && self.has_given_up()
                {
                    tracing::warn!("letting clients in, although the data is not checked");
                    // A release alone would leave the fence up while the database is unhealthy.
                    let changed = self.change_terms(Terms::Peers).await;
                    return self.site.control().release().and(changed);
                }
            }
        }
        Ok(())
    }

    /// Whether the last comparison failed only because the database refused to serve some data.
    pub(crate) async fn lacks_only_access(&self) -> bool {
        let state = State::load(&self.site.helper).await.ok();
        let restart = state.as_ref().and_then(|it| it.records.restart());
        restart.is_some_and(|it| !it.missing().is_empty() && it.lacks_only_access())
    }

    /// Lets the unit's `ExecStop=` reach a verified database. An unverified one must take no write,
    /// because its rollback would then need consent.
    pub(crate) async fn admit_stop_command(&self) {
        if self.shuts_clients_out()
            && let Some(group) = self.site.process.stop_command_group().await
            && State::load(&self.site.helper)
                .await
                .is_ok_and(|it| !it.records.has_started())
            && let Err(why) = self.change_terms(Terms::Except(group)).await
        {
            tracing::warn!(%why, "cannot let ExecStop= reach the database");
            self.end_admission().await;
        }
    }

    /// Waits for the fence that follows `admit_stop_command`. Until then, there is none.
    pub(crate) async fn end_admission(&self) {
        if matches!(self.site.control().terms(), Terms::Except(_))
            && let Err(why) = self.change_terms(Terms::Everyone).await
        {
            tracing::warn!(%why, "cannot raise the fence again after the stop");
        }
    }

    /// Fails the connections of a command that runs before the database does, as a closed port would.
    /// That command and the listener would otherwise wait for each other.
    pub(crate) async fn unblock_commands(&self) -> Result<(), DataError> {
        let control = self.site.control();
        if !control.is_running() {
            return Ok(());
        }
        let port = port_of(&self.site.address);
        let open = run_blocking(|| tcp::sockets(StateFlags::SYN_SENT | StateFlags::ESTABLISHED));
        let mut sockets = open
            .await
            .map_err(|why| DataError::failed(format!("cannot list the sockets: {why}")))?;
        sockets.retain(|it| Some(it.remote().port()) == port && is_local_address(it.remote().ip()));
        if sockets.is_empty() {
            return Ok(());
        }
        let blocks_stop = control.shuts_clients_out() && control.terms() == Terms::Everyone;
        let Some(command) = self.site.process.awaited_command(blocks_stop).await else {
            return Ok(());
        };
        // Another node on this machine may have the same port.
        let state = State::load(&self.site.helper).await?;
        let bind = local_settings(&self.site.address, state.last_launch())
            .await?
            .bind;
        sockets.retain(|it| bind.is_unspecified() || it.remote().ip() == bind);
        let mut inodes = Vec::from_iter(sockets.iter().map(tcp::Socket::inode));
        let inodes = run_blocking(move || {
            let tree = proc::process_trees(&[command])?;
            inodes.retain(|inode| {
                tree.iter()
                    .any(|pid| proc::holds_any_socket(*pid, &[*inode]))
            });
            std::io::Result::Ok(inodes)
        });
        match inodes
            .await
            .map_err(|why| DataError::failed(format!("cannot list the processes: {why}")))?
        {
            inodes if inodes.is_empty() => Ok(()),
            inodes => self.site.helper.run(Job::ResetSockets(inodes)).await,
        }
    }

    /// Removes the rules for a start of `binary` on its own files.
    pub(crate) async fn step_aside(&self, binary: Digest) -> Result<(), DataError> {
        let state = self.state_file.lock().await?;
        let is_ready = state.records.can_start_on_own_files(binary);
        let coverage = state.restart_coverage.as_ref();
        let Some(coverage) = coverage.filter(|_| is_ready && self.site.control().is_running())
        else {
            return Ok(());
        };
        tracing::warn!("starting the previous binary without the firewall rules");
        if !coverage.listener.peers.is_empty() {
            let mut record = self.standby.lock_record().await?;
            record.note([Note::SteppedAside]);
            // On a full disk, the loss is reported from memory.
            let _ = record.save().await;
        }
        self.change_terms(Terms::Nobody).await
    }

    /// Stores the peers' writes again after `step_aside`.
    pub(crate) async fn step_back(&self, has_started: bool) -> Result<(), DataError> {
        if self.site.control().terms() != Terms::Nobody {
            return Ok(());
        }
        self.change_terms(Terms::Peers).await?;
        let mut state = self.state_file.lock().await?;
        state.has_stepped_aside = has_started;
        state.persist().await
    }

    async fn change_terms(&self, terms: Terms) -> Result<(), DataError> {
        let control = self.site.control();
        control.set_terms(&terms)?;
        let confirmed = async {
            while control.terms_in_effect() != terms && control.is_running() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let confirmed = timeout(TERMS_TIMEOUT, confirmed).await;
        confirmed.map_err(|_| DataError::failed("the write listener has not changed its rules"))
    }
}
