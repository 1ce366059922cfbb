//! A test cluster of real daemons and their databases, in a temporary directory. The database
//! is usually the reference node, a small stand-in with injectable faults.
//!
//! `bootstrap` forms the cluster, and `host` configures and runs each daemon. Dropping the cluster,
//! even during a panic, makes `cleanup` kill all of its processes. `operations` has the steps that
//! tests share.

pub mod host;

pub mod bootstrap;

pub mod cleanup;

mod operations;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use host::Host;
use tempfile::TempDir;
use tokio::process::Command;

pub use self::bootstrap::{Installed, Options};
use super::api::Api;
use super::balancer::Balancer;
use super::clock::Clock;
use super::error::Error;
use super::observer::Observer;
use super::ports::Port;
use super::releases::{Recipe, Release, short_digest};
use super::support::origin::Origin;
use super::timings::Timings;

/// The binaries and settings that all clusters of a run share.
#[derive(Debug, Clone)]
pub struct Tools {
    /// The path to the `aegis-updates` binary.
    pub updater: PathBuf,
    pub reference_node: PathBuf,
    pub timings: Timings,
    pub clock: Clock,
    /// Extra environment variables for `aegis-updates` processes.
    pub environment: Vec<(String, String)>,
}

/// A running test cluster with its download server and an administrator's API client.
#[derive(Debug)]
pub struct Cluster {
    pub tools: Tools,
    pub hosts: Vec<Host>,
    /// The download server, or `None` after it has been stopped.
    pub origin: Option<Origin>,
    pub api: Api,
    /// The release that every database runs while no plan is active.
    pub installed: Release,
    origin_port: Port,
    /// Declared last so that it is dropped after everything that uses the directory.
    work_dir: WorkDir,
}

/// The cluster's temporary directory. Dropping it kills every process that uses the directory, then
/// removes it, unless a test is failing.
#[derive(Debug)]
struct WorkDir {
    /// `None` if the directory is to be kept.
    directory: Option<TempDir>,
    path: PathBuf,
}

impl WorkDir {
    fn new() -> Result<Self, Error> {
        let parent = std::env::temp_dir();
        let directory = tempfile::Builder::new()
            .prefix("aegis-updates-demo-")
            .tempdir()
            .map_err(Error::io("create a directory in", parent.display()))?;
        Ok(Self {
            path: directory.path().to_owned(),
            directory: Some(directory),
        })
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        cleanup::kill_processes_under(&self.path);
        if let Some(directory) = self.directory.take_if(|_| std::thread::panicking()) {
            println!("files kept in: {}", directory.keep().display());
        }
    }
}

impl Cluster {
    pub fn directory(&self) -> &Path {
        &self.work_dir.path
    }

    /// Keeps the directory after the cluster is dropped. The processes are still killed.
    pub fn keep_directory(&mut self) -> &Path {
        if let Some(directory) = self.work_dir.directory.take() {
            let _ = directory.keep();
        }
        &self.work_dir.path
    }

    pub fn host(&self, name: &str) -> Result<&Host, Error> {
        let found = self.hosts.iter().find(|host| host.name == name);
        found.ok_or_else(|| Error(format!("host {name} does not exist")))
    }

    pub fn host_mut(&mut self, name: &str) -> Result<&mut Host, Error> {
        let found = self.hosts.iter_mut().find(|host| host.name == name);
        found.ok_or_else(|| Error(format!("host {name} does not exist")))
    }

    pub fn names(&self) -> Vec<String> {
        self.hosts.iter().map(|host| host.name.clone()).collect()
    }

    /// Returns the `host:port` of every database, by node name.
    pub fn databases(&self) -> BTreeMap<String, String> {
        let address = |host: &Host| (host.name.clone(), host.ports.database.address());
        self.hosts.iter().map(address).collect()
    }

    /// Starts recording the databases' processes and health.
    pub fn start_observer(&self) -> Result<Observer, Error> {
        let targets = self.hosts.iter().map(Host::observer_target).collect();
        Observer::start(targets, self.tools.clock).map_err(Error::io("start", "the observer"))
    }

    /// Starts the built-in balancer in front of the databases, on any free port.
    pub async fn start_balancer(&self) -> Result<Balancer, Error> {
        let backends = self.hosts.iter().map(Host::backend).collect();
        let started = Balancer::start(([127, 0, 0, 1], 0).into(), backends, self.tools.clock);
        started.await.map_err(Error::io("start", "the balancer"))
    }

    /// Starts or restarts a host's daemon.
    pub fn start_daemon(&mut self, name: &str) -> Result<(), Error> {
        let command = self.tools.command();
        self.host_mut(name)?.start(command)
    }

    /// Builds a release on the download server, and returns it with its URL.
    pub async fn publish(&self, recipe: &Recipe, name: &str) -> Result<(Release, String), Error> {
        let Some(origin) = &self.origin else {
            return Err(Error("the download server is stopped".to_owned()));
        };
        let reference_node = &self.tools.reference_node;
        let release = recipe.build(reference_node, &origin.path(name)).await?;
        Ok((release, origin.url(name)))
    }

    /// Copies an existing release to the download server, and returns the copy with its URL.
    pub async fn publish_existing(&self, release: &Release) -> Result<(Release, String), Error> {
        let Some(origin) = &self.origin else {
            return Err(Error("the download server is stopped".to_owned()));
        };
        let name = format!(
            "database-{}-{}",
            release.version,
            short_digest(&release.sha256)
        );
        let served = release.copy(&origin.path(&name)).await?;
        Ok((served, origin.url(&name)))
    }

    /// Stops the download server and closes its port.
    pub async fn stop_origin(&mut self) {
        if let Some(origin) = self.origin.take() {
            origin.stop().await;
        }
    }

    /// Starts the download server, which must not be running.
    pub async fn restart_origin(&mut self) -> Result<(), Error> {
        let address = self.origin_port.socket();
        let origin = Origin::for_directory(address, &self.directory().join("origin")).await;
        self.origin = Some(origin.map_err(Error::io("serve downloads on", address))?);
        Ok(())
    }

    /// Returns an error message for the first daemon that has exited unexpectedly.
    pub fn unexpected_daemon_exit(&mut self) -> Option<String> {
        self.hosts.iter_mut().find_map(Host::unexpected_exit)
    }
}

impl Tools {
    /// Returns an `aegis-updates` command without arguments.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.updater);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }
}
