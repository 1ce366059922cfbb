//! Chooses the node name and the configuration file of each database. All functions block.

use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_os::files;
use aegis_updates_model::base::ids::NodeName;
use anyhow::bail;

use super::AdoptOptions;
use super::discovery::RunningDatabase;
use crate::config::{Config, DEFAULT_PATH, load};
use crate::daemon::host;

/// The valid configurations in the default directory, with their paths.
pub(super) type Installed = [(PathBuf, Config)];

/// Returns a name and a path for each database, in the same order.
pub(super) fn assign(
    databases: &[RunningDatabase],
    options: &AdoptOptions,
    installed: &Installed,
) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let has_defaults = options.name.is_none() && options.config == Path::new(DEFAULT_PATH);
    let ports: Vec<u16> = databases.iter().map(|database| database.port).collect();
    if databases.len() > 1 && !has_defaults {
        bail!(
            "found databases on ports {ports:?}; select one with --port, or omit --name and --config to adopt all"
        );
    }
    let host_name = host_name().unwrap_or_else(|| "node-1".to_owned());
    let own_names: Vec<_> = databases
        .iter()
        .map(|database| own_name(&database.launch.arguments))
        .collect();
    // With `--set-up --port`, further nodes usually follow.
    let has_instances = installed.iter().any(|(path, _)| *path != options.config);
    let is_alone =
        databases.len() == 1 && !(options.set_up && (has_instances || options.port.is_some()));
    let is_taken = |name: &String| {
        installed.iter().any(|(path, config)| {
            let is_running = host::port(config).is_some_and(|port| ports.contains(&port));
            // The default configuration owns `database.env` and `database.credentials`.
            is_running && config.node.name.as_str() == name
                || *path == options.config && name == "database"
        })
    };
    let assigned = ports.iter().zip(&own_names).map(|(port, own_name)| {
        // An adopted database keeps its file, whichever of the others are running.
        let existing = installed
            .iter()
            .find(|(_, config)| host::port(config) == Some(*port));
        if let Some((path, config)) = existing.filter(|_| has_defaults && is_unique(port, &ports)) {
            return (config.node.name.to_string(), path.clone());
        }
        if is_alone {
            let name = options.name.as_ref().or(own_name.as_ref());
            return (
                NodeName::normalize(name.unwrap_or(&host_name)),
                options.config.clone(),
            );
        }
        // Each node gets its own file, which an instance of the template unit runs.
        let path = |name: &str| options.config.with_file_name(format!("{name}.toml"));
        let name = own_name
            .clone()
            .filter(|name| is_unique(own_name, &own_names) && path(name) != options.config)
            .filter(|name| !is_taken(name))
            .unwrap_or_else(|| NodeName::normalize(&format!("{host_name}-{port}")));
        (name.clone(), path(&name))
    });
    let assigned: Vec<_> = assigned.collect();
    match assigned.iter().find(|it| !is_unique(*it, &assigned)) {
        Some((name, _)) => bail!(
            "two databases would be named {name}. Nothing was changed. Select one with --port"
        ),
        None => Ok(assigned),
    }
}

/// Returns the paths of the configurations in the default directory, sorted.
pub fn installed_paths() -> Vec<PathBuf> {
    let default = Path::new(DEFAULT_PATH);
    let entries = files::parent(default).read_dir().into_iter().flatten();
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension() == default.extension());
    paths.sort();
    paths
}

/// Returns the valid configurations in the default directory, sorted by path.
pub fn installed_configs() -> Vec<(PathBuf, Config)> {
    let read = |path: PathBuf| load::load(&path, []).ok().map(|config| (path, config));
    installed_paths().into_iter().filter_map(read).collect()
}

fn is_unique<T: PartialEq>(item: &T, all: &[T]) -> bool {
    all.iter().filter(|other| *other == item).count() == 1
}

/// Returns the name that a database's arguments give it.
fn own_name(arguments: &[String]) -> Option<String> {
    let line = CommandLine::parse(arguments);
    [line.node_id, line.node_name]
        .into_iter()
        .flatten()
        .map(|name| NodeName::normalize(&name))
        .find(|name| !name.is_empty())
}

fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().split('.').next()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_comes_from_the_node_id_or_else_the_node_name() {
        for (arguments, expected) in [
            ("--node-name AxonML", Some("axonml")),
            ("--node-name A --node-id DB_1.Example", Some("db-1-example")),
            ("--node-name 東京", None),
            ("--port 1", None),
        ] {
            let arguments: Vec<_> = arguments.split(' ').map(str::to_owned).collect();
            assert_eq!(own_name(&arguments).as_deref(), expected);
        }
    }
}
