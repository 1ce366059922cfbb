//! Whose releases this host runs. The first root of trust that it got lies in its own directory, and nothing that the
//! log says later loosens it: a member that was broken into gives no other host a binary.

pub mod carried;
mod error;
pub mod files;
pub mod keys;
pub mod make;
pub mod publish;
pub mod read;

use std::collections::BTreeSet;
use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::plans::spec::Binary;
use aegis_updates_core::plans::version;
use aegis_updates_core::releases::builders::Builders;
use aegis_updates_core::releases::demands::Demands;
use aegis_updates_core::releases::repository::Repository;
pub use error::Error;
pub use read::{Listed, Read};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use tempfile::TempDir;

use self::files::Files;
use crate::binary::Reach;
use crate::files as disk;
use crate::files::{at, off_runtime, read_if_present, write_durably};

/// The newest root that this host followed, from the first one that it got.
const ROOT: &str = "root.json";
/// SHA-256 of a root that the first one must be, by the join token.
const EXPECTED: &str = "expected-root";
/// The newest metadata that this host took, against which older ones are told.
const METADATA: &str = "metadata";

/// Whoever looks for releases now and then, and whoever stages one, may both be the first to write the root down. Each
/// took the other's half file away, and a roll failed that began just after `release trust`.
static ONE_WRITER: Mutex<()> = Mutex::new(());

#[derive(Debug, Clone)]
pub struct Keyring {
    directory: PathBuf,
    /// By this host's own configuration: it also runs what nobody signed.
    allows_unsigned: bool,
    /// Likewise the public keys of builders, and how many of them must have built the same file.
    builders: Vec<PathBuf>,
    builders_needed: Option<NonZeroUsize>,
    /// And of those who verify that it was built in a trusted execution environment.
    verifiers: Vec<PathBuf>,
    /// The list of what its operators built themselves.
    rebuilt: Option<PathBuf>,
}

impl Keyring {
    pub fn new(directory: PathBuf, configured: &Reach) -> Self {
        Self {
            directory,
            allows_unsigned: configured.allow_unsigned,
            builders: configured.builders.clone(),
            builders_needed: configured.builders_needed,
            verifiers: configured.tee_verifiers.clone(),
            rebuilt: configured.rebuilt.clone(),
        }
    }

    /// The root by which this host judges; the cluster's, if it has none yet.
    pub async fn root(&self, repository: Option<&Repository>) -> Result<Option<Vec<u8>>, Error> {
        let (path, offered) = (self.directory.join(ROOT), repository.cloned());
        let expected = self.directory.join(EXPECTED);
        let root = off_runtime(move || {
            let _one = ONE_WRITER.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(own) = read_if_present(&path).map_err(Error::Kept)? {
                return Ok(Some(own));
            }
            let Some(offered) = offered else {
                return Ok(None);
            };
            let expected = read_if_present(&expected).map_err(Error::Kept)?;
            let root = first_root(&offered, expected.as_deref())?;
            write_durably(&path, root.as_bytes(), 0o600).map_err(Error::Kept)?;
            Ok(Some(root.as_bytes().to_vec()))
        });
        root.await
    }

    /// A host that joins says whose releases it expects, before it hears anything from the log.
    pub fn expect(directory: &Path, root: &Digest) -> Result<(), disk::Error> {
        fs::create_dir_all(directory).map_err(at("create the directory", directory))?;
        write_durably(
            &directory.join(EXPECTED),
            root.to_string().as_bytes(),
            0o600,
        )
    }

