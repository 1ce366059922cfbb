//! Determines the user and the environment of the commands in `[database.http]`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use aegis_updates_host_database::AdapterError;
use aegis_updates_host_database::http::{CommandRunner, Environment};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::shell_quote;

use super::host::{Error, lookup_user, read_environment};
use crate::config::database::{Database, Http, Manager};

/// Builds the runner. The user comes from the configuration, because commands also run while the
/// database has no process. Blocking.
pub(super) fn runner(database: &Database, settings: &Http) -> Result<CommandRunner, Error> {
    if settings
        .clone()
        .endpoints_mut()
        .all(|it| it.command.is_empty())
    {
        return Ok(CommandRunner::default());
    }
    let own_user = rustix::process::geteuid().as_raw();
    let owner = database.user.as_deref().map(lookup_user).transpose()?;
    // Only the built-in supervisor is known to run the database as the daemon's user.
    if owner.is_none() && own_user == 0 && database.manager != Some(Manager::Own) {
        return Err(Error::Adapter(AdapterError::BadSetting {
            setting: "user",
            why: "is required, because the commands in [database.http] run as the database's user"
                .to_owned(),
        }));
    }
    let environment = settings.environment_file.as_deref().map(read_secrets);
    Ok(CommandRunner {
        owner: owner.filter(|owner| owner.user != own_user),
        environment: environment.transpose()?.unwrap_or_default(),
    })
}

/// Reads the environment file of a running daemon. `status` shows the error, so it must not quote
/// the file.
pub(super) fn reload_secrets(path: &Path) -> Result<Environment, AdapterError> {
    read_secrets(path).map_err(|error| {
        let why = match error {
            Error::Adapter(error) => return error,
            Error::Environment { problem, .. } => format!("has an error in line {}", problem.line),
            error => format!("is not usable: {error}"),
        };
        AdapterError::Credentials {
            path: path.to_owned(),
            why,
        }
    })
}

fn read_secrets(path: &Path) -> Result<Environment, Error> {
    let metadata = path.metadata().map_err(io_context("read", path));
    if metadata.map_err(Error::Io)?.mode() & 0o077 != 0 {
        return Err(Error::Adapter(AdapterError::Credentials {
            path: path.to_owned(),
            why: format!(
                "is accessible to other users. Run `chmod 600 {}`",
                shell_quote(&path.to_string_lossy())
            ),
        }));
    }
    read_environment(path)
}
