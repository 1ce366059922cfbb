//! Predicts, for a plan's preview, what a restart of this host's database would do: which data it
//! would lose, why the host would refuse it, and what clients would see meanwhile.
//!
//! It changes nothing, and reports nothing that it could not determine. An empty `Forecast` is
//! therefore no guarantee. The plan itself repeats the checks, and also runs a rehearsal.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_host_database::Adapter;
use aegis_updates_host_database::aegis::{CommandLine, OLD_SECRETS};
use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::{Install, Launch, proc, run_blocking};
use aegis_updates_model::forecast::{ClientImpact, Forecast, POINTS_MODEL, SettingsForecast};
use aegis_updates_node::host_machine::ManagerStatus;
use tokio::time::timeout;

use crate::helper::Job;
use crate::helper::file_jobs::Location;
use crate::protection::catalog::Catalog;
use crate::protection::find_obstacle;
use crate::protection::peers::local_settings;
use crate::protection::preview::DataPreview;
use crate::protection::secrets::volatile;
use crate::protection::settings::NextStart;

/// The time limit for `forgotten`, which asks the database for the kinds of data that every restart loses.
/// It is short, because a slow database must not delay the rest of the forecast. After a timeout, the
/// operator still gets that list from the rehearsal.
const FORGETS_TIMEOUT: Duration = Duration::from_millis(700);

/// The parts of the host's configuration that a forecast reads.
pub struct Forecaster<'a> {
    /// Provides the database's API client (the adapter), its configured data directory and the root
    /// helper.
    pub catalog: &'a Catalog,
    /// Has the cached warnings about data checks that cannot run on this host.
    pub preview: &'a DataPreview,
    pub install: &'a Install,
    /// The database's port.
    pub port: u16,
    /// `host:port` at which the daemon reaches the database.
    pub address: &'a str,
    /// The host is configured to make clients wait during a restart, instead of refusing them.
    pub clients_wait: bool,
    /// The host is configured to export the vault's secrets before a stop, and import them
    /// afterwards.
    pub carries_secrets: bool,
    /// No load balancer polls this host, and no configured hook controls a load balancer.
    pub has_no_balancer: bool,
}

