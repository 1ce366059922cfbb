//! Creates, executes and reads update plans. A plan is one rolling update of a set of database
//! nodes.
//!
//! [`UpdateOrchestrator`] is a client of the local daemon's control socket. The daemons run the
//! plan, so it continues if the calling program exits.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_api::client;
use aegis_updates_api::client::{Client, Endpoint, Settings};
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::{
    CreatePlan, Execute, PlanRef, PlanResponse, PlanWriteResponse, RollBack,
};
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::plans::version;
use serde::de::DeserializeOwned;

/// The environment variable that overrides the path of the daemon's control socket.
pub const CONTROL_SOCKET_VARIABLE: &str = "AEGIS_UPDATES_CONTROL_SOCKET";
const DEFAULT_CONTROL_SOCKET: &str = "/run/aegis-updates/control.sock";
/// The timeout of one request. It is longer than a leader election, so a request survives one.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Creates and executes update plans on the cluster that this host belongs to.
#[derive(Debug, Clone)]
pub struct UpdateOrchestrator {
    socket: PathBuf,
    /// The database's data models whose loss the caller accepts.
    accept_loss: Vec<String>,
    /// Whether to skip the trial run of the binary on a copy of the data.
    skip_rehearsal: bool,
}

/// A node to update. Only `node_id` is used, because the daemons discover the rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNode {
    /// The node's name in the cluster, as `aegis-updates status` shows it.
    pub node_id: String,
    /// A display name. Ignored.
    pub name: String,
    /// The database's address. Ignored.
    pub address: String,
    /// Ignored. The daemons determine the leader from Raft.
    pub is_leader: bool,
}

/// The state of a plan at the time that it was read.
#[derive(Debug, Clone, PartialEq)]
pub struct UpdatePlan {
    /// The plan's ID, such as `p-17`.
    pub id: String,
    /// The version to roll. Empty if the plan has no release, as in a rollback.
    pub version: String,
    /// The release's URL, with secrets redacted. Empty if the plan has no release.
    pub binary_url: String,
    /// The release's SHA-256 digest in hexadecimal. Empty if the plan has no release.
    pub sha256: String,
    /// The plan's status.
    pub status: UpdateStatus,
    /// Each node's name and status, such as `("db1", "Updated")`, sorted by name.
    pub node_statuses: Vec<(String, String)>,
}

/// The status of a plan.
pub use aegis_updates_api::plan::PlanStatus as UpdateStatus;

/// An error from the daemon or from the library's own validation.
///
/// Every call to the daemon can fail with `no_daemon` if the control socket is missing or the
/// daemon does not respond. A write can also fail with `outcome_unknown`, which means that it may
/// have been applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// A stable `snake_case` code: one of the HTTP API's, or one that the method documents.
    pub code: String,
    /// A human-readable description.
    pub detail: String,
}

impl UpdateOrchestrator {
    /// Creates a client of the local daemon, without connecting to it.
    ///
    /// Both arguments are ignored, because each daemon reads these paths from its own
    /// configuration.
    pub fn new(_binary: impl Into<PathBuf>, _data_dir: impl Into<PathBuf>) -> Self {
        Self {
            socket: control_socket(),
            accept_loss: Vec::new(),
            skip_rehearsal: false,
        }
    }

    /// Lets plans and rollbacks proceed even if they would lose the data of one of the database's
    /// data models, such as `"vault"`.
    #[must_use]
    pub fn accept_loss(mut self, model: impl Into<String>) -> Self {
        self.accept_loss.push(model.into());
        self
    }

    /// Lets plans and rollbacks proceed without first trying the binary on a copy of the data.
    #[must_use]
    pub const fn skip_rehearsal(mut self) -> Self {
        self.skip_rehearsal = true;
        self
    }

    /// Creates a pending plan that updates `nodes`. Start it with [`Self::execute_plan`].
    ///
    /// This blocks the calling thread, but does not panic inside a Tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns `malformed_sha256`, `malformed_version` or `empty_nodes` without contacting the
    /// daemon if an argument is invalid. Returns the daemon's error if it rejects the plan, for
    /// example because the URL is not allowed.
    pub fn create_plan(
        &self,
        version: &str,
        binary_url: &str,
        sha256: &str,
        nodes: Vec<ClusterNode>,
    ) -> Result<UpdatePlan, Error> {
        // `pasted` also accepts a whole line of `sha256sum` output.
        Digest::pasted(sha256)
            .map_err(|error| Error::new("malformed_sha256", error.to_string()))?;
        version::parse_requested(version)
            .map_err(|error| Error::new("malformed_version", error.to_string()))?;
        let names: Vec<String> = nodes.into_iter().map(|node| node.node_id).collect();
        if names.is_empty() {
            return Err(Error::new(
                "empty_nodes",
                "the list of nodes is empty".to_owned(),
            ));
        }
        let body = CreatePlan {
            version: Some(version.to_owned()),
            binary_url: Some(binary_url.to_owned()),
            sha256: Some(sha256.to_owned()),
            nodes: Some(names),
            accept_loss: self.accept_loss.clone(),
            skip_rehearsal: self.skip_rehearsal,
            ..CreatePlan::new(Kind::Update)
        };
        let response: PlanWriteResponse =
            self.call_blocking(|client| async move { client.create_plan(&body).await })?;
        // The response contains either the whole plan or only its ID.
        match response.plan {
            PlanRef::Whole(plan) => Ok((*plan).into()),
            PlanRef::Named { id } => self.get_plan(&id.to_string()),
        }
    }

