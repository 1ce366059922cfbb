//! Creates plans, and uploads their files.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use aegis_updates_api::client::{Client, UploadQuery};
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plans::{CreatePlan, PlanRef};
use aegis_updates_host_os::{digest_of, run_blocking};
use aegis_updates_model::base::digest::Digest;

use super::{ClusterNode, Error, PlanOptions, UpdateOrchestrator, UpdatePlan, nodes};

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
        let options = PlanOptions {
            version: Some(version.to_owned()),
            binary_url: Some(binary_url.to_owned()),
            sha256: Some(sha256.to_owned()),
            nodes: Some(nodes),
            ..PlanOptions::default()
        };
        super::block_on(|| self.create_plan_with(&options))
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
        let options = PlanOptions {
            version: Some(version.to_owned()),
            file: Some(file.as_ref().to_owned()),
            nodes: Some(nodes),
            ..PlanOptions::default()
        };
        self.create_plan_with(&options).await
    }

    /// Creates a pending plan with any of the HTTP API's options. Start it with [`Self::execute_plan`].
    ///
    /// This orchestrator's own settings, such as [`Self::soak`], apply if `options` leaves them unset.
    ///
    /// # Errors
    ///
    /// Returns `malformed_body` if an option is invalid or contradicts another, `unusable_file` if the
    /// file is unreadable or does not match `sha256`, and otherwise the errors of [`Self::create_plan`].
    pub async fn create_plan_with(&self, options: &PlanOptions) -> Result<UpdatePlan, Error> {
        let mut body = self.with_own_settings(options.clone()).request()?;
        let upload = match &options.file {
            Some(file) => Some((file, checked_digest(file, options.digest()?).await?)),
            None => None,
        };
        let mut client = self.client()?;
        if let Some(reason) = &options.reason {
            client = client.with_reason(reason.clone());
        }
        if let Some(nodes) = &options.nodes {
            body.nodes = Some(NodeRef::names(nodes::resolve(&client, nodes).await?));
        }
        if let Some((file, digest)) = upload {
            let artifact = client
                .upload_artifact(&digest, &UploadQuery { version: None }, file)
                .await?;
            body.binary_url = Some(artifact.binary_url);
            body.sha256 = Some(artifact.sha256.to_string());
            body.archive_sha256 = (artifact.sha256 != digest).then(|| digest.to_string());
        }
        create(&client, &body).await
    }

    fn with_own_settings(&self, mut options: PlanOptions) -> PlanOptions {
        options.accept_loss.extend_from_slice(&self.accept_loss);
        options.skip_rehearsal |= self.skip_rehearsal;
        options.canary = options.canary.or(Some(self.canary));
        options.deadlines.soak = options.deadlines.soak.or(self.soak);
        options.window = options.window.or_else(|| self.window.clone());
        options
    }
}

/// Returns the file's digest, and fails if another one is `expected`.
async fn checked_digest(file: &Path, expected: Option<Digest>) -> Result<Digest, Error> {
    let unusable = |why: String| Error::new("unusable_file", format!("{}: {why}", file.display()));
    let path = file.to_owned();
    let digest = run_blocking(move || hash(&path)).await;
    let digest = digest.map_err(|why| unusable(why.to_string()))?;
    match expected {
        Some(expected) if expected != digest => {
            Err(unusable(format!("its SHA-256 is {digest}, not {expected}")))
        }
        _ => Ok(digest),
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
        PlanRef::Named(plan) => client.plan_status(&plan.id).await?.plan.into(),
    })
}
