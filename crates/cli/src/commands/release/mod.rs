//! The `release` commands for operators: trust a repository, and list, inspect, upload, export,
//! import and quarantine releases. The commands for publishers are in `sign`.
//!
//! To roll a release is to install it with a rolling update. The API field `not_for_us` is the
//! reason why this cluster cannot roll a release.

mod cells;
mod inspect;

use std::collections::BTreeSet;
use std::path::PathBuf;

use aegis_updates_api as api;
use aegis_updates_api::releases::{
    ImportMetadata, Quarantine, Quarantined, Release, Releases, TrustRepository, Upload,
};
use aegis_updates_cluster::journal::messages::describe_schedule;
use aegis_updates_host_release::offline;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::shell::shell_quote;
use aegis_updates_model::plans::version;
use aegis_updates_model::releases::platform;
use anyhow::{Context as _, bail};
use clap::Subcommand;
use semver::Version;
use serde_json::Value;

use self::cells::{format_size, names};
use super::sign::{PublisherVerb, check_binary_or_archive, run_publisher_command};
use crate::exit::{Exit, Failure};
use crate::output::term::{data, note};
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};
use crate::upload;
use crate::{confirm, output};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Manage, sign and publish releases
    #[command(subcommand)]
    Release(ReleaseVerb),
}

#[derive(Debug, Subcommand)]
pub enum ReleaseVerb {
    /// Trust a release repository and accept only releases that it has signed
    Trust {
        /// The repository's `metadata/1.root.json`, obtained over a trusted channel
        root: PathBuf,
        /// URL of the repository, which contains `metadata/` and `targets/`
        #[arg(long, value_name = "URL")]
        at: String,
        /// Product in the repository that this cluster runs [default: aegis-server]
        #[arg(long, value_name = "NAME")]
        product: Option<String>,
        /// Local directory or archive of the repository, if the URL is unreachable
        #[arg(long, value_name = "PATH")]
        copy: Option<PathBuf>,
    },
    /// Export and import releases for a cluster that cannot reach its repository
    #[command(subcommand)]
    Archive(ArchiveVerb),
    /// List the available releases
    List,
    /// Show a signed release and whether it would be rolled automatically
    Show {
        /// Version of the signed release
        version: String,
    },
    /// Verify a release's signatures and certificates, or compare it with your build
    ///
    /// Exits with status 3 if the release cannot be rolled or, with --rebuilt, if the binaries
    /// differ.
    Verify {
        /// Version of the signed release
        version: String,
        /// Binary that you built from the release's source
        ///
        /// If it matches the release, prints its SHA-256 as a line for the `origins.rebuilt` file.
        #[arg(long, value_name = "FILE")]
        rebuilt: Option<PathBuf>,
    },
    /// Upload a release to the cluster, to roll it later
    Upload {
        /// Version that the binary reports
        version: String,
        /// Binary, or an archive that contains it
        file: PathBuf,
    },
    /// Block a release from being rolled, or list the quarantined releases
    Quarantine {
        /// Version or SHA-256 of the release. Omit it to list the quarantined releases
        version: Option<String>,
    },
    /// Allow a quarantined release to be rolled again
    Unquarantine {
        /// Version or SHA-256 of the release
        version: String,
    },
    // The commands for publishers.
    #[command(flatten)]
    Make(PublisherVerb),
}

