//! Verifies a release repository, lists the releases for this cluster's product, and checks whether
//! a release may be installed.
//!
//! The `tough` crate runs the client workflow of The Update Framework (TUF) 1.0. It follows the
//! chain of roots from the trusted one, and then checks the signatures and versions of the
//! timestamp, snapshot and targets metadata. Expiry is checked here instead, against the Raft log's
//! wall time.
//!
//! The attestation policy is the evidence about a build that this host requires, such as
//! certificates from independent builders.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use aegis_updates_host_os::{files, run_blocking};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::with_archive_digest;
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::plans::version;
use aegis_updates_model::releases::attestation_policy::AttestationPolicy;
use aegis_updates_model::releases::builders::AttestationError;
use aegis_updates_model::releases::manifest::Manifest;
use aegis_updates_model::releases::platform;
use aegis_updates_model::releases::quarantine::Revocation;
use aegis_updates_model::releases::repository::{Advice, Dispute, Metadata, Repository, Versions};
use jiff::Timestamp;
use semver::Version;
use tough::schema::{RoleType, Root, Signed, Target};
use tough::{ExpirationEnforcement, RepositoryLoader, TargetName};
use url::Url;

use super::Error;
use super::transport::MetadataSource;
use crate::binary;

/// `tough` records the host's clock in this file and refuses to run at an earlier time. The file is
/// removed before each run, because only the log's time counts here.
const LAST_RUN: &str = "latest_known_time.json";

const UNTRUSTED: &str = "untrusted_repository";

/// The verified contents of a release repository.
#[derive(Debug, Clone)]
pub struct VerifiedRepository {
    /// The releases of this cluster's product, newest first.
    pub releases: Arc<Vec<SignedRelease>>,
    pub metadata: Metadata,
    /// Why entries of the repository do not count as releases.
    pub ignored: Vec<String>,
    /// The earliest expiry time of any of the metadata.
    pub expires_wall_ms: u64,
    /// The text of the newest root, if it is newer than the one that verification started from.
    pub newer_root: Option<String>,
    /// The SHA-256 digest of the newest root.
    pub root: Digest,
    /// Whether the host that verified the repository also allows unsigned releases.
    pub allows_unsigned: bool,
}

/// A signed release of this cluster's product, for one platform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedRelease {
    pub manifest: Manifest,
    pub url: String,
    /// The digest of the binary, even if the published file is an archive.
    pub sha256: Digest,
    /// The size of the published file, which may be an archive.
    pub size: u64,
    /// The builders whose certificates the verifying host accepts, or why its attestation policy is
    /// not met.
    pub builders: Result<BTreeSet<String>, AttestationError>,
}

