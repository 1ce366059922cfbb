//! The `release add` command, which signs a binary, or an archive that contains one, and adds it to
//! a release repository.
//!
//! The signed manifest describes the release. Its `program` field is the digest of the database
//! binary inside an archive. To roll a release is to install it with a rolling update.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_api::timestamp::Moment;
use aegis_updates_host_release::archive::SelectionError;
use aegis_updates_host_release::keys::digest;
use aegis_updates_host_release::{LocalRepository, RELEASE_MAX, archive};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::version;
use aegis_updates_model::releases::certificate::Certificate;
use aegis_updates_model::releases::manifest::Manifest;
use aegis_updates_model::releases::platform;
use aegis_updates_model::releases::provenance::Provenance;
use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use semver::Version;
use serde_json::Value;

use super::signing::Signing;
use crate::output::term::note;

/// The first bytes of an ELF executable.
const ELF_MAGIC: [u8; 4] = *b"\x7fELF";

#[derive(Debug, Args)]
pub struct AddArgs {
    /// Repository directory
    directory: PathBuf,
    /// Binary to sign, or an archive that contains it and the files that it needs
    file: PathBuf,
    /// Version that the binary reports
    #[arg(long, value_parser = version::parse_requested)]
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
    #[arg(long, value_name = "VERSION", value_parser = version::parse_requested)]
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
    /// To open the release to all clusters, add it again with `--cohort ''`. A manual roll ignores
    /// the cohort.
    #[arg(long)]
    cohort: Option<String>,
    /// Earliest time for automatic rolls, such as 2026-12-24T02:00 (UTC)
    ///
    /// To remove the time, add the release again with `--not-before ''`. A manual roll ignores it.
    #[arg(long, value_name = "TIME", value_parser = parse_absolute_time)]
    not_before: Option<String>,
    /// Certificate from `release certify` or `release attest`. Repeatable
    ///
    /// Adding a release again keeps its earlier certificates.
    #[arg(long, value_name = "FILE")]
    certificate: Vec<PathBuf>,
    #[command(flatten)]
    signing: Signing,
}

/// Parses an absolute time and returns it in the format that release manifests use. Also accepts
/// the empty value that removes a time.
fn parse_absolute_time(text: &str) -> anyhow::Result<String> {
    match text.parse() {
        Ok(moment @ Moment::At(_)) => Ok(moment.to_string()),
        _ if text.is_empty() => Ok(String::new()),
        _ => bail!("expected a time in UTC, such as 2026-12-24T02:00"),
    }
}

/// Checks that a file is an ELF binary or a supported archive. Everything in a repository is
/// published, so this keeps a private key or a text file from being added by mistake.
pub(crate) fn check_binary_or_archive(file: &Path) -> anyhow::Result<()> {
    let context = || format!("failed to read {}", file.display());
    let opened = File::open(file).with_context(context)?;
    if opened.metadata().with_context(context)?.len() > RELEASE_MAX {
        let file = file.display();
        bail!("{file} exceeds the maximum release size of {RELEASE_MAX} bytes");
    }
    let mut magic = [0; ELF_MAGIC.len()];
    let bytes_read = opened.read_at(&mut magic, 0).with_context(context)?;
    if magic[..bytes_read] == ELF_MAGIC || archive::is_archive(&opened) {
        Ok(())
    } else {
        Err(anyhow!(
            "{} is neither an ELF binary nor a supported archive, so hosts cannot run it",
            file.display()
        ))
    }
}