#[derive(Debug, Subcommand)]
pub enum ArchiveVerb {
    /// Write a repository's signed metadata and one release to an archive
    ///
    /// This command needs no daemon.
    Export {
        /// Repository directory
        directory: PathBuf,
        /// Version of the release to include
        #[arg(value_parser = version::parse_requested)]
        version: Version,
        /// The .tar.gz file to create. It must not exist
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Import the trusted repository's metadata and upload its newest usable release
    Import {
        /// Archive from `release archive export`, or the repository's directory or archive
        #[arg(value_name = "PATH")]
        copy: PathBuf,
    },
}

const RELEASES: &[Column<Release>] = columns![Release:
    "VERSION" version, "PLATFORM" platform, "SIZE" size_bytes as format_size, "RUNS ON" runs_on as names,
    "COHORT" cohort, "NOTES" notes, "WHY BLOCKED" not_for_us,
];

const QUARANTINED: &[Column<Quarantined>] = columns![Quarantined:
    "VERSION" version, "SHA-256" sha256 as Digest::short, "SINCE" since, "REASON" why,
];

pub(crate) async fn run(session: &Session, Verbs::Release(verb): Verbs) -> CommandResult {
    let client = &session.client;
    match verb {
        ReleaseVerb::Show { version } => return inspect::show(session, &version).await,
        ReleaseVerb::Verify { version, rebuilt } => {
            return inspect::verify(session, &version, rebuilt.as_deref()).await;
        }
        ReleaseVerb::Upload { version, file } => upload(session, &version, file).await?,
        ReleaseVerb::Archive(verb) => archive(session, verb).await?,
        ReleaseVerb::Trust {
            root,
            at,
            product,
            copy,
        } => {
            let body = trust_request(root, at, product, copy).map_err(Failure::usage)?;
            let at = &body.url;
            let question = format!("Trust {at} and accept only its signed releases on every node?");
            confirm::yes_no(session, &question)?;
            client.trust_repository(&body).await?;
            note!("repository trusted; list its releases with `aegis-updates release list`");
        }
        ReleaseVerb::List => list(session).await?,
        ReleaseVerb::Quarantine { version: None } => {
            let response: Quarantine = client.quarantined_releases().await?;
            let list = &response.releases;
            output::print_rows(session.globals.output, &response, list, QUARANTINED);
        }
        ReleaseVerb::Quarantine {
            version: Some(version),
        } => {
            client.quarantine_release(&version).await?;
            note!("quarantined {version}");
        }
        ReleaseVerb::Unquarantine { version } => {
            client.unquarantine_release(&version).await?;
            if version.parse::<Digest>().is_ok() {
                note!("removed {version} from quarantine");
            } else {
                note!(
                    "removed {version} from quarantine; to roll it, run `aegis-updates roll {version}`"
                );
            }
        }
        ReleaseVerb::Make(verb) => {
            let result = run_publisher_command(verb, session.globals.reason.as_deref()).await;
            data(&result.map_err(Failure::usage)?);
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
            let packed = offline::pack(&directory, &version, &out).await;
            packed.map_err(Failure::usage)?;
            let out = shell_quote(&out.to_string_lossy());
            note!(
                "exported {version} to {out}; import it into the cluster with \
                 `aegis-updates release archive import {out}`"
            );
            Ok(())
        }
    }
}

/// Describes what a release requires of every roll that installs or skips it.
fn breaking_change_notes(release: &Release) -> impl Iterator<Item = String> {
    let changes_format = release.back_up_data || release.irreversible;
    let changes = [
        release
            .hard_fork
            .then_some(("is a hard fork", "--hard-fork")),
        changes_format.then_some(("changes the data format", "--back-up-data")),
    ];
    changes.into_iter().flatten().map(|(change, flag)| {
        format!(
            "{} {change}; a roll that skips it needs `{flag}`",
            release.version
        )
    })
}

async fn list(session: &Session) -> Result<(), Failure> {
    let response: Releases = session.client.releases().await?;
    let list = &response.releases;
    output::print_rows(session.globals.output, &response, list, RELEASES);
    for note in BTreeSet::from_iter(list.iter().flat_map(breaking_change_notes)) {
        note!("{note}");
    }
    for Upload { version, sha256 } in &response.uploads {
        let sha256 = sha256.short();
        if response.url.is_some() && !list.iter().any(|release| release.version == *version) {
            note!("uploaded: {version} ({sha256}), which is not signed");
        } else {
            note!("uploaded: {version} ({sha256}); to roll it, run `aegis-updates roll {version}`");
        }
    }
    if response.url.is_none() {
        note!(
            "no release repository is trusted; to trust one, run \
             `aegis-updates release trust ROOT --at URL`"
        );
    }
    for why in &response.ignored {
        note!("warning: {why}");
    }
    if let (Some(url), Some(_)) = (&response.url, &response.unreachable) {
        note!("failed to read {url}; showing the last known releases");
    }
    // The first ten characters of an RFC 3339 time are the date.
    if let Some(expiry) = response
        .expires_at
        .as_ref()
        .and_then(|expiry| expiry.get(..10))
    {
        note!("the repository's signatures expire on {expiry}");
    }
    if response.window.is_some() {
        note!(
            "{}",
            describe_schedule(response.window.as_ref(), &response.cohorts)
        );
    }
    Ok(())
}

/// Runs `release upload`, and warns if the cluster requires a signature that the release lacks.
async fn upload(session: &Session, version: &str, file: PathBuf) -> Result<(), Failure> {
    check_binary_or_archive(&file).map_err(Failure::usage)?;
    upload::upload_and_record(session, file, version).await?;
    let response: Releases = session.client.releases().await?;
    let is_signed =
        |release: &api::releases::Release| release.version == version.trim_start_matches('v');
    if response.url.is_some() && !response.releases.iter().any(is_signed) {
        note!("warning: this cluster runs only signed releases, and {version} is not signed yet");
    }
    note!(
        "uploaded {version}, which is kept until other releases need the space; to roll it, run:"
    );
    data(&format!("aegis-updates roll {version}"));
    Ok(())
}

/// Builds the request for `release trust` from the root file and an optional local copy of the
/// repository.
fn trust_request(
    root: PathBuf,
    url: String,
    product: Option<String>,
    copy: Option<PathBuf>,
) -> anyhow::Result<TrustRepository> {
    let text = aegis_updates_host_os::files::read_text(&root);
    let text = text.with_context(|| format!("failed to read {}", root.display()))?;
    let problem = "is not a repository root; use the repository's metadata/1.root.json";
    let document: Value = serde_json::from_str(&text)
        .with_context(|| format!("{} {problem}. Invalid JSON", root.display()))?;
    if document["signed"]["_type"] != "root" {
        bail!("{} {problem}", root.display());
    }
    let files = copy.map(|copy| offline::metadata(&copy)).transpose()?;
    Ok(TrustRepository {
        url,
        product,
        root: text,
        files: files.unwrap_or_default(),
    })
}

/// Imports a repository's metadata from a local copy, and uploads the newest release that can be
/// rolled. Manual and automatic rolls of that release then need no web server.
async fn import(session: &Session, repository_copy: PathBuf) -> Result<(), Failure> {
    let files = offline::metadata(&repository_copy).map_err(Failure::usage)?;
    let body = ImportMetadata { files };
    let api::WriteOutcome { changed } = session.client.import_metadata(&body).await?;
    let response: Releases = session.client.releases().await?;
    let newest = response.releases.first();
    let newest = newest.map_or("none", |release| release.version.as_str());
    if changed {
        note!("imported the metadata; the newest signed release is {newest}")
    } else {
        note!("this copy has no new metadata; the newest signed release is {newest}")
    }
    // A candidate is built for this platform, is not blocked, and does not run on any node yet.
    let can_be_rolled = |release: &&Release| {
        release.platform == platform() && release.not_for_us.is_none() && release.runs_on.is_empty()
    };
    let mut rollable = response.releases.iter().filter(can_be_rolled).peekable();
    let Some(&newest) = rollable.peek() else {
        return Ok(());
    };
    // An export contains only one release's files, so prefer a release that is in the copy. If
    // there is none, the upload reports what is missing.
    let available = offline::files(&repository_copy).map_err(Failure::usage)?;
    let newest = rollable
        .find(|release| available.contains(&release.file_sha256))
        .unwrap_or(newest);
    let version = &newest.version;
    upload::upload_file(session, repository_copy, version).await?;
    note!("uploaded {version}; to roll it, run `aegis-updates roll {version}`");
    Ok(())
}
