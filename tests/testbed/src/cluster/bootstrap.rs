//! Bootstraps a test cluster with the commands that an operator uses: `cluster init` on the first
//! host, `cluster join` with a join token on the others, and `serve` on all. Also queries the
//! cluster's leader and waits for a daemon's API.
//!
//! The database is usually the reference node, a small stand-in. The origin is the download server
//! from which hosts fetch releases.

use std::net::Ipv4Addr;
use std::process::Output;
use std::time::Duration;

use aegis_updates_api::cluster;
use aegis_updates_api::tokens::TokenMade;
use aegis_updates_model::base::limits::VOTERS_MAX;
use aegis_updates_model::base::quorum_math::voter_target;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::api::{self, Api};
use super::super::error::Error;
use super::super::ports::Port;
use super::super::releases::{Recipe, Release};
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

/// What a test can vary about its cluster, besides the [`Tools`].
pub struct Options<'a> {
    pub names: &'a [&'a str],
    /// The database binary. The default is a healthy reference node 1.0.0.
    pub installed: Installed,
    /// The download server's address, or `None` for no server. Change it if the hosts move off loopback.
    pub origin: Option<Ipv4Addr>,
    /// Called for each host before its configuration is written.
    pub customize: Option<&'a mut (dyn FnMut(&mut Host) + Send)>,
}

impl<'a> Options<'a> {
    pub fn installing(installed: Installed) -> Self {
        Self {
            installed,
            ..Self::default()
        }
    }

    pub fn customize(mut self, customize: &'a mut (dyn FnMut(&mut Host) + Send)) -> Self {
        self.customize = Some(customize);
        self
    }
}

pub enum Installed {
    Built(Recipe),
    Existing(Release),
}

impl Default for Options<'_> {
    fn default() -> Self {
        Self {
            names: &NAMES,
            installed: Installed::Built(Recipe::healthy("1.0.0")),
            origin: Some(Ipv4Addr::LOCALHOST),
            customize: None,
        }
    }
}

impl Cluster {
    /// Starts the hosts, and waits until the cluster has its voters and all have reported their
    /// databases.
    pub async fn form(tools: Tools, options: Options<'_>) -> Result<Self, Error> {
        let mut cluster = Self::prepare(tools, options).await?;
        cluster.bootstrap().await?;
        cluster.wait_for_reports().await?;
        Ok(cluster)
    }

    /// Configures the hosts and installs the database binary on each. Starts no daemon.
    pub async fn prepare(tools: Tools, options: Options<'_>) -> Result<Self, Error> {
        let work_dir = WorkDir::new()?;
        let binary = work_dir.path.join("installed");
        let installed = match options.installed {
            Installed::Built(recipe) => recipe.build(&tools.reference_node, &binary).await?,
            Installed::Existing(release) => release,
        };
        print_detail(&format!("working directory: {}", work_dir.path.display()));
        let mut hosts: Vec<Host> = options
            .names
            .iter()
            .map(|name| Host::new(&work_dir.path, name))
            .collect::<Result<_, _>>()?;
        if let Some(customize) = options.customize {
            hosts.iter_mut().for_each(customize);
        }
        let mut origin_port =
            Port::lease().map_err(Error::io("find a port for", "the download server"))?;
        origin_port.ip = options.origin.unwrap_or(origin_port.ip);
        let members = hosts.iter().map(|host| host.ports.api.address()).collect();
        let mut cluster = Self {
            tools,
            hosts,
            origin: None,
            api: Api {
                members,
                token: String::new(),
            },
            installed,
            origin_port,
            work_dir,
        };
        if options.origin.is_some() {
            cluster.restart_origin().await?;
        }
        let origin = cluster.origin.as_ref();
        let url = origin.map_or("http://127.0.0.1:1/".to_owned(), |it| it.url(""));
        for host in &cluster.hosts {
            let others = cluster.hosts.iter().filter(|other| other.name != host.name);
            let peers: Vec<String> = others.map(|other| other.ports.database.address()).collect();
            host.configure(&cluster.tools.timings, &peers, &url)?;
            cluster.installed.copy(&host.install_path()).await?;
        }
        Ok(cluster)
    }

    /// Initializes the first host, joins the others one by one and waits for their promotion. The
    /// number of voters is odd, so the second of two members stays a learner.
    async fn bootstrap(&mut self) -> Result<(), Error> {
        let names = self.names();
        let (first, others) = (&names[0], &names[1..]);
        self.api.token = self.init(first).await?;
        self.start_daemon(first)?;
        self.wait_for_api(first).await?;
        for name in others {
            let token = self.join_token(name).await?;
            let joined = self.host(name)?.join(self.tools.command(), &token).await?;
            parse_output("join", &joined)?;
            self.start_daemon(name)?;
            self.wait_for_api(name).await?;
        }
        let voters = voter_target(names.len(), VOTERS_MAX);
        wait_until(STARTUP_TIMEOUT, "the cluster has its voters", async || {
            self.voters().await == voters
        })
        .await
    }

    /// Waits until the replicated state has each database's version, which plans need. A database
    /// responds, and `/nodes` shows its health sample, before its host's report is committed.
    async fn wait_for_reports(&self) -> Result<(), Error> {
        for name in &self.names() {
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
        let output = self.host(name)?.init(self.tools.command()).await?;
        let response = parse_output("init", &output)?;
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

/// Parses the JSON output of `cluster VERB`. Fails if the command failed.
fn parse_output(verb: &str, output: &Output) -> Result<Value, Error> {
    if !output.status.success() {
        return Err(Error(format!(
            "`aegis-updates cluster {verb}` failed with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim_end()
        )));
    }
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
}
