//! Creates, controls and reads update plans. A plan is one rolling update of a set of database
//! nodes.
//!
//! [`UpdateOrchestrator`] is a client of a local daemon, or of any member through a [`Connection`].
//! The daemons run the plan, so it continues if the calling program exits.
//!
//! ```
//! use aegis_updates::orchestrator::{ClusterNode, Error, UpdateOrchestrator};
//!
//! async fn update(url: &str, sha256: &str, nodes: Vec<ClusterNode>) -> Result<(), Error> {
//!     let orchestrator = UpdateOrchestrator::new("/usr/local/bin/aegis-server", "/var/lib/aegis");
//!     let plan = orchestrator.create_plan("0.3.0", url, sha256, nodes)?;
//!     let outcome = orchestrator.execute_plan(&plan.id).await;
//!     for finding in orchestrator.plan_report(&plan.id).await?.findings {
//!         println!("{}: {}", finding.node, finding.message);
//!     }
//!     outcome
//! }
//!
//! async fn finish_paused(orchestrator: &UpdateOrchestrator, id: &str) -> Result<(), Error> {
//!     orchestrator.resume_plan(id).await?;
//!     orchestrator.wait_for_plan(id).await
//! }
//! ```

mod consensus;
mod create;
mod lifecycle;
mod nodes;
pub mod options;
mod wait;

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_api::client::Client;
use aegis_updates_api::member::Consistency;
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{Execute, PlanResponse, PlanWriteResponse, RollBack};

pub use self::consensus::{ClusterStatus, MemberStatus};
pub use self::lifecycle::{Finding, PlanReport};
pub use self::options::PlanOptions;
use self::wait::wait_for_completion;
use crate::connection::Selector;
pub use crate::connection::{CONTROL_SOCKET_VARIABLE, Connection};
pub use crate::error::Error;

/// Creates and controls the update plans of one cluster.
#[derive(Debug, Clone)]
pub struct UpdateOrchestrator {
    connection: Connection,
    /// The database's data models whose loss the caller accepts.
    accept_loss: Vec<String>,
    /// Whether to skip the trial run of the binary on a copy of the data.
    skip_rehearsal: bool,
    canary: u32,
    soak: Option<Duration>,
    window: Option<String>,
    consistency: Option<Consistency>,
}

/// A node to update.
///
/// If `node_id` is the name of a node in the cluster, the other fields are ignored. Otherwise the
/// node is matched by `name` or `address`, which must not contradict each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNode {
    /// The node's name in the cluster, as `aegis-updates status` shows it.
    pub node_id: String,
    /// The database's name, converted as `adopt` does: `My_DB` matches `my-db`. May be empty.
    pub name: String,
    /// The database's address, such as `http://127.0.0.1:9090`. May be empty.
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

impl UpdateOrchestrator {
    /// Creates a client of the local daemon, without connecting to it.
    ///
    /// If [`CONTROL_SOCKET_VARIABLE`] is set or `/run/aegis-updates/control.sock` exists, both
    /// arguments are ignored. Otherwise they select the daemon in `/etc/aegis-updates` whose database
    /// has this binary and this data directory. An empty path matches every database. If no daemon
    /// matches, or those of several clusters do, requests fail with `no_daemon` and list the choices.
    pub fn new(binary: impl Into<PathBuf>, data_dir: impl Into<PathBuf>) -> Self {
        Self::connect(Connection::local(Selector {
            binary: binary.into(),
            data_dir: data_dir.into(),
        }))
    }

    /// Creates a client of any member. The first request opens the connection.
    pub const fn connect(connection: Connection) -> Self {
        Self {
            connection,
            accept_loss: Vec::new(),
            skip_rehearsal: false,
            canary: 0,
            soak: None,
            window: None,
            consistency: None,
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

    /// Makes reads fail with `no_leader` or `quorum_lost` unless a quorum confirms them. By default
    /// they then return a member's local state, which may be out of date.
    #[must_use]
    pub const fn require_quorum(mut self) -> Self {
        self.consistency = Some(Consistency::Linearizable);
        self
    }

    /// Starts a plan and waits until it completes. Dropping the future does not cancel the plan.
    /// A drain plan completes only when the drain ends.
    ///
    /// # Errors
    ///
    /// Returns the daemon's error if the plan cannot start. Returns `plan_failed`,
    /// `plan_rolled_back`, `plan_cancelled` or `plan_paused` if it starts but does not complete, and
    /// `plan_lost_data` if it completes with a loss that no operator has accepted or acknowledged.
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
        let client = self.client()?;
        let names = nodes::resolve(&client, nodes).await?;
        let rollback = self.start_rollback(&client, id, Some(names)).await?;
        wait_for_completion(&client, &rollback).await
    }

    /// Returns the ID of the plan that performs the rollback.
    async fn start_rollback(
        &self,
        client: &Client,
        id: &str,
        nodes: Option<Vec<String>>,
    ) -> Result<String, Error> {
        let body = RollBack {
            nodes,
            accept_loss: self.accept_loss.clone(),
            skip_rehearsal: self.skip_rehearsal,
            ..RollBack::default()
        };
        let started: PlanWriteResponse = client.roll_back_plan(id, &body).await?;
        Ok(started.plan.id().to_string())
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
            block_on(|| async { Ok(self.client()?.plan_status(id).await?) })?;
        Ok(response.plan.into())
    }

    pub(crate) fn client(&self) -> Result<Client, Error> {
        self.connection.client_with(self.consistency)
    }
}

/// Runs a call to completion. It uses a separate thread and runtime, because Tokio's `block_on`
/// panics if the caller is already inside a runtime.
fn block_on<T, Call>(call: impl FnOnce() -> Call + Send) -> Result<T, Error>
where
    T: Send,
    Call: Future<Output = Result<T, Error>>,
{
    let work = move || -> Result<T, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|error| Error::new("internal", error.to_string()))?;
        runtime.block_on(call())
    };
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|_| {
        Err(Error::new(
            "internal",
            "the request thread panicked".to_owned(),
        ))
    })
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
