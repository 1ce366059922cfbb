//! Keeps the fence from blocking the commands that systemd runs around a restart.
//!
//! The fence makes clients wait during a planned restart. A command of the database's systemd unit, such as
//! `ExecStop=`, may also connect to the database. That would cause a deadlock: the command waits for the
//! restart to end, and the restart waits for the command.
//!
//! The daemon therefore either *admits* the command, which lets it through the fence, or resets the
//! command's connection. The fence's `Terms` state who is kept out: `Everyone`, or everyone `Except` the
//! processes in the admitted command's cgroup.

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
    /// A rollback may stop a new release whose data has not been verified. The fence stays closed for that
    /// stop. If the command wrote to that database, the rollback would discard the write, and would
    /// therefore need an operator's consent.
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

    /// Closes the opening that `admit_stop_command` made, if any. The data checks rely on a closed fence as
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
        // `control` is the daemon's handle on the listener. Without a listener, no connection waits.
        let control = self.site.control();
        if !control.is_running() {
            return Ok(());
        }
        let mut sockets = local_connections_to(port_of(&self.site.address)).await?;
        if sockets.is_empty() {
            return Ok(());
        }
        // If the fence keeps everyone out, it blocks `ExecStop=` too. `blocks_stop` makes `awaited_command`
        // look for a stop command as well as a start command.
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
