//! Runs a daemon only until it has converted its data directory. The test occupies the API's address,
//! so the daemon exits before it starts Raft.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Output};

use aegis_updates_testbed::support::daemon;
use aegis_updates_testbed::support::programs::{assert_prints, run_checked};

use crate::cluster::{CURRENT_BUILD, Cluster, address};

pub struct Conversion {
    pub data_dir: PathBuf,
    home: PathBuf,
    /// A copy of the data directory as the release left it.
    original: PathBuf,
    api: TcpListener,
}

impl Conversion {
    pub fn prepare(cluster: &Cluster, node: &str) -> Self {
        let home = cluster.path(node);
        let (data_dir, original) = (home.join("updater"), home.join("original"));
        run_checked(Command::new("cp").arg("-aT").args([&data_dir, &original]));
        Self {
            data_dir,
            home,
            original,
            api: TcpListener::bind(address(node, 7460)).unwrap(),
        }
    }

    /// Restores the contents of the data directory, which may be a mount point.
    pub fn reset(&self) {
        for entry in fs::read_dir(&self.data_dir).unwrap() {
            let path = entry.unwrap().path();
            let removed = if path.is_dir() {
                fs::remove_dir_all(path)
            } else {
                fs::remove_file(path)
            };
            removed.unwrap();
        }
        run_checked(
            Command::new("cp")
                .arg("-aT")
                .args([&self.original, &self.data_dir]),
        );
    }

    /// Appends the arguments of `serve` to `command`, and runs it until it exits.
    pub fn attempt(&self, command: &mut Command) -> Output {
        daemon::serve(command, &self.home);
        command
            .output()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    /// Runs the conversion to its end.
    pub fn finish(&self) {
        let output = self.attempt(&mut Command::new(CURRENT_BUILD));
        assert_prints(
            &output.stderr,
            &[&self.api.local_addr().unwrap().to_string()],
        );
        assert!(self.is_finished());
    }

    /// The store's format file and the removal of format 1's `resident` directory are the last writes.
    pub fn is_finished(&self) -> bool {
        let format = fs::read_to_string(self.data_dir.join("raft/format")).unwrap();
        format.trim().parse() == Ok(aegis_updates_raft::CLUSTER_VERSION)
            && !self.data_dir.join("resident").exists()
    }
}
