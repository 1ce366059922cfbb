//! Builds the host's components from the configuration: the database adapter, the process manager
//! that starts and stops the database, and the settings of the built-in supervisor.
//!
//! Nothing is started here. If no process manager is configured, the one that already manages the
//! database is detected and kept. `Manager::Own` is the built-in supervisor.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host::{BuiltinManager, SupervisorSettings, supervisor_socket_path};
use aegis_updates_host_database::aegis::Aegis;
use aegis_updates_host_database::http::{Connection, Http};
use aegis_updates_host_database::{Adapter, AdapterError, RejoinEvidence, aegis};
use aegis_updates_host_managers::pm2::{EcosystemFile, Pm2, default_pm2_home};
use aegis_updates_host_managers::systemd::Systemd;
use aegis_updates_host_managers::{
    CommandBackend, ConfiguredService, DetectedManager, ExternalManager, ProcessManager,
    StopMethod, detect_manager,
};
use aegis_updates_host_os::files::{io_context, read_settings};
use aegis_updates_host_os::json_file::is_too_new;
use aegis_updates_host_os::{Owner, ResourceLimits, files, json_file, look_up_user, proc};
use aegis_updates_host_release::{Client, Keyring};
use aegis_updates_model::base::address::{host_and_port, port_of};
use aegis_updates_model::plans::origins::Origins;

use super::data_directory::DataDirectory;
use super::{probe_commands, supervisor_commands};
use crate::config::database::{Database, Manager};
use crate::config::{Config, database, environment};

/// The configuration refers to something that is invalid or missing on this host.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("database: {0}")]
    Adapter(AdapterError),
    #[error("{0}: {cause}", cause = .0.source)]
    Io(files::Error),
    #[error("database.address: expected `http://host:port`, found `{address}`")]
    Address { address: String },
    #[error("database.user: user `{user}` does not exist on this host")]
    UnknownUser { user: String },
    #[error("{}, line {}: {}", .path.display(), .problem.line, .problem.why)]
    Environment {
        path: PathBuf,
        problem: environment::Problem,
    },
    /// PM2's home directory is not configured and could not be detected.
    #[error(
        "database.pm2_home: failed to detect PM2's home directory; set this key to the value of `PM2_HOME`"
    )]
    Pm2Home,
    /// The database's process manager is unsupported, and needs `database.commands`.
    #[error(
        "the database is managed by `{program}`; set database.manager = \"command\", and set \
         `start` and `status` under [database.commands]"
    )]
    Keeper { program: String },
}

/// Builds the adapter through which the daemon talks to the database.
pub fn adapter(config: &Config) -> Result<Arc<Adapter>, Error> {
    let database = &config.database;
    let credentials = database.credentials_file.as_deref();
    let credentials = credentials
        .map(aegis::Credentials::from_file)
        .transpose()
        .map_err(Error::Adapter)?;
    let adapter = match database.adapter {
        database::Adapter::Aegis => {
            let settings = aegis::AegisSettings {
                address: database_endpoint(&database.address)?.to_owned(),
                advertised: database
                    .address_advertised
                    .as_deref()
                    .map(|advertised| database_endpoint(advertised).map(str::to_owned))
                    .transpose()?,
                node_id: match &database.node_id {
                    Some(id) => id.clone(),
                    None => config.node.name.to_string(),
                },
                timeout: database.timeout.as_duration(),
                ca_file: database.ca_file.clone(),
                tls_name: database.tls_name.clone(),
                rejoin_evidence: match database.rejoin_evidence {
                    database::RejoinEvidence::Peers => RejoinEvidence::Peers,
                    database::RejoinEvidence::Own => RejoinEvidence::LocalHealth,
                },
            };
            let dirs = DataDirectory::of(config);
            let fence_marker = aegis_updates_host::fence_marker(&dirs.data_checks());
            let aegis =
                Aegis::with_stored_trust(settings, credentials, Some(dirs.database_certificates()))
                    .map_err(Error::Adapter)?
                    .with_first_administrator(dirs.first_administrator())
                    .with_refusals(refusals(config));
            let aegis = aegis
                .with_inventory(database.inventory.clone())
                .map_err(Error::Adapter)?;
            Adapter::Aegis(aegis.with_files(database.credentials_file.clone(), fence_marker))
        }
        database::Adapter::Http => {
            let Some(configured) = &database.http else {
                return Err(Error::Address {
                    address: "[database.http] is missing".to_owned(),
                });
            };
            let connection = Connection {
                address: host_and_port(&database.address).to_owned(),
                commands: probe_commands::runner(database, configured)?,
                timeout: database.timeout.as_duration(),
                ca_file: database.ca_file.clone(),
                tls_name: database.tls_name.clone(),
                credentials,
                credentials_file: database.credentials_file.clone(),
                ca_copy: Some(DataDirectory::of(config).database_certificates()),
                read_environment: Some(probe_commands::reload_secrets),
            };
            Adapter::Http(Box::new(
                Http::new(configured.clone(), connection).map_err(Error::Adapter)?,
            ))
        }
    };
    Ok(Arc::new(adapter))
}

