//! Kills daemons in the middle of an export, an import or a conversion on a drained node.
//!
//! A kill counts only if the host's files still show the operation as unfinished once the daemon is
//! dead. Otherwise, the operation is interrupted again on the next node.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::traffic::Model;
use super::{AegisCluster, EXPORT_FILE};

const SECRETS_PER_NODE: u64 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Aegis rewrites this file in its data directory at every write of a secret.
const VAULT_FILE: &str = "vault/vault.dat";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Export,
    Conversion,
    Import,
}

impl Operation {
    /// Returns what the daemon logs when the operation starts.
    fn message(self) -> &'static str {
        match self {
            Self::Export => "exporting what a restart forgets",
            Self::Conversion => "converting data for the previous binary",
            Self::Import => "importing what a restart forgot",
        }
    }
}

/// Adds enough secrets that a test can interrupt their export and import.
pub(super) async fn add_secrets(aegis: &mut AegisCluster) {
    let ranges = [10_000, 20_000, 30_000].map(|first: u64| first..first + SECRETS_PER_NODE);
    let nodes = aegis.nodes.iter().zip(ranges.clone());
    join_all(nodes.map(|(node, ids)| async move {
        for id in ids {
            node.write(Model::Vault, id).await.unwrap();
        }
    }))
    .await;
    let written = aegis.written.entry(Model::Vault).or_default();
    written.extend(ranges.into_iter().flatten());
}

/// Follows one host through a plan.
struct HostWatcher {
    log: File,
    /// What the daemon has logged since the plan started.
    text: String,
    /// Where the output of the running daemon starts in `text`.
    run_start: usize,
    /// The sizes of the vault file and the binary before the plan.
    vault_size: u64,
    binary_size: u64,
    /// Each interrupted operation, with the length of `text` at the kill.
    interrupted: Vec<(Operation, usize)>,
}

impl HostWatcher {
    fn new(host: &Host) -> Self {
        assert!(!host.directory.join(EXPORT_FILE).exists());
        let mut watcher = Self {
            log: File::open(host.daemon_log()).unwrap(),
            text: String::new(),
            run_start: 0,
            vault_size: size(&host.database_dir().join(VAULT_FILE)).unwrap(),
            binary_size: size(&host.install_path()).unwrap(),
            interrupted: Vec::new(),
        };
        watcher.read_log();
        watcher.text.clear();
        watcher
    }

    fn read_log(&mut self) {
        let mut bytes = Vec::new();
        self.log.read_to_end(&mut bytes).unwrap();
        self.text.push_str(&String::from_utf8_lossy(&bytes));
    }

    fn is_in_progress(&self, host: &Host, operation: Operation) -> bool {
        let Some(drained) = self.text.find(r#""act":"drain""#) else {
            return false;
        };
        if !self.text[drained.max(self.run_start)..].contains(operation.message()) {
            return false;
        }
        match operation {
            Operation::Export => !host.directory.join(EXPORT_FILE).exists(),
            Operation::Conversion => size(&host.install_path()) == Some(self.binary_size),
            // The file shrinks at the first imported secret, and then grows back.
            Operation::Import => size(&host.database_dir().join(VAULT_FILE))
                .is_some_and(|size| size < self.vault_size * 3 / 4),
        }
    }
}

/// Interrupts the operations of one plan. Create it before the plan starts.
pub struct Interrupter(Vec<HostWatcher>);

impl Interrupter {
    pub fn new(cluster: &Cluster) -> Self {
        Self(cluster.hosts.iter().map(HostWatcher::new).collect())
    }

    /// Kills and restarts a daemon during each of these operations, in any order.
    pub async fn kill_during(&mut self, cluster: &mut Cluster, operations: &[Operation]) {
        let (names, mut pending) = (cluster.names(), operations.to_vec());
        let deadline = Instant::now() + WAIT_TIMEOUT * 3;
        while !pending.is_empty() {
            assert!(Instant::now() < deadline, "never interrupted: {pending:?}");
            for (name, watcher) in names.iter().zip(&mut self.0) {
                let host = cluster.host_mut(name).unwrap();
                watcher.read_log();
                let running = pending
                    .iter()
                    .position(|it| watcher.is_in_progress(host, *it));
                let Some(index) = running else { continue };
                host.kill().await.unwrap();
                watcher.read_log();
                if watcher.is_in_progress(host, pending[index]) {
                    let operation = pending.remove(index);
                    println!("killed the daemon of {name} during the {operation:?}");
                    watcher.interrupted.push((operation, watcher.text.len()));
                }
                watcher.run_start = watcher.text.len();
                cluster.start_daemon(name).unwrap();
            }
            sleep(POLL_INTERVAL).await;
        }
        for name in &names {
            cluster.wait_for_api(name).await.unwrap();
        }
    }

    /// Asserts that each interrupted operation was started again. Call it after the plan has ended.
    pub fn assert_repeated(self) {
        for mut watcher in self.0 {
            watcher.read_log();
            for (operation, killed_at) in watcher.interrupted {
                let later = &watcher.text[killed_at..];
                assert!(
                    later.contains(operation.message()),
                    "the {operation:?} was not repeated:\n{later}"
                );
            }
        }
    }
}

fn size(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|file| file.len())
}
