//! The library's face in the first seed's names. It talks to this host's daemon over its control socket;
//! the daemons roll the cluster. Nothing is decided here.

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

/// Where the daemon's control socket lies, when it is not in the usual place.
pub const CONTROL_SOCKET_VARIABLE: &str = "AEGIS_UPDATES_CONTROL_SOCKET";
const CONTROL_SOCKET: &str = "/run/aegis-updates/control.sock";
/// Longer than a change of leader, so that one in between goes unnoticed.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates and executes update plans on the cluster that this host belongs to.
#[derive(Debug, Clone)]
pub struct UpdateOrchestrator {
    socket: PathBuf,
    accept_loss: Vec<String>,
    skip_rehearsal: bool,
}

/// A node as the caller knows it. `node_id` is the node's name in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNode {
    pub node_id: String,
    pub name: String,
    pub address: String,
    /// A hint. Who leads is Raft's answer.
    pub is_leader: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct UpdatePlan {
    pub id: String,
    pub version: String,
    pub binary_url: String,
    pub sha256: String,
    pub status: UpdateStatus,
    /// Each node's status by its name.
    pub node_statuses: Vec<(String, String)>,
}

/// The seed's name for what the API says.
pub use aegis_updates_api::plan::PlanStatus as UpdateStatus;

/// What went wrong, with the stable code of the API or of the check made here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    pub code: String,
    pub detail: String,
}

impl UpdateOrchestrator {
    /// `binary` and `data_dir` are the daemon's to know; they are taken for the seed's sake and not read.
    pub fn new(_binary: impl Into<PathBuf>, _data_dir: impl Into<PathBuf>) -> Self {
        Self {
            socket: control_socket(),
            accept_loss: Vec::new(),
            skip_rehearsal: false,
        }
    }

    /// Lets plans and rollbacks proceed even if data in this model, such as `"vault"`, would be lost.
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

    /// Creates a Pending plan. Malformed input is refused before the daemon is asked.
    pub fn create_plan(
        &self,
        version: &str,
        binary_url: &str,
        sha256: &str,
        nodes: Vec<ClusterNode>,
    ) -> Result<UpdatePlan, Error> {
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
            ..CreatePlan::of(Kind::Update)
        };
        let answer: PlanWriteResponse =
            self.apart(|client| async move { client.post("/plan", &body).await })?;
        match answer.plan {
            PlanRef::Whole(plan) => Ok((*plan).into()),
            PlanRef::Named { id } => self.get_plan(&id.to_string()),
        }
    }

    /// Starts the plan and waits for its end: `Ok` when every node runs the new binary.
    pub async fn execute_plan(&self, id: &str) -> Result<(), Error> {
        let client = self.client()?;
        let body = Execute {
            plan_id: id.to_owned(),
            revision: None,
            basis: None,
        };
        client.post::<PlanWriteResponse>("/execute", &body).await?;
        completed(&client, id).await
    }

    /// Has these nodes of a finished plan rolled back by a plan of its own, and waits for its end.
    pub(crate) async fn take_back(&self, id: &str, nodes: &[ClusterNode]) -> Result<(), Error> {
        let names = nodes.iter().map(|node| node.node_id.clone());
        let body = RollBack {
            nodes: Some(names.collect()),
            accept_loss: self.accept_loss.clone(),
            skip_rehearsal: self.skip_rehearsal,
        };
        let client = self.client()?;
        let path = format!("/plans/{id}/rollback");
        let started: PlanWriteResponse = client.post(&path, &body).await?;
        completed(&client, &started.plan.id().to_string()).await
    }

    pub fn get_plan(&self, id: &str) -> Result<UpdatePlan, Error> {
        let path = format!("/status/{id}");
        let answer: PlanResponse = self.apart(|client| async move { client.get(&path).await })?;
        Ok(answer.plan.into())
    }

    fn client(&self) -> Result<Client, Error> {
        connect(&self.socket)
    }

    /// Runs one call on a thread and runtime of its own, so that a caller inside a runtime may be
    /// synchronous all the same.
    fn apart<T, F, Fut>(&self, call: F) -> Result<T, Error>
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

/// Where this host's daemon answers.
pub(crate) fn control_socket() -> PathBuf {
    let given = std::env::var_os(CONTROL_SOCKET_VARIABLE).map(PathBuf::from);
    given.unwrap_or_else(|| PathBuf::from(CONTROL_SOCKET))
}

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

/// Waits for the plan's end: `Ok` when it is Completed.
async fn completed(client: &Client, id: &str) -> Result<(), Error> {
    loop {
        let PlanResponse { plan, .. } = client.get(&format!("/status/{id}")).await?;
        let ended = match plan.status {
            PlanStatus::Completed => return Ok(()),
            PlanStatus::Pending | PlanStatus::InProgress | PlanStatus::RollingBack => None,
            PlanStatus::Paused => Some("plan_paused"),
            PlanStatus::Failed => Some("plan_failed"),
            PlanStatus::RolledBack => Some("plan_rolled_back"),
            PlanStatus::Cancelled => Some("plan_cancelled"),
        };
        if let Some(code) = ended {
            let detail = plan
                .detail
                .as_deref()
                .unwrap_or("no reason was recorded; see the journal");
            return Err(Error::new(code, format!("plan {id}: {detail}")));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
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
