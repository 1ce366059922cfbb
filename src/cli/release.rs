//! Signed releases, for those who roll them.

mod one;

use std::path::PathBuf;

use clap::Subcommand;
use semver::Version;
use serde::Serialize;
use serde_json::Value;

use super::exit::{Exit, Failure};
use super::output::{self, Column, columns};
use super::say::{data, note};
use super::sign::{Make, is_program, make};
use super::{Done, Session, confirm, sent};
use crate::agent::trust::carried;
use crate::agent::trust::read::platform;
use crate::api::releases::{Quarantine, Quarantined, Release, Releases, Upload};
use crate::api::{self, Nothing};
use crate::base::digest::Digest;
use crate::http::releases::{ImportMetadata, TrustRepository};
use crate::journal::words::scheduled;
use crate::plans::version;

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Signed releases
    #[command(subcommand)]
    Release(ReleaseVerb),
}

#[derive(Debug, Subcommand)]
pub enum ReleaseVerb {
    /// Take releases from this repository, and only what it has signed
    Trust {
        /// Its root.json, got on a way that you trust
        root: PathBuf,
        /// Where it lies: metadata/ and targets/ are below
        #[arg(long, value_name = "URL")]
        at: String,
        /// Which of its products runs here [aegis-server]
        #[arg(long)]
        product: Option<String>,
        /// A copy of it on this machine, where the cluster cannot read it there: its directory, or an archive of that
        #[arg(long, value_name = "PATH")]
        copy: Option<PathBuf>,
    },
    /// Carry releases in one file to a cluster that cannot read their repository
    #[command(subcommand)]
    Archive(ArchiveVerb),
    /// What can be rolled
    List,
    /// All that is signed of one release, and whether the cluster would roll it by itself
    Show { version: String },
    /// Check a release's signatures and certificates, or compare it with your own build and print their SHA-256
    Verify {
        version: String,
        /// The program that you built from the release's source
        #[arg(long, value_name = "FILE")]
        rebuilt: Option<PathBuf>,
    },
    /// Send a program or an archive to the cluster now, to roll it later
    Upload { version: String, file: PathBuf },
    /// Roll it no more, here; without VERSION: show what is not rolled, and why
    Quarantine {
        /// Or its SHA-256
        version: Option<String>,
    },
    /// Let a release that failed be rolled again
    Unquarantine {
        /// Or its SHA-256
        version: String,
    },
    #[command(flatten)]
    Make(Make),
}