impl Forecaster<'_> {
    /// Predicts the restart's effect on data and clients.
    pub async fn forecast(&self) -> Forecast {
        let adapter = &self.catalog.adapter;
        let mut forecast = Forecast::default();
        // With `--in-flight delegate`, the database must hand its clients' sessions to its next process.
        forecast.cannot_delegate = adapter.can_delegate().is_err();
        let Some(launch) = self.launch().await else {
            return forecast;
        };
        let is_in_memory = self.lacks_directory(Some(&launch));
        if is_in_memory {
            forecast.erases = erased_models(adapter, &launch).await;
        }

        // Probing the counts, the rehearsal's sandbox and the listener is slow. All three are assumed to
        // work unless a cached warning or the firewall test gives a reason for doubt.
        let (warnings, firewall) = tokio::join!(self.preview.warnings(), self.firewall_obstacle());
        let needs_probes = !warnings.is_empty() || firewall.is_some();
        if needs_probes {
            // Predict nothing further if the database does not say whether its records can be counted.
            let Some(is_countable) = adapter.is_countable().await else {
                return forecast;
            };
            if !is_countable {
                // Such a database gets no data checks, and so no listener.
                if adapter.can_refuse_clients() {
                    forecast.clients = Some(ClientImpact::Unprotected);
                }
                return forecast;
            }
        }

        let forgets = timeout(FORGETS_TIMEOUT, Box::pin(self.forgotten(&launch))).await;
        forecast.forgets = forgets.unwrap_or_default();
        if needs_probes && !is_in_memory {
            forecast.cannot_rehearse = self.is_unavailable(Job::ProbeSandbox).await;
        }
        if adapter.can_refuse_clients() {
            let cannot_listen = needs_probes && self.is_unavailable(Job::ProbeListener).await;
            self.add_listener_forecast(&mut forecast, &launch, cannot_listen, firewall)
                .await;
        }
        forecast
    }

    /// Tests whether the operator's firewall would lock the daemon out. While the listener shuts clients
    /// out, the daemon reaches the database from a special source address, which that firewall may block.
    /// The result is never cached, so that a corrected firewall takes effect at once.
    async fn firewall_obstacle(&self) -> Option<String> {
        if !self.catalog.adapter.can_refuse_clients() {
            return None;
        }
        find_obstacle(self.address).await.map(|it| it.to_string())
    }

    /// Adds what depends on the listener: what clients see, and whether the peers' writes are stored.
    /// `firewall` is the result of `firewall_obstacle`.
    async fn add_listener_forecast(
        &self,
        forecast: &mut Forecast,
        launch: &Launch,
        cannot_listen: bool,
        firewall: Option<String>,
    ) {
        if cannot_listen {
            let has_peers = !CommandLine::of(launch).peers.is_empty();
            forecast.misses_writes =
                has_peers && self.catalog.adapter.accepts_replication().await == Some(true);
        } else {
            // Only a running listener makes the daemon use the address that the firewall blocks.
            forecast.firewall = firewall;
        }
        if let Ok(listener) = local_settings(self.address, Some(launch)).await {
            let impact = if cannot_listen || !listener.refuses_clients {
                ClientImpact::Unprotected
            } else if self.clients_wait {
                ClientImpact::Wait
            } else {
                ClientImpact::Refused
            };
            forecast.clients = Some(impact);
        }
        // A plan normally waits for load balancers to notice a drain. That is needless if there is no
        // balancer, and clients wait through the restart.
        forecast.skips_balancer_waits =
            self.has_no_balancer && forecast.clients == Some(ClientImpact::Wait);
    }

    /// Predicts whether the restart would apply an *edit*: a change that an operator has made to the
    /// database's configured arguments or environment. Also predicts whether the plan would refuse the
    /// restart because of *drift*, a change outside aegis-updates that needs `--allow-drift`.
    ///
    /// Returns `None` if the settings of the running process or of the next start cannot be read.
    pub async fn settings(&self, manager: &dyn ProcessManager) -> Option<SettingsForecast> {
        let running = self.launch().await?;
        let helper = &self.catalog.helper;
        let (next, notes) = NextStart::declared(manager, helper, &running).await.ok()?;
        // `next` holds the settings of the next start, and has a description if they include an edit.
        let has_edit = next.description.is_some();
        let status = manager.manager_status().await;
        let mut forecast = SettingsForecast::default();
        let obstacle = status.obstacle.as_ref();
        let obstacle =
            obstacle.map(|it| format!("rolls and restarts will be refused, because {it}"));
        forecast.warnings.extend(obstacle);
        let drift = reported_drift(status);
        forecast.is_drift = drift.is_some() || (has_edit && next.is_drift());
        if has_edit {
            forecast.edit = Some(next.to_string());
        } else {
            forecast.drift = drift;
        }

        let is_aegis = self.catalog.adapter.as_aegis().is_ok();
        let refusal = next.check(&running, is_aegis, helper).await.err();
        forecast.warnings.extend(refusal.map(|it| it.to_string()));
        for note in &notes {
            // That the next settings cannot be determined or rehearsed matters only if there is an edit.
            if note.is_hidden() && !has_edit {
                continue;
            }
            // `restart_warnings` are shown only for a plan that keeps the binary.
            if note.concerns_only_restarts() {
                forecast.restart_warnings.push(note.for_preview());
            } else {
                forecast.warnings.push(note.for_preview());
            }
        }
        Some(forecast)
    }

    /// Whether the database is running without a data directory, so that a restart erases its data.
    pub async fn is_in_memory(&self) -> bool {
        // If the daemon's configuration names a data directory, there is no need to find the process.
        if !self.lacks_directory(None) {
            return false;
        }
        let launch = self.launch().await;
        launch.is_some_and(|it| self.lacks_directory(Some(&it)))
    }

    /// Whether the database needs a data directory to save anything, and neither the daemon's
    /// configuration nor `launch` names one.
    fn lacks_directory(&self, launch: Option<&Launch>) -> bool {
        self.catalog.adapter.is_in_memory_without_data_dir() && self.data_location(launch).is_none()
    }

    fn data_location(&self, launch: Option<&Launch>) -> Option<Location> {
        let Catalog {
            adapter,
            data_dir,
            helper,
        } = self.catalog;
        Location::find(adapter, data_dir.as_ref(), launch, &helper.directory)
    }

    /// Returns the running database's arguments and environment, or `None` if it is not running.
    pub async fn launch(&self) -> Option<Launch> {
        let (install, port) = (self.install.clone(), self.port);
        run_blocking(move || Launch::from_pid(proc::find_database(&install, port)?)).await
    }

    /// Has the root helper run `probe`, a test of the sandbox or the listener. Returns whether the test
    /// fails for a reason that a retry would not change.
    async fn is_unavailable(&self, probe: Job) -> bool {
        let result = self.catalog.helper.run::<()>(probe).await;
        result.is_err_and(|why| !why.may_pass())
    }

    /// Returns the kinds of data that every restart loses, such as login sessions. A plan only reports
    /// these, and does not need `--accept-loss` for them.
    async fn forgotten(&self, launch: &Launch) -> Vec<String> {
        let Ok(aegis) = self.catalog.adapter.as_aegis() else {
            return Vec::new();
        };
        let mut kinds = aegis.forgotten(self.carries_secrets).await;
        let location = self.data_location(Some(launch));
        // `OLD_SECRETS` stands for the earlier versions of the secrets. A restart loses them unless the
        // vault has a key file. The daemon's systemd sandbox can hide the data directory, so the key counts
        // as missing only if that directory is visible.
        let has_no_key = |it: Location| {
            it.path.is_dir() && matches!(it.path.join("vault/vault.key").try_exists(), Ok(false))
        };
        let loses_old_secrets = run_blocking(move || location.is_none_or(has_no_key)).await;
        if !loses_old_secrets {
            kinds.retain(|kind| kind != OLD_SECRETS);
        }
        kinds
    }
}