/// Verifies the metadata in `files`, starting from the trusted `root`.
///
/// `directory` stores previously accepted metadata, so that older versions are rejected. Each
/// release is also checked against the host's attestation policy, and the result is stored in its
/// entry.
pub(crate) async fn read(
    root: &[u8],
    repository: &Repository,
    files: MetadataSource,
    directory: &Path,
    policy: &AttestationPolicy,
    wall_ms: u64,
) -> Result<VerifiedRepository, Error> {
    let verification_error = |code, why: String| Error::Untrusted {
        url: repository.url.clone(),
        why,
        code,
    };
    let untrusted = |why| verification_error(UNTRUSTED, why);
    let subdirectory_url = |name: &str| {
        let base = repository.url.trim_end_matches('/');
        Url::parse(&format!("{base}/{name}/")).map_err(|error| untrusted(error.to_string()))
    };
    let (metadata_url, targets_url) = (subdirectory_url("metadata")?, subdirectory_url("targets")?);
    let datastore = directory.to_owned();
    let prepare_datastore = run_blocking(move || prepare_datastore(&datastore));
    prepare_datastore.await.map_err(Error::Io)?;
    let initial_root_bytes = root;
    let initial_root: Signed<Root> =
        serde_json::from_slice(root).map_err(|error| untrusted(error.to_string()))?;
    // Verify signatures and versions. `Unsafe` turns off only the expiry check, which follows
    // below.
    let loaded = RepositoryLoader::new(&root, metadata_url, targets_url.clone())
        .transport(files.clone())
        .datastore(directory)
        .expiration_enforcement(ExpirationEnforcement::Unsafe)
        .load()
        .await
        .map_err(|error| {
            let remark = super::converted::remark(&files.loaded_files());
            verification_error(code(&error), describe_error(&error) + &remark)
        })?;
    let (root, timestamp) = (&loaded.root().signed, &loaded.timestamp().signed);
    let (snapshot, targets) = (&loaded.snapshot().signed, &loaded.targets().signed);
    let (earliest_expiry_ms, role, at) = earliest_expiry(&loaded);
    if earliest_expiry_ms <= wall_ms {
        return Err(Error::Expired {
            url: repository.url.clone(),
            role,
            at,
        });
    }
    // Collect the releases, and the summary of them that the cluster replicates.
    let releases = releases(&loaded, &targets_url, &repository.product, policy);
    let newer_root = newer_root(&files, &initial_root.signed, root);
    let newest_root_bytes = newer_root
        .as_ref()
        .map_or(initial_root_bytes, |root| root.as_bytes());
    Ok(VerifiedRepository {
        root: Digest::of(newest_root_bytes),
        metadata: Metadata {
            versions: Versions {
                root: root.version.get(),
                timestamp: timestamp.version.get(),
                snapshot: snapshot.version.get(),
                targets: targets.version.get(),
            },
            files: files.loaded_files(),
            ..summarize(&releases, wall_ms)
        },
        releases: Arc::new(releases),
        ignored: ignored(&loaded),
        expires_wall_ms: earliest_expiry_ms,
        newer_root,
        allows_unsigned: false,
    })
}

/// Returns the part of the metadata that follows from `releases`, which are sorted newest first.
pub fn summarize(releases: &[SignedRelease], wall_ms: u64) -> Metadata {
    Metadata {
        revoked: releases
            .iter()
            .filter_map(SignedRelease::revocation)
            .collect(),
        disputed: releases.iter().filter_map(SignedRelease::dispute).collect(),
        offers: automatic_offers(releases, wall_ms),
        advice: releases.iter().filter_map(SignedRelease::advice).collect(),
        ..Metadata::default()
    }
}

/// Returns the releases of `product`, newest first.
fn releases(
    loaded: &tough::Repository,
    targets_url: &Url,
    product: &str,
    policy: &AttestationPolicy,
) -> Vec<SignedRelease> {
    let consistent_snapshot = loaded.root().signed.consistent_snapshot;
    // Ignore delegated targets. Other keys sign them, and a delegation restricts paths, not
    // products.
    let targets = loaded.targets().signed.targets.iter();
    let listed =
        targets.filter_map(|(name, target)| listed(name, target, targets_url, consistent_snapshot));
    let for_product = listed.filter(|listed| listed.manifest.product == product);
    let checked = for_product.map(|listed| SignedRelease {
        builders: policy.verify(&listed.manifest, &listed.sha256),
        ..listed
    });
    let mut releases: Vec<SignedRelease> = checked.collect();
    releases.sort_by(|one, other| other.manifest.version.cmp(&one.manifest.version));
    // Do not let a cluster skip an irreversible release. A later release would migrate the data
    // while the plan still assumed that it could roll back.
    let mut last_irreversible = None;
    for SignedRelease { manifest, .. } in releases.iter_mut().rev() {
        if manifest.irreversible && manifest.revoked.is_none() && manifest.version.pre.is_empty() {
            last_irreversible = Some(manifest.version.clone());
        } else if !manifest.irreversible && !manifest.back_up_data {
            manifest.upgrades_from = manifest.upgrades_from.take().max(last_irreversible.clone());
        }
    }
    releases
}

