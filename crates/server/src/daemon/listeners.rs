//! Binds and runs the daemon's listeners: the API on TCP and on a local Unix socket (the control
//! socket), the HTTP health probes, and the HAProxy-style agent check for load balancers. Also
//! reloads the API's TLS certificate.
//!
//! The request handlers are in `http` and `aegis_updates_host::availability::readiness`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use aegis_updates_host::{ReadinessSwitch, serve_agent_check};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{files, run_blocking};
use aegis_updates_raft::open_files;
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::error::Error;
use super::host;
use crate::config::Config;
use crate::control::member_service::MemberService;
use crate::control::service::Service;
use crate::http::middleware::allowed_hosts::AllowedHosts;
use crate::http::middleware::freshness;
use crate::http::state::ApiState;
use crate::http::transport::certificate::Certificate;
use crate::http::transport::listen;
use crate::http::{probes, router};

/// Only the socket's owner and group can connect.
const CONTROL_SOCKET_MODE: u32 = 0o660;

/// How long to wait for a listen address to be assigned. After that the daemon exits, and its
/// service manager restarts it.
const BIND_TIMEOUT: Duration = Duration::from_secs(30);
const BIND_RETRY_DELAY: Duration = Duration::from_millis(200);

/// How often the API certificate is reloaded. This is ample, because certificates are renewed weeks
/// before they expire.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The bound sockets. They are bound before anything else starts, so that a port in use fails
/// immediately.
pub(crate) struct Listeners {
    api: TcpListener,
    tls: Option<Arc<Certificate>>,
    host_allowlist: AllowedHosts,
    probes: TcpListener,
    agent_check: TcpListener,
    control: UnixListener,
}

impl Listeners {
    pub(crate) async fn bind(config: &Config) -> Result<Self, Error> {
        open_files::raise_limit();
        let listen = &config.listen;
        let tls = match &config.tls {
            None => None,
            Some(tls) => Some(Certificate::read(&tls.certificate, &tls.key).map_err(tls_error)?),
        };
        Ok(Self {
            api: bind(listen.api).await?,
            tls,
            host_allowlist: host_allowlist(config),
            probes: bind(listen.probes).await?,
            agent_check: bind(listen.agent_check).await?,
            control: bind_control(&config.node.control_socket).await?,
        })
    }
}

/// Returns the host names under which the API may be addressed.
fn host_allowlist(config: &Config) -> AllowedHosts {
    if config.tls.is_some() {
        return AllowedHosts::CheckedByTls;
    }
    let listen = &config.listen;
    // `false`: TLS is off here.
    let advertised = url::Url::parse(&listen.api_address(false)).ok();
    let advertised = advertised.and_then(|url| Some(url.host_str()?.to_owned()));
    let own_names = advertised.into_iter().chain([config.node.name.to_string()]);
    AllowedHosts::Listed(own_names.chain(listen.page_names.clone()).collect())
}

/// Binds `address`, retrying while it is unassigned. During boot, the daemon can start before the
/// network is configured.
pub(super) async fn bind(address: SocketAddr) -> Result<TcpListener, Error> {
    let deadline = Instant::now() + BIND_TIMEOUT;
    let mut has_warned = false;
    loop {
        match TcpListener::bind(address).await {
            Err(error)
                if error.kind() == io::ErrorKind::AddrNotAvailable && Instant::now() < deadline =>
            {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%address, "the listen address is not assigned to this host yet; retrying");
                }
                sleep(BIND_RETRY_DELAY).await;
            }
            bound => return bound.map_err(|source| Error::Listen { address, source }),
        }
    }
}

/// Binds the control socket, unless another daemon is listening on it. Replacing that socket would
/// send the other daemon's commands to this one.
async fn bind_control(path: &Path) -> Result<UnixListener, Error> {
    if UnixStream::connect(path).await.is_ok() {
        let why = "another daemon is listening on it; stop that one, or set node.control_socket to another path";
        let error = io_context("listen on", path)(io::Error::new(io::ErrorKind::AddrInUse, why));
        return Err(Error::Host(host::Error::Io(error)));
    }
    replace_socket(path).map_err(Error::Files)
}

