//! Implements `LocalHost`, through which the control plane acts on this host. It checks whether a
//! release can be installed, downloads, stores and serves releases, reads the release repository
//! and the database's log, and saves keys.
//!
//! Also provides the leader's probe of other hosts' databases. Parameters named `origins` are the
//! URL prefixes from which the cluster allows downloads.

use std::error::Error as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use aegis_updates_api::nodes::{DatabaseLog, Excerpt};
use aegis_updates_api::timestamp::rfc3339;
use aegis_updates_cluster::state_machine::commands::UpdateAddresses;
use aegis_updates_host::{
    Catalog, DataPreview, Executor, Forecaster, HostPaths, Neighbors, OFFSET_PAST_END, Piece,
    ReadinessState, ReadinessSwitch, SINGLE_BINARY_RELEASE, has_no_peers, may_strand_writes,
    serve_piece, shared_binary_warning, source_towards,
};
use aegis_updates_host_database::{Adapter, Peer};
use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::{excerpts, files, free_space, proc, run_blocking};
use aegis_updates_host_release::{
    BinaryError, Client, InspectRequest, InspectionFinding, Inspector, TrustError, Upload,
    VerifiedRepository, published_digest, release_dirs, require_writable,
};
use aegis_updates_model::base::address::{host_and_port, port_of};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::text::plain_text;
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_model::data::reasons::Objection;
use aegis_updates_model::forecast::{Forecast, HostCaution};
use aegis_updates_model::plans::origins::{Origins, archive_digest};
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_raft::pki::{self, Authority};
use anyhow::{Context as _, bail};
use futures_util::future::BoxFuture;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::host::{self, database_endpoint};
use crate::control::member_service::{Keys, LocalHost};
use crate::control::peers::wire::{self, HostCheck, HostCheckRequest};
use crate::control::reconciler::Probe;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a request waits for an archive. After that the download continues in the background,
/// and the caller is told to retry.
const ARCHIVE_WAIT: Duration = Duration::from_secs(5);
/// How long an origin may take to respond once it has accepted the connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Shorter than the preview's timeout for this host, so that the preview receives the error.
const SIZE_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The daemon's implementation of `LocalHost`.
pub(crate) struct DaemonHost {
    /// The readiness that this host reports to load balancers.
    pub readiness: ReadinessSwitch,
    pub paths: HostPaths,
    /// The addresses in the current configuration.
    pub addresses: UpdateAddresses,
    /// The directory with this member's certificates and keys.
    pub tls: PathBuf,
    /// Connects to the database's process manager, which keeps its log. Blocking.
    pub process_manager:
        Arc<dyn Fn() -> Result<Arc<dyn ProcessManager>, host::Error> + Send + Sync>,
    /// Runs the host checks of `doctor` and returns the problems. Blocking.
    pub doctor: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    pub inspector: Arc<Inspector>,
    /// Runs the host's configured checks once and returns the problems.
    pub run_checks: Arc<dyn Fn() -> BoxFuture<'static, Vec<String>> + Send + Sync>,
    /// Supplies the data-loss warnings for a plan preview. `None` if the database adapter cannot be
    /// built, in which case the daemon fails to start anyway.
    pub data_preview: Option<DataPreview>,
    /// The copies of the data directory. `None` in the same case.
    pub catalog: Option<Catalog>,
    /// Set once the agent runs. It is weak, because the executor refers to the member service.
    pub executor: Arc<OnceLock<Weak<Executor>>>,
    pub neighbors: Neighbors,
    pub clients_wait: bool,
    pub carries_secrets: bool,
    /// Whether `after_drain` or `after_undrain` was configured at the daemon's start.
    pub has_drain_hooks: bool,
    /// `host:port` at which this daemon reaches its database.
    pub database: String,
}

