//! Finds the ecosystem file of a database that runs under PM2.

use std::path::Path;

use aegis_updates_host_managers::service::pm2::App;
use aegis_updates_host_managers::service::pm2::ecosystem::{self, EcosystemFile};
use aegis_updates_model::base::format::Versioned;

use super::discovery::RunningDatabase;

/// Returns the file and its evaluation, with which the first plan compares it. Blocking.
pub(super) fn find(
    database: &RunningDatabase,
    name: &str,
    home: &Path,
    config: &Path,
) -> Option<(EcosystemFile, String)> {
    let app = App {
        name: name.to_owned(),
        home: home.to_owned(),
    };
    // The caller may be on a runtime's thread, which cannot block on another runtime.
    let search = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .ok()?;
        runtime.block_on(ecosystem::find(&app, &database.launch, &database.binary))
    };
    let (path, evaluation) = std::thread::scope(|scope| scope.spawn(search).join().ok()?)?;
    let text = serde_json::to_string(&Versioned::new(&evaluation)).ok()?;
    Some((EcosystemFile::new(path, None, config), text))
}

pub(super) fn describe(file: Option<&str>) -> String {
    match file {
        Some(file) => format!("Its ecosystem file is {file}."),
        None => "No ecosystem file was found. For plans to apply its edits, see docs/reference/settings.md.".to_owned(),
    }
}
