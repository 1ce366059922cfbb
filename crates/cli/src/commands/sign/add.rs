//! The `release add` command, which signs a binary, or an archive that contains one, and adds it to
//! a release repository.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_api::when::Moment;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::plans::version;
use aegis_updates_core::releases::certificate::Certificate;
use aegis_updates_core::releases::manifest::Manifest;
use aegis_updates_core::releases::platform;
use aegis_updates_core::releases::provenance::Provenance;
use aegis_updates_host::binary::archive;
use aegis_updates_host::binary::archive::Unclear;
use aegis_updates_host::trust::keys::digest;
use aegis_updates_host::trust::make::Workshop;
use clap::Args;
use semver::Version;
use serde_json::Value;

use super::Signing;

/// The first bytes of an ELF executable.
const MAGIC: [u8; 4] = *b"\x7fELF";

#[derive(Debug, Args)]
pub struct Add {
    /// Repository directory
    directory: PathBuf,
    /// Binary to sign, or an archive that contains it and the files that it needs
    file: PathBuf,
    /// Version that the binary reports
    #[arg(long, value_parser = version::asked)]
    version: Version,
    /// Product that the release belongs to
    #[arg(long, default_value = "aegis-server", value_name = "NAME")]
    product: String,
    /// Architecture and OS, such as aarch64-linux [default: this host's]
    #[arg(long)]
    platform: Option<String>,
    /// Database binary in an archive with several [default: named like the product]
    ///
    /// Give its path inside the archive, such as `bin/aegis-server`.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// URL of the source repository. Build certificates must then name --commit
    #[arg(long, value_name = "URL", requires = "commit")]
    source: Option<String>,
    /// Commit that the release was built from
    #[arg(long, requires = "source")]
    commit: Option<String>,
    /// Build input whose SHA-256 is signed with the release. Repeatable
    ///
    /// For example, a build recipe, a toolchain file or a lock file.
    #[arg(long, value_name = "FILE", requires = "source")]
    input: Vec<PathBuf>,
    /// Notes for operators
    #[arg(long, value_name = "TEXT")]
    notes: Option<String>,
    /// Require older clusters to roll this version first
    #[arg(long, value_name = "VERSION", value_parser = version::asked)]
    upgrades_from: Option<Version>,
    /// Mark the release as changing the data format
    ///
    /// Each host copies its data directory before the update, and a rollback restores the copy
    /// together with the previous binary.
    #[arg(long)]
    back_up_data: bool,
    /// Mark the release as impossible to roll back
    ///
    /// The release changes the data permanently, and no data is copied. Rollbacks are refused after
    /// the first node restarts.
    #[arg(long, conflicts_with = "back_up_data")]
    irreversible: bool,
    /// Mark the release as unable to run beside an older version
    ///
    /// All nodes stop before any node starts the release, which causes downtime.
    #[arg(long)]
    hard_fork: bool,
    /// Limit automatic rolls to clusters in this cohort
    ///
    /// Add the release again without this flag to open it to all clusters. A manual roll ignores
    /// the cohort.
    #[arg(long)]
    cohort: Option<String>,
    /// Earliest time for automatic rolls, such as 2026-12-24T02:00 (UTC)
    ///
    /// A manual roll ignores this time.
    #[arg(long, value_name = "TIME", value_parser = ahead)]
    not_before: Option<String>,
    /// Certificate from `release certify` or `release attest`. Repeatable
    ///
    /// Pass all certificates in one command, because adding a release again replaces them.
    #[arg(long, value_name = "FILE")]
    certificate: Vec<PathBuf>,
    #[command(flatten)]
    signing: Signing,
}

/// Parses an absolute time and returns it in the format that release manifests use.
fn ahead(text: &str) -> Result<String, String> {
    match text.parse() {
        Ok(moment @ Moment::At(_)) => Ok(moment.to_string()),
        _ => Err("expected a time in UTC, such as 2026-12-24T02:00".to_owned()),
    }
}

