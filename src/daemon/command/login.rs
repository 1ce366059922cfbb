//! The step of `adopt` that sets up the database login. It stores only a login that it has tested,
//! and reports every failure as a warning, because a roll also works without a login.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use aegis_updates_cli::output::term::note;
use aegis_updates_cli::{Format, Globals};
use aegis_updates_host_database::aegis::Credentials;
use aegis_updates_server::adopt::GeneratedConfig;
use aegis_updates_server::config::Config;
use aegis_updates_server::config::database::Adapter;
use aegis_updates_server::config::load::load;
use aegis_updates_server::doctor::is_daemon_running;
use aegis_updates_server::login::{Access, Inconclusive, Rejection};
use aegis_updates_server::{DaemonUnit, adopt, login};

use super::prompt;

/// How often an operator can enter a login.
const ATTEMPTS: usize = 3;

/// What `adopt` may do about a login that is missing or does not work.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Ask the operator.
    Interactive,
    /// Ask the operator only if the login in the database's environment does not work.
    Confirmed,
    /// Configure a login that needs no input, but never replace an existing credentials file.
    Automatic,
    /// Only warn, so that a script's repeated `adopt` changes nothing.
    WarnOnly,
}

impl Mode {
    /// Selects the mode for an operator who has already agreed to save a login.
    pub(crate) fn after_confirmation(globals: &Globals) -> Self {
        match Self::select(globals, true) {
            Self::Interactive => Self::Confirmed,
            other => other,
        }
    }

    /// `is_new` is whether this run of `adopt` wrote the configuration.
    pub(crate) fn select(globals: &Globals, is_new: bool) -> Self {
        let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
        if has_terminal && !globals.yes && globals.output == Format::Table {
            Self::Interactive
        } else if globals.yes || is_new {
            Self::Automatic
        } else {
            Self::WarnOnly
        }
    }
}

/// Sets up the login of an adopted database, if it needs one. Returns whether a file was changed.
/// `restarts_daemon` is set if the caller applies a changed configuration.
pub(crate) async fn set_up(adopted: &GeneratedConfig, mode: Mode, restarts_daemon: bool) -> bool {
    // `doctor` reports an invalid configuration.
    let Ok(config) = load(&adopted.path, std::env::vars()) else {
        return false;
    };
    if config.database.adapter != Adapter::Aegis {
        return false;
    }
    let file = config.database.credentials_file.clone();
    let setup = Setup {
        file: file.unwrap_or_else(|| adopt::default_credentials_path(&adopted.path)),
        config,
        adopted,
        mode,
        restarts_daemon,
    };
    setup.run().await.unwrap_or_else(|cause| {
        let command = setup.adopt_command();
        note!(
            "warning: failed to test the database's login: {cause}. To try again, run `{command}`"
        );
        false
    })
}

/// Warns, before anything is written, if the database requires a login and none that works is known.
pub(crate) async fn missing_login_warning(
    adopted: &GeneratedConfig,
    config: &Config,
    mode: Mode,
) -> Option<String> {
    let file = config.database.credentials_file.clone();
    let file = file.unwrap_or_else(|| adopt::default_credentials_path(&adopted.path));
    let stored = Credentials::from_file(&file).ok();
    for login in [None, stored.as_ref(), adopted.environment_login.as_ref()] {
        match login::test(config, login).await {
            Ok(Access::LoginRequired | Access::Rejected(_)) => {}
            Ok(Access::Granted) => return None,
            Err(cause) => return Some(format!("failed to test the database's login: {cause}")),
        }
    }
    let consequence = match mode {
        Mode::Interactive | Mode::Confirmed => "This command will ask for an administrator's login",
        Mode::Automatic | Mode::WarnOnly => {
            "To enter one, run this command in a terminal, without `--yes`"
        }
    };
    Some(format!(
        "the database requires a login, and none that works was found. {consequence}"
    ))
}

struct Setup<'a> {
    config: Config,
    adopted: &'a GeneratedConfig,
    /// The configured credentials file, or else the default one.
    file: PathBuf,
    mode: Mode,
    restarts_daemon: bool,
}