    /// Whether this host runs the binary, and what was signed of it; `None`: nobody has to. `wall_ms`: the log's time, by
    /// which metadata expires. `running`: the version that it would replace here.
    pub async fn admits(
        &self,
        binary: &Binary,
        running: Option<&str>,
        repository: Option<&Repository>,
        wall_ms: u64,
    ) -> Result<Option<Listed>, Error> {
        let Some(root) = self.root(repository).await? else {
            return Ok(None);
        };
        if self.allows_unsigned {
            return Ok(None);
        }
        let repository = repository.ok_or(Error::NoRepository)?;
        let kept = Files::Kept(repository.metadata.files.clone().into());
        let taken = self.directory.join(METADATA);
        let demands = self.demands()?;
        let read = read::read(&root, repository, kept, &taken, &demands, wall_ms).await?;
        self.follow(&root, &read).await?;
        let is_it = |listed: &&Listed| listed.sha256 == binary.digest;
        let listed = read
            .releases
            .iter()
            .find(is_it)
            .ok_or_else(|| Error::Unsigned {
                digest: binary.digest,
                url: repository.url.clone(),
            })?;
        listed.may_run()?;
        running.map_or(Ok(()), |running| listed.may_follow(running))?;
        match version::same(&listed.manifest.version.to_string(), &binary.version) {
            true => Ok(Some(listed.clone())),
            false => Err(Error::OtherVersion {
                signed: listed.manifest.version.clone(),
                asked: binary.version.clone(),
            }),
        }
    }

    /// All that the repository lists: from the root that it is said to have, and from this host's own where that is
    /// another.
    pub async fn newest(
        &self,
        repository: &Repository,
        files: Files,
        wall_ms: u64,
    ) -> Result<Read, Error> {
        let offered = repository.root.as_bytes();
        let own = self.root(None).await?.filter(|own| own != offered);
        let mut judge = offered;
        if let Some(own) = &own {
            // Whether anybody could begin with the one that is offered.
            let empty = self.beside(false).await?;
            let files = files.clone();
            let none = Demands::default();
            read::read(offered, repository, files, empty.path(), &none, wall_ms).await?;
            judge = own;
        }
        let taken = self.beside(true).await?;
        let (taken, demands) = (taken.path(), self.demands()?);
        let mut read = read::read(judge, repository, files, taken, &demands, wall_ms).await?;
        read.allows_unsigned = self.allows_unsigned;
        Ok(read)
    }

    /// Why a host that is configured so would admit no signed release. Blocking.
    pub fn problem(configured: &Reach) -> Option<String> {
        let demands = Self::new(PathBuf::new(), configured).demands();
        demands.err().map(|error| error.to_string())
    }

    /// Read anew each time.
    fn demands(&self) -> Result<Demands, Error> {
        Ok(Demands {
            builders: self.builders()?,
            verifiers: public_keys(&self.verifiers).map_err(Error::Verifiers)?,
            rebuilt: self.rebuilt.as_deref().map(rebuilt).transpose()?,
        })
    }

    /// Whose certificates a release needs here. `None`: nobody's.
    pub fn builders(&self) -> Result<Option<Builders>, Error> {
        let keys = public_keys(&self.builders).map_err(Error::Builders)?;
        // One key in two files is one builder.
        let Some(all) = NonZeroUsize::new(keys.len()) else {
            return Ok(None);
        };
        let needed = self.builders_needed.unwrap_or(all);
        match needed <= all {
            true => Ok(Some(Builders { keys, needed })),
            false => Err(Error::Builders(format!(
                "`origins.builders_needed` is {needed}, but the number of distinct keys is {all}"
            ))),
        }
    }

    /// Keys that a newer root took away sign nothing here any more, whatever roots the log shows later.
    async fn follow(&self, root: &[u8], read: &Read) -> Result<(), Error> {
        let Some(newer) = &read.newer_root else {
            return Ok(());
        };
        if newer.as_bytes() == root {
            return Ok(());
        }
        let (path, newer) = (self.directory.join(ROOT), newer.clone());
        let kept = off_runtime(move || {
            let _one = ONE_WRITER.lock().unwrap_or_else(PoisonError::into_inner);
            write_durably(&path, newer.as_bytes(), 0o600)
        });
        kept.await.map_err(Error::Kept)
    }

    /// A copy of the metadata that this host took, or an empty place. What somebody looks at must not make it refuse
    /// the older ones of the log, by which it may be staging a release at that moment.
    async fn beside(&self, copied: bool) -> Result<TempDir, Error> {
        let directory = self.directory.clone();
        let made = off_runtime(move || {
            let aside = tempfile::tempdir_in(&directory)
                .map_err(at("create a temporary directory in", &directory))?;
            if !copied {
                return Ok(aside);
            }
            let kept = directory.join(METADATA);
            fs::create_dir_all(&kept).map_err(at("create the directory", &kept))?;
            for entry in fs::read_dir(&kept).map_err(at("list", &kept))? {
                let entry = entry.map_err(at("list", &kept))?;
                let copied = fs::copy(entry.path(), aside.path().join(entry.file_name()));
                copied.map_err(at("copy", &entry.path()))?;
            }
            Ok(aside)
        });
        made.await.map_err(Error::Kept)
    }
}