/// Signs the release, adds it to the repository and returns the message to print.
pub(crate) async fn add(args: AddArgs) -> anyhow::Result<String> {
    check_binary_or_archive(&args.file)?;
    let certificates: anyhow::Result<_> = args
        .certificate
        .iter()
        .map(|path| certificate(path))
        .collect();
    let binary_name = args.program.as_deref();
    let program =
        find_binary_in_archive(&args.file, binary_name.unwrap_or(Path::new(&args.product)))?;
    let (binary_path, program) = program.unzip();
    let manifest = Manifest {
        provenance: provenance(&args, program)?,
        product: args.product,
        version: args.version,
        platform: args.platform.unwrap_or_else(platform),
        notes: args.notes,
        // A daemon must reject the release if it does not know one of these fields. Ignoring them
        // could install the release over an unsupported version, or leave no way to roll back.
        critical: [
            ("program", program.is_some()),
            ("upgrades_from", args.upgrades_from.is_some()),
            ("back_up_data", args.back_up_data),
            ("hard_fork", args.hard_fork),
            ("irreversible", args.irreversible),
        ]
        .into_iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(field, _)| field.to_owned())
        .collect(),
        program,
        upgrades_from: args.upgrades_from,
        back_up_data: args.back_up_data,
        hard_fork: args.hard_fork,
        irreversible: args.irreversible,
        revoked: None,
        superseded_by: None,
        cohort: args.cohort,
        not_before: args.not_before,
        certificates: certificates?,
    };
    let Signing { key, lasts } = args.signing;
    let repository = LocalRepository::new(args.directory);
    let added = repository.add(&args.file, &manifest, &key, lasts.as_duration());
    added.await?;
    if let Some(signed) = repository.signed_manifest(&manifest).await? {
        note_limits(&signed);
    }
    let Manifest {
        product, version, ..
    } = manifest;
    let binary_path =
        binary_path.map(|binary_path| format!(" (binary: {})", binary_path.display()));
    Ok(format!(
        "signed {product} {version}{}",
        binary_path.unwrap_or_default()
    ))
}

/// Reports the limits on automatic rolls, which may stem from an earlier `release add`.
fn note_limits(signed: &Manifest) {
    if let Some(cohort) = &signed.cohort {
        note!(
            "only cohort {cohort} rolls this release automatically; to open it to all clusters, repeat the command with `--cohort ''`"
        );
    }
    if let Some(time) = &signed.not_before {
        note!(
            "no cluster rolls this release automatically before {time}; to remove that limit, repeat the command with `--not-before ''`"
        );
    }
}

/// Reads a build certificate: a DSSE (Dead Simple Signing Envelope) document, either bare or inside
/// a Sigstore bundle as build services provide it.
fn certificate(path: &Path) -> anyhow::Result<Certificate> {
    let read = || -> anyhow::Result<Certificate> {
        let document: Value =
            serde_json::from_str(&aegis_updates_host_os::files::read_text(path)?)?;
        let envelope = document.get("dsseEnvelope").unwrap_or(&document);
        Ok(serde_json::from_value(envelope.clone())?)
    };
    let path = path.display();
    let certificate = read().with_context(|| format!("failed to read certificate {path}"))?;
    if let Some(why) = certificate.unsupported_reason() {
        note!("warning: hosts will ignore {path}: {why}");
    }
    Ok(certificate)
}

/// Builds the release's provenance (source, commit and build inputs) if `--source` was given.
/// `binary_digest` is set only if the file is an archive.
fn provenance(args: &AddArgs, binary_digest: Option<Digest>) -> anyhow::Result<Option<Provenance>> {
    let Some((source, commit)) = args.source.clone().zip(args.commit.clone()) else {
        return Ok(None);
    };
    let mut inputs = BTreeMap::new();
    for path in &args.input {
        let name = path.file_name().unwrap_or_default().display();
        if inputs.insert(name.to_string(), digest(path)?).is_some() {
            bail!("two `--input` files are named {name}; rename one of them");
        }
    }
    let binary_digest = binary_digest.map_or_else(|| digest(&args.file), Ok)?;
    Ok(Some(Provenance::new(
        &args.product,
        source,
        commit,
        inputs,
        &binary_digest,
    )))
}

/// Returns the path and digest of the database binary in an archive, or `None` if `file` is not an
/// archive.
fn find_binary_in_archive(
    file: &Path,
    binary_name: &Path,
) -> anyhow::Result<Option<(PathBuf, Digest)>> {
    let name = file.display();
    let opened = File::open(file).with_context(|| name.to_string())?;
    if !archive::is_archive(&opened) {
        return Ok(None);
    }
    archive::select_binary(&opened, binary_name)
        .map(Some)
        .map_err(|why| match why {
            SelectionError::Several { .. } => {
                anyhow!("{name}: {why}; select the database binary with `--program PATH`")
            }
            _ => anyhow!("{name}: {why}"),
        })
}
