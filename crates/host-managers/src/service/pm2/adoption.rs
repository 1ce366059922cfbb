//! Describes a PM2 application for `adopt`, and finds its ecosystem file. All functions block.

use std::path::Path;

use aegis_updates_host_os::Launch;
use aegis_updates_model::base::format::Versioned;

use super::App;
use super::ecosystem::{self, EcosystemFile};
use crate::service::adoption::AdoptedService;

/// See `DetectedManager::adopt`.
pub(crate) fn adopt(app: &App, launch: &Launch, binary: &Path, config: &Path) -> AdoptedService {
    let mut keys = vec![
        ("manager", "pm2".to_owned()),
        ("unit", app.name.clone()),
        ("pm2_home", app.home.display().to_string()),
    ];
    let found = find(app, launch, binary, config);
    let path = found
        .as_ref()
        .map(|(file, _)| file.path.display().to_string());
    let note = describe(path.as_deref());
    keys.extend(path.map(|it| ("ecosystem_file", it)));
    AdoptedService {
        keys,
        baseline: found.map(|(file, evaluation)| (file.adopted, evaluation)),
        note: Some(note),
    }
}

/// Returns the file and its evaluation, with which the first plan compares it.
fn find(
    app: &App,
    launch: &Launch,
    binary: &Path,
    config: &Path,
) -> Option<(EcosystemFile, String)> {
    // The caller may be on a runtime's thread, which cannot block on another runtime.
    let search = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .ok()?;
        runtime.block_on(ecosystem::find(app, launch, binary))
    };
    let (path, evaluation) = std::thread::scope(|scope| scope.spawn(search).join().ok()?)?;
    let text = serde_json::to_string(&Versioned::new(&evaluation)).ok()?;
    Some((EcosystemFile::new(path, None, config), text))
}

fn describe(file: Option<&str>) -> String {
    match file {
        Some(file) => format!("Its ecosystem file is {file}."),
        None => "No ecosystem file was found. For plans to apply its edits, see docs/reference/settings.md.".to_owned(),
    }
}