    /// Starts a plan and waits until it completes. Dropping the future does not cancel the plan.
    ///
    /// # Errors
    ///
    /// Returns the daemon's error if the plan cannot start. Returns `plan_failed`,
    /// `plan_rolled_back`, `plan_cancelled` or `plan_paused` if it starts but does not complete.
    pub async fn execute_plan(&self, id: &str) -> Result<(), Error> {
        let client = self.client()?;
        let body = Execute {
            plan_id: id.to_owned(),
            revision: None,
            basis: None,
        };
        client.execute_plan(&body, None).await?;
        wait_for_completion(&client, id).await
    }

    /// Starts a rollback plan for these nodes of a finished plan, and waits until it completes.
    pub(crate) async fn roll_back(&self, id: &str, nodes: &[ClusterNode]) -> Result<(), Error> {
        let names = nodes.iter().map(|node| node.node_id.clone());
        let body = RollBack {
            nodes: Some(names.collect()),
            accept_loss: self.accept_loss.clone(),
            skip_rehearsal: self.skip_rehearsal,
        };
        let client = self.client()?;
        let started: PlanWriteResponse = client.roll_back_plan(id, &body).await?;
        wait_for_completion(&client, &started.plan.id().to_string()).await
    }

    /// Returns the current state of a plan.
    ///
    /// This blocks the calling thread, but does not panic inside a Tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns `unknown_plan` if the plan does not exist.
    pub fn get_plan(&self, id: &str) -> Result<UpdatePlan, Error> {
        let response: PlanResponse =
            self.call_blocking(|client| async move { client.plan_status(id).await })?;
        Ok(response.plan.into())
    }

    fn client(&self) -> Result<Client, Error> {
        connect(&self.socket)
    }

    /// Runs one request to completion. It uses a separate thread and runtime, because `block_on`
    /// panics if the caller is already inside a runtime.
    fn call_blocking<T, F, Fut>(&self, call: F) -> Result<T, Error>
    where
        T: DeserializeOwned + Send,
        F: FnOnce(Client) -> Fut + Send,
        Fut: Future<Output = Result<T, client::Error>>,
    {
        let client = self.client()?;
        let work = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let runtime = runtime.map_err(|error| Error::new("internal", error.to_string()))?;
            runtime.block_on(call(client)).map_err(Error::from)
        };
        std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|_| {
            Err(Error::new(
                "internal",
                "the request thread panicked".to_owned(),
            ))
        })
    }
}

/// Returns the path of the local daemon's control socket.
pub(crate) fn control_socket() -> PathBuf {
    let configured = std::env::var_os(CONTROL_SOCKET_VARIABLE).map(PathBuf::from);
    configured.unwrap_or_else(|| PathBuf::from(DEFAULT_CONTROL_SOCKET))
}

/// Creates a client for the control socket, or returns `no_daemon` if the socket does not exist.
pub(crate) fn connect(socket: &Path) -> Result<Client, Error> {
    if !socket.exists() {
        let detail = format!(
            "the control socket {} does not exist; check that the aegis-updates daemon is running",
            socket.display()
        );
        return Err(Error::new("no_daemon", detail));
    }
    let endpoints = vec![Endpoint::ControlSocket(socket.to_owned())];
    let settings = Settings {
        endpoints,
        timeout: CALL_TIMEOUT,
        ..Settings::default()
    };
    Client::new(settings).map_err(Error::from)
}

/// Polls a plan until it ends or pauses. Succeeds only if the plan completes.
async fn wait_for_completion(client: &Client, id: &str) -> Result<(), Error> {
    loop {
        let PlanResponse { plan, .. } = client.plan_status(id).await?;
        let failure = match plan.status {
            PlanStatus::Completed => return Ok(()),
            PlanStatus::Pending | PlanStatus::InProgress | PlanStatus::RollingBack => None,
            PlanStatus::Paused => Some("plan_paused"),
            PlanStatus::Failed => Some("plan_failed"),
            PlanStatus::RolledBack => Some("plan_rolled_back"),
            PlanStatus::Cancelled => Some("plan_cancelled"),
        };
        if let Some(code) = failure {
            let detail = plan
                .detail
                .as_deref()
                .unwrap_or("no reason was recorded; see the journal");
            return Err(Error::new(code, format!("plan {id}: {detail}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl From<Plan> for UpdatePlan {
    fn from(plan: Plan) -> Self {
        let statuses = plan.node_statuses.iter();
        Self {
            id: plan.id.to_string(),
            version: plan.version.unwrap_or_default(),
            binary_url: plan.binary_url.unwrap_or_default(),
            sha256: plan
                .sha256
                .map_or_else(String::new, |sha256| sha256.to_string()),
            status: plan.status,
            node_statuses: statuses
                .map(|(name, status)| (name.to_string(), format!("{status:?}")))
                .collect(),
        }
    }
}

impl Error {
    pub(crate) fn new(code: &str, detail: String) -> Self {
        Self {
            code: code.to_owned(),
            detail,
        }
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Self {
        let code = match &error {
            client::Error::Unreachable { .. } => "no_daemon",
            client::Error::OutcomeUnknown { .. } => "outcome_unknown",
            client::Error::Refused(refused) => refused.body.code.as_str(),
            client::Error::Setting { .. } => "internal",
            client::Error::NotUnderstood { .. } => "not_understood",
        };
        Self {
            code: code.to_owned(),
            detail: error.to_string(),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.detail, self.code)
    }
}

impl std::error::Error for Error {}
