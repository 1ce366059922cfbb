//! Records the PID of every database process in a test cluster, so that a test can check that
//! replacing a daemon does not restart its database.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::process::Scanner;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

/// A background task that scans for database processes until it is dropped.
pub struct DatabasePids {
    seen: Arc<Mutex<Vec<BTreeSet<u32>>>>,
    _task: AbortOnDropHandle<()>,
}

impl DatabasePids {
    pub fn watch(cluster: &Cluster) -> Self {
        let seen = Arc::new(Mutex::new(vec![BTreeSet::new(); cluster.hosts.len()]));
        let directories = cluster.hosts.iter().map(|host| host.database_dir());
        let (mut scanner, task_pids) = (Scanner::new(directories.collect()), seen.clone());
        let started = Instant::now();
        let task = tokio::spawn(async move {
            loop {
                let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap();
                for (host, process) in scanner.scan(now_ms).unwrap() {
                    task_pids.lock().unwrap()[host].insert(process.pid);
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
        Self {
            seen,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// For each host, the PID of every database process so far.
    pub fn seen(&self) -> Vec<BTreeSet<u32>> {
        self.seen.lock().unwrap().clone()
    }
}
