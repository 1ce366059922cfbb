//! Predicts, for a plan's preview, what a restart of this host's database would do: which data it
//! would lose, why the host would refuse it, and what clients would see meanwhile.
//!
//! It changes nothing, and reports nothing that it could not determine. An empty `Forecast` is
//! therefore no guarantee. The plan itself repeats the checks, and also runs a *rehearsal*, which
//! tries the binaries on a copy of the data.
//!
//! A *model* is one kind of data, such as `sql`. The *listener* is the root process that shuts
//! clients out during the restart, and stores the writes that peers replicate meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_host_database::aegis::{CommandLine, OLD_SECRETS};
use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::{Install, Launch, proc, run_blocking};
use aegis_updates_model::forecast::{ClientImpact, Forecast, POINTS_MODEL, SettingsForecast};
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
        // A plan with `--in-flight delegate` has the database hand its clients' sessions to its next
        // process. Not every database supports that.
        forecast.cannot_delegate = adapter.can_delegate().is_err();
        let Some(launch) = self.launch().await else {
            return forecast;
        };
        let is_in_memory = self.lacks_directory(Some(&launch));
        if is_in_memory {
            forecast.erases = self.erased_models(&launch).await;
            // Without a data directory, the host cannot count time-series points, so it assumes that
            // some exist.
            forecast.erases.insert(POINTS_MODEL.to_owned());
        }

        // While the listener shuts clients out, the daemon reaches the database from a special source
        // address. Test whether the operator's firewall blocks that address, which would lock the daemon
        // out. The result is never cached, so that a plan is accepted as soon as the operator has corrected
        // the firewall.
        let firewall = async {
            match adapter.can_refuse_clients() {
                true => find_obstacle(self.address).await,
                false => None,
            }
        };
        let (warnings, firewall) = tokio::join!(self.preview.warnings(), firewall);
        // The cached warnings cover three abilities: counting the records, creating the rehearsal's
        // sandbox and running the listener. If there is no warning and no firewall problem, all three
        // are assumed to work. Otherwise each is probed again below, to find out which one fails.
        let has_trouble = !warnings.is_empty() || firewall.is_some();
        let is_countable = match has_trouble {
            true => adapter.is_countable().await,
            false => Some(true),
        };
        if is_countable != Some(true) {
            // A database whose records cannot be counted gets no data checks. The listener is part of
            // those checks, so nothing shuts its clients out.
            if is_countable == Some(false) && adapter.can_refuse_clients() {
                forecast.clients = Some(ClientImpact::Unprotected);
            }
            return forecast;
        }

        let forgets = timeout(FORGETS_TIMEOUT, Box::pin(self.forgotten(&launch))).await;
        forecast.forgets = forgets.unwrap_or_default();
        forecast.cannot_rehearse =
            has_trouble && !is_in_memory && self.is_unavailable(Job::ProbeSandbox).await;
        // The rest of the forecast concerns the listener, which works only with Aegis.
        if !adapter.can_refuse_clients() {
            return forecast;
        }

        let cannot_listen = has_trouble && self.is_unavailable(Job::ProbeListener).await;
        // If the listener cannot run, the daemon needs no special source address, so a firewall that blocks
        // that address is no problem.
        forecast.firewall = firewall.filter(|_| !cannot_listen).map(|it| it.to_string());
        forecast.misses_writes = cannot_listen
            && !CommandLine::of(&launch).peers.is_empty()
            && adapter.accepts_replication().await == Some(true);
        if let Ok(listener) = local_settings(self.address, Some(&launch)).await {
            let shuts_clients_out = listener.refuses_clients && !cannot_listen;
            forecast.clients = Some(match (shuts_clients_out, self.clients_wait) {
                (false, _) => ClientImpact::Unprotected,
                (true, false) => ClientImpact::Refused,
                (true, true) => ClientImpact::Wait,
            });
        }
        // A plan normally waits for load balancers to notice a drain. That is needless if there is no
        // balancer, and clients wait through the restart.
        forecast.skips_balancer_waits =
            self.has_no_balancer && forecast.clients == Some(ClientImpact::Wait);
        forecast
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
        let mut forecast = SettingsForecast::default();
        forecast.edit = has_edit.then(|| next.to_string());

        let status = manager.manager_status().await;
        // If the process manager cannot be queried, its status repeats that error as drift. Ignore such
        // drift, because the query may succeed when the plan runs.
        let drift = status
            .drift
            .filter(|it| status.problem.as_ref() != Some(it));
        forecast.is_drift = drift.is_some() || (has_edit && next.is_drift());
        // The preview describes either the edit or the drift, and prefers the edit.
        forecast.drift = drift.filter(|_| !has_edit);

        let is_aegis = self.catalog.adapter.as_aegis().is_ok();
        let refusal = next.check(&running, is_aegis, helper).await.err();
        forecast.warnings.extend(refusal.map(|it| it.to_string()));
        // `notes` are warnings for the operator. A note that `is_hidden` warns that the next settings
        // cannot be determined or rehearsed, which matters only if there is an edit. `restart_warnings` are
        // shown only for a plan that restarts the database without changing its binary.
        for note in notes.iter().filter(|it| has_edit || !it.is_hidden()) {
            match note.concerns_only_restarts() {
                true => forecast.restart_warnings.push(note.for_preview()),
                false => forecast.warnings.push(note.for_preview()),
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
        let Catalog {
            adapter,
            data_dir,
            helper,
        } = self.catalog;
        adapter.is_in_memory_without_data_dir()
            && Location::find(adapter, data_dir.as_ref(), launch, &helper.directory).is_none()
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
        let Catalog {
            adapter,
            data_dir,
            helper,
        } = self.catalog;
        let Ok(aegis) = adapter.as_aegis() else {
            return Vec::new();
        };
        let mut kinds = aegis.forgotten(self.carries_secrets).await;
        let location = Location::find(adapter, data_dir.as_ref(), Some(launch), &helper.directory);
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

    /// Returns the models whose records a database without a data directory would lose.
    ///
    /// The result omits the models that are only ever kept in memory, such as the secrets, because a plan
    /// exports them and imports them again. If the daemon cannot log in to the database, it cannot export
    /// those models, so the result includes them.
    async fn erased_models(&self, launch: &Launch) -> BTreeSet<String> {
        let adapter = &self.catalog.adapter;
        let models = volatile::models(adapter, launch).await.unwrap_or_default();
        match adapter.probe_count().await {
            Err(why) if why.is_login() => models,
            _ => &models - &adapter.models_in_memory(),
        }
    }
}
