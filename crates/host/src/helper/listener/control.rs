//! The files through which the daemon coordinates with the listener. The listener is a separate
//! process that shuts clients out during a restart, stores the peers' replicated writes, and
//! replays them later. Either process can restart at any time, and both use `Control`.
//!
//! Before a restart, the daemon begins a *hold*: the listener then stores the peers' writes in a *queue* on
//! disk, and may not replay them. The daemon *releases* the hold when the replay may start.
//!
//! During a hold, the listener's firewall *rules* keep connections from the database. The hold's `Terms`
//! say whose: those of `Everyone` (the default), of everyone `Except` the stop command of the database's
//! systemd unit, of the `Peers` only, or of `Nobody`.
//!
//! Once no client can write, the listener records a *fence*, an ID for this period without writes. If the
//! daemon finds the same fence before and after a restart, nothing has written in between.
//!
//! | File | Written by | Meaning |
//! |---|---|---|
//! | `lock` | listener | Locked while a listener runs |
//! | `listener` | listener | Identifies the process, once its rules are in place |
//! | `fence` | listener | Identifies the period in which nothing has written to the database |
//! | `report.json`, `error` | listener | What became of the stored writes, and the listener's fatal error |
//! | Each `Flag` | listener | One fact about its state, which holds if the file exists |
//! | `lease` | daemon | Touched every second. If it expires, the listener replays and exits |
//! | `release` | daemon | The replay may start. Without it, the listener is held |
//! | `standby` | daemon | The listener stays after the replay, in case the database crashes. Without it, it exits |
//! | `terms` | daemon | The hold's `Terms`, unless they are the default |
//! | `terms-in-effect` | listener | The terms that its rules follow |
//! | `given-up` | daemon | The restart makes no progress, so clients are refused |
//!
//! A running listener outlives an upgrade of its daemon, so these files must keep their names and
//! meanings. Files that describe a running process are not synced, because a power loss ends that process
//! too.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aegis_updates_host_database::is_missing;
use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::{ProcessIdentity, files, json_file, since_boot_ms, unix_ms};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::Fence;
use aegis_updates_node::data::fence::{Order, Terms};
use aegis_updates_node::data::replication::Report;

/// The directory that holds these files and the stored writes.
#[derive(Debug, Clone)]
pub(crate) struct Control {
    directory: PathBuf,
}

/// The name of an empty file with which the listener shows its state.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flag(&'static str);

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

/// The name prefix of an *abandoned* queue, which is never replayed and is kept for an operator. A Unix
/// time follows the prefix.
const ABANDONED_PREFIX: &str = "undelivered-";

/// Returns the path of `Flag::MARKER`. The daemon's database client checks that file to choose its source
/// address. `directory` is where the daemon keeps the state of its data checks.
pub fn fence_marker(directory: &Path) -> PathBuf {
    Control::new(directory).directory.join(Flag::MARKER.0)
}

impl Control {
    pub(crate) fn new(parent: &Path) -> Self {
        Self {
            directory: parent.join("writes"),
        }
    }

    pub(crate) fn queue_directory(&self) -> PathBuf {
        self.directory.join("queue")
    }

    /// Returns the directory of the statements that a replay skipped: the database rejected them, or it
    /// is unknown whether it applied them (*in doubt*). They are kept for an operator.
    pub(crate) fn skipped_directory(&self) -> PathBuf {
        self.directory.join("skipped")
    }

    /// Returns the path to which the queue's directory is renamed in order to abandon it.
    pub(super) fn abandoned_directory(&self) -> PathBuf {
        let name = format!("{ABANDONED_PREFIX}{}", unix_ms());
        self.directory.join(name)
    }

    /// Lists the skipped statements and the abandoned queues, sorted. Blocking.
    pub(crate) fn undelivered(&self) -> Result<Vec<PathBuf>, Error> {
        let list = |directory: &Path, is_listed: fn(&str) -> bool| {
            let mut paths = match files::entries(directory) {
                Err(error) if error.is_not_found() => Vec::new(),
                entries => entries?,
            };
            paths.retain(|it| is_listed(&it.file_name().unwrap_or_default().to_string_lossy()));
            Ok::<_, Error>(paths)
        };
        let mut paths = list(&self.skipped_directory(), |name| {
            let stem = name.strip_suffix(".json").unwrap_or_default();
            stem.ends_with("-rejected") || stem.ends_with("-in-doubt")
        })?;
        paths.extend(list(&self.directory, |name| {
            let time = name.strip_prefix(ABANDONED_PREFIX);
            time.is_some_and(|it| it.parse::<u64>().is_ok())
        })?);
        paths.sort();
        Ok(paths)
    }

