//! Bootstraps a test cluster with the commands that an operator uses: `cluster init` on the first
//! host, `cluster join` with a join token on the others, and `serve` on all. Also queries the
//! cluster's leader and waits for a daemon's API.
//!
//! The database is usually the reference node, a small stand-in. The origin is the download server
//! from which hosts fetch releases.

use std::net::Ipv4Addr;
use std::time::Duration;

use aegis_updates_api::cluster;
use aegis_updates_api::tokens::TokenMade;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::api::{self, Api};
use super::super::error::Error;
use super::super::ports::Port;
use super::super::releases::{Recipe, Release};
use super::super::support::origin::Origin;
use super::super::wait::wait_until;
use super::host::Host;
use super::{Cluster, Tools, WorkDir};
use crate::console::print_detail;

/// Generous, because a starting daemon opens RocksDB, generates keys and elects a leader, and
/// several start at once.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Keeps polling below the API's rate limit, so that it does not use up the test's allowance.
const PREVIEW_PAUSE: Duration = Duration::from_millis(25);

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

impl Cluster {
    /// Starts three hosts with a reference node built from `installed`, and waits until all three
    /// are voters and have reported their databases.
    pub async fn form(tools: Tools, installed: &Recipe) -> Result<Self, Error> {
        Self::form_customized(tools, installed, |_| Ok(())).await
    }

    /// Like `form`, but calls `customize` on each host before writing its configuration.
    pub async fn form_customized(
        tools: Tools,
        installed: &Recipe,
        customize: impl FnMut(&mut Host) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        Self::form_with_origin(Ipv4Addr::LOCALHOST, tools, installed, customize).await
    }

    /// Like `form_customized`, but the download server listens on `origin`. Use this if `customize`
    /// moves the hosts off loopback.
    pub async fn form_with_origin(
        origin: Ipv4Addr,
        tools: Tools,
        installed: &Recipe,
        customize: impl FnMut(&mut Host) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let work_dir = WorkDir::new()?;
        let binary = work_dir.path.join("installed");
        let release = installed.build(&tools.reference_node, &binary).await?;
        Self::form_in(work_dir, origin, tools, &release, customize).await
    }

    /// Like `form`, but installs an existing database binary.
    pub async fn form_with_release(tools: Tools, installed: &Release) -> Result<Self, Error> {
        Self::form_with_release_customized(tools, installed, |_| Ok(())).await
    }

    /// Like `form_with_release`, but calls `customize` on each host before writing its
    /// configuration.
    pub async fn form_with_release_customized(
        tools: Tools,
        installed: &Release,
        customize: impl FnMut(&mut Host) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        Self::form_in(
            WorkDir::new()?,
            Ipv4Addr::LOCALHOST,
            tools,
            installed,
            customize,
        )
        .await
    }

    /// Configures the hosts, installs the database binary on each and forms the cluster.
    async fn form_in(
        work_dir: WorkDir,
        origin: Ipv4Addr,
        tools: Tools,
        installed: &Release,
        customize: impl FnMut(&mut Host) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        print_detail(&format!("working directory: {}", work_dir.path.display()));
        let mut hosts: Vec<Host> = NAMES
            .iter()
            .map(|name| Host::new(&work_dir.path, name))
            .collect::<Result<_, _>>()?;
        hosts.iter_mut().try_for_each(customize)?;
        let mut origin_port =
            Port::lease().map_err(Error::io("find a port for", "the download server"))?;
        origin_port.ip = origin;
        let origin = Origin::for_directory(origin_port.socket(), &work_dir.path.join("origin"))
            .await
            .map_err(Error::io("serve downloads on", origin_port.socket()))?;
        for host in &hosts {
            let others = hosts.iter().filter(|other| other.name != host.name);
            let peers: Vec<String> = others.map(|other| other.ports.database.address()).collect();
            host.configure(&tools.timings, &peers, &origin.url(""))?;
            installed.copy(&host.install_path()).await?;
        }
        let members = hosts.iter().map(|host| host.ports.api.address()).collect();
        let mut cluster = Self {
            tools,
            hosts,
            origin: Some(origin),
            api: Api {
                members,
                token: String::new(),
            },
            installed: installed.clone(),
            origin_port,
            work_dir,
        };
        cluster.bootstrap().await?;
        cluster.wait_for_reports().await?;
        Ok(cluster)
    }

    /// Initializes the first host, joins the others one by one and waits until all are voters.
    async fn bootstrap(&mut self) -> Result<(), Error> {
        let [first, others @ ..] = NAMES;
        self.api.token = self.init(first).await?;
        self.start_daemon(first)?;
        self.wait_for_api(first).await?;
        for name in others {
            let token = self.join_token(name).await?;
            self.join(name, &token).await?;
            self.start_daemon(name)?;
            self.wait_for_api(name).await?;
        }
        wait_until(
            STARTUP_TIMEOUT,
            "all three members are voters",
            async || self.voters().await == NAMES.len(),
        )
        .await
    }

