//! Creates update plans, from a URL or a local file.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use aegis_updates_api::client::{Client, UploadQuery};
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plans::{CreatePlan, PlanRef};
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::plans::version;
use aegis_updates_host::storage::digests::digest_of;
use aegis_updates_host::storage::files::run_blocking;
use serde_json::json;

use super::{ClusterNode, Error, UpdateOrchestrator, UpdatePlan, nodes};

impl UpdateOrchestrator {
    /// Makes new plans pause after this many nodes. [`Self::execute_plan`] then returns `plan_paused`,
    /// and [`Self::resume_plan`] continues.
    #[must_use]
    pub const fn canary(mut self, nodes: u32) -> Self {
        self.canary = nodes;
        self
    }

    /// Sets how long each node of a new plan must stay healthy before the next one is updated.
    #[must_use]
    pub const fn soak(mut self, duration: Duration) -> Self {
        self.soak = Some(duration);
        self
    }

    /// Makes new plans update nodes only in a window, such as `daily 02:00-04:00`. The cluster
    /// validates it when a plan is created.
    #[must_use]
    pub fn window(mut self, window: impl Into<String>) -> Self {
        self.window = Some(window.into());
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
    /// example because the URL is not allowed. Returns `ambiguous_node` if the fields of a
    /// [`ClusterNode`] match several nodes or contradict each other.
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
        let mut body = self.request(version, &nodes)?;
        (body.binary_url, body.sha256) = (Some(binary_url.to_owned()), Some(sha256.to_owned()));
        self.call_blocking(|client| async move {
            body.nodes = Some(NodeRef::names(nodes::resolve(&client, &nodes).await?));
            create(&client, &body).await
        })
    }

    /// Uploads a binary, or an archive that contains one, and creates a pending plan for it. The other
    /// hosts fetch it from the member that receives it.
    ///
    /// # Errors
    ///
    /// Returns `unusable_file` unless `file` is a readable regular file, and otherwise the errors of
    /// [`Self::create_plan`].
    pub async fn create_plan_from_file(
        &self,
        version: &str,
        file: impl AsRef<Path>,
        nodes: Vec<ClusterNode>,
    ) -> Result<UpdatePlan, Error> {
        let (mut body, file) = (self.request(version, &nodes)?, file.as_ref());
        let path = file.to_owned();
        let digest = run_blocking(move || hash(&path)).await;
        let digest = digest
            .map_err(|why| Error::new("unusable_file", format!("{}: {why}", file.display())))?;
        let client = self.client()?;
        body.nodes = Some(NodeRef::names(nodes::resolve(&client, &nodes).await?));
        let artifact = client
            .upload_artifact(&digest, &UploadQuery { version: None }, file)
            .await?;
        body.binary_url = Some(artifact.binary_url);
        body.sha256 = Some(artifact.sha256.to_string());
        body.archive_sha256 = (artifact.sha256 != digest).then(|| digest.to_string());
        create(&client, &body).await
    }

    /// Validates the arguments, and returns a request without a source or nodes.
    fn request(&self, version: &str, nodes: &[ClusterNode]) -> Result<CreatePlan, Error> {
        version::parse_requested(version)
            .map_err(|error| Error::new("malformed_version", error.to_string()))?;
        if nodes.is_empty() {
            return Err(Error::new(
                "empty_nodes",
                "the list of nodes is empty".to_owned(),
            ));
        }
        let mut strategy = json!({ "canary": self.canary });
        if let Some(soak) = self.soak {
            strategy["deadlines"] = json!({ "soak": format!("{}ms", soak.as_millis()) });
        }
        if let Some(window) = &self.window {
            strategy["window"] = json!(window);
        }
        Ok(CreatePlan {
            version: Some(version.to_owned()),
            accept_loss: self.accept_loss.clone(),
            skip_rehearsal: self.skip_rehearsal,
            strategy: Some(strategy),
            ..CreatePlan::new(Kind::Update)
        })
    }
}

/// Blocking.
fn hash(path: &Path) -> io::Result<Digest> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    digest_of(&File::open(path)?)
}

async fn create(client: &Client, body: &CreatePlan) -> Result<UpdatePlan, Error> {
    Ok(match client.create_plan(body).await?.plan {
        PlanRef::Whole(plan) => (*plan).into(),
        PlanRef::Named { id } => client.plan_status(&id).await?.plan.into(),
    })
}
