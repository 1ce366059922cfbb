//! Implements `node leave`, which deletes the daemon's state from this host. The database keeps
//! running. The configuration file is kept, so that the host can join again.

use std::collections::BTreeSet;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host::{Catalog, LedgerFile, secrets, stored_losses};
use aegis_updates_host_database::store_paths;
use aegis_updates_host_managers::{
    ConfiguredService, HandBackStep, UNSUPERVISED_WARNING, run_hand_back,
};
use aegis_updates_host_os::files;
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_release::{discard_prepared, release_dirs};
use aegis_updates_model::data::status::LostData;
use aegis_updates_node::host_machine::Ledger;

use super::data_directory::DataDirectory;
use super::host;
use super::identity::{self, Identity};
use super::neighbors;
use super::own_files::OwnDirectory;
use crate::config::Config;
use crate::config::database::{Database, Manager};

/// What `leave` has removed, and what remains on the host.
#[derive(Debug)]
#[non_exhaustive]
pub struct Departure {
    data_dir: PathBuf,
    /// The entries of the data directory that are not the daemon's.
    kept: Vec<PathBuf>,
    steps: Vec<HandBackStep>,
    /// Why a copy that should have been deleted remains.
    deletion_error: Option<anyhow::Error>,
    copies: Result<Vec<PathBuf>, files::Error>,
}

/// Removes the daemon's files, the control socket, staged releases, the ownership marker, and the
/// copies of the data that are not held.
///
/// Fails if the daemon is running. Most of its file operations block.
pub async fn leave(config: &Config, path: &Path) -> anyhow::Result<Departure> {
    let dirs = DataDirectory::of(config);
    let (identity, _lock) = Identity::lock_stopped(&dirs, &config.node.name)?;
    let install = config.database.install();
    let steps = hand_back(config, path).await?;
    // Delete the staged release and the unused release directories.
    discard_prepared(&install).await?;
    // The empty set and 0 mean that no directory is protected and no spare ones are kept.
    release_dirs::prune(&install, &BTreeSet::new(), 0)?;
    let binary_path = install.swap_path();
    marker::release(binary_path, &identity.cluster)?;
    remove_control_socket(&config.node.control_socket)?;
    // Only the state tells which copies must stay.
    let deletion_error = delete_copies(config, path).await.err();
    let kept = remove_state(&dirs, &config.database)?;
    let data = config.database.data();
    Ok(Departure {
        data_dir: dirs.data_dir,
        kept,
        steps,
        deletion_error,
        copies: data.as_deref().map_or(Ok(Vec::new()), store_paths),
    })
}

async fn delete_copies(config: &Config, path: &Path) -> anyhow::Result<()> {
    let catalog = Catalog {
        adapter: host::adapter(config)?,
        helper: super::data_helper::helper(config, path),
        data_dir: config.database.data(),
    };
    Ok(catalog.delete_unheld().await?)
}

fn remove_control_socket(path: &Path) -> Result<(), files::Error> {
    let metadata = path.symlink_metadata();
    if metadata.is_ok_and(|it| it.file_type().is_socket()) {
        files::remove_durably(path)?;
    }
    files::remove_durably(&neighbors::report_path(path))
}

/// Deletes the daemon's files from its data directory, and returns the entries that remain.
fn remove_state(dirs: &DataDirectory, database: &Database) -> Result<Vec<PathBuf>, files::Error> {
    // These are the operator's even if they have one of the daemon's names.
    let configured = [
        database.data(),
        Some(database.works_in()),
        database.ca_file.clone(),
        database.credentials_file.clone(),
    ];
    let configured = Vec::from_iter(configured.into_iter().flatten());
    // These go last, so that the command can be repeated after a failure.
    let last = [identity::path(&dirs.data_dir), dirs.executor_lock()];
    let root = OwnDirectory::root(&dirs.data_dir);
    root.remove(&[&configured[..], &last].concat())?;
    root.remove(&configured)
}

/// Returns the file in the data directory that may be the only copy of some secrets.
pub async fn unimported_export(config: &Config, path: &Path) -> Option<PathBuf> {
    secrets::unimported_export(&super::data_helper::helper(config, path)).await
}

/// Returns this host's record of the losses that no operator has acknowledged. The cluster may lack
/// them.
pub async fn unacknowledged_losses(config: &Config, path: &Path) -> Vec<LostData> {
    let helper = super::data_helper::helper(config, path);
    // A loss moves from the data checks to the ledger, so the ledger is read last.
    let mut losses = stored_losses(&helper).await;
    let dirs = DataDirectory::of(config);
    let ledger = LedgerFile::new(&dirs.ledger, &dirs.supervisor).load(&config.node.name);
    for loss in ledger.iter().flat_map(Ledger::unacknowledged_losses) {
        if !losses.contains(loss) {
            losses.push(loss.clone());
        }
    }
    losses
}

