//! Bootstraps a test cluster with the commands that an operator uses: `cluster init` on the first
//! host, `cluster join` with a join token on the others, and `serve` on all.

use std::net::Ipv4Addr;
use std::time::Duration;

use aegis_updates_api::cluster;
use aegis_updates_api::tokens::TokenMade;
use serde_json::{Value, json};

use super::super::api::{self, Api};
use super::super::error::Error;
use super::super::live::say;
use super::super::origin::Origin;
use super::super::ports::Port;
use super::super::releases::{Recipe, Release};
use super::super::wait::wait_until;
use super::host::Host;
use super::{Cluster, Ground, Tools};

/// Generous, because a starting daemon opens RocksDB, generates keys and elects a leader, and
/// several start at once.
const PATIENCE: Duration = Duration::from_secs(60);

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

impl Cluster {
    /// Starts three hosts with a reference node built from `installed`, and waits until all three
    /// are voters.
    pub async fn form(tools: Tools, installed: &Recipe) -> Result<Self, Error> {
        Self::form_wired(tools, installed, |_| Ok(())).await
    }

    /// Like `form`, but calls `customize` on each host before writing its configuration.
    pub async fn form_wired(
        tools: Tools,
        installed: &Recipe,
        wire: impl FnMut(&mut Host) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        Self::form_around(Ipv4Addr::LOCALHOST, tools, installed, wire).await
    }

    /// Like `form_customized`, but the download server listens on `origin`. Use this if `customize`
    /// moves the hosts off loopback.
    pub async fn form_around(
        origin: Ipv4Addr,
        tools: Tools,
        installed: &Recipe,
        wire: impl FnMut(&mut Host) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let ground = Ground::new()?;
        let minted = ground.path.join("installed");
        let release = installed.mint(&tools.reference_node, &minted).await?;
        Self::form_on(ground, origin, tools, &release, wire).await
    }

    /// Like `form`, but installs an existing database binary.
    pub async fn form_with(tools: Tools, installed: &Release) -> Result<Self, Error> {
        let origin = Ipv4Addr::LOCALHOST;
        Self::form_on(Ground::new()?, origin, tools, installed, |_| Ok(())).await
    }

    async fn form_on(
        ground: Ground,
        origin: Ipv4Addr,
        tools: Tools,
        installed: &Release,
        wire: impl FnMut(&mut Host) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        say(&format!("working directory: {}", ground.path.display()));
        let mut hosts: Vec<Host> = NAMES
            .iter()
            .map(|name| Host::new(&ground.path, name))
            .collect::<Result<_, _>>()?;
        hosts.iter_mut().try_for_each(wire)?;
        let mut origin_port =
            Port::lease().map_err(Error::at("find a port for", "the download server"))?;
        origin_port.ip = origin;
        let origin = Origin::start(origin_port.socket(), ground.path.join("origin")).await?;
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
            _origin_port: origin_port,
            ground,
        };
        cluster.found().await?;
        Ok(cluster)
    }

    async fn found(&mut self) -> Result<(), Error> {
        let [first, others @ ..] = NAMES;
        self.api.token = self.init(first).await?;
        self.start_daemon(first)?;
        self.answers(first).await?;
        for name in others {
            let ticket = self.join_token(name).await?;
            self.join(name, &ticket).await?;
            self.start_daemon(name)?;
            self.answers(name).await?;
        }
        wait_until(PATIENCE, "all three members are voters", async || {
            self.voters().await == NAMES.len()
        })
        .await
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
        let answer = self.cli(host, &arguments).await?;
        let token = answer.get("token").and_then(Value::as_str);
        token.map(str::to_owned).ok_or_else(|| {
            Error(format!(
                "`aegis-updates cluster init` returned no token: {answer}"
            ))
        })
    }

    async fn join_token(&self, name: &str) -> Result<String, Error> {
        let key = format!("demo-join-{name}");
        let path = "/cluster/join-tokens";
        let answer = self.api.post(path, &json!({}), &key, PATIENCE).await?;
        let made: TokenMade = api::read(answer)?;
        let why = || Error(format!("POST {path} returned no secret"));
        made.secret.ok_or_else(why)
    }

    /// Runs `cluster join` on a host. The token is passed in a file, because secrets never go on a
    /// command line.
    async fn join(&self, name: &str, ticket: &str) -> Result<(), Error> {
        let host = self.host(name)?;
        let file = host.directory.join("join-token");
        std::fs::write(&file, ticket).map_err(Error::at("write", file.display()))?;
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
        self.cli(host, &arguments).await.map(drop)
    }

    async fn cli(&self, host: &Host, arguments: &[&str]) -> Result<Value, Error> {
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
    pub async fn answers(&mut self, name: &str) -> Result<(), Error> {
        let member = self.host(name)?.ports.api.address();
        let api = self.api.clone();
        let mut ended = None;
        let what = format!("the daemon on {name} responds");
        let answered = wait_until(PATIENCE, &what, async || {
            ended = self.daemon_ended();
            let path = "/cluster?consistency=local";
            let answer = api.at(&member, "GET", path, None, None).await;
            ended.is_some() || answer.is_ok_and(|answer| answer.status.is_success())
        });
        answered.await?;
        ended.map_or(Ok(()), |why| Err(Error(why)))
    }

    async fn voters(&self) -> usize {
        let cluster = self.shown().await;
        cluster.map_or(0, |cluster| cluster.voters.len())
    }

    async fn shown(&self) -> Result<cluster::Cluster, Error> {
        api::read(self.api.get("/cluster", PATIENCE).await?)
    }

    /// Returns the node whose daemon is the current leader.
    pub async fn leader(&self) -> Result<String, Error> {
        let leader = self.shown().await?.leader;
        leader
            .map(|leader| leader.to_string())
            .ok_or_else(|| Error("the cluster has no leader".to_owned()))
    }
}