/// Lines as `sha256sum` prints them; any other line allows nothing.
fn rebuilt(list: &Path) -> Result<BTreeSet<Digest>, Error> {
    let text = fs::read_to_string(list);
    let text = text
        .map_err(|error| Error::Unread(format!("origins.rebuilt: {}: {error}", list.display())))?;
    let first = text
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    Ok(first.filter_map(|word| word.parse().ok()).collect())
}

fn public_keys(files: &[PathBuf]) -> Result<BTreeSet<Vec<u8>>, String> {
    let key = |path: &PathBuf| {
        let key = SubjectPublicKeyInfoDer::from_pem_file(path);
        let key = key.map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(key.to_vec())
    };
    files.iter().map(key).collect()
}

/// A member that was broken into may offer a root of its own: the join token names one that the others follow.
fn first_root<'a>(offered: &'a Repository, expected: Option<&[u8]>) -> Result<&'a str, Error> {
    let Some(expected) = expected else {
        return Ok(&offered.root);
    };
    let files = offered.metadata.files.iter();
    let roots = files.filter(|(name, _)| name.ends_with("root.json"));
    let mut roots = roots.map(|(_, text)| text).chain([&offered.root]);
    let is_it = |root: &&String| Digest::of(root.as_bytes()).to_string().as_bytes() == expected;
    let found = roots.find(is_it).map(String::as_str);
    found.ok_or_else(|| Error::OtherRoot {
        url: offered.url.clone(),
    })
}

#[cfg(test)]
mod tests {
    use aegis_updates_core::releases::repository::Metadata;

    use super::*;

    #[test]
    fn a_file_that_releases_are_judged_by_is_missed_before_the_first_roll() {
        assert_eq!(Keyring::problem(&Reach::default()), None);
        for (key, value) in [
            ("builders", "['/absent']"),
            ("tee_verifiers", "['/absent']"),
            ("rebuilt", "'/absent'"),
        ] {
            let configured = toml::from_str(&format!("{key} = {value}")).unwrap();
            let told = Keyring::problem(&configured).unwrap();
            assert!(told.contains(key) && told.contains("/absent"), "{told}");
        }
    }

    /// It joined after a hostile member had put a repository of its own into the log.
    #[tokio::test]
    async fn a_host_begins_with_the_root_that_its_join_token_names() {
        let offered = |root: &str| Repository {
            url: "https://a.example".to_owned(),
            product: "aegis-server".to_owned(),
            root: root.to_owned(),
            metadata: Metadata {
                files: [("2.root.json".to_owned(), "newer".to_owned())].into(),
                ..Metadata::default()
            },
            window: None,
            cohorts: BTreeSet::new(),
        };
        for (expected, root, begins) in [
            ("first", "first", Some("first")),
            ("newer", "first", Some("newer")),
            ("first", "hostile", None),
        ] {
            let directory = tempfile::tempdir().unwrap();
            Keyring::expect(directory.path(), &Digest::of(expected.as_bytes())).unwrap();
            let keyring = Keyring::new(directory.path().to_owned(), &Reach::default());
            let found = keyring.root(Some(&offered(root))).await;
            let found = found.ok().flatten();
            assert_eq!(found.as_deref(), begins.map(str::as_bytes), "{expected}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn several_may_be_the_first_to_write_it_down() {
        let repository = Repository {
            url: String::new(),
            product: String::new(),
            root: "first".repeat(1 << 10),
            metadata: Metadata::default(),
            window: None,
            cohorts: BTreeSet::new(),
        };
        for _ in 0..20 {
            let directory = tempfile::tempdir().unwrap();
            let keyring = Keyring::new(directory.path().to_owned(), &Reach::default());
            let all = (0..8).map(|_| keyring.root(Some(&repository)));
            for root in futures_util::future::join_all(all).await {
                assert!(root.unwrap().is_some());
            }
        }
    }
}
