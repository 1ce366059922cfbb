//! Creates a signed release repository at the test origin, and adds and revokes releases through
//! the CLI.

use std::path::PathBuf;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::told;
use aegis_updates_testbed::support::release::reference_node;

/// A release repository that the origin serves, and its signing keys.
pub struct Workshop<'a> {
    cluster: &'a Cluster,
    directory: PathBuf,
}

impl<'a> Workshop<'a> {
    pub async fn new(cluster: &'a Cluster, name: &str) -> Self {
        let directory = cluster.origin.as_ref().unwrap().path(name);
        let workshop = Self { cluster, directory };
        for key in ["root", "key"] {
            workshop.make(&["keygen", &workshop.key(key)]).await;
        }
        let (root, key) = (workshop.key("root"), workshop.key("key"));
        let at = workshop.at();
        workshop
            .make(&["init", &at, "--root-key", &root, "--key", &key])
            .await;
        workshop
    }

    fn at(&self) -> String {
        self.directory.display().to_string()
    }

    /// Returns the path of a key. Keys are stored outside the repository, so that the origin does
    /// not serve them.
    fn key(&self, name: &str) -> String {
        let host = &self.cluster.hosts[0].directory;
        let of = self.directory.file_name().unwrap().to_str().unwrap();
        host.join(format!("{of}.{name}")).display().to_string()
    }

    async fn make(&self, verb: &[&str]) {
        told(self.cluster, "n1", &[&["release"], verb].concat()).await;
    }

    pub async fn sign(&self, version: &str) -> PathBuf {
        self.sign_with(version, &[]).await
    }

    pub async fn sign_with(&self, version: &str, said: &[&str]) -> PathBuf {
        let minted = self.cluster.hosts[0].directory.join(version);
        let recipe = Recipe::sound(version);
        recipe.mint(&reference_node(), &minted).await.unwrap();
        let (at, key) = (self.at(), self.key("key"));
        let file = minted.display().to_string();
        let add = ["add", &at, &file, "--version", version, "--key", &key];
        self.make(&[&add, said].concat()).await;
        minted
    }

    pub async fn revoke(&self, version: &str) {
        let (at, key) = (self.at(), self.key("key"));
        let why = ["--reason", "it loses writes"];
        self.make(&[&["revoke", &at, version, "--key", &key], &why[..]].concat())
            .await;
    }

    pub fn root(&self) -> String {
        format!("{}/metadata/1.root.json", self.at())
    }
}