impl LocalHost for DaemonHost {
    fn check_release(
        &self,
        request: HostCheckRequest,
        origins: Vec<String>,
    ) -> BoxFuture<'_, HostCheck> {
        Box::pin(async move {
            // Start the `doctor` checks in the background. Their result is collected at the end.
            let doctor = self.doctor.clone();
            let problems = timeout(SIZE_TIMEOUT, tokio::task::spawn_blocking(move || doctor()));
            let failed_checks = timeout(SIZE_TIMEOUT, tokio::spawn((self.run_checks)()));
            let install = &self.paths.install;
            let finding = self
                .inspector
                .finding(&archive_digest(&request.url).unwrap_or(request.sha256));
            let (binary_path, unsupported) = match finding {
                Some(InspectionFinding::Binary { path, .. }) => {
                    (Some(path.display().to_string()), None)
                }
                Some(InspectionFinding::Unsupported(why)) => (None, Some(why)),
                None => (None, None),
            };
            // A host that installs release directories behind a symlink needs an archive, not a
            // single binary.
            let archive = install.archive_to_unpack(&request.url);
            let unfit_reason = match require_writable(files::parent(install.swap_path())) {
                Ok(()) if archive.is_none() && install.has_other_files() => {
                    Some(SINGLE_BINARY_RELEASE.to_owned())
                }
                Ok(()) => archive.and_then(|archive| {
                    let replaceable =
                        release_dirs::check_replaceable(install, &request.sha256, &archive);
                    replaceable.err().map(|error| error.to_string())
                }),
                Err(error) => Some(match error.source() {
                    Some(source) => format!("{error}: {source}"),
                    None => error.to_string(),
                }),
            };
            let unfit_reason = unsupported.or(unfit_reason);
            // A read past the end returns only the size, which shows whether this host has the
            // release.
            let chunk = self
                .read_chunk(archive.unwrap_or(request.sha256), OFFSET_PAST_END)
                .await;
            let stored_size = chunk.and_then(|chunk| chunk.size);
            // Ask the origin for the size only if the release is installable and has to be
            // downloaded.
            let artifact = match (&unfit_reason, stored_size) {
                (None, None) => Some(wire::reply(self.fetch_size(&request.url, origins).await)),
                _ => None,
            };
            HostCheck {
                disk_free_bytes: free_space(&self.paths.artifacts)
                    .ok()
                    .map(|space| space.bytes),
                install_error: unfit_reason,
                artifact,
                stored_bytes: stored_size,
                binary_path: binary_path.filter(|path| !path.is_empty()),
                problems: [problems.await, failed_checks.await]
                    .into_iter()
                    .flatten()
                    .flatten()
                    .flatten()
                    .collect(),
            }
        })
    }

    fn data_cautions(&self) -> BoxFuture<'_, Vec<HostCaution>> {
        Box::pin(async move {
            let warnings = match &self.data_preview {
                Some(data) => data.warnings().await,
                None => Vec::new(),
            };
            let mut warnings = Vec::from_iter(warnings.into_iter().map(HostCaution::DataChecks));
            let (install, neighbors) = (self.paths.install.clone(), self.neighbors.clone());
            let shared = move || shared_binary_warning(install.shared()?, &neighbors());
            warnings.extend(run_blocking(shared).await);
            warnings
        })
    }

    fn forecast(&self) -> BoxFuture<'_, Forecast> {
        Box::pin(async move {
            let Some(forecaster) = self.forecaster() else {
                return Forecast::default();
            };
            let connect = self.process_manager.clone();
            let settings = timeout(SIZE_TIMEOUT, async {
                forecaster
                    .settings(&*run_blocking(move || connect()).await.ok()?)
                    .await
            });
            let connect = self.process_manager.clone();
            let install = self.paths.install.clone();
            let port = forecaster.port;
            let save_risk = run_blocking(move || {
                connect()
                    .ok()?
                    .save_risk(proc::find_database(&install, port)?)
            });
            let save_risk = timeout(SIZE_TIMEOUT, save_risk);
            let (mut forecast, settings, save_risk) =
                tokio::join!(forecaster.forecast(), settings, save_risk);
            forecast.save_risk = save_risk.unwrap_or_default();
            match settings {
                Ok(settings) => forecast.settings = settings.unwrap_or_default(),
                Err(_) => forecast.settings.warnings.push(
                    "the settings of the next start could not be read in time; the plan checks them".to_owned(),
                ),
            }
            forecast
        })
    }

    fn sources_towards(&self, database: String) -> BoxFuture<'_, Vec<SocketAddr>> {
        Box::pin(async move {
            let launch = async { self.forecaster()?.launch().await }.await;
            source_towards(&database, launch.as_ref()).await
        })
    }

    fn check_drain(&self) -> BoxFuture<'_, Option<Result<(), Objection>>> {
        Box::pin(async move {
            let executor = self.executor.get()?.upgrade()?;
            Some(executor.preview_drain().await)
        })
    }

    fn strands_writes(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            match &self.catalog {
                Some(catalog) => may_strand_writes(&catalog.adapter, &self.readiness).await,
                None => false,
            }
        })
    }

    fn has_no_peers(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let launch = async { self.forecaster()?.launch().await }.await;
            has_no_peers(launch.as_ref())
        })
    }

    fn sql_digest(&self) -> BoxFuture<'_, Option<Digest>> {
        Box::pin(async move {
            let launch = self.forecaster()?.launch().await?;
            let executor = self.executor.get()?.upgrade()?;
            executor.sql_digest(&launch).await
        })
    }

    fn is_in_memory(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            match self.forecaster() {
                Some(forecaster) => forecaster.is_in_memory().await,
                None => false,
            }
        })
    }

    fn published_digest(
        &self,
        url: String,
        origins: Vec<String>,
    ) -> BoxFuture<'_, anyhow::Result<Digest>> {
        Box::pin(async move {
            let client = self.client(origins)?;
            Ok(published_digest(&client, &url).await?)
        })
    }

    fn binary_digest_in_archive(
        &self,
        request: InspectRequest,
        origins: Vec<String>,
    ) -> BoxFuture<'_, anyhow::Result<Option<Digest>>> {
        Box::pin(async move {
            let (client, inspector) = (self.client(origins)?, self.inspector.clone());
            // Spawned so that the download continues after the timeout, and a retry finds it
            // further along.
            let download_task =
                tokio::spawn(async move { inspector.binary_digest(&client, &request).await });
            // The nested results are the timeout, the task and the download. `Ok(None)` tells the
            // caller that the download is still running.
            match timeout(ARCHIVE_WAIT, download_task).await {
                Ok(Ok(Err(BinaryError::Busy { .. }))) | Err(_) => Ok(None),
                Ok(finished) => Ok(finished??),
            }
        })
    }

    fn store_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, anyhow::Result<Digest>> {
        Box::pin(async move {
            if !self.shares_releases() {
                bail!(
                    "this host does not share releases with its peers (origins.shares is false); upload to another host"
                );
            }
            let stored = upload.store(&self.paths.artifacts, &sha256).await?;
            Ok(self.inspector.resolve_stored(stored, sha256).await?)
        })
    }

    fn read_repository(
        &self,
        repository: Repository,
        origins: Option<Vec<String>>,
        wall_ms: u64,
    ) -> BoxFuture<'_, Result<VerifiedRepository, TrustError>> {
        Box::pin(async move {
            // Without an allowlist, verify the stored copy of the metadata instead of downloading
            // it.
            let client = origins.map(|origins| self.client(origins)).transpose();
            let client = client.map_err(|error| TrustError::Unreadable(format!("{error:#}")))?;
            let keyring = &self.paths.keyring;
            keyring.read_or_reuse(repository, client, wall_ms).await
        })
    }

    fn read_chunk(&self, sha256: Digest, offset: u64) -> BoxFuture<'_, Option<Piece>> {
        let directories = [&*self.paths.artifacts, &*self.paths.backups];
        Box::pin(async move {
            if self.shares_releases() {
                serve_piece(directories, sha256, offset).await
            } else {
                None
            }
        })
    }

    fn database_log(&self, lines: usize) -> BoxFuture<'_, anyhow::Result<DatabaseLog>> {
        let connect = self.process_manager.clone();
        Box::pin(async move {
            let read = async {
                let manager = run_blocking(move || connect()).await?;
                anyhow::Ok(manager.log_tail(lines).await?)
            };
            let log = read.await;
            let excerpts = Vec::from_iter(excerpts::list().into_iter().map(|it| Excerpt {
                source: it.source,
                recorded_at: rfc3339(it.unix_ms),
                lines: it.lines,
            }));
            let (log, problem) = match log {
                Ok(log) => (log, None),
                Err(why) if excerpts.is_empty() => return Err(why),
                Err(why) => (Vec::new(), Some(format!("{why:#}"))),
            };
            Ok(DatabaseLog {
                lines: log.iter().map(|line| plain_text(line)).collect(),
                problem,
                excerpts,
            })
        })
    }

    fn copies(&self) -> BoxFuture<'_, anyhow::Result<Vec<CopyInfo>>> {
        Box::pin(async { Ok(self.catalog()?.list().await?) })
    }

    fn delete_copy(&self, copy: CopyId) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async { Ok(self.catalog()?.delete(copy).await?) })
    }

    fn database_ready(&self) -> bool {
        self.readiness.current().state == ReadinessState::Ready
    }

    fn addresses(&self) -> Option<UpdateAddresses> {
        Some(self.addresses.clone())
    }

    fn save_keys(&self, keys: &Keys) -> Result<(), pki::Error> {
        Authority::save(&keys.authorities, &self.tls)?;
        keys.credentials.save(&self.tls)
    }
}

