//! Implements `config check`, `config example` and `config show`, which validate and print the
//! daemon's configuration file.
//!
//! `term::data` prints to standard output and `note!` to standard error. `Exit::Reached` means
//! success.
//!
//! ```
//! use aegis_updates::cli::{ConfigVerb, Exit};
//! use aegis_updates::config::command;
//!
//! fn run_without_host_checks(verb: &ConfigVerb) -> Exit {
//!     command::run(verb, |_config| Vec::new())
//! }
//! ```

use std::path::Path;

use aegis_updates_cli::output::term;
use aegis_updates_cli::output::term::note;
use aegis_updates_cli::{ConfigVerb, Exit, suggest_configs};
use aegis_updates_server::config::Config;
use aegis_updates_server::config::check::{check, host_is_local};
use aegis_updates_server::config::defaults::inferred_database_address;
use aegis_updates_server::config::example::EXAMPLE;
use aegis_updates_server::config::load::load;

/// Runs a `config` subcommand. `check_host` reports problems with the files and users that a valid
/// configuration refers to.
pub fn run(subcommand: &ConfigVerb, check_host: fn(&Config) -> Vec<String>) -> Exit {
    match subcommand {
        ConfigVerb::Example => {
            term::verbatim(EXAMPLE.trim_end());
            Exit::Reached
        }
        ConfigVerb::Check { config } => check_file(config, false, check_host),
        ConfigVerb::Show { config } => check_file(config, true, check_host),
    }
}

/// Loads the configuration without validating it. Prints the error if that fails.
pub(crate) fn read(path: &Path) -> Result<Config, ()> {
    load(path, std::env::vars()).map_err(|error| match suggest_configs(path).as_str() {
        "" => term::error(error),
        // The usual message suggests `adopt`, which has already run on this host.
        help => term::error(format!("{} does not exist{help}", path.display())),
    })
}

/// Loads and validates the file. With `show`, also prints it without its secrets and skips
/// `check_host`.
fn check_file(path: &Path, show: bool, check_host: fn(&Config) -> Vec<String>) -> Exit {
    let Ok(mut config) = read(path) else {
        return Exit::Configuration;
    };
    let mut problems: Vec<_> = check(&config).iter().map(ToString::to_string).collect();
    if problems.is_empty() && !show {
        problems = check_host(&config);
    }
    if show {
        config.hide_secrets();
        match toml::to_string(&config) {
            Ok(text) => term::data(text.trim_end()),
            Err(error) => {
                term::error(format!("failed to print the configuration: {error}"));
                return Exit::Internal;
            }
        }
    }
    for problem in &problems {
        term::error(problem);
    }
    if !problems.is_empty() {
        return Exit::Configuration;
    }
    if !show {
        note!("{} is valid", path.display());
        note_loopback(&config);
    }
    Exit::Reached
}

/// Prints notes about loopback addresses. They are valid on a single machine, but are the most
/// common mistake in a multi-host cluster.
pub fn note_loopback(config: &Config) {
    // Mention the database's address only if it was inferred, and is the one advertised to other
    // hosts.
    if let Some(address) = inferred_database_address(config)
        && address == config.database.told_address()
    {
        note!(
            "note: other hosts connect to this database at {address}; if it does not listen there, set \
             database.address_advertised"
        );
    }
    let members = config.listen.members_address();
    if host_is_local(&members) {
        note!(
            "note: the member address {members} is reachable only on this machine. For a cluster of several hosts, \
             set listen.members or listen.members_advertised to an address of this host"
        );
    }
}