/// Listens on `path`, replacing any socket file that an earlier daemon left.
fn replace_socket(path: &Path) -> Result<UnixListener, files::Error> {
    let directory = files::parent(path);
    fs::create_dir_all(directory).map_err(io_context("create the directory", directory))?;
    if path.metadata().is_ok_and(|it| !it.file_type().is_socket()) {
        let why = "it exists and is not a socket; set node.control_socket to another path";
        return Err(io_context("listen on", path)(io::Error::other(why)));
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(io_context("remove", path)(error));
        }
        _ => {}
    }
    let listener = UnixListener::bind(path).map_err(io_context("listen on", path))?;
    let mode = fs::Permissions::from_mode(CONTROL_SOCKET_MODE);
    fs::set_permissions(path, mode).map_err(io_context("set the mode of", path))?;
    Ok(listener)
}

/// Spawns a task for each listener. They run until `stop` is cancelled.
pub(crate) fn serve(
    tasks: &mut JoinSet<()>,
    listeners: Listeners,
    member_service: Arc<MemberService>,
    readiness_switch: &ReadinessSwitch,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let service: Arc<dyn Service> = member_service.clone();
    let Listeners {
        api,
        tls,
        host_allowlist,
        probes,
        agent_check,
        control,
    } = listeners;
    member_service.set_api_expiry(tls.as_deref().and_then(Certificate::expiry));
    let api_state = ApiState::new(service, host_allowlist);
    let (confirming, stopped) = (freshness::keep_confirmed(api_state.clone()), stop.clone());
    tasks.spawn(async move {
        stopped.run_until_cancelled(confirming).await;
    });
    let routes = router::router(&api_state);
    let acceptor = tls.as_ref().map(Certificate::acceptor);
    let acceptor = acceptor.transpose().map_err(tls_error)?;
    tasks.spawn(listen::serve_tcp(
        api,
        acceptor,
        routes
            .clone()
            .merge(probes::api_metrics_router(api_state.clone(), tls.clone())),
        stop.clone(),
    ));
    tasks.spawn(reload_certificate(
        tls.clone(),
        member_service,
        stop.clone(),
    ));
    tasks.spawn(listen::serve_unix(control, routes, stop.clone()));
    let probe_ip = probes.local_addr().map(|address| address.ip());
    let probe_ip = probe_ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let switch = readiness_switch.clone();
    let record_poll = axum::middleware::map_request(move |request: axum::extract::Request| {
        if request.uri().path() == "/ready"
            && let Some(client) = request.extensions().get::<std::net::SocketAddr>()
        {
            switch.record_ready_request(client.ip());
        }
        std::future::ready(request)
    });
    let probe_routes = probes::router(api_state, tls.clone(), probe_ip).layer(record_poll);
    tasks.spawn(listen::serve_tcp(probes, None, probe_routes, stop.clone()));
    let (check, stop) = (
        serve_agent_check(agent_check, readiness_switch.clone()),
        stop.clone(),
    );
    tasks.spawn(async move {
        tokio::select! {
            () = check => {}
            () = stop.cancelled() => {}
        }
    });
    Ok(())
}

/// Reloads the API certificate periodically, on SIGHUP, and when the member's certificate changes,
/// which the API may be serving. As with other daemons, SIGHUP does not stop the process.
async fn reload_certificate(
    certificate: Option<Arc<Certificate>>,
    member_service: Arc<MemberService>,
    stop: CancellationToken,
) {
    let Ok(mut hangup) = signal(SignalKind::hangup()) else {
        return stop.cancelled().await;
    };
    // An error is logged only if it differs from the previous one.
    let mut last_error = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = hangup.recv() => tracing::info!("reloading the API certificate"),
            () = member_service.keys_changed() => {}
            () = sleep(RELOAD_INTERVAL), if certificate.is_some() => {}
        }
        let Some(certificate) = certificate.clone() else {
            continue;
        };
        let reloading = Arc::clone(&certificate);
        match run_blocking(move || reloading.refresh()).await {
            Ok(is_new) => {
                member_service.set_api_expiry(certificate.expiry());
                last_error = None;
                if is_new {
                    tracing::info!("loaded a new API certificate");
                }
            }
            Err(error) => {
                let why = format!("{error:#}");
                if last_error.as_ref() != Some(&why) {
                    tracing::error!(
                        why,
                        "failed to reload the API certificate; keeping the previous one"
                    );
                }
                last_error = Some(why);
            }
        }
    }
}

fn tls_error(error: anyhow::Error) -> Error {
    Error::Tls(format!("{error:#}"))
}
