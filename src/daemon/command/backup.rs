//! Runs `node backup` and `node restore`, and words their results.

use std::io::{IsTerminal as _, stdin, stdout};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use aegis_updates_cli::output::term::note;
use aegis_updates_cli::output::{print_for_programs, size};
use aegis_updates_cli::{BackupArgs, Exit, Format, Globals, RestoreArgs};
use aegis_updates_host::backups::{
    Archive, Backup, Connection, Destination, Error, Manifest, Recipient,
};
use aegis_updates_host_os::{run_blocking, shell_quote};
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::data::{BackupError, Objection};
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::version::is_below;
use aegis_updates_server::config::Config;
use aegis_updates_server::config::database::Adapter;
use aegis_updates_server::{DataDirectory, Identity};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use super::local_daemon::connect;
use super::{fail, read_valid_config};

/// How long a command waits for its turn before it says so.
const QUIET_WAIT: Duration = Duration::from_secs(2);

/// The node on this host.
struct Node {
    config: Config,
    cluster: String,
    /// The directory of the daemon's data checks.
    directory: PathBuf,
}

impl Node {
    fn load(path: &Path) -> Result<Self, Exit> {
        let config = read_valid_config(path).ok_or(Exit::Configuration)?;
        if config.database.adapter != Adapter::Aegis {
            return Err(fail(Exit::Refused, "this command works only for Aegis"));
        }
        let identity = Identity::load(&config.node.data_dir, &config.node.name);
        let Some(identity) = identity.map_err(|error| fail(Exit::Storage, error))? else {
            let message = "this host has not joined a cluster; run `aegis-updates adopt --set-up`";
            return Err(fail(Exit::Refused, message));
        };
        Ok(Self {
            directory: DataDirectory::of(&config).data_checks(),
            cluster: identity.cluster,
            config,
        })
    }

    const fn name(&self) -> &NodeName {
        &self.config.node.name
    }
}

pub(super) async fn back_up(args: &BackupArgs, globals: &Globals) -> Result<Exit, Exit> {
    let failed = |error| report("no archive was written", &error);
    let recipients = args.recipients.iter().map(|it| it.parse::<Recipient>());
    let recipients = recipients.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    let destination = Destination::of(&args.path).map_err(failed)?;
    let is_stdout_free = !stdout().is_terminal() && globals.output == Format::Table;
    if matches!(destination, Destination::StandardOutput) && !is_stdout_free {
        let message =
            "an archive on standard output needs a pipe or a redirection, and no `--output`";
        return Err(fail(Exit::Usage, message));
    }
    let node = Node::load(&args.config)?;
    let work = async {
        let mut connection = Connection::open(&node.directory).await.map_err(failed)?;
        await_turn(connection.begin_backup())
            .await
            .map_err(failed)?;
        let name = node.name().as_str();
        connection
            .back_up(&destination, &recipients, &node.cluster, name)
            .await
            .map_err(failed)
    };
    let backup = tokio::select! {
        backup = work => backup?,
        () = interruption() => return Err(fail(Exit::Internal, "the backup was interrupted")),
        () = sleep(time_limit(globals)) => {
            return Err(fail(Exit::Unavailable, "the backup did not finish within `--timeout`"));
        }
    };
    print_backup(&backup, globals);
    if !backup.caveats.unsaved.is_empty() {
        let models = Vec::from_iter(backup.caveats.unsaved).join(", ");
        let message = format!(
            "the archive lacks the newest records of {models}, because the database fails to save them; \
             see docs/guides/backups.md"
        );
        return Err(fail(Exit::NeedsOperator, message));
    }
    Ok(Exit::Reached)
}

fn print_backup(backup: &Backup, globals: &Globals) {
    let Backup {
        manifest,
        file,
        caveats,
        unrecorded,
    } = backup;
    let target = file
        .as_ref()
        .map_or("standard output".into(), |it| it.to_string_lossy());
    note!("backed up {} to {target}", manifest.node);
    note!("  {}", describe(manifest));
    if !caveats.lagging.is_empty() {
        let models = Vec::from_iter(caveats.lagging.iter().cloned()).join(", ");
        note!(
            "  {models} can be up to 30s behind, plus the time of one save, because Aegis saves them periodically"
        );
    }
    if caveats.have_clients_waited {
        note!("  clients waited while the files that they kept rewriting were copied");
    }
    for table in &caveats.renamed_tables {
        note!(
            "warning: a restore gives table {table} its earlier name, under which Aegis has saved it"
        );
    }
    if caveats.transit_keys > 0 {
        note!(
            "warning: Aegis does not export the vault's transit keys ({})",
            caveats.transit_keys
        );
    }
    if let Some(why) = unrecorded {
        note!("warning: the archive is complete, but `node show` may not list it: {why}");
    }
    print_for_programs(
        globals.output,
        &json!({ "file": file, "manifest": manifest, "caveats": caveats }),
    );
}

/// Describes an archive's content in one line.
fn describe(manifest: &Manifest) -> String {
    let totals = manifest
        .counts
        .iter()
        .map(|(model, items)| (model, items.values().sum::<u64>()));
    let filled = totals.filter(|(_, total)| *total > 0);
    let mut parts = vec![
        format!(
            "Aegis {}",
            manifest
                .version
                .clone()
                .unwrap_or_else(|| manifest.sha256.short())
        ),
        size(&Some(manifest.bytes)),
    ];
    parts.extend(filled.map(|(model, total)| format!("{model} {total}")));
    parts.join(", ")
}