impl DaemonHost {
    fn forecaster(&self) -> Option<Forecaster<'_>> {
        Some(Forecaster {
            catalog: self.catalog.as_ref()?,
            preview: self.data_preview.as_ref()?,
            install: &self.paths.install,
            port: port_of(host_and_port(&self.addresses.address))?,
            address: &self.database,
            clients_wait: self.clients_wait,
            carries_secrets: self.carries_secrets,
            has_no_balancer: !self.has_drain_hooks && self.readiness.has_no_balancer(),
        })
    }

    fn catalog(&self) -> anyhow::Result<&Catalog> {
        let catalog = self.catalog.as_ref();
        catalog.context("the database adapter is not configured")
    }

    /// Returns whether this host serves releases to other members, which it does by default.
    fn shares_releases(&self) -> bool {
        self.paths.fetch_config.shares.unwrap_or(true)
    }

    fn client(&self, origins: Vec<String>) -> anyhow::Result<Client> {
        let origins = Origins::parse(origins)?;
        let client = Client::new(origins, &self.paths.fetch_config, CONNECT_TIMEOUT)?;
        Ok(client.with_response_timeout(RESPONSE_TIMEOUT))
    }

    async fn fetch_size(&self, url: &str, origins: Vec<String>) -> anyhow::Result<Option<u64>> {
        let client = self.client(origins)?;
        match timeout(SIZE_TIMEOUT, client.size(url)).await {
            Ok(size) => Ok(size?),
            // The connection succeeded, and the download itself has a longer timeout.
            Err(_) => Ok(None),
        }
    }
}