#[derive(Debug, Subcommand)]
pub enum ArchiveVerb {
    /// Pack all that a repository has signed, and the files of one release; needs no cluster
    Export {
        /// Of the repository
        directory: PathBuf,
        #[arg(value_parser = version::asked)]
        version: Version,
        /// A .tar.gz that is not there yet
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Take what is new in the trusted repository, and the newest release that can be rolled
    Import {
        /// What `export` made, or the directory of the repository, or any archive of that
        copy: PathBuf,
    },
}

const RELEASES: &[Column<Release>] = columns![Release:
    "VERSION" version, "PLATFORM" platform, "SIZE" size_bytes as bytes, "RUNS ON" runs_on as names,
    "COHORT" cohort, "NOTES" notes, "NOT FOR US" not_for_us,
];

const QUARANTINED: &[Column<Quarantined>] = columns![Quarantined:
    "VERSION" version, "SHA-256" sha256 as Digest::short, "SINCE" since, "WHY" why,
];

pub async fn run(session: &Session, Verbs::Release(verb): Verbs) -> Done {
    let client = &session.client;
    match verb {
        ReleaseVerb::Show { version } => return one::show(session, &version).await,
        ReleaseVerb::Verify { version, rebuilt } => {
            return one::verify(session, &version, rebuilt.as_deref()).await;
        }
        ReleaseVerb::Upload { version, file } => upload(session, &version, file).await?,
        ReleaseVerb::Archive(verb) => archive(session, verb).await?,
        ReleaseVerb::Trust {
            root,
            at,
            product,
            copy,
        } => {
            let body = trusted(root, at, product, copy).map_err(Failure::usage)?;
            let at = &body.url;
            let question = format!("Run only what {at} has signed, on every node, from now on?");
            confirm::agree(session, &question)?;
            client.post::<api::Done>("/roots", &body).await?;
            note!("trusted; `aegis-updates release list` shows what it has");
        }
        ReleaseVerb::List => list(session).await?,
        ReleaseVerb::Quarantine { version: None } => {
            let answer: Quarantine = client.get("/quarantine").await?;
            let list = &answer.releases;
            output::rows(session.globals.output, &answer, list, QUARANTINED);
        }
        ReleaseVerb::Quarantine {
            version: Some(version),
        } => {
            let path = format!("/quarantine/{version}");
            client.post::<api::Done>(&path, &Nothing {}).await?;
            note!("{version} is not rolled any more");
        }
        ReleaseVerb::Unquarantine { version } => {
            let path = format!("/quarantine/{version}");
            client.delete::<api::Done>(&path).await?;
            note!("{version} may be rolled again: `aegis-updates roll {version}`");
        }
        ReleaseVerb::Make(verb) => {
            let made = make(verb, session.globals.reason.as_deref()).await;
            data(&made.map_err(Failure::usage)?);
        }
    }
    Ok(Exit::Reached)
}

async fn archive(session: &Session, verb: ArchiveVerb) -> Result<(), Failure> {
    match verb {
        ArchiveVerb::Import { copy } => import(session, copy).await,
        ArchiveVerb::Export {
            directory,
            version,
            out,
        } => {
            let packed = carried::pack(&directory, &version, &out).await;
            packed.map_err(Failure::usage)?;
            let out = out.display();
            note!(
                "{out} has {version}; at the cluster: `aegis-updates release archive import {out}`"
            );
            Ok(())
        }
    }
}

async fn list(session: &Session) -> Result<(), Failure> {
    let answer: Releases = session.client.get("/releases").await?;
    let list = &answer.releases;
    output::rows(session.globals.output, &answer, list, RELEASES);
    for Upload { version, sha256 } in &answer.uploads {
        let sha256 = sha256.short();
        note!("uploaded: {version} ({sha256}); `aegis-updates roll {version}` rolls it");
    }
    if answer.url.is_none() {
        note!("no release repository is trusted: `aegis-updates release trust` names one");
    }
    if let (Some(url), Some(_)) = (&answer.url, &answer.unreachable) {
        note!("as this cluster knows it; {url} cannot be read now");
    }
    if let Some(ends) = answer.expires_at.as_ref().and_then(|ends| ends.get(..10)) {
        note!("signed until {ends}");
    }
    if answer.window.is_some() {
        note!("{}", scheduled(answer.window.as_ref(), &answer.cohorts));
    }
    Ok(())
}

async fn upload(session: &Session, version: &str, file: PathBuf) -> Result<(), Failure> {
    is_program(&file).map_err(Failure::usage)?;
    sent::upload(session, file, version).await?;
    let known: Releases = session.client.get("/releases").await?;
    let is_signed =
        |release: &api::releases::Release| release.version == version.trim_start_matches('v');
    if known.url.is_some() && !known.releases.iter().any(is_signed) {
        note!("careful: this cluster runs signed releases only, and {version} is not signed yet");
    }
    note!("{version} lies in the cluster until other releases take its room; to roll it:");
    data(&format!("aegis-updates roll {version}"));
    Ok(())
}

fn trusted(
    root: PathBuf,
    url: String,
    product: Option<String>,
    copy: Option<PathBuf>,
) -> Result<TrustRepository, String> {
    let text = std::fs::read_to_string(&root);
    let text = text.map_err(|error| format!("{}: {error}", root.display()))?;
    let read: Value = serde_json::from_str(&text).unwrap_or_default();
    if read["signed"]["_type"] != "root" {
        let what = "is no root of a repository: that is metadata/1.root.json in it";
        return Err(format!("{} {what}", root.display()));
    }
    let files = copy.map(|copy| carried::metadata(&copy)).transpose()?;
    Ok(TrustRepository {
        url,
        product,
        root: text,
        files: files.unwrap_or_default(),
    })
}

/// The newest release that can be rolled is sent along: it needs no web server then, also where it is rolled by itself.
async fn import(session: &Session, copy: PathBuf) -> Result<(), Failure> {
    let files = carried::metadata(&copy).map_err(Failure::usage)?;
    let body = ImportMetadata { files };
    let api::Done { changed } = session.client.post("/releases", &body).await?;
    let known: Releases = session.client.get("/releases").await?;
    let newest = known.releases.first();
    let newest = newest.map_or("none", |release| release.version.as_str());
    match changed {
        true => note!("taken; the newest release that is signed is {newest}"),
        false => note!("nothing new is signed in this copy; the newest release is {newest}"),
    }
    let can_be_rolled = |release: &&Release| {
        release.platform == platform() && release.not_for_us.is_none() && release.runs_on.is_empty()
    };
    let mut rollable = known.releases.iter().filter(can_be_rolled).peekable();
    let Some(&newest) = rollable.peek() else {
        return Ok(());
    };
    // An export has the files of one release. Of a copy without any, what is missing is told.
    let there = carried::files(&copy).map_err(Failure::usage)?;
    let newest = rollable
        .find(|release| there.contains(&release.file_sha256))
        .unwrap_or(newest);
    let version = &newest.version;
    sent::sent(session, copy, version).await?;
    note!("{version} lies in the cluster now; to roll it: `aegis-updates roll {version}`");
    Ok(())
}

fn bytes(size: &u64) -> String {
    output::size(&Some(*size))
}

fn names(names: &impl Serialize) -> String {
    match output::cell(names) {
        none if none.is_empty() => "-".to_owned(),
        names => names,
    }
}
