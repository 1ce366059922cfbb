//! The entry point for all subcommands. Those that work on this host's files and processes are
//! handled here, including their output and exit status.
//!
//! They are `serve`, `run-database`, `data-helper`, `adopt`, `doctor`, `config`, `cluster init`,
//! `cluster join`, `cluster recover`, `node backup`, `node restore` and `node leave`. Subcommands that call the API are passed to
//! `cli`.
//!
//! A `Verb` is a parsed subcommand, and `Exit::Reached` means success. `term::data` prints to
//! standard output and `note!` to standard error.
//!
//! ```
//! use aegis_updates::cli::Cli;
//! use aegis_updates::daemon::command;
//!
//! async fn run_command_line() -> std::process::ExitCode {
//!     command::run(Cli::read()).await.into()
//! }
//! ```

mod backup;
mod bootstrap;
mod doctor;
mod hand_back;
mod host_setup;
mod leave;
mod local_daemon;
mod login;
mod prompt;
mod set_up;

use std::convert::identity;
use std::fmt::Display;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aegis_updates_cli as cli;
use aegis_updates_cli::output::term;
use aegis_updates_cli::output::term::note;
use aegis_updates_cli::{
    Cli, ClusterVerb, ClusterVerbs, Exit, Globals, NodeVerb, NodeVerbs, ServeArgs, Verb,
};
use aegis_updates_host::{AdapterLoader, SettingsLoader, SupervisorSettings};
use aegis_updates_model::access::secret::JoinTicket;
use aegis_updates_raft::pki::Authority;
use aegis_updates_server::adopt::{AdoptOptions, installed_paths};
use aegis_updates_server::bootstrap::Survivor;
use aegis_updates_server::config::check::check;
use aegis_updates_server::config::load::load;
use aegis_updates_server::config::{Config, LogFormat};
use aegis_updates_server::{
    DaemonError, ServeOptions, bootstrap as setup, build_adapter, config_flag, host_problems,
    supervisor_settings,
};
use anyhow::{Context as _, anyhow};
use tracing_subscriber::EnvFilter;

pub use self::bootstrap::join;
use self::host_setup::{adopt, rejoin_command, start_command};
use crate::config::command::read;

/// Runs the parsed command line and returns its exit status.
pub async fn run(cli: Cli) -> Exit {
    let Cli { globals, verb, .. } = cli;
    // The output of a long-running process cannot wait for its end.
    if !matches!(verb, Verb::Serve(_) | Verb::RunDatabase { .. }) {
        cli::output::report::begin(globals.output);
    }
    let exit = match verb {
        Verb::Config(verb) => crate::config::command::run(&verb, host_problems),
        Verb::Serve(args) => serve(args).await,
        Verb::RunDatabase {
            config,
            detach,
            foreground,
        } => run_supervisor(&config, detach, foreground).await,
        Verb::DataHelper {
            config,
            job,
            isolated,
        } => match aegis_updates_server::run_data_helper(&config, &job, isolated).await {
            Ok(()) => Exit::Reached,
            Err(message) => fail(Exit::Internal, message),
        },
        Verb::ExportSecrets { config } => {
            match aegis_updates_server::run_shutdown_export(&config).await {
                Ok(()) => Exit::Reached,
                Err(why) => fail(
                    Exit::Unavailable,
                    why.context("the secrets were not exported"),
                ),
            }
        }
        Verb::HandBack { wait: true } => hand_back::await_restarts().await,
        Verb::HandBack { wait: false } => hand_back::run().await,
        Verb::Adopt {
            config,
            port,
            name,
            set_up,
            join,
        } => {
            let options = AdoptOptions {
                port,
                name,
                config,
                set_up,
                join,
            };
            if set_up {
                let result = set_up::run(&options, &globals).await;
                result.err().unwrap_or(Exit::Reached)
            } else {
                adopt(&options, &globals).await
            }
        }
        Verb::Doctor { config } => doctor::doctor(&config, globals.output).await,
        Verb::Cluster(ClusterVerbs::Cluster(ClusterVerb::Init {
            config,
            ca_certificate,
            ca_key,
            save_token,
        })) => match ca_certificate.zip(ca_key).map(load_authority).transpose() {
            Ok(authority) => bootstrap::init(&config, authority, save_token.as_deref(), &globals),
            Err(message) => fail(Exit::Configuration, message),
        },
        Verb::Cluster(ClusterVerbs::Cluster(ClusterVerb::Recover { config })) => {
            recover(&config, &globals)
        }
        Verb::Cluster(ClusterVerbs::Cluster(ClusterVerb::Join {
            config,
            join_token_file,
        })) => join(&config, &join_token_file, &globals).await,
        Verb::Node(NodeVerbs::Node(NodeVerb::Leave { config })) => {
            let result = leave::run(&config, &globals).await;
            result.err().unwrap_or(Exit::Reached)
        }
        Verb::Node(NodeVerbs::Node(NodeVerb::Backup(args))) => backup::back_up(&args, &globals)
            .await
            .unwrap_or_else(identity),
        Verb::Node(NodeVerbs::Node(NodeVerb::Restore(args))) => backup::restore(*args, globals)
            .await
            .unwrap_or_else(identity),
        verb => return cli::run(globals, verb).await,
    };
    term::finish(exit)
}

