//! The `release` commands for publishers, which create, sign and publish a release repository. They
//! work on local files and need no cluster.
//!
//! A repository uses the format of TUF (The Update Framework). Release keys sign the releases, and
//! the root, which is signed with separate root keys, lists the valid release keys.

mod add;
mod signing;

use std::path::PathBuf;

pub(crate) use add::check_binary_or_archive;
use aegis_updates_host_release::{LocalRepository, keys, publish_repository};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::shell::shell_quote;
use aegis_updates_model::plans::version;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use semver::Version;

use self::signing::Signing;

/// The `release` commands that work only on local files.
#[derive(Debug, Subcommand)]
pub enum PublisherVerb {
    /// Generate a signing key pair
    Keygen {
        /// File to write the private key to. The public key is written to FILE.pub
        file: PathBuf,
    },
    /// Create an empty release repository
    ///
    /// The repository is a directory of static files in the TUF format, which any web server can
    /// serve.
    Init {
        /// Directory to create the repository in
        directory: PathBuf,
        /// Root key, which determines who may sign. Keep it offline. Repeatable
        #[arg(long, required = true, value_name = "FILE")]
        root_key: Vec<PathBuf>,
        /// Number of root keys that must sign a new root
        #[arg(long, default_value_t = 1, value_name = "N")]
        threshold: u64,
        #[command(flatten)]
        signing: Signing,
    },
    /// Sign a release and add it to a repository
    #[command(visible_alias = "sign")]
    Add(Box<add::AddArgs>),
    /// Copy a repository to a web server's directory
    ///
    /// The files are copied in an order that never exposes a partial update to a cluster.
    Publish {
        /// Repository directory
        directory: PathBuf,
        /// Directory that the web server serves
        #[arg(value_name = "DESTINATION")]
        to: PathBuf,
    },
    /// Print a signed certificate that you built a binary from a given commit
    Certify(Certify),
    /// Print a signed attestation that a binary was built in a TEE
    ///
    /// Verify the hardware evidence of the trusted execution environment (TEE) first. Add the
    /// output to the release with the --certificate flag of `release add`.
    Attest(Attest),
    /// Revoke a signed release. Requires --reason
    ///
    /// Once the repository is published, clusters no longer roll the release, and a roll that is in
    /// progress is rolled back.
    Revoke {
        /// Repository directory
        directory: PathBuf,
        /// Version of the release to revoke
        #[arg(value_parser = version::parse_requested)]
        version: Version,
        #[command(flatten)]
        signing: Signing,
    },
    /// Mark a release as superseded by another
    ///
    /// Clusters roll the other release instead, unless they are too old for it. Nodes can keep
    /// running the superseded release.
    Supersede {
        /// Repository directory
        directory: PathBuf,
        /// Version of the superseded release
        #[arg(value_parser = version::parse_requested)]
        version: Version,
        /// Version of the release that replaces it
        #[arg(long, value_name = "VERSION", value_parser = version::parse_requested)]
        by: Version,
        #[command(flatten)]
        signing: Signing,
    },
    /// Remove an old release and delete its files
    ///
    /// Clusters can no longer roll it. Hosts that keep it as a previous binary can still roll back.
    Remove {
        /// Repository directory
        directory: PathBuf,
        /// Version of the release to remove
        #[arg(value_parser = version::parse_requested)]
        version: Version,
        #[command(flatten)]
        signing: Signing,
    },
    /// Replace the root keys, and renew the root and all signatures
    ///
    /// Afterwards, only the keys given with --key can sign releases. Clusters follow the change
    /// automatically. The number of required signatures stays the same.
    RotateRoot {
        /// Repository directory
        directory: PathBuf,
        /// Current root key. Repeat to meet the root's threshold
        #[arg(long, required = true, value_name = "FILE")]
        root_key: Vec<PathBuf>,
        /// Root key from now on. Repeat for each key, including those to keep
        #[arg(long, required = true, value_name = "FILE")]
        new_root_key: Vec<PathBuf>,
        #[command(flatten)]
        signing: Signing,
    },
    /// Renew the root and all signatures, or replace the release key
    ///
    /// Afterwards, only the keys given with --key can sign releases. Pass the current release key
    /// to renew the root before it expires, or a new one to replace a lost or stolen key.
    Rotate {
        /// Repository directory
        directory: PathBuf,
        /// Root key of the repository. Repeat to meet the root's threshold
        #[arg(long, required = true, value_name = "FILE")]
        root_key: Vec<PathBuf>,
        #[command(flatten)]
        signing: Signing,
    },
    /// Renew the release signatures, but not the root, before they expire
    ///
    /// The root expires separately. Renew it with `release rotate`.
    Renew {
        /// Repository directory
        directory: PathBuf,
        #[command(flatten)]
        signing: Signing,
    },
}