    /// Waits until the replicated state has each database's version, which plans need. A database
    /// responds, and `/nodes` shows its health sample, before its host's report is committed.
    async fn wait_for_reports(&self) -> Result<(), Error> {
        for name in NAMES {
            let description = format!("{name} has reported its database's version");
            wait_until(STARTUP_TIMEOUT, &description, async || {
                sleep(PREVIEW_PAUSE).await;
                self.has_reported(name).await
            })
            .await?;
        }
        Ok(())
    }

    /// Reads the replicated version from the preview of a drain. Any other preview would make the
    /// hosts probe their databases and cache the warnings.
    async fn has_reported(&self, name: &str) -> bool {
        let body = json!({ "kind": "drain", "nodes": [name], "ttl": "1h" });
        let member = &self.api.members[0];
        let preview = self
            .api
            .request(member, "POST", "/plans/preview", Some(&body), None);
        preview
            .await
            .is_ok_and(|it| it.body["waves"][0][0]["running"].is_string())
    }

    /// Runs `cluster init` on a host and returns the first administrator's token.
    async fn init(&self, name: &str) -> Result<String, Error> {
        let host = self.host(name)?;
        let config = host.config_path();
        let arguments = [
            "cluster",
            "init",
            "--config",
            &config.to_string_lossy(),
            "-o",
            "json",
        ];
        let response = self.run_cli(host, &arguments).await?;
        let token = response.get("token").and_then(Value::as_str);
        token.map(str::to_owned).ok_or_else(|| {
            Error(format!(
                "`aegis-updates cluster init` returned no token: {response}"
            ))
        })
    }

    async fn join_token(&self, name: &str) -> Result<String, Error> {
        let key = format!("demo-join-{name}");
        let path = "/cluster/join-tokens";
        let response = self
            .api
            .post(path, &json!({}), &key, STARTUP_TIMEOUT)
            .await?;
        let created: TokenMade = api::parse(response)?;
        let missing_secret = || Error(format!("POST {path} returned no secret"));
        created.secret.ok_or_else(missing_secret)
    }

    /// Runs `cluster join` on a host. The token is passed in a file, because secrets never go on a
    /// command line.
    async fn join(&self, name: &str, token: &str) -> Result<(), Error> {
        let host = self.host(name)?;
        let file = host.directory.join("join-token");
        std::fs::write(&file, token).map_err(Error::io("write", file.display()))?;
        let (config, file) = (host.config_path(), file.to_string_lossy());
        let config = config.to_string_lossy();
        let arguments = [
            "cluster",
            "join",
            "--config",
            &config,
            "--join-token-file",
            &file,
            "-o",
            "json",
        ];
        self.run_cli(host, &arguments).await.map(drop)
    }

    /// Runs the CLI on a host and parses its output as JSON. Fails if the command fails.
    async fn run_cli(&self, host: &Host, arguments: &[&str]) -> Result<Value, Error> {
        let output = host.run(self.tools.command(), arguments).await?;
        if !output.status.success() {
            return Err(Error(format!(
                "`aegis-updates {}` failed with {}: {}",
                arguments.join(" "),
                output.status,
                String::from_utf8_lossy(&output.stderr).trim_end()
            )));
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    /// Waits until a host's API responds. Fails if any daemon exits in the meantime.
    pub async fn wait_for_api(&mut self, name: &str) -> Result<(), Error> {
        let member = self.host(name)?.ports.api.address();
        let api = self.api.clone();
        let mut exit_message = None;
        let description = format!("the daemon on {name} responds");
        let wait = wait_until(STARTUP_TIMEOUT, &description, async || {
            exit_message = self.unexpected_daemon_exit();
            let path = "/cluster?consistency=local";
            let response = api.request(&member, "GET", path, None, None).await;
            exit_message.is_some() || response.is_ok_and(|response| response.status.is_success())
        });
        wait.await?;
        exit_message.map_or(Ok(()), |why| Err(Error(why)))
    }

    /// Returns the number of Raft voters, or 0 if the request fails.
    async fn voters(&self) -> usize {
        let cluster = self.fetch_cluster().await;
        cluster.map_or(0, |cluster| cluster.voters.len())
    }

    async fn fetch_cluster(&self) -> Result<cluster::Cluster, Error> {
        api::parse(self.api.get("/cluster", STARTUP_TIMEOUT).await?)
    }

    /// Returns the node whose daemon is the current leader.
    pub async fn leader(&self) -> Result<String, Error> {
        let leader = self.fetch_cluster().await?.leader;
        leader
            .map(|leader| leader.to_string())
            .ok_or_else(|| Error("the cluster has no leader".to_owned()))
    }
}
