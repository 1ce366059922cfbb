//! Finds the nodes that share this node's binary, from the configuration files beside its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use aegis_updates_host::{Neighbor, Neighbors};
use aegis_updates_host_os::{MutexExt as _, files};

use super::host;
use super::identity::Identity;
use crate::config::Config;
use crate::config::load::load;

/// The last valid content of each file, and its modification time. A node whose file is being
/// edited therefore stays listed.
type Loaded = BTreeMap<PathBuf, (Option<SystemTime>, Config)>;

pub(super) fn of(config: &Config, config_path: &Path) -> Neighbors {
    let (own, directory) = (config.clone(), files::parent(config_path).to_owned());
    let loaded = Mutex::new(Loaded::new());
    Arc::new(move || {
        let mut loaded = loaded.locked();
        reload(&mut loaded, &directory);
        let configs = loaded.values().map(|(_, config)| config).chain([&own]);
        let sharing = configs.filter(|it| it.database.shared_path == own.database.shared_path);
        let by_name: BTreeMap<_, _> = sharing.map(|it| (&it.node.name, it)).collect();
        by_name.into_values().map(describe).collect()
    })
}

fn reload(loaded: &mut Loaded, directory: &Path) {
    let Ok(mut paths) = files::entries(directory) else {
        return;
    };
    paths.retain(|path| path.extension().is_some_and(|it| it == "toml"));
    loaded.retain(|path, _| paths.contains(path));
    for path in paths {
        let modified = path.metadata().and_then(|it| it.modified()).ok();
        if loaded.get(&path).is_none_or(|(at, _)| *at != modified)
            && let Ok(config) = load(&path, [])
        {
            loaded.insert(path, (modified, config));
        }
    }
}

fn describe(config: &Config) -> Neighbor {
    let node = &config.node;
    Neighbor {
        name: node.name.clone(),
        is_member: !matches!(Identity::load(&node.data_dir, &node.name), Ok(None)),
        port: host::port(config),
        install_path: config.database.install_path.clone(),
        report_path: report_path(&node.control_socket),
    }
}

/// Returns the file in which the daemon with this control socket reports to its neighbors.
pub(super) fn report_path(control_socket: &Path) -> PathBuf {
    control_socket.with_extension("shared-binary")
}
