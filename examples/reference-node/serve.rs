//! The lifecycle of a reference node: bind the port, open the data, serve until a stop signal, then
//! compact the data and exit.
//!
//! This module also implements the injected faults that affect startup and shutdown, and counts the
//! node's starts.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use crate::auth::Auth;
use crate::fault::{Fault, FaultSwitch};
use crate::logging::log;
use crate::node::Node;
use crate::options::{Environment, Serve};
use crate::peers::{self, LocalNode, Peers};
use crate::routes;
use crate::sessions::Sessions;
use crate::store::{self, Store};
use crate::trailer::Release;

/// How long in-flight requests may run after a stop signal. Otherwise a client that never finishes
/// its request would block shutdown forever.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// How often time-based faults are checked.
const FAULT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the node until it is stopped. `release` holds the binary's version and built-in fault.
pub async fn run(release: Release, options: Serve, environment: Environment) -> Result<(), String> {
    let start_number = count_start(&options.data_dir)?;
    let fault = match &environment.fault {
        Some(text) => text.parse()?,
        None => Fault::from_release(&release, &options.node_id, start_number)?,
    };
    match fault {
        Fault::CrashAtStart => {
            log("injected fault: crashing at start");
            std::process::abort();
        }
        Fault::HangAtStart => {
            let _peer_port = std::net::TcpListener::bind("127.0.0.1:0");
            log("injected fault: hanging at start");
            std::future::pending::<()>().await;
        }
        _ => {}
    }
    let format = if fault == Fault::ChangesFormat {
        store::FORMAT_CHANGED
    } else {
        store::FORMAT
    };
    // Install the handlers before the node can appear healthy, so that an immediate stop still
    // saves.
    let signals = Signals::install()?;
    let listener = bind(&options.host, options.port)?;
    let address = listener
        .local_addr()
        .map_err(|source| format!("cannot read the bound address: {source}"))?;
    let store = Arc::new(Store::open(&options.data_dir, format)?);
    crate::models::apply_startup_fault(&options.data_dir, &fault)?;
    let sessions = Arc::new(Sessions::new(&options.data_dir));
    // Start contacting the peers.
    let local = LocalNode {
        id: options.node_id,
        name: options.node_name,
        address: format!("{}:{}", options.host, address.port()),
        version: release.version.clone(),
        started: Instant::now(),
    };
    log(&format!(
        "node {} of version {} listens on {address}, start {start_number}, fault {fault}",
        local.id, local.version
    ));
    let peers = Arc::new(Peers::new(local, options.peers));
    tokio::spawn(peers::run(Arc::clone(&peers), environment.timing));
    let node = Node {
        release: Arc::new(release),
        faults: Arc::new(FaultSwitch::new(fault)),
        peers,
        store: Arc::clone(&store),
        sessions,
        auth: Arc::new(Auth::new(environment.user)),
        data_dir: options.data_dir,
        start: start_number,
    };
    // Serve until a stop signal, then compact the data.
    let faults = Arc::clone(&node.faults);
    serve(node, listener, signals, &faults).await?;
    let Some(store) = Arc::into_inner(store) else {
        log(
            "skipping compaction because a request is still running; the log has every acknowledged write",
        );
        return Ok(());
    };
    tokio::task::spawn_blocking(move || store.close())
        .await
        .map_err(|source| format!("saving failed: {source}"))??;
    log("saved, bye");
    Ok(())
}

/// Binds without `SO_REUSEPORT`, so that no other socket can listen on the port.
fn bind(host: &str, port: u16) -> Result<TcpListener, String> {
    let listener = TcpListener::bind((host, port)).map_err(|source| {
        format!("cannot listen on {host}:{port}: {source}; is another database there?")
    })?;
    listener
        .set_nonblocking(true)
        .map_err(|source| format!("cannot set up the listener: {source}"))?;
    Ok(listener)
}