/// Checks that a file is an ELF binary or a supported archive. Everything in a repository is
/// published, so this keeps a private key or a text file from being added by mistake.
pub fn is_program(file: &Path) -> Result<(), String> {
    let unread = |error| format!("failed to read {}: {error}", file.display());
    let opened = File::open(file).map_err(unread)?;
    let mut start = [0; MAGIC.len()];
    let read = opened.read_at(&mut start, 0).map_err(unread)?;
    if start[..read] == MAGIC || archive::is_one(&opened) {
        Ok(())
    } else {
        Err(format!(
            "{} is neither an ELF binary nor a supported archive, so hosts cannot run it",
            file.display()
        ))
    }
}

pub async fn add(asked: Add) -> Result<String, String> {
    is_program(&asked.file)?;
    let certificates: Result<_, String> = asked
        .certificate
        .iter()
        .map(|path| certificate(path))
        .collect();
    let called = asked.program.as_deref();
    let program = program_in(&asked.file, called.unwrap_or(Path::new(&asked.product)))?;
    let (name, program) = program.unzip();
    let manifest = Manifest {
        provenance: provenance(&asked, program)?,
        product: asked.product,
        version: asked.version,
        platform: asked.platform.unwrap_or_else(platform),
        notes: asked.notes,
        // A daemon must reject the release if it does not know one of these fields. Ignoring them
        // could install the release over an unsupported version, or leave no way to roll back.
        critical: [
            ("program", program.is_some()),
            ("upgrades_from", asked.upgrades_from.is_some()),
            ("back_up_data", asked.back_up_data),
            ("hard_fork", asked.hard_fork),
            ("irreversible", asked.irreversible),
        ]
        .into_iter()
        .filter(|(_, is_said)| *is_said)
        .map(|(word, _)| word.to_owned())
        .collect(),
        program,
        upgrades_from: asked.upgrades_from,
        back_up_data: asked.back_up_data,
        hard_fork: asked.hard_fork,
        irreversible: asked.irreversible,
        revoked: None,
        superseded_by: None,
        cohort: asked.cohort,
        not_before: asked.not_before,
        certificates: certificates?,
    };
    let Signing { key, lasts } = asked.signing;
    let workshop = Workshop::new(asked.directory);
    let added = workshop.add(&asked.file, &manifest, &key, lasts.as_duration());
    added.await?;
    let Manifest {
        product, version, ..
    } = manifest;
    let name = name.map(|name| format!(" (binary: {})", name.display()));
    Ok(format!(
        "signed {product} {version}{}",
        name.unwrap_or_default()
    ))
}

/// Reads a DSSE envelope, either bare or inside a Sigstore bundle as build services provide it.
fn certificate(path: &Path) -> Result<Certificate, String> {
    let read = || -> Result<Certificate, Box<dyn Error>> {
        let whole: Value = serde_json::from_slice(&std::fs::read(path)?)?;
        let envelope = whole.get("dsseEnvelope").unwrap_or(&whole);
        Ok(serde_json::from_value(envelope.clone())?)
    };
    read().map_err(|why| format!("failed to read certificate {}: {why}", path.display()))
}

/// Builds the release's provenance if `--source` was given. `program` is the binary's digest if the
/// file is an archive.
fn provenance(asked: &Add, program: Option<Digest>) -> Result<Option<Provenance>, String> {
    let Some((source, commit)) = asked.source.clone().zip(asked.commit.clone()) else {
        return Ok(None);
    };
    let mut inputs = BTreeMap::new();
    for path in &asked.input {
        let name = path.file_name().unwrap_or_default().display();
        if inputs.insert(name.to_string(), digest(path)?).is_some() {
            return Err(format!(
                "two `--input` files are named {name}; rename one of them"
            ));
        }
    }
    let program = program.map_or_else(|| digest(&asked.file), Ok)?;
    Ok(Some(Provenance::new(
        &asked.product,
        source,
        commit,
        inputs,
        &program,
    )))
}

/// Returns the path and digest of the database binary in an archive, or `None` if `file` is not an
/// archive.
fn program_in(file: &Path, called: &Path) -> Result<Option<(PathBuf, Digest)>, String> {
    let unread = |why: String| format!("{}: {why}", file.display());
    let opened = File::open(file).map_err(|error| unread(error.to_string()))?;
    if !archive::is_one(&opened) {
        return Ok(None);
    }
    archive::chosen(&opened, called)
        .map(Some)
        .map_err(|why| match why {
            Unclear::Several { .. } => unread(format!(
                "{why}; select the database binary with `--program PATH`"
            )),
            _ => unread(why.to_string()),
        })
}