pub(super) async fn restore(args: RestoreArgs, mut globals: Globals) -> Result<Exit, Exit> {
    let failed = |error| report("nothing was restored", &error);
    let policy = DataPolicy::new(&args.accept_loss, false).map_err(|why| fail(Exit::Usage, why))?;
    let node = Node::load(&args.config)?;
    let paths = (args.file.clone(), args.identity.clone());
    let archive = run_blocking(move || Archive::open(&paths.0, &paths.1))
        .await
        .map_err(failed)?;
    let manifest = archive.manifest().clone();
    if !globals.yes && !stdin().is_terminal() {
        let message = "nothing was restored: run this command in a terminal, or add `--yes`";
        return Err(fail(Exit::Refused, message));
    }

    let mut connection = Connection::open(&node.directory).await.map_err(failed)?;
    let begun = connection.begin_restore(&archive, &node.cluster, policy);
    let Ok(begun) = timeout(time_limit(&globals), await_turn(begun)).await else {
        let message = "nothing was restored: the node was still in use at `--timeout`";
        return Err(fail(Exit::Unavailable, message));
    };
    begun.map_err(failed)?;
    let announce = || note!("unpacking the archive, and starting the installed binary on it");
    let check_began = Instant::now();
    if let Err(error) = connection.unpack(archive, announce).await {
        let exit = report("nothing was restored", &error);
        if let Error::Refused(why) = &error
            && let BackupError::Refused(Objection::DoesNotStart { .. }) = **why
        {
            advise_roll(&node, &manifest, &args).await;
        }
        return Err(exit);
    }

    // The operator's context can name another cluster.
    globals.endpoint = vec![format!(
        "unix:{}",
        node.config.node.control_socket.display()
    )];
    let description = format!(
        "Restore {} from the backup of {} at {:.0}\n  {}",
        node.name(),
        manifest.node,
        manifest.created,
        describe(&manifest),
    );
    let ran = args
        .run_plan(
            globals,
            node.name(),
            &manifest.copy(),
            check_began.elapsed(),
            &description,
        )
        .await;
    ran.map_err(|failure| failure.report())
}

/// Prints the `roll` that installs the archive's own binary, unless the node runs that already.
async fn advise_roll(node: &Node, manifest: &Manifest, args: &RestoreArgs) {
    let name = node.name();
    let Some(version) = &manifest.version else {
        return;
    };
    let running = async { connect(&node.config).ok()?.node(name.as_str()).await.ok() };
    let running = running.await.map(|it| it.node);
    if running
        .as_ref()
        .is_some_and(|it| it.digest == Some(manifest.sha256))
    {
        return;
    }
    let is_older = running
        .and_then(|it| it.version)
        .is_some_and(|it| is_below(version, &it));
    let downgrade = if is_older { " --allow-downgrade" } else { "" };
    let downtime = if args.allows_downtime() {
        " --allow-downtime"
    } else {
        ""
    };
    note!(
        "  help: install the binary that wrote the archive (SHA-256 {}), and repeat this command:\n    \
         aegis-updates roll {} --file BINARY --nodes {name}{downgrade}{downtime}",
        manifest.sha256,
        shell_quote(version),
    );
}

/// Waits until the daemon begins the command's work.
async fn await_turn<T>(begun: impl Future<Output = T>) -> T {
    let mut begun = pin!(begun);
    if let Ok(result) = timeout(QUIET_WAIT, &mut begun).await {
        return result;
    }
    note!("waiting until no plan, backup or restore is using the node");
    begun.await
}

fn time_limit(globals: &Globals) -> Duration {
    globals.timeout.map_or(Duration::MAX, |it| it.as_duration())
}

/// Returns at SIGINT or SIGTERM, so that the caller can remove its unfinished file.
async fn interruption() {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
    match kinds.map(signal) {
        [Ok(mut first), Ok(mut second)] => tokio::select! {
            _ = first.recv() => {}
            _ = second.recv() => {}
        },
        _ => std::future::pending().await,
    }
}

/// Prints the error after its `consequence`, and returns the exit status.
fn report(consequence: &str, error: &Error) -> Exit {
    let exit = match error {
        Error::NoDaemon(_) | Error::Disconnected(_) => Exit::Unavailable,
        Error::Refused(why) => match **why {
            BackupError::Cancelled | BackupError::Interrupted => Exit::Unavailable,
            _ => Exit::Refused,
        },
        Error::Write(_) | Error::Host(_) => Exit::Internal,
        Error::InvalidRecipient
        | Error::MixedRecipients
        | Error::Recipients(_)
        | Error::NotAFile(_)
        | Error::InDataDirectory(_)
        | Error::InvalidIdentity(_) => Exit::Usage,
        Error::WrongKey
        | Error::NotAnArchive
        | Error::TooNew(_)
        | Error::Damaged(_)
        | Error::ForbiddenEntry(_) => Exit::Refused,
    };
    fail(exit, format_args!("{consequence}: {error}"))
}