/// Returns a warning if the built-in supervisor may run the database.
pub fn supervision_warning(config: &Config) -> Option<&'static str> {
    let is_supervised = config.database.manager.is_none_or(|it| it == Manager::Own);
    is_supervised.then_some(UNSUPERVISED_WARNING)
}

/// Returns the database's service to the operator, and keeps the daemon's state. The daemon must not
/// be running.
pub async fn hand_back(config: &Config, path: &Path) -> anyhow::Result<Vec<HandBackStep>> {
    let database = &config.database;
    let steps = run_hand_back(
        host::configured_service(database).and_then(ConfiguredService::into_relocation),
        database.ecosystem(path),
        &database.install(),
    )
    .await;
    // This error's message already includes its cause.
    let steps = steps.map_err(anyhow::Error::msg)?;
    secrets::remove_stop_unit(config.node.name.as_str()).await?;
    Ok(steps)
}

/// Reports the departures of one host.
pub fn describe(departures: &[Departure]) -> String {
    let removed = Vec::from_iter(departures.iter().map(|it| it.data_dir.to_string_lossy()));
    let mut text = format!(
        "Removed the daemon's files from {}, and the ownership marker. The database was not stopped.",
        removed.join(", ")
    );
    for path in departures.iter().flat_map(|it| &it.kept) {
        let path = path.display();
        text += &format!("\nKept {path}, which aegis-updates did not create.");
    }
    for error in departures.iter().flat_map(|it| &it.deletion_error) {
        text += &format!("\nwarning: failed to delete the data copies: {error}");
    }
    for error in departures.iter().filter_map(|it| it.copies.as_ref().err()) {
        text += &format!(
            "\nAny data copies were kept, but could not be listed ({error}: {}).",
            error.source
        );
    }
    let copies = departures.iter().flat_map(|it| it.copies.iter().flatten());
    let copies = Vec::from_iter(copies.map(|it| it.to_string_lossy())).join(", ");
    if !copies.is_empty() {
        text += &format!(
            "\nKept the data copies in {copies}. A rollback or a repair may need them, and they no longer \
             expire. They can hold records that the database no longer has."
        );
    }
    if let Some(steps) = describe_steps(departures.iter().flat_map(|it| &it.steps)) {
        text += &format!("\n\n{steps}");
    }
    text
}

/// Lists the steps of one host. Those that differ only in their commands are listed once.
pub fn describe_steps<'a>(steps: impl IntoIterator<Item = &'a HandBackStep>) -> Option<String> {
    let mut steps = Vec::from_iter(steps);
    steps.sort_by_key(|step| match step {
        HandBackStep::Unlock(_) => 0,
        HandBackStep::Start(_) => 1,
        HandBackStep::KeepLink => 3,
        HandBackStep::DeleteCopy(_) => 4,
        _ => 2,
    });
    let steps = Vec::from_iter(steps.iter().map(ToString::to_string));
    let mut text = "To manage the database by hand again:".to_owned();
    for (number, group) in
        (1..).zip(steps.chunk_by(|one, next| one.lines().next() == next.lines().next()))
    {
        text += &format!("\n{number}. {}", group[0]);
        for command in group[1..].iter().flat_map(|it| it.lines().skip(1)) {
            text += &format!("\n{command}");
        }
    }
    (!steps.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::status::LossCause;

    use super::*;

    #[tokio::test]
    async fn losses_are_found_in_the_ledger_and_in_the_data_checks() {
        let directory = tempfile::tempdir().unwrap();
        let mut config: Config = toml::from_str(crate::config::example::EXAMPLE).unwrap();
        config.node.data_dir = directory.path().to_owned();
        let (dirs, path) = (DataDirectory::of(&config), Path::new("config.toml"));
        assert_eq!(unacknowledged_losses(&config, path).await, []);
        let losses = ["sql", "vault"].map(|it| LostData::new(it, None, LossCause::Restart));
        for path in [&dirs.data_checks(), &dirs.ledger] {
            std::fs::create_dir_all(path).unwrap();
        }
        let record = serde_json::json!({ "unreported": [losses[0]] });
        std::fs::write(dirs.data_checks().join("standby.json"), record.to_string()).unwrap();
        let mut ledger = Ledger::new(config.node.name.clone());
        ledger.reports.recorded_losses.push(losses[1].clone());
        let file = LedgerFile::new(&dirs.ledger, &dirs.supervisor);
        file.save(&ledger).unwrap();
        assert_eq!(unacknowledged_losses(&config, path).await, losses);
    }

    #[test]
    fn departure_reports_that_copies_could_not_be_listed() {
        let not_a_directory = tempfile::NamedTempFile::new().unwrap();
        let departure = Departure {
            data_dir: PathBuf::new(),
            kept: Vec::new(),
            steps: Vec::new(),
            deletion_error: None,
            copies: store_paths(not_a_directory.path()),
        };
        let text = describe(&[departure]);
        assert!(text.contains("not be listed (failed to list /"), "{text}");
    }
}