    /// Begins a hold, in which the listener stores writes and does not replay them. Renews the lease,
    /// sets the terms that keep everyone from the database, and removes the `release` file.
    pub(crate) fn hold(&self) -> Result<(), DataError> {
        self.renew_lease()?;
        self.set_terms(&Terms::Everyone)?;
        files::remove_durably(&self.directory.join("release")).map_err(failed)
    }

    /// Asks the listener to change who is kept from the database.
    pub(crate) fn set_terms(&self, terms: &Terms) -> Result<(), DataError> {
        self.write_terms("terms", terms).map_err(failed)
    }

    pub(crate) fn terms(&self) -> Terms {
        self.read_terms("terms")
    }

    /// Tells the daemon that the rules now follow `terms`.
    pub(super) fn confirm_terms(&self, terms: &Terms) -> Result<(), Error> {
        self.write_terms("terms-in-effect", terms)
    }

    pub(crate) fn terms_in_effect(&self) -> Terms {
        self.read_terms("terms-in-effect")
    }

    /// Reads the terms that `write_terms` has stored in the symbolic link `name`. A missing link means the
    /// default, `Everyone`. An unreadable link counts as `Nobody`, so that the listener does not keep
    /// clients out by mistake, and the daemon does not wrongly assume that they were kept out.
    fn read_terms(&self, name: &str) -> Terms {
        match fs::read_link(self.directory.join(name)) {
            Ok(text) => serde_json::from_str(&text.to_string_lossy()).unwrap_or(Terms::Nobody),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Terms::default(),
            Err(_) => Terms::Nobody,
        }
    }

    /// Stores the terms as the target of a symbolic link. A short link needs no free block, so this
    /// works on a full disk.
    fn write_terms(&self, name: &str, terms: &Terms) -> Result<(), Error> {
        if *terms == Terms::default() {
            return self.remove(name);
        }
        let path = self.directory.join(name);
        let temporary = path.with_extension("new");
        let _ = fs::remove_file(&temporary);
        std::os::unix::fs::symlink(serde_json::json!(terms).to_string(), &temporary)
            .and_then(|()| fs::rename(&temporary, &path))
            .map_err(io_context("write", &path))
    }

    /// Sets whether the restart has stopped making progress, in which case the listener refuses waiting
    /// clients. An error is ignored, because the listener refuses them anyway once the longest allowed
    /// wait is over.
    pub(crate) fn set_given_up(&self, has_given_up: bool) {
        let _ = self.set_file("given-up", has_given_up && self.directory.exists());
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.directory.join("given-up").exists()
    }

    /// Returns whether the listener has refused waiting clients since the last call, and clears
    /// `Flag::REFUSED`.
    pub(crate) fn take_refusal(&self) -> bool {
        self.has(Flag::REFUSED) && self.set(Flag::REFUSED, false).is_ok()
    }

    /// Whether a hold keeps clients from connecting, with or without a fence.
    pub(crate) fn shuts_clients_out(&self) -> bool {
        (self.has(Flag::MARKER) || self.has(Flag::MARKER_V6))
            && !self.is_released()
            && self.is_intercepting_writes()
            && matches!(self.terms_in_effect(), Terms::Everyone | Terms::Except(_))
    }

    /// Allows the listener to start the replay.
    pub(crate) fn release(&self) -> Result<(), DataError> {
        self.touch("release").map_err(failed)
    }

    /// Sets whether the listener stays after the replay, and renews its lease.
    pub(crate) fn set_wanted(&self, is_wanted: bool) -> Result<(), DataError> {
        self.renew_lease()?;
        self.set_file("standby", is_wanted).map_err(failed)
    }

    fn renew_lease(&self) -> Result<(), DataError> {
        self.touch("lease").map_err(failed)
    }

    /// Returns the time of the lease's last renewal, which the listener watches for changes.
    pub(super) fn last_renewal(&self) -> Option<SystemTime> {
        let lease = fs::metadata(self.directory.join("lease")).ok()?;
        lease.modified().ok()
    }

    pub(crate) fn last_renewal_unix_ms(&self) -> Option<u64> {
        let since_epoch = self.last_renewal()?.duration_since(SystemTime::UNIX_EPOCH);
        since_epoch.ok()?.as_millis().try_into().ok()
    }

    /// Whether the daemon has allowed the replay.
    pub(crate) fn is_released(&self) -> bool {
        self.directory.join("release").exists()
    }

    /// Returns what the daemon's files ask of the listener.
    pub(super) fn order(&self) -> Order {
        match self.is_released() {
            false => Order::Restart(self.terms()),
            true if self.directory.join("standby").exists() => Order::Stay,
            true => Order::Leave,
        }
    }

