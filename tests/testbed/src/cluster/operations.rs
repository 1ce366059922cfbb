//! What tests do to a running cluster. These methods panic if the operation fails.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::Cluster;
use crate::releases::{Recipe, Release};
use crate::stage::WAIT_TIMEOUT;
use crate::support::wait::wait_for;

impl Cluster {
    /// Returns the path of a file in a host's directory.
    pub fn path(&self, name: &str, file: &str) -> PathBuf {
        self.host(name).unwrap().directory.join(file)
    }

    /// Sends SIGKILL to a host's daemon. Its database keeps running.
    pub async fn kill_daemon(&mut self, name: &str) {
        self.host_mut(name).unwrap().kill().await.unwrap();
    }

    /// Sends SIGTERM to a host's daemon, and waits for it to exit.
    pub async fn stop_daemon(&mut self, name: &str) {
        self.host_mut(name).unwrap().stop().await.unwrap();
    }

    /// Starts a host's daemon, and waits until its API responds.
    pub async fn start_and_wait(&mut self, name: &str) {
        self.start_daemon(name).unwrap();
        self.wait_for_api(name).await.unwrap();
    }

    pub async fn restart_daemon(&mut self, name: &str) {
        self.stop_daemon(name).await;
        self.start_and_wait(name).await;
    }

    pub async fn wait_for_leader(&self) -> String {
        let leader = async || self.leader().await.ok();
        wait_for(WAIT_TIMEOUT, "a leader is elected", leader).await
    }

    /// Returns the names of all hosts except `name`.
    pub fn others(&self, name: &str) -> Vec<String> {
        self.names().into_iter().filter(|it| it != name).collect()
    }

    /// Returns the body of a GET request to any member.
    pub async fn get(&self, path: &str) -> Value {
        self.api.get(path, WAIT_TIMEOUT).await.unwrap()
    }

    /// Creates a join token, which tests also use as an arbitrary write. Repeating the idempotency
    /// key returns the same token's ID.
    pub async fn create_join_token(&self, key: &str) -> Value {
        let (path, body) = ("/cluster/join-tokens", json!({}));
        self.api.post(path, &body, key, WAIT_TIMEOUT).await.unwrap()
    }

    /// Publishes a release without a fault as the file `name`, and returns it with its URL.
    pub async fn publish_healthy(&self, version: &str, name: &str) -> (Release, String) {
        self.publish(&Recipe::healthy(version), name).await.unwrap()
    }
}
