//! The files from which the daemon learns whether a listener runs, and who can reach the database.
//!
//! | File | Meaning |
//! |---|---|
//! | `lock` | Locked while a listener runs |
//! | `listener` | Identifies the process, once its rules are in place |
//! | `fence` | Identifies the fence. If it is the same before and after a restart, no client has written |
//! | `error` | The listener's fatal error |
//! | Each `Flag` | One fact about the listener's state, which holds if the file exists |

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_database::is_missing;
use aegis_updates_host_os::files::{self, Error, io_context};
use aegis_updates_host_os::{ProcessIdentity, since_boot_ms};
use aegis_updates_model::data::fence::Fence;
use aegis_updates_node::data::fence::Terms;

use super::Control;

/// The name of an empty file with which the listener shows its state.
#[derive(Debug, Clone, Copy)]
pub(in crate::helper::listener) struct Flag(&'static str);

impl Flag {
    /// The listener intercepts and stores every replicated write. A listener clears this flag before it
    /// exits, so a set flag without a running listener means that the listener was killed.
    pub(crate) const ACTIVE: Self = Self("active");
    /// Peers and clients reach the database.
    pub(crate) const OPEN: Self = Self("open");
    /// The rules may shut out the IPv4 clients of the database. The daemon must then connect from
    /// `FENCE_SOURCE`, a special loopback address that the rules let through.
    pub(crate) const MARKER: Self = Self("marker");
    /// Like `MARKER`, for a database on IPv6. The daemon's address is then `FENCE_SOURCE_V6`.
    pub(crate) const MARKER_V6: Self = Self("marker.v6");
    /// To raise the fence, the listener has reset the clients' connections. The database may still be
    /// executing a request from one of them.
    pub(crate) const CUT: Self = Self("cut");
    /// This hold gets no fence, so the daemon must not wait for one. For example, the listener could not
    /// end a client's connection, or the terms let clients in.
    pub(crate) const UNFENCED: Self = Self("unfenced");
    /// Clients that were waiting have been refused.
    pub(crate) const REFUSED: Self = Self("refused");
    /// The listener was suspended or stalled for longer than a peer waits for a response, so it may have
    /// missed writes. `Control::report` includes this flag.
    pub(crate) const PAUSED: Self = Self("paused");
}

/// Returns the path of `Flag::MARKER`. The daemon's database client checks that file to choose its source
/// address. `directory` is where the daemon keeps the state of its data checks.
pub fn fence_marker(directory: &Path) -> PathBuf {
    Control::new(directory).directory.join(Flag::MARKER.0)
}

impl Control {
    pub(in crate::helper::listener) fn set(&self, flag: Flag, is_set: bool) -> Result<(), Error> {
        self.set_file(flag.0, is_set)
    }

    /// Sets `MARKER` or `MARKER_V6`, by the address family of `database`. `None` clears both, and means
    /// that no client is shut out.
    pub(in crate::helper::listener) fn set_marker(
        &self,
        database: Option<SocketAddr>,
    ) -> Result<(), Error> {
        self.set(Flag::MARKER, database.is_some_and(|it| it.is_ipv4()))?;
        self.set(Flag::MARKER_V6, database.is_some_and(|it| it.is_ipv6()))
    }

    pub(super) fn has(&self, flag: Flag) -> bool {
        self.exists(flag.0)
    }

    /// Whether a flag is known not to be set. If the flag's file cannot be checked, both this and `has`
    /// return false.
    fn is_clear(&self, flag: Flag) -> bool {
        is_missing(&self.directory.join(flag.0))
    }

    /// Records that this listener's rules are in place, with the current time as the listener's ID. The ID
    /// is stored as the target of a symbolic link, which is created atomically and needs no free disk
    /// block.
    pub(in crate::helper::listener) fn announce(&self) -> Result<(), Error> {
        let path = self.directory.join("listener");
        let linked = std::os::unix::fs::symlink(since_boot_ms().to_string(), &path);
        linked.map_err(io_context("create", &path))
    }

    /// Returns the ID of the running listener, once its rules are in place. From then on, the listener
    /// stores any write that a peer sends while the database is down.
    pub(crate) fn listener_id(&self) -> Option<u64> {
        if !self.is_running() {
            return None;
        }
        match fs::read_link(self.directory.join("listener")) {
            Ok(id) => id.to_str()?.parse().ok(),
            // An active listener has its rules in place even if its ID cannot be read. Use 0 as its ID.
            Err(_) => self.has(Flag::ACTIVE).then_some(0),
        }
    }

    /// Records a fence. Its ID consists of the listener's process and `number`, which counts the fences
    /// that this process has raised.
    ///
    /// `Terms::Except` lets the stop command of the database's systemd unit through the rules. `admitted`
    /// counts the packets that this command has sent. The command may have written to the database, so a
    /// nonzero count is appended to the ID, and the daemon no longer finds the same fence.
    pub(crate) fn raise_fence(&self, number: u64, admitted: u64) -> Result<(), Error> {
        let listener = ProcessIdentity::from_pid(std::process::id());
        let path = self.directory.join("fence");
        let mut text = serde_json::json!([listener, number]).to_string();
        if admitted > 0 {
            text += &format!("{}{admitted}", Fence::ADMITTED);
        }
        // If the write fails, the daemon is told that there is no fence. A partial file does not parse.
        let written = fs::write(&path, text);
        written.or_else(|_| self.set(Flag::UNFENCED, true))
    }

    /// Removes the `fence` file but keeps its flags, until `raise_fence` writes the file again.
    pub(in crate::helper::listener) fn suspend_fence(&self) -> Result<(), Error> {
        self.remove("fence")
    }

    /// Ends the fence. It must be called before anything can write to the database.
    pub(crate) fn lower_fence(&self) -> Result<(), Error> {
        self.remove("fence")?;
        self.set(Flag::CUT, false)?;
        self.set(Flag::UNFENCED, false)
    }

    /// Returns the fence, if the listener that raised it is still running.
    pub(crate) fn fence(&self) -> Option<Fence> {
        let fence = Fence(fs::read_to_string(self.directory.join("fence")).ok()?);
        // `Fence::hold` returns the ID without the packet count that `raise_fence` may have appended.
        let (listener, _number): (ProcessIdentity, u64) =
            serde_json::from_str(fence.hold()).ok()?;
        (listener.is_running() && self.is_running()).then_some(fence)
    }

    /// Whether the database may still be executing a request whose connection the listener reset.
    pub(crate) fn has_running_request(&self) -> bool {
        !self.is_clear(Flag::CUT)
    }

    /// Whether a listener is known to hold the lock.
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.probe_lock(), Err(TryLockError::WouldBlock))
    }

    /// Whether the lock is known to be free. If it cannot be tested, the listener is neither
    /// running nor stopped.
    pub(crate) fn is_stopped(&self) -> bool {
        self.probe_lock().is_ok()
    }

    fn probe_lock(&self) -> Result<(), TryLockError> {
        match File::open(self.directory.join("lock")) {
            Ok(lock) => lock.try_lock_shared(),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(TryLockError::Error(error)),
        }
    }

    /// Whether a listener is running and receives the peers' writes.
    pub(crate) fn is_intercepting_writes(&self) -> bool {
        self.has(Flag::ACTIVE) && self.is_running()
    }

    /// Whether the hold is fully in effect: the listener intercepts the peers' writes and, if this host
    /// `refuses_clients`, has raised the fence or reported that it cannot.
    pub(crate) fn is_holding(&self, refuses_clients: bool) -> bool {
        self.terms_in_effect() == Terms::Everyone
            && self.is_intercepting_writes()
            && (!refuses_clients || self.fence().is_some() || self.has(Flag::UNFENCED))
    }

    /// Whether the listener has replayed every write, and clients can connect again.
    pub(crate) fn is_finished(&self) -> bool {
        let is_open = self.is_stopped() || self.has(Flag::OPEN);
        is_open && self.is_clear(Flag::ACTIVE) && self.is_queue_empty()
    }

    /// Takes the listener's lock, and clears the `active` and `listener` files that a killed listener may
    /// have left. Returns `None` if another listener holds the lock. Retries, because `probe_lock` also
    /// takes the lock briefly.
    pub(crate) async fn lock(&self) -> Result<Option<File>, Error> {
        self.set_file("lock", true)?;
        let path = self.directory.join("lock");
        let lock = File::open(&path).map_err(io_context("open", &path))?;
        for _ in 0..10 {
            if lock.try_lock().is_ok() {
                self.set(Flag::ACTIVE, false)?;
                self.remove("listener")?;
                return Ok(Some(lock));
            }
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        Ok(None)
    }

    /// Leaves the listener's fatal error for the daemon's `take_error`.
    pub(crate) fn record_error(&self, error: &str) {
        // If this fails too, the daemon reports a timeout.
        let _ = files::write_durably(&self.directory.join("error"), error.as_bytes(), 0o600);
    }

    pub(crate) fn take_error(&self) -> Option<String> {
        let error = fs::read_to_string(self.directory.join("error")).ok()?;
        self.remove("error").ok().map(|()| error)
    }

    /// Returns whether the listener has refused waiting clients since the last call, and clears
    /// `Flag::REFUSED`.
    pub(crate) fn take_refusal(&self) -> bool {
        self.has(Flag::REFUSED) && self.set(Flag::REFUSED, false).is_ok()
    }

    /// Whether a hold keeps clients from connecting, with or without a fence.
    pub(crate) fn shuts_clients_out(&self) -> bool {
        let may_shut_out = self.has(Flag::MARKER) || self.has(Flag::MARKER_V6);
        may_shut_out
            && !self.is_released()
            && self.is_intercepting_writes()
            && matches!(self.terms_in_effect(), Terms::Everyone | Terms::Except(_))
    }
}
