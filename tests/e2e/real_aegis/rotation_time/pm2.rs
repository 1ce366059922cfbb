//! Runs the benchmark's databases under the real PM2.

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::proc;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::wait::wait_until;
use tokio::process::Command;

use super::data;

/// A PM2 instance. Dropping it kills every process that uses its directory.
pub(super) struct Pm2 {
    directory: PathBuf,
}

impl Pm2 {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
        }
    }

    /// Moves each database from its built-in supervisor to one PM2 instance.
    pub(super) async fn take_over(cluster: &mut Cluster) -> Self {
        let pm2 = Self::new(cluster.directory());
        for name in cluster.names() {
            let host = cluster.host_mut(&name).unwrap();
            let command_line = proc::command_line(data::database_pid(host)).unwrap();
            host.stop().await.unwrap();
            kill_processes_under(&host.directory);
            pm2.add(&name, &host.install_path(), &command_line[1..])
                .await;
            data::wait_until_healthy(&host.ports.database.address()).await;
            let home = pm2.home();
            let table =
                format!("[database]\nmanager = \"pm2\"\nunit = {name:?}\npm2_home = {home:?}\n");
            let config = fs::read_to_string(host.config_path()).unwrap();
            fs::write(host.config_path(), config.replace("[database]\n", &table)).unwrap();
            cluster.start_and_wait(&name).await;
        }
        pm2.run(&["save"]).await;
        wait_until(WAIT_TIMEOUT, "the new processes are accepted", async || {
            for name in cluster.names() {
                run_cli(cluster, "n1", &["--yes", "node", "accept", &name]).await;
            }
            let status = run_cli(cluster, "n1", &["status"]).await;
            println!("{}", String::from_utf8_lossy(&status.stdout));
            status.stdout.starts_with(b"OK")
        })
        .await;
        pm2
    }

    /// Declares an application and starts it.
    pub(super) async fn add(&self, name: &str, program: &Path, arguments: &[String]) {
        let mut line = vec!["start", program.to_str().unwrap(), "--name", name];
        line.extend(["--kill-timeout", "300000", "--"]);
        line.extend(arguments.iter().map(String::as_str));
        self.run(&line).await;
    }

    pub(super) async fn run(&self, arguments: &[&str]) {
        let program = std::env::var("TESTED_PM2").expect("`cargo xtask measure` installs PM2");
        // The daemon looks for `pm2` in the environment of PM2's own daemon.
        let bin = Path::new(&program).parent().unwrap().display();
        let path = format!("{bin}:{}", std::env::var("PATH").unwrap());
        let output = Command::new(&program)
            .args(arguments)
            .env("PM2_HOME", self.home())
            .env("PATH", path)
            .env("PM2_DISCRETE_MODE", "true")
            .env("PM2_DISABLE_VERSION_CHECK", "true")
            .current_dir(&self.directory)
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "pm2 {arguments:?}: {output:?}");
    }

    fn home(&self) -> PathBuf {
        self.directory.join("pm2")
    }
}

impl Drop for Pm2 {
    fn drop(&mut self) {
        kill_processes_under(&self.directory);
    }
}