/// Explains the entries that `releases` leaves out, or whose certificates no host would count.
fn ignored(loaded: &tough::Repository) -> Vec<String> {
    let targets = &loaded.targets().signed;
    let mut reasons = Vec::new();
    for (name, target) in &targets.targets {
        let name = name.resolved();
        match Manifest::read(serde_json::to_value(&target.custom).unwrap_or_default()) {
            Err(_) if target.custom.is_empty() => reasons.push(format!(
                "target {name} is ignored because it has no release manifest, which tuftool does not write. Sign it with `aegis-updates release add DIRECTORY FILE --version VERSION --key FILE`"
            )),
            Err(why) => reasons.push(format!("target {name} is ignored: {why}")),
            Ok(manifest) => {
                let unsupported = manifest.certificates.iter().filter_map(|it| it.unsupported_reason());
                reasons.extend(unsupported.map(|why| format!("a certificate of {name} is ignored: {why}")));
            }
        }
    }
    for role in targets
        .delegations
        .iter()
        .flat_map(|delegations| &delegations.roles)
    {
        reasons.push(format!(
            "the targets delegated to role {} are ignored, because a delegation cannot be limited to a product. Sign releases with a top-level targets key",
            role.name
        ));
    }
    reasons.sort();
    reasons
}

/// Returns the error code for a failed verification, which names the possible attack. Searches the
/// whole source chain, because `tough` wraps the errors that occur while it reads a file.
fn code(error: &(dyn std::error::Error + 'static)) -> &'static str {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    let specific_code = causes.find_map(|cause| match cause.downcast_ref() {
        Some(binary::Error::TooLarge { .. }) => Some("metadata_endless"),
        _ => cause.downcast_ref().and_then(code_for_tuf_error),
    });
    specific_code.unwrap_or(UNTRUSTED)
}

fn code_for_tuf_error(error: &tough::error::Error) -> Option<&'static str> {
    use tough::error::Error as Met;
    Some(match error {
        Met::OlderMetadata { .. }
        | Met::OlderSnapshotInTimestamp { .. }
        | Met::SnapshotRoleRollback { .. } => "metadata_older",
        Met::VerifyMetadata { .. }
        | Met::VerifyRoleMetadata { .. }
        | Met::VerifyTrustedMetadata { .. } => "metadata_unsigned",
        Met::VersionMismatch { .. }
        | Met::HashMismatch { .. }
        | Met::MetaMissing { .. }
        | Met::SnapshotTargetsMetaMissing { .. }
        | Met::SnapshotRoleMissing { .. } => "metadata_mixed",
        Met::MaxSizeExceeded { .. } | Met::MaxUpdatesExceeded { .. } => "metadata_endless",
        _ => return None,
    })
}

fn describe_error(error: &tough::error::Error) -> String {
    match error {
        tough::error::Error::OlderMetadata { .. } => {
            "the metadata is older than a version that was already seen".to_owned()
        }
        tough::error::Error::VerifyMetadata { .. } => {
            format!(
                "the metadata is not signed by the trusted keys ({})",
                format_chain(error)
            )
        }
        error => format_chain(error),
    }
}

/// Creates the datastore directory for `tough` and removes its record of the last run.
fn prepare_datastore(directory: &Path) -> Result<(), files::Error> {
    std::fs::create_dir_all(directory)
        .map_err(files::io_context("create the directory", directory))?;
    files::remove_durably(&directory.join(LAST_RUN))
}

/// Returns the text of the final root if it is newer than the initial one. Only newer roots were
/// verified against their predecessors, so a file with the initial root's name could be forged.
fn newer_root(files: &MetadataSource, initial_root: &Root, final_root: &Root) -> Option<String> {
    let is_newer = final_root.version > initial_root.version;
    let name = format!("{}.root.json", final_root.version);
    is_newer
        .then(|| files.loaded_files().remove(&name))
        .flatten()
}

/// Returns the earliest expiry in Unix milliseconds, the role that it belongs to, and the same time
/// as text.
fn earliest_expiry(loaded: &tough::Repository) -> (u64, RoleType, String) {
    let expiries = [
        (RoleType::Root, loaded.root().signed.expires),
        (RoleType::Timestamp, loaded.timestamp().signed.expires),
        (RoleType::Snapshot, loaded.snapshot().signed.expires),
        (RoleType::Targets, loaded.targets().signed.expires),
    ];
    let earliest = expiries
        .iter()
        .min_by_key(|(_, at)| *at)
        .unwrap_or(&expiries[0]);
    let ms = u64::try_from(earliest.1.as_millisecond()).unwrap_or(0);
    (ms, earliest.0, earliest.1.to_string())
}

/// Selects the releases that the cluster may install automatically. `releases` is sorted newest
/// first.
///
/// Pre-releases are excluded, because they must be requested by name. An older release, even a
/// superseded one, is included only as a step for clusters that are too old for the newer ones. A
/// release does not hide older ones if it is limited to a cohort, or its earliest start is after
/// `wall_ms`.
fn automatic_offers(releases: &[SignedRelease], wall_ms: u64) -> Vec<Release> {
    let mut offers = Vec::new();
    // The last offer that applies to every cluster, and the last such offer that may start now.
    let mut newer: Option<&Manifest> = None;
    let mut newer_due: Option<&Manifest> = None;
    for release in releases {
        let manifest = &release.manifest;
        let is_prerelease = !manifest.version.pre.is_empty();
        // A step can be installed over older versions than the newer release.
        let is_step_to = |newer: &Manifest| manifest.upgrades_from < newer.upgrades_from;
        let is_useful = newer_due.is_none_or(is_step_to)
            && (release.check_can_start().is_ok() || newer.is_some_and(is_step_to));
        if is_prerelease || release.check_can_run().is_err() || !is_useful {
            continue;
        }
        offers.push(release.to_release());
        if manifest.cohort.is_none() {
            newer = Some(manifest);
            let start_ms = release.advice().and_then(|(_, it)| it.not_before_wall_ms);
            if start_ms.is_none_or(|start_ms| start_ms <= wall_ms) {
                newer_due = Some(manifest);
            }
        }
    }
    offers
}

/// Converts a TUF target into a release. Returns `None` if it is not a release or this version
/// cannot interpret its manifest.
fn listed(
    name: &TargetName,
    target: &Target,
    targets_url: &Url,
    consistent_snapshot: bool,
) -> Option<SignedRelease> {
    let custom = serde_json::to_value(&target.custom).ok()?;
    let manifest = Manifest::read(custom).ok()?;
    let sha256: [u8; 32] = target.hashes.sha256.to_vec().try_into().ok()?;
    let sha256 = Digest::from_bytes(sha256);
    // With consistent snapshots (TUF 1.0, section 6.2), the file name is prefixed with its digest.
    let path = match (consistent_snapshot, name.resolved().rsplit_once('/')) {
        (false, _) => name.resolved().to_owned(),
        (true, None) => format!("{sha256}.{}", name.resolved()),
        (true, Some((directory, file))) => format!("{directory}/{sha256}.{file}"),
    };
    let url = targets_url.join(&path).ok()?;
    // A target name must not resolve to a URL outside the repository.
    let is_below = url.as_str().starts_with(targets_url.as_str());
    // `program` is set if the target is an archive, and is the digest of the binary inside it.
    let program = manifest.program;
    is_below.then(|| SignedRelease {
        manifest,
        url: match program {
            Some(_) => with_archive_digest(url.as_str(), &sha256),
            None => url.into(),
        },
        sha256: program.unwrap_or(sha256),
        size: target.length,
        builders: Ok(BTreeSet::new()),
    })
}

impl VerifiedRepository {
    /// Checks that a plan for `listed` may start on nodes that run these versions. A superseded
    /// release is still allowed if one of them is too old to upgrade directly to its replacement.
    pub fn check_can_start<'a>(
        &self,
        release: &SignedRelease,
        mut running: impl Iterator<Item = &'a str>,
    ) -> Result<(), Error> {
        let Err(Error::Superseded { version, by }) = release.check_can_start() else {
            return release.check_can_start();
        };
        let newer = self.find(&by);
        let is_too_old =
            |running| newer.is_some_and(|newer| newer.check_upgrade_from(running).is_err());
        if running.any(is_too_old) {
            Ok(())
        } else {
            Err(Error::Superseded { version, by })
        }
    }

    /// Returns the release with this version for this host's platform, if it is unambiguous.
    pub fn find(&self, version: &Version) -> Option<&SignedRelease> {
        let own = platform();
        let releases = self.releases.iter();
        let releases = releases.filter(|release| release.manifest.platform == own);
        let mut matching =
            version::select(version, releases, |it| &it.manifest.version).into_iter();
        let first_match = matching.next()?;
        // Do not guess between two different binaries with the same version.
        matching
            .all(|other| other.sha256 == first_match.sha256)
            .then_some(first_match)
    }
}