impl Setup<'_> {
    async fn run(&self) -> Result<bool, Inconclusive> {
        if login::test(&self.config, None).await? == Access::Granted {
            return Ok(false);
        }
        let stored = self.stored_login().await?;
        if stored.is_some() && self.is_configured() {
            return Ok(false);
        }
        let login = match (self.mode, stored) {
            (Mode::WarnOnly, _) => None,
            (_, Some(stored)) => Some(stored),
            (Mode::Automatic, None) if self.file.exists() => None,
            (Mode::Automatic, None) => self.environment_login().await?,
            (Mode::Interactive | Mode::Confirmed, None) => self.ask().await?,
        };
        let Some(login) = login else {
            note!(
                "warning: the database requires a login, and no working one is configured. Without it, a roll is \
                 slower, and is refused if the vault has secrets. To enter one, run `{}` in a terminal",
                self.adopt_command()
            );
            return Ok(false);
        };
        Ok(self.store(&login))
    }

    fn is_configured(&self) -> bool {
        self.config.database.credentials_file.is_some()
    }

    fn adopt_command(&self) -> String {
        login::adopt_command(&self.config, &self.adopted.path)
    }

    /// Returns why the database does not accept a login, or `None` if it does.
    async fn rejection(&self, login: &Credentials) -> Result<Option<Rejection>, Inconclusive> {
        Ok(match login::test(&self.config, Some(login)).await? {
            Access::Granted => None,
            Access::LoginRequired => Some(Rejection::Refused),
            Access::Rejected(rejection) => Some(rejection),
        })
    }

    /// Returns the login in the credentials file, if it works.
    async fn stored_login(&self) -> Result<Option<Credentials>, Inconclusive> {
        if !self.is_configured() && !self.file.exists() {
            return Ok(None);
        }
        let login = match Credentials::from_file(&self.file) {
            Ok(login) => login,
            Err(error) => {
                note!("warning: {error}");
                return Ok(None);
            }
        };
        if let Some(rejection) = self.rejection(&login).await? {
            note!(
                "The login in {} does not work: {rejection}.",
                self.file.display()
            );
            return Ok(None);
        }
        Ok(Some(login))
    }

    /// Returns the login in the database's environment, if it works.
    async fn environment_login(&self) -> Result<Option<Credentials>, Inconclusive> {
        let Some(login) = &self.adopted.environment_login else {
            return Ok(None);
        };
        let subject = format!(
            "The login of {} in the database's environment",
            login.username
        );
        let rejection = self.rejection(login).await?;
        match rejection {
            None if self.mode == Mode::Interactive => note!("{subject} works."),
            None => {}
            Some(Rejection::Refused) => note!("{subject} is out of date."),
            Some(rejection) => note!("{subject} does not work: {rejection}."),
        }
        Ok(rejection.is_none().then(|| login.clone()))
    }

    /// Offers the environment's login, and otherwise asks for one. Returns `None` if the operator
    /// enters none that works.
    async fn ask(&self) -> Result<Option<Credentials>, Inconclusive> {
        let environment_login = self.environment_login().await?;
        if self.mode == Mode::Confirmed && environment_login.is_some() {
            return Ok(environment_login);
        }
        note!(
            "The database on {} requires a login, which the daemon uses to check its data.",
            self.config.database.address
        );
        if let Some(login) = environment_login {
            let reply = prompt::line(&format!("Save it in {}? [Y/n] ", self.file.display()));
            if reply.is_some_and(|reply| matches!(reply.trim(), "" | "y" | "Y" | "yes")) {
                return Ok(Some(login));
            }
        }
        for _ in 0..ATTEMPTS {
            let Some(login) = prompt_for_login() else {
                break;
            };
            match self.rejection(&login).await? {
                None => return Ok(Some(login)),
                Some(rejection) => note!("That login does not work: {rejection}."),
            }
        }
        Ok(None)
    }

    /// Writes the credentials file, and then the key that names it. Returns whether either changed.
    fn store(&self, login: &Credentials) -> bool {
        let (file, config_path) = (&self.file, &self.adopted.path);
        let warn = |error: aegis_updates_host_os::files::Error| {
            note!(
                "warning: the login was not set up: {error}: {}",
                error.source
            );
        };
        if adopt::write_credentials(login, file, config_path)
            .map_err(warn)
            .is_err()
        {
            return false;
        }
        note!("Saved the login in {}.", file.display());
        if !self.is_configured()
            && adopt::configure_credentials(config_path, file)
                .map_err(warn)
                .is_ok()
            && !self.restarts_daemon
            && is_daemon_running(&self.config)
        {
            note_restart(config_path);
        }
        true
    }
}

fn note_restart(config_path: &Path) {
    match DaemonUnit::for_config(config_path).filter(DaemonUnit::is_active) {
        Some(unit) => note!(
            "To apply it, run `systemctl restart {}`. The database keeps running.",
            unit.name()
        ),
        None => note!("To apply it, restart the daemon. The database keeps running."),
    }
}

/// Returns `None` if the operator skips the login.
fn prompt_for_login() -> Option<Credentials> {
    let username = prompt::line("User name (empty to skip): ")?
        .trim()
        .to_owned();
    if username.is_empty() {
        return None;
    }
    let password = prompt::hidden_line("Password: ")?;
    Some(Credentials { username, password })
}
