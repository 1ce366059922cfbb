//! The lab host of a round, and its databases' processes and files.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use super::script::{Failure, Script};
use crate::host_setups::host::Host;
use crate::rounds::data::processes;
use crate::rounds::harness::hosts::name;
use crate::rounds::hosts::round::{FUNCTIONS, boot};

/// The port of the first node. Each further node adds one.
const DATABASE_PORT: usize = 9091;
/// The directories outside the data directory in which a daemon may keep its store of copies.
const STORE_PARENTS: [&str; 3] = ["", "opt", "var/lib"];
const STORE_PREFIX: &str = ".aegis-updates-copies";
/// How long the process manager waits for a stop, if the release deadlocks.
pub const MANAGER_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Lab {
    host: Host,
    network: PathBuf,
    /// The host's root directory, as this process sees it.
    root: PathBuf,
}

impl Lab {
    /// Starts the databases on the old release.
    pub fn start(script: &Script) -> Self {
        let (manager, nodes) = (script.manager, script.nodes);
        let mut choices = format!(
            "MANAGER={manager:?} NODES={nodes} RESTART_MS={} FIREWALL=None PATHS=Absolute LOGIN=None START_SECONDS=0",
            script.restart_delay.as_millis()
        );
        if script.is_in_memory {
            choices += &format!(" IN_MEMORY={}", name(script.failing_node()));
        }
        if script.failure == Failure::Deadlocks {
            let seconds = MANAGER_TIMEOUT.as_secs();
            choices += &format!(" UNIT_STOP_SECONDS={seconds} PM2_STOP_SECONDS={seconds}");
        }
        let host = boot(manager, &choices);
        if script.fills_disk {
            host.reboot_on_own_disk();
        }
        host.run(&format!(". {FUNCTIONS}; set_up_host"));
        let init = PathBuf::from(format!("/proc/{}", host.init_process()));
        Self {
            host,
            network: init.join("ns/net"),
            root: init.join("root"),
        }
    }

    pub fn adopt(&self) {
        self.host.run(
            "aegis-updates adopt --set-up --yes > set-up.log 2>&1 || { cat set-up.log; false; }
            within 60 status_has ^OK",
        );
    }

    pub fn cli(&self) -> Command {
        self.host.program("aegis-updates").into()
    }

    /// Runs a function of `generated_host.sh`, while the round's other tasks go on.
    pub async fn call(&self, words: &[&str]) {
        let mut command = Command::from(self.host.program("bash"));
        let output = command.args(["-e", FUNCTIONS]).args(words).output().await;
        let output = output.unwrap();
        assert!(output.status.success(), "{words:?} failed: {output:?}");
    }

    pub fn print_logs(&self) {
        self.host.run(
            r#"journalctl --no-pager -o cat -u 'aegis-updates*' | grep -v 'step ended\|action completed' |
            jq -Rr 'fromjson? | "\(.timestamp[11:23]) \(.spans[0].node // "") \(.fields)"' | tail -n 300 | cut -c-400"#,
        );
    }

    pub fn database_address(node: usize) -> String {
        format!("10.91.0.1:{}", DATABASE_PORT + node)
    }

    pub fn database_process(&self, node: usize) -> Option<i32> {
        processes::database_with(&name(node), &self.network)
    }

    /// Returns the node's process, if it runs this version.
    pub fn process_on(&self, node: usize, version: &str) -> Option<i32> {
        let size = |path: &Path| fs::metadata(path).map(|file| file.len()).ok();
        let release = size(&self.root.join("releases").join(version));
        self.database_process(node)
            .filter(|pid| size(format!("/proc/{pid}/exe").as_ref()) == release)
    }

    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.root.join(format!("opt/{}/data", name(node)))
    }

    /// Returns the directories of the node's copies.
    pub fn copies(&self, node: usize) -> Vec<PathBuf> {
        let data_dir = self.data_dir(node);
        // The name of a store outside the data directory has that directory's inode number.
        let inode = format!("@{}@", fs::metadata(&data_dir).unwrap().ino());
        let parents = STORE_PARENTS.map(|parent| self.root.join(parent));
        let outside = parents.iter().flat_map(|it| entries(it, STORE_PREFIX));
        outside
            .filter(|store| store.to_str().unwrap().contains(&inode))
            .chain(entries(&data_dir, STORE_PREFIX))
            .flat_map(|store| entries(&store, "c-"))
            .filter(|copy| copy.is_dir())
            .collect()
    }
}

fn entries(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().flatten();
    let matching = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    matching.map(|entry| entry.path()).collect()
}
