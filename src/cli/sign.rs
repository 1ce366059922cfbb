//! Signed releases, for those who make them. It needs no cluster.

mod add;

pub use add::is_program;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use semver::Version;

use crate::agent::trust::keys;
use crate::agent::trust::make::Workshop;
use crate::agent::trust::publish::publish;
use crate::base::duration::Millis;
use crate::plans::version;
use crate::releases::certificate::Certificate;

/// Works on files alone.
#[derive(Debug, Subcommand)]
pub enum Make {
    /// Make a key to sign with
    Keygen { file: PathBuf },
    /// Make an empty repository in a directory that a web server can show
    Init {
        directory: PathBuf,
        /// Signs who may sign; keep it offline. Several, where several must agree
        #[arg(long, required = true)]
        root_key: Vec<PathBuf>,
        /// How many of them must agree on another root
        #[arg(long, default_value_t = 1)]
        threshold: u64,
        #[command(flatten)]
        signing: Signing,
    },
    /// Sign a program, or an archive with it and all that belongs to it, as a release, and put it into the repository
    #[command(visible_alias = "sign")]
    Add(Box<add::Add>),
    /// Copy the repository to where a web server shows it, so that no cluster ever sees half of it
    Publish { directory: PathBuf, to: PathBuf },
    /// Sign that this program came out when you built it from its source; prints the certificate
    Certify(Certify),
    /// Sign that it was built in a trusted execution environment (TEE), as you verified; prints the certificate
    Attest(Attest),
    /// Say that a release must not be rolled any more; why stands in --reason
    Revoke {
        directory: PathBuf,
        #[arg(value_parser = version::asked)]
        version: Version,
        #[command(flatten)]
        signing: Signing,
    },
    /// Have another release rolled in its place; where it runs it may stay
    Supersede {
        directory: PathBuf,
        #[arg(value_parser = version::asked)]
        version: Version,
        #[arg(long, value_name = "VERSION", value_parser = version::asked)]
        by: Version,
        #[command(flatten)]
        signing: Signing,
    },
    /// Have another key sign releases: the one before was lost or stolen
    Rotate {
        directory: PathBuf,
        #[arg(long, required = true)]
        root_key: Vec<PathBuf>,
        #[command(flatten)]
        signing: Signing,
    },
    /// Sign the repository for another while, before it ends
    Renew {
        directory: PathBuf,
        #[command(flatten)]
        signing: Signing,
    },
}

#[derive(Debug, Args)]
pub struct Certify {
    file: PathBuf,
    /// Signs the certificate; hosts name its public half in origins.builders
    #[arg(long)]
    key: PathBuf,
    /// Who you are, as a URI
    #[arg(long, value_name = "URI")]
    builder: String,
    /// The repository of the source
    #[arg(long, value_name = "URL")]
    source: String,
    #[arg(long)]
    commit: String,
}

#[derive(Debug, Args)]
pub struct Attest {
    file: PathBuf,
    /// Signs the certificate; hosts name its public half in origins.tee_verifiers
    #[arg(long)]
    key: PathBuf,
    /// Who you are, as a URI
    #[arg(long, value_name = "URI")]
    verifier: String,
    /// What the machine's hardware signed and you verified; only its SHA-256 is told
    #[arg(long, value_name = "FILE")]
    evidence: PathBuf,
}

#[derive(Debug, Args)]
pub struct Signing {
    /// The key that signs releases
    #[arg(long, required = true)]
    key: Vec<PathBuf>,
    /// Without a new signature clusters stop trusting it after this
    #[arg(long, default_value = "365d", value_name = "TIME")]
    lasts: Millis,
}

/// What was done, in a line.
pub async fn make(verb: Make, reason: Option<&str>) -> Result<String, String> {
    match verb {
        Make::Keygen { file } => {
            let public = keys::keygen(&file)?;
            Ok(format!(
                "{} signs from now on for whoever has it: keep it safe; {} tells others what it signed",
                file.display(),
                public.display()
            ))
        }
        Make::Init {
            directory,
            root_key,
            threshold,
            signing,
        } => {
            let workshop = Workshop::new(directory);
            let lasts = signing.lasts.as_duration();
            let root = workshop
                .init(&root_key, threshold, &signing.key, lasts)
                .await?;
            Ok(format!("made; clusters trust it by {}", root.display()))
        }
        Make::Add(asked) => add::add(*asked).await,
        Make::Publish { directory, to } => publish(&directory, &to),
        Make::Certify(asked) => certify(&asked).await,
        Make::Attest(asked) => attest(&asked).await,
        Make::Revoke {
            directory,
            version,
            signing,
        } => {
            let why = reason.ok_or("say why, with --reason: operators read it")?;
            let (workshop, lasts) = (Workshop::new(directory), signing.lasts.as_duration());
            workshop.revoke(&version, why, &signing.key, lasts).await?;
            Ok(format!("{version} is revoked"))
        }
        Make::Supersede {
            directory,
            version,
            by,
            signing,
        } => {
            let (workshop, lasts) = (Workshop::new(directory), signing.lasts.as_duration());
            let done = workshop.supersede(&version, &by, &signing.key, lasts);
            done.await?;
            Ok(format!("{by} is rolled in place of {version}"))
        }
        Make::Rotate {
            directory,
            root_key,
            signing,
        } => {
            let (workshop, lasts) = (Workshop::new(directory), signing.lasts.as_duration());
            workshop.rotate(&root_key, &signing.key, lasts).await?;
            Ok("the new key signs; the one before opens nothing any more".to_owned())
        }
        Make::Renew { directory, signing } => {
            let workshop = Workshop::new(directory);
            workshop
                .renew(&signing.key, signing.lasts.as_duration())
                .await?;
            Ok(format!("signed for another {}", signing.lasts))
        }
    }
}

async fn certify(asked: &Certify) -> Result<String, String> {
    let source = (asked.source.as_str(), asked.commit.as_str());
    let certified = keys::certify(&asked.file, &asked.builder, source, &asked.key);
    printed(&certified.await?)
}

async fn attest(asked: &Attest) -> Result<String, String> {
    let attested = keys::attest(&asked.file, &asked.verifier, &asked.evidence, &asked.key);
    printed(&attested.await?)
}

fn printed(certificate: &Certificate) -> Result<String, String> {
    serde_json::to_string(certificate).map_err(|error| error.to_string())
}