/// Runs `cluster init` with a newly generated CA.
pub fn init(path: &Path, globals: &Globals) -> Exit {
    bootstrap::init(path, None, None, globals)
}

/// Runs `run-database` without `--detach` or `--foreground`.
pub async fn run_database(path: &Path) -> Exit {
    run_supervisor(path, false, false).await
}

/// Runs the daemon until it receives SIGTERM or SIGINT.
pub async fn serve(args: ServeArgs) -> Exit {
    let ServeArgs {
        config: path,
        join,
        dev,
        data_dir,
        listen,
        insecure_plaintext,
    } = args;
    let Ok(mut config) = read(&path) else {
        return Exit::Configuration;
    };
    if let Some(data_dir) = data_dir {
        config.node.data_dir = data_dir;
    }
    if let Some(listen) = listen {
        config.listen.api = listen;
    }
    config.listen.insecure_plaintext |= insecure_plaintext;
    if !validate_config(&config) {
        return Exit::Configuration;
    }
    if dev && let Err(exit) = init_dev_cluster(&config) {
        return exit;
    }
    let join = match join.as_deref().map(ticket).transpose() {
        Ok(join) => join,
        Err(exit) => return exit,
    };
    if let Err(error) = init_logging(&config) {
        return fail(Exit::Configuration, error);
    }
    let options = ServeOptions {
        config_path: path.clone(),
        join,
    };
    match aegis_updates_server::serve(config, options).await {
        Ok(()) => Exit::Reached,
        Err(error) => {
            let exit = fail(exit_for_error(&error), &error);
            if matches!(error, DaemonError::NoCluster | DaemonError::Cloned { .. }) {
                note_config_flag(&path);
            }
            exit
        }
    }
}

/// Follows an error whose advice assumes the default configuration file.
fn note_config_flag(path: &Path) {
    let flag = config_flag(path);
    if !flag.is_empty() {
        note!(
            "  help: on this host, add `{}` to those commands",
            flag.trim()
        );
    }
}

/// Creates a single-host cluster for `serve --dev`.
///
/// The member address must be a loopback address. Otherwise, running `--dev` on three hosts would
/// create three clusters, each of which restarts its database without regard for the others.
fn init_dev_cluster(config: &Config) -> Result<(), Exit> {
    if !config.listen.members.ip().is_loopback() {
        let message = "--dev runs a single-host cluster, so listen.members must be a loopback address; to \
                   create a multi-host cluster, run `aegis-updates cluster init`";
        return Err(fail(Exit::Configuration, message));
    }
    // `None`: generate a new CA.
    match setup::init(config, None) {
        Ok(new_cluster) => {
            let cluster = &new_cluster.identity.cluster;
            note!("Created single-host cluster {cluster}. Admin token (shown only once):");
            term::secret(new_cluster.token.reveal());
            Ok(())
        }
        Err(setup::Error::Member { cluster, .. }) => {
            note!("Using existing cluster {cluster}. Its tokens are unchanged.");
            Ok(())
        }
        Err(error) => Err(report_bootstrap_error(error)),
    }
}