/// Returns the service that the configuration names.
pub(crate) fn configured_service(database: &Database) -> Option<ConfiguredService> {
    let unit = database.unit.clone();
    match database.manager? {
        Manager::Systemd => Some(ConfiguredService::Systemd { unit }),
        Manager::Pm2 => Some(ConfiguredService::Pm2 {
            name: unit,
            home: database.pm2_home.clone(),
        }),
        Manager::Own | Manager::Command => None,
    }
}

/// Returns the configured ecosystem file, with the daemon's own baseline.
pub(crate) fn ecosystem(config: &Config, config_path: &Path) -> Option<EcosystemFile> {
    let file = config.database.ecosystem(config_path)?;
    Some(file.recorded_in(&DataDirectory::of(config).data_checks()))
}

/// Builds the configured process manager, or detects one if none is configured. Blocking.
pub(crate) fn process_manager(
    config: &Config,
    config_path: &Path,
) -> Result<Arc<dyn ProcessManager>, Error> {
    let port = port(config).ok_or_else(|| Error::Address {
        address: config.database.address.clone(),
    })?;
    let (database, dirs) = (&config.database, DataDirectory::of(config));
    let selection = match database.manager {
        Some(manager) => ManagerSelection {
            manager,
            unit: database.unit.clone().unwrap_or_default(),
            pm2_home: database.pm2_home.clone(),
        },
        None => ManagerSelection::detect(database, port, &dirs)?,
    };
    let install = database.install();
    // External managers store their state in the same directory as the host agent's progress
    // record.
    let ledger = &dirs.ledger;
    let stop_method = StopMethod {
        signal: database.stop_signal.unwrap_or_default(),
        command: config.hooks.stop.clone(),
        node: config.node.name.to_string(),
    };
    let external = |manager: ExternalManager| -> Arc<dyn ProcessManager> {
        Arc::new(manager.with_stop_method(stop_method).with_port(port))
    };
    Ok(match selection.manager {
        Manager::Own => {
            let commands = supervisor_commands::candidates(config_path).map_err(Error::Io)?;
            Arc::new(BuiltinManager::new(
                supervisor_settings(config)?,
                port,
                commands,
            ))
        }
        Manager::Systemd => external(ExternalManager::new(
            Systemd::new(&selection.unit),
            install,
            ledger,
        )),
        Manager::Pm2 => {
            let home = selection
                .pm2_home
                .or_else(|| default_pm2_home(database.user.as_deref()));
            let home = home.ok_or(Error::Pm2Home)?;
            let pm2 = Pm2::new(selection.unit, home).with_ecosystem(ecosystem(config, config_path));
            external(ExternalManager::new(pm2, install, ledger))
        }
        Manager::Command => {
            let commands = database.commands.clone();
            let (start, status) = commands.map(|it| (it.start, it.status)).unwrap_or_default();
            let command = CommandBackend {
                start,
                status,
                port,
            };
            external(ExternalManager::new(command, install, ledger))
        }
    })
}

/// The process manager to use. A detected one is saved in `manager.json`, for when the daemon
/// starts while the database is down.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
struct ManagerSelection {
    manager: Manager,
    /// The systemd unit or PM2 process name. Empty for other managers.
    unit: String,
    pm2_home: Option<PathBuf>,
}

impl ManagerSelection {
    /// Detects the manager of the running database and saves it. If the database is down, returns
    /// the saved one, or else the built-in supervisor.
    fn detect(database: &Database, port: u16, dirs: &DataDirectory) -> Result<Self, Error> {
        let path = dirs.data_dir.join("manager.json");
        let builtin = Self {
            manager: Manager::Own,
            unit: String::new(),
            pm2_home: None,
        };
        let Some(pid) = proc::find_database(&database.install(), port) else {
            return match json_file::read(&path) {
                // `ErrorKind::Other` means that the file could not be parsed. Ignore it unless a
                // newer release wrote it, because it is rewritten the next time that the database
                // is detected.
                Err(error) if error.source.kind() == ErrorKind::Other && !is_too_new(&error) => {
                    Ok(builtin)
                }
                saved => Ok(saved.map_err(Error::Io)?.unwrap_or(builtin)),
            };
        };
        let detected = match detect_manager(pid) {
            DetectedManager::Builtin
            | DetectedManager::Unmanaged
            | DetectedManager::InsideUnit { .. } => builtin,
            DetectedManager::Systemd { unit } => Self {
                manager: Manager::Systemd,
                unit,
                pm2_home: None,
            },
            DetectedManager::Pm2 { name, home } => Self {
                manager: Manager::Pm2,
                unit: name,
                pm2_home: Some(home),
            },
            DetectedManager::Other { program } => return Err(Error::Keeper { program }),
        };
        if detected.manager != Manager::Own {
            let Self { manager, unit, .. } = &detected;
            tracing::info!(
                ?manager,
                unit,
                pid,
                "detected the database's process manager"
            );
        }
        json_file::write(&path, &detected).map_err(Error::Io)?;
        Ok(detected)
    }
}

