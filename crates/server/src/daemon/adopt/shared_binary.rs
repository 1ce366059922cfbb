//! Chooses a separate binary for each database node on a host, or explains how to create one.
//!
//! An update replaces one node's binary at a time. If several nodes ran the same file, the others
//! would switch to an untested release at their next crash, and a rollback of one would undo all.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_managers::check_movable;
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{files, guarded, proc};
use anyhow::bail;
use toml_edit::{DocumentMut, value};

use super::discovery::RunningDatabase;
use super::naming::Installed;
use super::{claims, describes, manual_steps};
use crate::config::Config;

/// Holds a directory for each node. The shared binary's own directory is unsuitable, because it is
/// often Cargo's `target`, which `cargo clean` deletes.
const COPIES: &str = "/opt/aegis-updates";

/// Returns the path for the node's own copy of a shared binary, or `None` if its binary is not
/// shared. Fails with instructions unless `--set-up` is given and can move the node. Blocking.
pub(crate) fn own_path(
    database: &RunningDatabase,
    name: &str,
    set_up: bool,
    existing: Option<&Config>,
    installed: &Installed,
) -> anyhow::Result<Option<PathBuf>> {
    let others = proc::others_running_same_binary(database.pid).into_iter();
    let others: Vec<_> = others
        .filter_map(|pid| RunningDatabase::read(pid, None))
        .filter(|other| claims::check(other).is_ok())
        .collect();
    // A node that is stopped, or has moved, can still be started from the shared path.
    let mut shared_paths = installed
        .iter()
        .flat_map(|(_, it)| &it.database.shared_path);
    let own = Path::new(COPIES)
        .join(name)
        .join(database.binary.file_name().unwrap_or_default());
    // A unit's bind mount can outlast the configuration.
    let is_bound = proc::executes(database.pid, &own) && !database.runs(&own);
    if others.is_empty() && !is_bound && !shared_paths.any(|path| database.runs(path)) {
        return Ok(None);
    }
    let mut nodes: Vec<&RunningDatabase> = others.iter().chain([database]).collect();
    nodes.sort_by_key(|node| node.port);
    let is_eligible = database.profile.is_none()
        && existing
            .is_none_or(|it| it.database.release_link.is_none() && database.is_started_as(it));
    let advice = match is_eligible.then(|| check_movable(database.pid)) {
        Some(Ok(())) if set_up => return Ok(Some(own)),
        Some(Ok(())) => "Run `aegis-updates adopt --set-up`. It restarts nothing, and each node moves to its own \
                         copy during its first roll, which protects its data.\n\n".to_owned(),
        Some(Err(why)) => format!("`--set-up` cannot separate them: {why:#}.\n\n"),
        None => String::new(),
    };
    let warning = manual_steps::warning(database);
    let steps: Vec<String> = nodes.iter().map(|it| manual_steps::of(it)).collect();
    bail!(
        "several databases share {}, so they cannot be updated one at a time. Nothing was changed.\n\n\
         {advice}To separate them manually, follow these steps as root, and then repeat this command. Each \
         step restarts one database, so wait until it is healthy before the next.{warning}\n\n{}",
        database.binary.display(),
        steps.join("\n\n")
    )
}

/// Fails if a new node runs a file that another node's updates would still replace after the set-up.
pub(super) fn check_not_private(
    databases: &[RunningDatabase],
    installed: &Installed,
) -> anyhow::Result<()> {
    let is_new = |it: &&RunningDatabase| !installed.iter().any(|(_, config)| describes(config, it));
    for (path, owner) in installed {
        let (name, binary) = (&owner.node.name, &owner.database.install_path);
        let Some(new) = databases.iter().filter(is_new).find(|it| it.runs(binary)) else {
            continue;
        };
        let remedy = match &owner.database.shared_path {
            Some(shared) => format!(
                "Start the database from {} or from a copy",
                shared.display()
            ),
            None if databases.iter().any(|it| describes(owner, it)) => continue,
            None => format!("Start {name}, so that both can get a copy"),
        };
        bail!(
            "the database on port {} runs {}, which an update of {name} replaces. Nothing was changed. {remedy}. \
             If it is {name} itself, correct database.address in {}",
            new.port,
            binary.display(),
            path.display()
        );
    }
    Ok(())
}

/// Writes the paths of `config`'s binaries to its file, and keeps the rest as it is written. Blocking.
pub fn write_binary_paths(path: &Path, config: &Config) -> Result<(), files::Error> {
    let edit = || {
        // The parser's error quotes the file, which can contain secrets.
        let invalid = |_| std::io::Error::from(std::io::ErrorKind::InvalidData);
        let mut document: DocumentMut = files::read_text(path)?.parse().map_err(invalid)?;
        let database = &config.database;
        document["database"]["install_path"] = value(database.install_path.display().to_string());
        for (key, path) in [
            ("shared_path", &database.shared_path),
            ("working_dir", &database.working_dir),
        ] {
            if let Some(path) = path {
                document["database"][key] = value(path.display().to_string());
            }
        }
        Ok((
            guarded::target(path)?,
            document.to_string(),
            path.metadata()?.mode(),
        ))
    };
    let (file, text, mode) = edit().map_err(io_context("edit", path))?;
    files::write_durably(file.path(), text.as_bytes(), mode & 0o777)
}