/// Runs `run-database`, the built-in supervisor that starts and restarts the database. With
/// `detach`, starts the supervisor as a child process and exits. The orphaned supervisor then
/// survives if the daemon's process tree is killed.
async fn run_supervisor(path: &Path, detach: bool, foreground: bool) -> Exit {
    if detach {
        let program = std::env::current_exe().map(std::process::Command::new);
        let spawned = program.and_then(|mut program| {
            let command = program.args(["run-database", "--config"]).arg(path);
            command.spawn()
        });
        return match spawned {
            Ok(_) => Exit::Reached,
            Err(error) => fail(Exit::Internal, error),
        };
    }
    let config_path = path.to_owned();
    let load_config = move || {
        // Report only the first line of an error. The others quote the file, which can contain
        // secrets.
        let first_line = |error: String| error.lines().next().unwrap_or_default().to_owned();
        load(&config_path, std::env::vars())
            .map_err(|error| anyhow::anyhow!(first_line(error.to_string())))
    };
    let load_adapter: AdapterLoader = {
        let load_config = load_config.clone();
        Arc::new(move || {
            build_adapter(&load_config()?).map_err(|error| anyhow::anyhow!("{error:#}"))
        })
    };
    let load_settings: SettingsLoader = Arc::new(move || {
        let settings = supervisor_settings(&load_config()?);
        let settings = settings.map_err(|error| anyhow::anyhow!("{error:#}"))?;
        Ok(SupervisorSettings {
            foreground,
            ..settings
        })
    });
    let settings = match load_settings() {
        Ok(settings) => settings,
        Err(error) => return fail(Exit::Configuration, error),
    };
    match aegis_updates_host::run_supervisor(settings, load_settings, load_adapter).await {
        Ok(()) => Exit::Reached,
        Err(error) => fail(Exit::Internal, error),
    }
}

/// Loads an existing certificate authority (CA) from its certificate and key files.
fn load_authority((certificate, key): (PathBuf, PathBuf)) -> anyhow::Result<Authority> {
    let read = |path: &Path| {
        let text = aegis_updates_host_os::files::read_pem(path);
        text.with_context(|| format!("failed to read {}", path.display()))
    };
    let (certificate, key) = (read(&certificate)?, read(&key)?);
    Ok(Authority::import(&certificate, &key, setup::wall_now())?)
}

/// Runs `cluster recover`, which makes this host the cluster's only voter after a permanent loss of
/// the majority.
fn recover(path: &Path, globals: &Globals) -> Exit {
    let Some(config) = read_valid_config(path) else {
        return Exit::Configuration;
    };
    let survivor = match Survivor::find(&config) {
        Ok(survivor) => survivor,
        Err(message) => return fail(Exit::Refused, message),
    };
    let reachable_nodes = survivor.reachable_majority();
    if !reachable_nodes.is_empty() && !survivor.is_diverged() {
        let reachable_nodes = reachable_nodes.join(" and ");
        let message = format!(
            "recovery is not needed: this host can reach {reachable_nodes}, and together they form a majority. \
             Run `aegis-updates status` on {reachable_nodes} and `aegis-updates doctor` here to check whether \
             this host was removed, its clock is wrong or an upgrade is unfinished. To recover from this \
             host anyway, stop the other daemons first"
        );
        return fail(Exit::Refused, message);
    }
    let log_position = survivor.last_entry().map_or_else(
        || "An earlier recovery was interrupted. This run completes it.".to_owned(),
        |(term, index)| format!("This host's last log entry is {index}, in term {term}."),
    );
    let choice = if survivor.is_diverged() {
        "The members' histories have diverged, so a higher entry does not include a lower one. \
         Recover only the host whose changes you want to keep."
    } else {
        "If several hosts survive, compare them and recover only the one with the highest term, \
         then the highest entry."
    };
    let warning = format!(
        "{log_position}\n\
         Recovery makes this host the only voter and cannot be undone. Changes that had not reached \
         this host are lost, and every other member must join again. Reports of lost data are among \
         them, and return only from the hosts that rejoin.\n{choice}"
    );
    // Unless `--yes` is given, the operator must confirm by typing the cluster's name.
    if let Err(failure) = cli::typed(globals.yes, &warning, survivor.cluster()) {
        return fail(Exit::Refused, failure);
    }
    if let Err(message) = survivor.recover() {
        return fail(
            Exit::Storage,
            format!("recovery did not finish: {message:#}; it is safe to run this command again"),
        );
    }
    let start = start_command(path, "start");
    let rejoin = rejoin_command(path, installed_paths().len());
    note!(
        "Recovered the cluster with this host as its only voter. Next steps:\n  \
         1. Start the daemon: `{start}`\n  \
         2. If a roll was running, pause it immediately: `aegis-updates plan pause`\n  \
         3. Remove every other member, including survivors: `aegis-updates cluster remove NODE`\n  \
         4. Rejoin each survivor: run `aegis-updates cluster join-token` here, then \
         `{rejoin}` there with its daemon stopped\n  \
         5. If a lost disk could still be read, rotate the CA: `aegis-updates cluster rotate-ca`"
    );
    Exit::Reached
}