impl SignedRelease {
    fn revocation(&self) -> Option<(Digest, Revocation)> {
        let reason = self.manifest.revoked.clone()?;
        let version = self.manifest.version.to_string();
        Some((self.sha256, Revocation { version, reason }))
    }

    /// Returns a dispute if a builder's certificate contradicts the signed binary.
    fn dispute(&self) -> Option<(Digest, Dispute)> {
        let Err(AttestationError::Disputed { builder }) = self.builders.clone() else {
            return None;
        };
        let version = self.manifest.version.to_string();
        Some((self.sha256, Dispute { version, builder }))
    }

    /// Returns the publisher's rollout restrictions: a cohort or an earliest time.
    fn advice(&self) -> Option<(Digest, Advice)> {
        let not_before = self.manifest.not_before.as_deref();
        let not_before = not_before.and_then(|text| text.parse::<Timestamp>().ok());
        let advice = Advice {
            cohort: self.manifest.cohort.clone(),
            not_before_wall_ms: not_before.and_then(|at| at.as_millisecond().try_into().ok()),
        };
        (advice != Advice::default()).then_some((self.sha256, advice))
    }

    /// Converts this entry to the form that plans use.
    pub fn to_release(&self) -> Release {
        Release {
            version: self.manifest.version.clone(),
            url: self.url.clone(),
            sha256: self.sha256,
            upgrades_from: self.manifest.upgrades_from.clone(),
            back_up_data: self.manifest.back_up_data,
            hard_fork: self.manifest.hard_fork,
            irreversible: self.manifest.irreversible,
        }
    }

