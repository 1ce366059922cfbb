//! Keeps the fence from blocking the commands that systemd runs around a restart.
//!
//! The *fence* is the set of firewall rules with which the *listener* process makes clients wait
//! during a planned restart. A unit's own command, such as `ExecStop=`, may also connect to the
//! database. If the command waited like a client, it would block the restart that it is waiting for. The
//! daemon therefore either *admits* the command, which lets it through the fence, or resets its
//! connection. The fence's `Terms` state who is kept out: `Everyone`, or everyone `Except` one cgroup.

use std::io;

use aegis_updates_host_os::tcp::StateFlags;
use aegis_updates_host_os::{is_local_address, proc, run_blocking, tcp};
use aegis_updates_model::base::address::port_of;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::fence::Terms;

use super::FenceControl;
use crate::helper::Job;
use crate::protection::peers::local_settings;
use crate::protection::state::State;

impl FenceControl {
    /// Opens the fence for the unit's `ExecStop=` command, which may ask the database to save or to
    /// shut down. Runs just before the stop, and `end_admission` runs after it.
    ///
    /// The fence stays closed if this restart has already started a binary that is not verified yet. If
    /// the command wrote to that database, a rollback would lose the write, and would then need an
    /// operator's consent.
    pub(crate) async fn admit_stop_command(&self) {
        if !self.shuts_clients_out() {
            return;
        }
        let Some(cgroup) = self.site.process.stop_command_group().await else {
            return;
        };
        let is_verified = State::load(&self.site.helper)
            .await
            .is_ok_and(|state| !state.records.has_started());
        if is_verified && let Err(why) = self.change_terms(Terms::Except(cgroup)).await {
            tracing::warn!(%why, "cannot let ExecStop= reach the database");
            self.end_admission().await;
        }
    }

    /// Closes the opening that `admit_stop_command` made, if any. While it is open, the host has no
    /// proof that nothing writes to the database.
    pub(crate) async fn end_admission(&self) {
        if matches!(self.site.control().terms(), Terms::Except(_))
            && let Err(why) = self.change_terms(Terms::Everyone).await
        {
            tracing::warn!(%why, "cannot raise the fence again after the stop");
        }
    }

    /// Finds the command that the process manager is waiting for, such as an `ExecStartPre=`, and resets
    /// its connections to the database's port. A background task calls this periodically.
    ///
    /// Normally, the port of a stopped database refuses a connection at once. While the listener runs,
    /// the connection waits instead. The command then waits for the database, and systemd does not start
    /// the database until the command has ended.
    pub(crate) async fn unblock_commands(&self) -> Result<(), DataError> {
        let control = self.site.control();
        if !control.is_running() {
            return Ok(());
        }
        let mut sockets = local_connections_to(port_of(&self.site.address)).await?;
        if sockets.is_empty() {
            return Ok(());
        }
        // A stop command is stuck too, unless `admit_stop_command` has opened the fence for it.
        let blocks_stop = control.shuts_clients_out() && control.terms() == Terms::Everyone;
        let Some(command_pid) = self.site.process.awaited_command(blocks_stop).await else {
            return Ok(());
        };
        // Another node on this machine may use the same port on another address, so keep only the
        // connections to this database's address.
        let state = State::load(&self.site.helper).await?;
        let bind = local_settings(&self.site.address, state.last_launch())
            .await?
            .bind;
        sockets.retain(|it| bind.is_unspecified() || it.remote().ip() == bind);

        let inodes = Vec::from_iter(sockets.iter().map(tcp::Socket::inode));
        let stuck = run_blocking(move || sockets_of_command(command_pid, inodes))
            .await
            .map_err(|why| DataError::failed(format!("cannot list the processes: {why}")))?;
        if stuck.is_empty() {
            return Ok(());
        }
        self.site.helper.run(Job::ResetSockets(stuck)).await
    }
}

/// Returns the sockets that are connected, or are connecting, to this port of this machine.
async fn local_connections_to(port: Option<u16>) -> Result<Vec<tcp::Socket>, DataError> {
    let mut sockets = run_blocking(|| tcp::sockets(StateFlags::SYN_SENT | StateFlags::ESTABLISHED))
        .await
        .map_err(|why| DataError::failed(format!("cannot list the sockets: {why}")))?;
    sockets.retain(|it| Some(it.remote().port()) == port && is_local_address(it.remote().ip()));
    Ok(sockets)
}

/// Returns those of the socket `inodes` that the command or one of its descendants holds. Blocking.
fn sockets_of_command(command_pid: u32, mut inodes: Vec<u64>) -> io::Result<Vec<u64>> {
    let pids = proc::process_trees(&[command_pid])?;
    inodes.retain(|&inode| {
        pids.iter()
            .any(|&pid| proc::holds_any_socket(pid, &[inode]))
    });
    Ok(inodes)
}
