//! Helpers shared by the in-process cluster tests and their deterministic variant, the replay
//! suite: client calls, a stub host and polling.

use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Command, CreateToken};
use aegis_updates_host_release::Upload;
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_raft::member::Timing;
use aegis_updates_server::testing::wire::{HostCheck, HostCheckRequest};
use aegis_updates_server::testing::{LocalHost, WriteRequest};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

/// The name of the test cluster.
pub const CLUSTER: &str = "paper";
/// The default timeout for anything that a test waits for.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Raft timing that is slower than in production, because the tests share two cores with other
/// work.
pub const TIMING: Timing = Timing {
    heartbeat_ms: 100,
    election_min_ms: 500,
    election_max_ms: 1_000,
};

/// A stub host without a database. It passes every check and always reports ready.
pub struct StubHost;

impl LocalHost for StubHost {
    fn check_release(&self, _: HostCheckRequest, _: Vec<String>) -> BoxFuture<'_, HostCheck> {
        Box::pin(async {
            HostCheck {
                disk_free_bytes: Some(1),
                artifact: Some(Ok(Some(1))),
                ..HostCheck::default()
            }
        })
    }

    /// Verifies the upload, and discards it.
    fn store_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, anyhow::Result<Digest>> {
        Box::pin(async move {
            let directory = tempfile::tempdir()?;
            upload.store(directory.path(), &sha256).await?;
            Ok(sha256)
        })
    }

    fn database_ready(&self) -> bool {
        true
    }
}

/// Wraps `command` in a call from a client with the admin role.
pub fn admin_call(command: Command) -> WriteRequest {
    WriteRequest {
        actor: Principal::Token {
            id: "test".to_owned(),
            role: Role::Admin,
        },
        reason: None,
        request: None,
        command,
    }
}

/// Returns a command that creates the token `name`. Tests use it as a write that is easy to look
/// up.
pub fn create_token(name: &str) -> Command {
    Command::CreateToken(CreateToken {
        id: name.to_owned(),
        hash: Digest::of(name.as_bytes()),
        grants: Permission::Role(Role::Viewer),
        ttl_ms: 60_000,
        key: None,
    })
}

/// Polls until the condition holds, and panics on timeout. Some conditions have no event to wait
/// for.
pub async fn eventually(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition().await {
        assert!(
            Instant::now() < deadline,
            "timed out after {WAIT_TIMEOUT:?} waiting until {description}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the sample of a healthy database that is in rotation, without a version.
pub fn healthy_sample() -> Sample {
    Sample {
        healthy: true,
        version: None,
        digest: None,
        ready: true,
        drained: false,
        safe_to_stop: Ok(()),
        has_response: false,
        is_health_unknown: false,
        replication: None,
        disk_free_bytes: 1 << 40,
        generation: Default::default(),
        step: None,
        remarks: Default::default(),
    }
}