    /// Checks that this release can be installed directly over the `running` version.
    pub fn check_upgrade_from(&self, running: &str) -> Result<(), Error> {
        let from = self.manifest.upgrades_from.as_ref();
        match from.filter(|from| version::is_newer(from, running)) {
            None => Ok(()),
            Some(from) => Err(Error::UpgradeStepRequired {
                version: self.manifest.version.clone(),
                from: from.clone(),
                running: running.to_owned(),
            }),
        }
    }

    /// Checks that a new plan may use this release: it may run and is not superseded. A plan that
    /// has already started continues even if its release is superseded.
    pub(crate) fn check_can_start(&self) -> Result<(), Error> {
        self.check_can_run()?;
        match &self.manifest.superseded_by {
            None => Ok(()),
            Some(by) => Err(Error::Superseded {
                version: self.manifest.version.clone(),
                by: by.clone(),
            }),
        }
    }

    /// Checks that the release is not revoked, is built for this platform and meets the attestation
    /// policy.
    pub fn check_can_run(&self) -> Result<(), Error> {
        let Manifest {
            version,
            platform: signed,
            revoked,
            ..
        } = &self.manifest;
        if let Some(why) = revoked {
            return Err(Error::Revoked {
                version: version.clone(),
                why: why.clone(),
            });
        }
        if *signed != platform() {
            return Err(Error::PlatformMismatch {
                version: version.clone(),
                platform: signed.clone(),
                own: platform(),
            });
        }
        match &self.builders {
            Err(error) => Err(Error::Uncertified {
                version: version.clone(),
                doubt: error.clone(),
            }),
            Ok(_) => Ok(()),
        }
    }
}

/// Formats an error and its sources on one line, without repeating a message.
pub(crate) fn format_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next_cause = error.source();
    while let Some(cause) = next_cause {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next_cause = cause.source();
    }
    text
}