#[derive(Debug, Args)]
pub struct Certify {
    /// Binary that you built
    file: PathBuf,
    /// Builder's private key. Hosts list its public key in `origins.builders`
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// URI that identifies the builder
    #[arg(long, value_name = "URI")]
    builder: String,
    /// URL of the source repository
    #[arg(long, value_name = "URL")]
    source: String,
    /// Commit that the binary was built from
    #[arg(long)]
    commit: String,
}

#[derive(Debug, Args)]
pub struct Attest {
    /// Binary that was built in the TEE
    file: PathBuf,
    /// Verifier's private key. Hosts list its public key in `origins.tee_verifiers`
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// URI that identifies the verifier
    #[arg(long, value_name = "URI")]
    verifier: String,
    /// Hardware evidence that you verified. Only its SHA-256 is included
    #[arg(long, value_name = "FILE")]
    evidence: PathBuf,
}

/// Runs a publisher command and returns the text to print. `reason` is the value of `--reason`.
pub(crate) async fn run_publisher_command(
    verb: PublisherVerb,
    reason: Option<&str>,
) -> anyhow::Result<String> {
    match verb {
        PublisherVerb::Keygen { file } => {
            let public_key_path = keys::keygen(&file)?;
            Ok(format!(
                "wrote the private key to {} (keep it secret) and the public key to {}",
                file.display(),
                public_key_path.display()
            ))
        }
        PublisherVerb::Init {
            directory,
            root_key,
            threshold,
            signing,
        } => {
            let repository = LocalRepository::new(directory);
            let lifetime = signing.lasts.as_duration();
            let root = repository
                .init(&root_key, threshold, &signing.key, lifetime)
                .await?;
            Ok(format!(
                "created the repository; its root for `release trust` is {}",
                root.display()
            ))
        }
        PublisherVerb::Add(args) => add::add(*args).await,
        PublisherVerb::Publish { directory, to } => publish_repository(&directory, &to),
        PublisherVerb::Certify(args) => certify(&args).await,
        PublisherVerb::Attest(args) => attest(&args).await,
        PublisherVerb::Revoke {
            directory,
            version,
            signing,
        } => {
            let why =
                reason.context("`--reason` is required to revoke a release; operators see it")?;
            let (repository, lifetime) =
                (LocalRepository::new(directory), signing.lasts.as_duration());
            repository
                .revoke(&version, why, &signing.key, lifetime)
                .await?;
            Ok(format!("revoked {version}"))
        }
        PublisherVerb::Supersede {
            directory,
            version,
            by,
            signing,
        } => {
            let (repository, lifetime) =
                (LocalRepository::new(directory), signing.lasts.as_duration());
            let edit = repository.supersede(&version, &by, &signing.key, lifetime);
            edit.await?;
            Ok(format!("{version} is superseded by {by}"))
        }
        PublisherVerb::Rotate {
            directory,
            root_key,
            signing,
        } => {
            let (repository, lifetime) =
                (LocalRepository::new(directory), signing.lasts.as_duration());
            repository.rotate(&root_key, &signing.key, lifetime).await?;
            Ok("renewed the root; only the keys given with --key can now sign releases".to_owned())
        }
        PublisherVerb::RotateRoot {
            directory,
            root_key,
            new_root_key,
            signing,
        } => {
            let repository = LocalRepository::new(directory);
            repository
                .rotate_root(
                    &root_key,
                    &new_root_key,
                    &signing.key,
                    signing.lasts.as_duration(),
                )
                .await?;
            Ok("replaced the root keys. Only the keys given with --key can now sign releases. Keep every root file published, because clusters follow them in order".to_owned())
        }
        PublisherVerb::Remove {
            directory,
            version,
            signing,
        } => {
            let repository = LocalRepository::new(directory);
            repository
                .remove(&version, &signing.key, signing.lasts.as_duration())
                .await?;
            Ok(format!(
                "removed {version}. Publish the repository again, and delete the release's files from the web server"
            ))
        }
        PublisherVerb::Renew { directory, signing } => {
            let repository = LocalRepository::new(directory.clone());
            repository
                .renew(&signing.key, signing.lasts.as_duration())
                .await?;
            let root_left_ms = repository.root_validity().await?.as_secs() * 1_000;
            Ok(format!(
                "renewed the release signatures for {}. The root expires in {}; renew it before then with \
                 `aegis-updates release rotate {} --root-key FILE --key FILE`",
                signing.lasts,
                format_duration(root_left_ms),
                shell_quote(&directory.to_string_lossy())
            ))
        }
    }
}

async fn certify(args: &Certify) -> anyhow::Result<String> {
    let source = (args.source.as_str(), args.commit.as_str());
    let certified = keys::certify(&args.file, &args.builder, source, &args.key);
    Ok(serde_json::to_string(&certified.await?)?)
}

async fn attest(args: &Attest) -> anyhow::Result<String> {
    let attested = keys::attest(&args.file, &args.verifier, &args.evidence, &args.key);
    Ok(serde_json::to_string(&attested.await?)?)
}