/// Serves until a stop signal, then waits for in-flight requests.
async fn serve(
    node: Node,
    listener: TcpListener,
    mut signals: Signals,
    faults: &Arc<FaultSwitch>,
) -> Result<(), String> {
    // The `keep-port` fault needs a second handle to pass to a child process.
    let spare_listener = listener
        .try_clone()
        .map_err(|source| format!("cannot duplicate the listener: {source}"))?;
    let listener = tokio::net::TcpListener::from_std(listener)
        .map_err(|source| format!("cannot register the listener: {source}"))?;
    let exit_fault_task = tokio::spawn(exit_when_due(Arc::clone(faults)));
    // Run the HTTP server until a stop signal arrives.
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut stop_requested = stopped.clone();
    let server = axum::serve(listener, routes::router(node)).with_graceful_shutdown(async move {
        // An error means that the sender was dropped, which also means stop.
        let _ = stop_requested.wait_for(|stop| *stop).await;
    });
    let mut server = tokio::spawn(server.into_future());
    tokio::select! {
        result = &mut server => {
            return Err(format!("the server stopped unexpectedly: {result:?}"));
        }
        () = signals.wait(faults) => {}
    }
    let fault = faults.read().0;
    // Unless the fault needs the cloned listener, drop it now. Otherwise it would keep the port
    // open during shutdown.
    let spare_listener = match fault {
        Fault::KeepPort { ms } => Some((spare_listener, ms)),
        _ => {
            drop(spare_listener);
            None
        }
    };
    // Shut down gracefully, then apply the faults that affect the exit.
    stop.send_replace(true);
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut server)
        .await
        .is_err()
    {
        log("aborting in-flight requests that did not finish in time");
        server.abort();
    }
    exit_fault_task.abort();
    if let Fault::SlowStop { ms } = fault {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
    match spare_listener {
        Some((listener, ms)) => hold_port(listener, ms),
        None => Ok(()),
    }
}

/// The signals that stop a node.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs handlers for SIGTERM and SIGINT, which replace the default of terminating.
    fn install() -> Result<Self, String> {
        let catch =
            |kind| signal(kind).map_err(|source| format!("cannot listen for signals: {source}"));
        Ok(Self {
            terminate: catch(SignalKind::terminate())?,
            interrupt: catch(SignalKind::interrupt())?,
        })
    }

    /// Waits for a stop signal. Signals are ignored while the `ignore-term` fault is active.
    async fn wait(&mut self, faults: &FaultSwitch) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => {}
                _ = self.interrupt.recv() => {}
            }
            if faults.read().0 != Fault::IgnoreTerm {
                return log("stopping on a signal");
            }
            log("injected fault: ignoring a stop signal");
        }
    }
}

/// Exits the process without saving when an `exit-after` fault is due. Never returns.
async fn exit_when_due(faults: Arc<FaultSwitch>) {
    loop {
        let (fault, age) = faults.read();
        if matches!(fault, Fault::ExitAfter { ms } if age >= Duration::from_millis(ms)) {
            log("injected fault: exiting without saving");
            std::process::exit(1);
        }
        tokio::time::sleep(FAULT_POLL_INTERVAL).await;
    }
}

/// Starts a child in its own process group, which holds the listening socket as its standard input
/// for `ms`.
fn hold_port(listener: TcpListener, ms: u64) -> Result<(), String> {
    Command::new("/proc/self/exe")
        .args(["hold-port", &ms.to_string()])
        .stdin(Stdio::from(OwnedFd::from(listener)))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .map(drop)
        .map_err(|source| format!("cannot start the child that keeps the port: {source}"))
}

/// Increments the start counter in the data directory and returns it. The counter is durable,
/// because a fault can depend on it.
fn count_start(directory: &Path) -> Result<u64, String> {
    let path = directory.join("starts");
    let io_error =
        |source: std::io::Error| format!("cannot count this start in {}: {source}", path.display());
    fs::create_dir_all(directory).map_err(io_error)?;
    let previous_starts: u64 = match fs::read_to_string(&path) {
        Ok(text) => text
            .trim()
            .parse()
            .map_err(|_| format!("{} does not hold a number", path.display()))?,
        Err(source) if source.kind() == std::io::ErrorKind::NotFound => 0,
        Err(source) => return Err(io_error(source)),
    };
    let start = previous_starts + 1;
    let temp_path = directory.join("starts.new");
    let mut file = File::create(&temp_path).map_err(io_error)?;
    writeln!(file, "{start}")
        .and_then(|()| file.sync_all())
        .map_err(io_error)?;
    fs::rename(&temp_path, &path).map_err(io_error)?;
    Ok(start)
}
