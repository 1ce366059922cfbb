//! Sets up the checks that guard the database against data loss during an update, and implements
//! the `data-helper` subcommand, which runs their jobs in a separate process.
//!
//! The checks are in `aegis_updates_host::protection`.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

use aegis_updates_host::{
    ClusterLink, Helper, HelperJob, Protector, ReadinessSwitch, Site, execute_helper_job,
    read_helper_job,
};
use aegis_updates_host_database::Adapter;
use aegis_updates_host_database::aegis::Credentials;
use aegis_updates_host_managers::ProcessManager;
use anyhow::anyhow;

use super::data_directory::DataDirectory;
use super::{host, supervisor_commands};
use crate::config::load::load;
use crate::config::{Config, database};

/// Describes how to start the `data-helper` process.
pub(crate) fn helper(config: &Config, config_path: &Path) -> Helper {
    let program = std::env::current_exe().map_or_else(|_| "aegis-updates".into(), OsString::from);
    let config_path = std::path::absolute(config_path).unwrap_or_else(|_| config_path.to_owned());
    Helper {
        directory: DataDirectory::of(config).data_checks(),
        command: vec![
            program,
            "data-helper".into(),
            "--config".into(),
            config_path.into(),
        ],
        transient_unit: supervisor_commands::transient_unit(),
    }
}

/// Builds the component that runs the data checks during an update.
pub(crate) fn protector(
    config: &Config,
    config_path: &Path,
    adapter: Arc<Adapter>,
    process: Arc<dyn ProcessManager>,
    link: Arc<dyn ClusterLink>,
    readiness: ReadinessSwitch,
) -> Protector {
    let (dirs, database) = (DataDirectory::of(config), &config.database);
    let (path, is_supervised) = (config_path.to_owned(), process.uses_configured_launch());
    // Rereads the configuration file and returns how the built-in supervisor would start the
    // database, or `None` under another process manager.
    let configured_launch = move || {
        let config = load(&path, std::env::vars())
            .ok()
            .filter(|_| is_supervised)?;
        Some(host::supervisor_settings(&config).ok()?.launch())
    };
    let site = Site {
        adapter,
        process,
        link,
        helper: helper(config, config_path),
        install: database.install(),
        binaries: vec![dirs.artifacts, dirs.backups],
        address: host::database_endpoint(&database.address)
            .unwrap_or_default()
            .to_owned(),
        data_dir: database.data(),
        configured_launch: Arc::new(configured_launch),
        carries_secrets: database.carry_secrets.unwrap_or(true),
        clients_wait: database.clients_wait.unwrap_or(true),
        readiness,
        digests: Arc::default(),
    };
    Protector::new(site, super::shutdown_export::unit(config, config_path))
}

/// Runs `aegis-updates data-helper`, which executes the job in the file at `job_path`. `isolated`
/// is set if this process already runs inside a rehearsal's namespaces.
pub async fn run(config_path: &Path, job_path: &Path, isolated: bool) -> anyhow::Result<()> {
    // Report only the first line of an error. The others quote the file, which can hold secrets.
    let first_line = |error: String| error.lines().next().unwrap_or_default().to_owned();
    let mut config = load(config_path, std::env::vars())
        .map_err(|error| anyhow!(first_line(error.to_string())))?;
    let job = read_helper_job(job_path)?;
    // A rehearsal runs a second database on a copy of the data. Point the adapter at that one.
    if let HelperJob::Trial(trial) = &job {
        let database = &mut config.database;
        let mut url = url::Url::parse(&database.address)?;
        // Keep verifying the certificate against the original hostname once the address is an IP.
        database.tls_name = database.tls_name.take().or(url.domain().map(str::to_owned));
        if url.set_ip_host(trial.address.ip()).is_ok() {
            database.address = format!("{}://{}", url.scheme(), trial.address);
        }
    }
    // Most jobs need no login, so a half-written file must not fail them.
    if config.database.adapter == database::Adapter::Aegis {
        let file = &mut config.database.credentials_file;
        file.take_if(|path| Credentials::from_file(path).is_err());
    } else if let Some(http) = &mut config.database.http
        && !matches!(job, HelperJob::Trial(_))
    {
        (http.environment_file, http.client_certificate) = (None, None);
        config.database.credentials_file = None;
    }
    let adapter = host::adapter(&config)?;
    execute_helper_job(
        job,
        job_path,
        &adapter,
        &config.database.install(),
        isolated,
    )
    .await
}