/// Returns the models whose records a database without a data directory would lose.
///
/// The result omits the models that are only ever kept in memory, such as the secrets, because a plan
/// exports them and imports them again. If the daemon lacks the access for that, the plan asks for it.
async fn erased_models(adapter: &Adapter, launch: &Launch) -> BTreeSet<String> {
    let models = volatile::models(adapter, launch).await.unwrap_or_default();
    let mut models = &models - &adapter.models_in_memory();
    // Without a data directory, the host cannot count time-series points, so it assumes that some exist.
    models.insert(POINTS_MODEL.to_owned());
    models
}

/// Returns the drift that the process manager reports. If the manager cannot be queried, its status repeats
/// that error as drift. Such drift is ignored, because the query may succeed when the plan runs.
fn reported_drift(status: ManagerStatus) -> Option<String> {
    status
        .drift
        .filter(|it| status.problem.as_ref() != Some(it))
}

#[cfg(test)]
mod tests {
    use aegis_updates_host_database::RejoinEvidence;
    use aegis_updates_host_database::aegis::{Aegis, AegisSettings};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn missing_login_does_not_offer_the_loss_of_the_vault() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = AegisSettings {
            address: listener.local_addr().unwrap().to_string(),
            node_id: "n1".to_owned(),
            advertised: None,
            timeout: Duration::from_secs(10),
            ca_file: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::LocalHealth,
        };
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 4_096]).await;
                let denial = b"HTTP/1.1 401 Unauthorized\r\nconnection: close\r\n\r\n";
                let _ = stream.write_all(denial).await;
            }
        });
        let adapter = Adapter::Aegis(Aegis::new(settings, None).unwrap());
        let launch = Launch::from_pid(std::process::id()).unwrap();
        let models = erased_models(&adapter, &launch).await;
        assert!(models.contains("sql"), "{models:?}");
        assert!(!models.contains("vault"), "{models:?}");
    }
}