/// Returns the leader's probe for the databases of unreachable hosts. If the adapter cannot check
/// health remotely, a database counts as serving if it accepts a TCP connection.
pub(crate) fn probe(adapter: Arc<Adapter>) -> Probe {
    Arc::new(move |address| {
        let adapter = adapter.clone();
        Box::pin(async move {
            let Ok(address) = database_endpoint(&address) else {
                return false;
            };
            let peer = Peer {
                name: String::new(),
                address: address.to_owned(),
            };
            match adapter.health_of(&peer).await {
                Some(sample) => sample.healthy,
                None => TcpStream::connect(address).await.is_ok(),
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use aegis_updates_host_release::{FetchConfig, Keyring};

    use super::*;

    #[tokio::test]
    async fn chunks_are_not_served_when_sharing_is_disabled() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let digest = Digest::of(b"program");
        std::fs::write(path.join(digest.to_string()), b"program").unwrap();
        for (shares, is_served) in [(None, true), (Some(true), true), (Some(false), false)] {
            let config = FetchConfig {
                shares,
                ..FetchConfig::default()
            };
            let host = DaemonHost {
                doctor: Arc::new(Vec::new),
                inspector: Arc::new(Inspector::new(path.clone(), path.clone())),
                run_checks: Arc::new(|| Box::pin(async { Vec::new() })),
                data_preview: None,
                clients_wait: true,
                carries_secrets: true,
                has_drain_hooks: false,
                database: String::new(),
                catalog: None,
                executor: Arc::default(),
                neighbors: Arc::new(Vec::new),
                readiness: ReadinessSwitch::new(ReadinessState::Ready, ""),
                paths: HostPaths {
                    install: path.join("server").into(),
                    artifacts: path.clone(),
                    backups: path.clone(),
                    port: 1,
                    keyring: Keyring::new(path.clone(), &config),
                    fetch_config: config,
                },
                addresses: UpdateAddresses {
                    node: "n1".parse().unwrap(),
                    address: String::new(),
                    api: String::new(),
                    peer: String::new(),
                },
                tls: path.clone(),
                process_manager: Arc::new(|| Err(host::Error::Pm2Home)),
            };
            assert_eq!(host.read_chunk(digest, 0).await.is_some(), is_served);
        }
    }
}
