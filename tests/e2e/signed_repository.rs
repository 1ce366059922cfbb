//! A test helper that creates a signed release repository on the origin, and adds and revokes
//! releases through the CLI.

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_release::LocalRepository;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::run_cli_ok;
use aegis_updates_testbed::support::release::reference_node;
use tough::schema::Target;

/// A release repository that the origin serves, and its signing keys.
pub struct SignedRepository<'a> {
    cluster: &'a Cluster,
    directory: PathBuf,
}

impl<'a> SignedRepository<'a> {
    /// Creates an empty repository with two keys: `root` signs the list of trusted keys, and `key`
    /// signs releases.
    pub async fn new(cluster: &'a Cluster, name: &str) -> Self {
        let directory = cluster.origin.as_ref().unwrap().path(name);
        let repository = Self { cluster, directory };
        for key in ["root", "key"] {
            repository
                .run_release_command(&["keygen", &repository.key_path(key)])
                .await;
        }
        let (root, key) = (repository.key_path("root"), repository.key_path("key"));
        let repository_path = repository.path();
        repository
            .run_release_command(&["init", &repository_path, "--root-key", &root, "--key", &key])
            .await;
        repository
    }

    fn path(&self) -> String {
        self.directory.display().to_string()
    }

    /// Returns the path of a key. Keys are stored outside the repository, so that the origin does
    /// not serve them.
    fn key_path(&self, name: &str) -> String {
        let host_directory = &self.cluster.hosts[0].directory;
        let repository_name = self.directory.file_name().unwrap().to_str().unwrap();
        host_directory
            .join(format!("{repository_name}.{name}"))
            .display()
            .to_string()
    }

    async fn run_release_command(&self, arguments: &[&str]) {
        run_cli_ok(self.cluster, "n1", &[&["release"], arguments].concat()).await;
    }

    /// Builds a healthy release and adds it to the repository. Returns the path of its binary.
    pub async fn sign(&self, version: &str) -> PathBuf {
        self.sign_with(version, &[]).await
    }

    /// Like `sign`, with extra flags for `release add`.
    pub async fn sign_with(&self, version: &str, flags: &[&str]) -> PathBuf {
        let binary = self.cluster.hosts[0].directory.join(version);
        let recipe = Recipe::healthy(version);
        recipe.build(&reference_node(), &binary).await.unwrap();
        let (repository_path, key) = (self.path(), self.key_path("key"));
        let file = binary.display().to_string();
        let add = [
            "add",
            &repository_path,
            &file,
            "--version",
            version,
            "--key",
            &key,
        ];
        self.run_release_command(&[&add, flags].concat()).await;
        binary
    }

    /// Signs many entries at once, by name, without adding their files.
    pub async fn sign_targets(&self, targets: impl Iterator<Item = (String, Target)>) {
        let repository = LocalRepository::new(self.directory.clone());
        let keys = [self.key_path("key").into()];
        let signed = repository.edit(&keys, Duration::from_hours(30 * 24), |editor| {
            for (name, target) in targets {
                editor.add_target(name, target).unwrap();
            }
            Ok(())
        });
        signed.await.unwrap();
    }

    /// Revokes a release. Tests look for the fixed reason in the CLI's output.
    pub async fn revoke(&self, version: &str) {
        let (repository_path, key) = (self.path(), self.key_path("key"));
        let reason_flags = ["--reason", "it loses writes"];
        self.run_release_command(
            &[
                &["revoke", &repository_path, version, "--key", &key],
                &reason_flags[..],
            ]
            .concat(),
        )
        .await;
    }

    /// Returns the path of the repository's first root metadata file.
    pub fn root(&self) -> String {
        format!("{}/metadata/1.root.json", self.path())
    }
}
