//! Finds the reasons for which this host's data checks would refuse any restart, and what clients would
//! see. It changes nothing, and reports nothing that it could not determine.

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

/// The rehearsal reports what a restart forgets too, so a slow database must not delay the rest.
const FORGETS_TIMEOUT: Duration = Duration::from_millis(700);

pub struct Forecaster<'a> {
    pub catalog: &'a Catalog,
    pub preview: &'a DataPreview,
    pub install: &'a Install,
    /// The database's port.
    pub port: u16,
    /// `host:port` at which the daemon reaches the database.
    pub address: &'a str,
    pub clients_wait: bool,
    pub carries_secrets: bool,
    /// No load balancer polls this host, and no hook drives one.
    pub has_no_balancer: bool,
}

impl Forecaster<'_> {
    pub async fn forecast(&self) -> Forecast {
        let (mut forecast, adapter) = (Forecast::default(), &self.catalog.adapter);
        forecast.cannot_delegate = adapter.can_delegate().is_err();
        let Some(launch) = self.launch().await else {
            return forecast;
        };
        let is_in_memory = self.lacks_directory(Some(&launch));
        if is_in_memory {
            forecast.erases = self.erased_models(&launch).await;
            forecast.erases.insert(POINTS_MODEL.to_owned());
        }
        // The warnings are cached, and a corrected firewall must not refuse the next command.
        let obstacle = async {
            match adapter.can_refuse_clients() {
                true => find_obstacle(self.address).await,
                false => None,
            }
        };
        let (warnings, obstacle) = tokio::join!(self.preview.warnings(), obstacle);
        // Without warnings, both probes have just passed.
        let may_fail = !warnings.is_empty() || obstacle.is_some();
        let is_countable = if may_fail {
            adapter.is_countable().await
        } else {
            Some(true)
        };
        if is_countable != Some(true) {
            // Only the data checks shut clients out.
            forecast.clients = (is_countable.is_some() && adapter.can_refuse_clients())
                .then_some(ClientImpact::Unprotected);
            return forecast;
        }
        let forgets = timeout(FORGETS_TIMEOUT, Box::pin(self.forgotten(&launch))).await;
        forecast.forgets = forgets.unwrap_or_default();
        forecast.cannot_rehearse =
            may_fail && !is_in_memory && self.is_unavailable(Job::ProbeSandbox).await;
        if !adapter.can_refuse_clients() {
            return forecast;
        }
        let cannot_listen = may_fail && self.is_unavailable(Job::ProbeListener).await;
        forecast.firewall = obstacle.filter(|_| !cannot_listen).map(|it| it.to_string());
        forecast.misses_writes = cannot_listen
            && !CommandLine::of(&launch).peers.is_empty()
            && adapter.accepts_replication().await == Some(true);
        let settings = local_settings(self.address, Some(&launch)).await.ok();
        forecast.clients =
            settings.map(
                |it| match (it.refuses_clients && !cannot_listen, self.clients_wait) {
                    (false, _) => ClientImpact::Unprotected,
                    (true, false) => ClientImpact::Refused,
                    (true, true) => ClientImpact::Wait,
                },
            );
        forecast.skips_balancer_waits =
            self.has_no_balancer && forecast.clients == Some(ClientImpact::Wait);
        forecast
    }

    pub async fn settings(&self, manager: &dyn ProcessManager) -> Option<SettingsForecast> {
        let (running, helper) = (self.launch().await?, &self.catalog.helper);
        let (next, notes) = NextStart::declared(manager, helper, &running).await.ok()?;
        let mut forecast = SettingsForecast::default();
        forecast.edit = next.description.is_some().then(|| next.to_string());
        let status = manager.manager_status().await;
        // A query that failed may succeed in the plan.
        let drift = status
            .drift
            .filter(|it| status.problem.as_ref() != Some(it));
        forecast.is_drift = drift.is_some() || forecast.edit.is_some() && next.is_drift();
        forecast.drift = drift.filter(|_| forecast.edit.is_none());
        let is_aegis = self.catalog.adapter.as_aegis().is_ok();
        let refusal = next.check(&running, is_aegis, helper).await.err();
        forecast.warnings.extend(refusal.map(|it| it.to_string()));
        for note in notes
            .iter()
            .filter(|it| forecast.edit.is_some() || !it.is_hidden())
        {
            match note.concerns_only_restarts() {
                true => forecast.restart_warnings.push(note.for_preview()),
                false => forecast.warnings.push(note.for_preview()),
            }
        }
        Some(forecast)
    }

    pub async fn is_in_memory(&self) -> bool {
        self.lacks_directory(None)
            && self
                .launch()
                .await
                .is_some_and(|it| self.lacks_directory(Some(&it)))
    }

    fn lacks_directory(&self, launch: Option<&Launch>) -> bool {
        let Catalog {
            adapter,
            data_dir,
            helper,
        } = self.catalog;
        adapter.is_in_memory_without_data_dir()
            && Location::find(adapter, data_dir.as_ref(), launch, &helper.directory).is_none()
    }

    pub async fn launch(&self) -> Option<Launch> {
        let (install, port) = (self.install.clone(), self.port);
        run_blocking(move || Launch::from_pid(proc::find_database(&install, port)?)).await
    }

    async fn is_unavailable(&self, probe: Job) -> bool {
        let result = self.catalog.helper.run::<()>(probe).await;
        result.is_err_and(|why| !why.may_pass())
    }

    /// Returns the kinds of data that a restart is known to lose without needing consent.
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
        // A vault with a key file keeps them. The daemon's sandbox can hide the directory.
        let has_no_key = |it: Location| {
            it.path.is_dir() && matches!(it.path.join("vault/vault.key").try_exists(), Ok(false))
        };
        if !run_blocking(move || location.is_none_or(has_no_key)).await {
            kinds.retain(|kind| kind != OLD_SECRETS);
        }
        kinds
    }

    /// Returns the models that have records, except those that a plan carries across the restart.
    async fn erased_models(&self, launch: &Launch) -> BTreeSet<String> {
        let adapter = &self.catalog.adapter;
        let models = volatile::models(adapter, launch).await.unwrap_or_default();
        match adapter.probe_count().await {
            Err(why) if why.is_login() => models,
            _ => &models - &adapter.models_in_memory(),
        }
    }
}