    pub(super) fn set(&self, flag: Flag, is_set: bool) -> Result<(), Error> {
        self.set_file(flag.0, is_set)
    }

    /// Sets `MARKER` or `MARKER_V6`, by the address family of `database`. `None` clears both, and means
    /// that no client is shut out.
    pub(super) fn set_marker(&self, database: Option<SocketAddr>) -> Result<(), Error> {
        self.set(Flag::MARKER, database.is_some_and(|it| it.is_ipv4()))?;
        self.set(Flag::MARKER_V6, database.is_some_and(|it| it.is_ipv6()))
    }

    fn has(&self, flag: Flag) -> bool {
        self.directory.join(flag.0).exists()
    }

    /// Whether a flag is known not to be set. If the flag's file cannot be checked, both this and `has`
    /// return false.
    fn is_clear(&self, flag: Flag) -> bool {
        is_missing(&self.directory.join(flag.0))
    }

    /// Records that this listener's rules are in place, with the current time as the listener's ID. The ID
    /// is stored as the target of a symbolic link, which is created atomically and needs no free disk
    /// block.
    pub(super) fn announce(&self) -> Result<(), Error> {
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
        text.extend((admitted > 0).then(|| format!("{}{admitted}", Fence::ADMITTED)));
        // If the write fails, the daemon is told that there is no fence. A partial file does not parse.
        let written = fs::write(&path, text);
        written.or_else(|_| self.set(Flag::UNFENCED, true))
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

    fn is_queue_empty(&self) -> bool {
        let queue = self.queue_directory();
        is_missing(&queue) || files::entries(&queue).is_ok_and(|it| it.is_empty())
    }

    /// Returns the number of stored statements that have not been replayed, for a message.
    pub(crate) fn pending_count(&self) -> usize {
        fs::read_dir(self.queue_directory()).map_or(0, Iterator::count)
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

    /// Reads what has become of the stored writes. Adds two facts that are kept outside `report.json`: the
    /// dropped writes that `note_refusal` has counted, and `Flag::PAUSED`.
    pub(crate) fn report(&self) -> Result<Report, DataError> {
        let report = json_file::read(&self.directory.join("report.json"));
        let mut report: Report = report.map_err(failed)?.unwrap_or_default();
        let refusals = fs::metadata(self.directory.join("lock")).map_or(0, |lock| lock.len());
        report.dropped = report.dropped.max(refusals);
        report.paused = self.has(Flag::PAUSED);
        Ok(report)
    }

    /// Counts a peer's write that the listener had to drop. Used if neither the write nor `report.json` can
    /// be saved. The count is stored as the length of the sparse file `lock`, which can grow on a full
    /// disk.
    pub(super) fn note_refusal(&self) {
        let lock = File::options()
            .write(true)
            .open(self.directory.join("lock"));
        let _ = lock.and_then(|lock| lock.set_len(lock.metadata()?.len() + 1));
    }

    pub(crate) fn save_report(&self, report: &Report) -> Result<(), Error> {
        json_file::write(&self.directory.join("report.json"), report)
    }

    pub(crate) fn clear_report(&self) -> Result<(), DataError> {
        // Emptying the file resets the count of `note_refusal`.
        self.touch("lock").map_err(failed)?;
        self.set(Flag::PAUSED, false).map_err(failed)?;
        self.remove("report.json").map_err(failed)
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

    fn set_file(&self, name: &str, exists: bool) -> Result<(), Error> {
        match exists {
            true if self.directory.join(name).exists() => Ok(()),
            true => self.touch(name),
            false => self.remove(name),
        }
    }

    /// Creates or empties a file.
    fn touch(&self, name: &str) -> Result<(), Error> {
        let path = self.directory.join(name);
        let touched = fs::create_dir_all(&self.directory).and_then(|()| File::create(&path));
        touched.map(drop).map_err(io_context("write", &path))
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.directory.join(name);
        match fs::remove_file(&path).map_err(io_context("remove", &path)) {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}

/// Converts an error for the daemon. Unlike `DataError::from`, it does not single out a full disk.
fn failed(error: Error) -> DataError {
    DataError::failed(files::describe(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_file_is_not_a_finished_replay() {
        for name in ["queue", "active", "lock"] {
            let directory = tempfile::tempdir().unwrap();
            let control = Control::new(directory.path());
            control.release().unwrap();
            assert!(control.is_finished());
            // Not even root can read a link to itself.
            std::os::unix::fs::symlink(name, control.directory.join(name)).unwrap();
            assert!(!control.is_finished(), "{name}");
        }
    }
}