/// Prints an error from creating or joining a cluster, and returns its exit status.
fn report_bootstrap_error(error: setup::Error) -> Exit {
    let exit = match &error {
        setup::Error::Refused(_) | setup::Error::Member { .. } | setup::Error::Owned { .. } => {
            Exit::Refused
        }
        setup::Error::Directories(error) if setup::is_address_error(&error.source) => {
            Exit::Configuration
        }
        setup::Error::Origins(_) => Exit::Configuration,
        setup::Error::Unreachable(_) => Exit::Unavailable,
        setup::Error::Identity(_)
        | setup::Error::Credentials(_)
        | setup::Error::Directories(_)
        | setup::Error::Former(_) => Exit::Storage,
    };
    fail(exit, error)
}

fn exit_for_error(error: &DaemonError) -> Exit {
    match error.exit_code() {
        aegis_updates_server::EXIT_CONFIGURATION => Exit::Configuration,
        aegis_updates_server::EXIT_STORAGE => Exit::Storage,
        _ => Exit::Internal,
    }
}

fn read_valid_config(path: &Path) -> Option<Config> {
    read(path).ok().filter(validate_config)
}

/// Prints each problem in the configuration, and returns whether it is valid.
fn validate_config(config: &Config) -> bool {
    let problems = check(config);
    for problem in &problems {
        term::error(problem);
    }
    problems.is_empty()
}

/// Reads a join token from a file. Prints the error if that fails.
fn ticket(path: &Path) -> Result<JoinTicket, Exit> {
    let text = cli::read_secret(path).map_err(|message| fail(Exit::Usage, message))?;
    text.parse().map_err(|_| {
        let message = format!(
            "{} does not contain a valid join token; create one with \
             `aegis-updates cluster join-token`",
            path.display()
        );
        fail(Exit::Usage, message)
    })
}

/// Suppresses openraft's warnings. It logs one for every failed request, twenty per second while a
/// member is down, and the network module already reports that once. Its errors are still logged,
/// and `log.filter` can override this.
const OPENRAFT_FILTER: &str = "openraft=error";

fn init_logging(config: &Config) -> anyhow::Result<()> {
    let filter = format!("{OPENRAFT_FILTER},{}", config.log.filter);
    let filter =
        EnvFilter::try_new(filter).map_err(|error| anyhow!("invalid log.filter: {error}"))?;
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr);
    let is_terminal = std::io::stderr().is_terminal();
    let initialized = match config.log.format {
        LogFormat::Auto if is_terminal => subscriber.try_init(),
        LogFormat::Text => subscriber.with_ansi(is_terminal).try_init(),
        LogFormat::Auto | LogFormat::Json => subscriber.json().try_init(),
    };
    initialized.map_err(|error| anyhow!("failed to initialize logging: {error}"))
}

/// Prints the error with its causes, and returns `exit`.
fn fail(exit: Exit, message: impl Display) -> Exit {
    term::error(format_args!("{message:#}"));
    exit
}

fn fail_storage(error: aegis_updates_host_os::files::Error) -> Exit {
    fail(Exit::Storage, format!("{error}: {}", error.source))
}
