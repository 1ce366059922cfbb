//! Hands a running database from the old supervisor to the current one, during the migration from
//! the old on-disk format (format 1).
//!
//! The supervisor is the process that starts the database and restarts it after a crash. Format 1
//! calls it the `resident`.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::{ProcessIdentity, json_file};
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};

/// How long to wait for a database that is already stopping. It is the old supervisor's default
/// stop timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
struct Response {
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    resident_pid: u32,
    /// True while the supervisor is stopping the database.
    stopping: bool,
}

/// `database.json` in format 1.
#[derive(Deserialize)]
struct ProcessRecord {
    /// The database's process, if one was running.
    #[serde(rename = "life")]
    process: Option<ProcessIdentity>,
    /// The Unix session IDs of the processes that the supervisor started.
    sessions: Vec<u32>,
    /// Identifies the boot during which the record was written.
    boot: String,
}

/// Stops the old supervisor and converts its state. The daemon starts a new supervisor later.
pub(crate) fn take_over(old_dir: &Path, new_dir: &Path) -> Result<(), Error> {
    kill_old_supervisor(old_dir).map_err(io_context("end the old supervisor in", old_dir))?;
    let log = old_dir.join("resident.log");
    if log.exists() {
        fs::rename(&log, new_dir.join("resident.log")).map_err(io_context("move", &log))?;
    }
    let path = new_dir.join("database.json");
    // An earlier, interrupted migration has already converted the state.
    if path.exists() {
        return Ok(());
    }
    let Some(record) = json_file::read::<ProcessRecord>(&old_dir.join("database.json"))? else {
        return Ok(());
    };
    let desired = json_file::read::<Value>(&old_dir.join("desired.json"))?;
    // A request to keep the database stopped counts only if it is from the same boot as the record.
    let is_stopped =
        desired.is_some_and(|file| file["boot"] == record.boot && file["desired"] == "down");
    let state = json!({
        "database": record.process,
        "started": record.process,
        "desired": if is_stopped { "down" } else { "up" },
        "sessions": record.sessions,
        "launches": [],
        "boot": record.boot,
    });
    json_file::write(&path, &state)
}

/// Kills the old supervisor, if it is running, and waits for it to exit.
///
/// Uses SIGKILL, because on SIGTERM the old supervisor stops the database. The database has its own
/// session and writes to a file, so it is not affected.
fn kill_old_supervisor(directory: &Path) -> io::Result<()> {
    let status = match call(directory, &json!({ "verb": "status" })) {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::ConnectionRefused
            ) =>
        {
            return Ok(());
        }
        status => status?,
    };
    let process = ProcessIdentity::from_pid(status.resident_pid);
    if status.stopping {
        // Wait for the stop to finish. Otherwise the new supervisor would send a second SIGTERM,
        // which can interrupt the database's save.
        let timeout_ms = STOP_TIMEOUT.as_millis();
        call(
            directory,
            &json!({ "verb": "stop", "timeout_ms": timeout_ms }),
        )?;
    }
    let Some(process) = process else {
        let pid = status.resident_pid;
        return Err(io::Error::other(format!(
            "its process {pid} is not visible from here; kill it with SIGKILL"
        )));
    };
    process.signal(Signal::KILL)?;
    // The kernel releases this lock when the process has exited.
    File::open(directory.join("resident.lock"))?.lock()
}

/// Sends one request to the old supervisor's socket and returns the status in its response.
fn call(directory: &Path, request: &Value) -> io::Result<Status> {
    let mut stream = UnixStream::connect(directory.join("resident.sock"))?;
    stream.set_read_timeout(Some(STOP_TIMEOUT + RESPONSE_TIMEOUT))?;
    stream.write_all(format!("{request}\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str::<Response>(&line)?.status)
}