/// The database's TCP port on this host.
pub(crate) fn port(config: &Config) -> Option<u16> {
    port_of(host_and_port(&config.database.address))
}

/// Opens the record of refused logins that all processes of this node share.
pub(super) fn refusals(config: &Config) -> aegis::Refusals {
    let file = DataDirectory::of(config).refused_logins();
    aegis::Refusals::shared(file, port(config).unwrap_or_default())
}

/// Builds the settings for the built-in supervisor (`run-database`).
pub fn supervisor_settings(config: &Config) -> Result<SupervisorSettings, Error> {
    let database = &config.database;
    let dirs = DataDirectory::of(config);
    let mut environment = database.environment.clone();
    if let Some(path) = &database.environment_file {
        environment.extend(read_environment(path)?);
    }
    let settings = SupervisorSettings::new(
        dirs.supervisor,
        database.install_path.clone(),
        database.arguments.clone(),
    );
    Ok(SupervisorSettings {
        backups: dirs.backups,
        artifacts: dirs.artifacts,
        port: port(config),
        environment,
        release_link: database.release_link.clone(),
        working_dir: database.works_in(),
        database_dir: database.data(),
        stop_signal: database.stop_signal.unwrap_or_default(),
        log: database.log.clone(),
        owner: database.user.as_deref().map(lookup_user).transpose()?,
        limits: ResourceLimits {
            open_files: database.open_files,
            ..ResourceLimits::default()
        },
        ..settings
    })
}

/// Reads a file of `NAME=value` lines.
pub(super) fn read_environment(path: &Path) -> Result<Vec<(String, String)>, Error> {
    let text = read_settings(path).map_err(io_context("read", path));
    environment::parse(&text.map_err(Error::Io)?).map_err(|problem| Error::Environment {
        path: path.to_owned(),
        problem,
    })
}

pub(super) fn lookup_user(user: &str) -> Result<Owner, Error> {
    look_up_user(user).ok_or_else(|| Error::UnknownUser {
        user: user.to_owned(),
    })
}

/// Returns the configuration problems that would stop the daemon or fail an update on this host.
/// Blocking.
pub fn problems(config: &Config) -> Vec<String> {
    let adapter = adapter(config).map(drop);
    let settings = supervisor_settings(config).map(drop);
    let errors = [adapter, settings].into_iter().filter_map(Result::err);
    // The download client is built only to validate `[origins]`, so its allowlist and timeout are
    // unused.
    let origins_error = Client::new(Origins::default(), &config.origins, Duration::ZERO).err();
    let errors = errors.map(|error| error.to_string());
    errors
        .chain(origins_error.map(|error| error.to_string()))
        .chain(Keyring::config_error(&config.origins))
        .chain(socket_path_problems(config))
        .chain(
            config
                .checks
                .iter()
                .filter_map(|(name, check)| Some(format!("checks.{name}.{}", check.host_error()?))),
        )
        .chain(config.notify.problems())
        .collect()
}

/// Reports each Unix socket whose path is too long to bind.
fn socket_path_problems(config: &Config) -> impl Iterator<Item = String> {
    /// The size of `sun_path` in unix(7), without the terminating null byte.
    const PATH_MAX: usize = 107;
    let uses_supervisor = config
        .database
        .manager
        .is_none_or(|manager| manager == Manager::Own);
    let supervisor_socket = supervisor_socket_path(&DataDirectory::of(config).supervisor);
    let sockets = [
        uses_supervisor.then_some(("node.data_dir", supervisor_socket)),
        Some(("node.control_socket", config.node.control_socket.clone())),
    ];
    sockets.into_iter().flatten().filter_map(|(key, socket)| {
        let excess = socket.as_os_str().len().checked_sub(PATH_MAX).filter(|excess| *excess > 0)?;
        Some(format!("{key}: the socket {} exceeds the limit of {PATH_MAX} bytes for its path. Shorten this key by {excess} bytes", socket.display()))
    })
}

/// Returns the `host:port` of a configured database address, or an error if it has no port.
pub(crate) fn database_endpoint(address: &str) -> Result<&str, Error> {
    let authority = host_and_port(address);
    if authority.contains(':') {
        Ok(authority)
    } else {
        Err(Error::Address {
            address: address.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_user_returns_ids_and_groups() {
        let root = lookup_user("root").unwrap();
        assert_eq!((root.user, root.group), (0, 0));
        assert!(root.groups.contains(&0));
        assert!(matches!(
            lookup_user("nobody-of-this-name"),
            Err(Error::UnknownUser { .. })
        ));
    }

    #[test]
    fn database_endpoint_requires_a_port() {
        assert_eq!(
            database_endpoint("http://127.0.0.1:9090/").unwrap(),
            "127.0.0.1:9090"
        );
        assert!(database_endpoint("http://localhost").is_err());
    }
}
