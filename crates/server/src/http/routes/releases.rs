//! Routes that trust a release repository, import its metadata and list its signed releases.
//!
//! A cluster trusts at most one repository, so `state.repositories` has the key `()`. Its metadata
//! is signed, and is verified starting from a pinned `root.json`.

use std::collections::BTreeSet;

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::member::StateRead;
use aegis_updates_api::releases::{
    ImportMetadata, Release, ReleaseResponse, Releases, Roots, TrustRepository, Upload,
};
use aegis_updates_api::timestamp::rfc3339;
use aegis_updates_cluster::decision::automatic;
use aegis_updates_cluster::policy::{Decision, Reason};
use aegis_updates_cluster::state_machine::commands;
use aegis_updates_cluster::state_machine::commands::UpdateMetadata;
use aegis_updates_cluster::state_machine::commands::release::roll_newest;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::validation::check_url;
use aegis_updates_host_release::{SignedRelease, TrustError, VerifiedRepository};
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::origins::archive_digest;
use aegis_updates_model::releases::repository::{Metadata, Repository};
use semver::Version;

use super::resolve_release::release_version;
use crate::control::service::MetadataSource;
use crate::http::call::Call;
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::parameters::READ;
use crate::http::route::routes;

const DEFAULT_PRODUCT: &str = "aegis-server";

routes! {
    GET "/releases" Viewer "List signed and uploaded releases" list, query(READ);
    GET "/releases/{release}" Viewer "Get a signed release, preferring the build for this member's platform" show;
    GET "/roots" Viewer "Get the trusted release repository and its root" roots;
    POST "/roots" Admin "Trust a release repository" trust;
    POST "/releases" Admin "Import the trusted repository's signed metadata: releases, certificates and revocations" import;
}

async fn roots(call: Call) -> Result<Roots, Problem> {
    let StateRead { state, stale_ms } = call.read().await?;
    let repository = state.repositories.get(&());
    Ok(Roots {
        url: repository.map(|repository| repository.url.clone()),
        product: repository.map(|repository| repository.product.clone()),
        pinned: repository.map(|repository| repository.root.clone()),
        version: repository.map(|repository| repository.metadata.versions.root),
        stale_ms,
    })
}

async fn show(call: Call) -> Result<ReleaseResponse, Problem> {
    let version = release_version(call.param("release"))?;
    let listing = describe(call, Some(&version)).await?;
    let release = listing.find(&version.to_string());
    let unknown = || Kind::NoSuchRelease.problem(format!("{version} is not a signed release"));
    Ok(ReleaseResponse {
        release: release.ok_or_else(unknown)?,
    })
}

async fn list(call: Call) -> Result<Releases, Problem> {
    describe(call, None).await
}

/// Lists the uploaded releases and, if a repository is trusted, its signed releases. With `only`, it
/// omits the signed releases of other versions.
pub(crate) async fn describe(call: Call, only: Option<&Version>) -> Result<Releases, Problem> {
    let state_read = call.read().await?;
    let uploads = state_read
        .state
        .uploads
        .values()
        .rev()
        .map(|upload| Upload {
            version: upload.release.version.to_string(),
            sha256: upload.release.sha256,
        });
    let uploads = uploads.collect();
    let Some(repository) = state_read.state.repositories.get(&()).cloned() else {
        return Ok(Releases {
            uploads,
            ..Releases::default()
        });
    };
    let (verified, unreachable) = read_metadata(&call, repository.clone()).await?;
    let repository = Repository {
        metadata: verified.metadata.clone(),
        ..repository
    };
    // Work out why each release would not be installed automatically. Unhealthy nodes block all of
    // them.
    let (state, hosts) = (&state_read.state, call.hosts().await);
    let sample = |name: &NodeName| hosts.get(name)?.sample.as_ref();
    let health_reasons: Vec<Reason> = automatic::unhealthy_nodes(state, sample).collect();
    let is_selected = |release: &&SignedRelease| {
        only.is_none_or(|version| version.cmp_precedence(&release.manifest.version).is_eq())
    };
    let selected = verified.releases.iter().filter(is_selected);
    let releases = selected.map(|signed_release| {
        let mut reasons = roll_newest::reasons(state, &repository, &signed_release.to_release());
        reasons.extend(health_reasons.iter().cloned());
        describe_release(&verified, signed_release, state, reasons)
    });
    Ok(Releases {
        releases: releases.collect(),
        url: Some(repository.url),
        product: Some(repository.product),
        window: repository.window,
        cohorts: repository.cohorts,
        expires_at: rfc3339(verified.expires_wall_ms),
        unreachable,
        ignored: verified.ignored.clone(),
        uploads,
    })
}

/// Builds the API representation of a release. `reasons` are the cluster's reasons not to roll it
/// automatically, and this host's own are added to them.
fn describe_release(
    verified: &VerifiedRepository,
    signed_release: &SignedRelease,
    state: &State,
    mut reasons: Vec<Reason>,
) -> Release {
    // Check whether this host would accept the release, given the versions that the nodes run.
    let rejection = verified
        .check_can_start(signed_release, running_versions(state))
        .and_then(|()| {
            running_versions(state)
                .try_for_each(|running_version| signed_release.check_upgrade_from(running_version))
        })
        .err();
    // A rejection goes first, and replaces the reasons that it makes redundant.
    if let Some(error) = &rejection {
        let (code, detail) = (error.code(), error.to_string());
        reasons.retain(|reason| reason.code() != code && *reason != Reason::NotNewest);
        reasons.insert(0, Reason::Refused { code, detail });
    }
    let nodes_running_release = state.nodes.values();
    let nodes_running_release =
        nodes_running_release.filter(|node| node.database.digest == Some(signed_release.sha256));
    Release {
        version: signed_release.manifest.version.to_string(),
        platform: signed_release.manifest.platform.clone(),
        sha256: signed_release.sha256,
        file_sha256: archive_digest(&signed_release.url).unwrap_or(signed_release.sha256),
        size_bytes: signed_release.size,
        notes: signed_release.manifest.notes.clone(),
        cohort: signed_release.manifest.cohort.clone(),
        not_before: signed_release.manifest.not_before.clone(),
        not_for_us: rejection.map(|error| error.to_string()).or_else(|| {
            state
                .quarantine
                .get(&signed_release.sha256)
                .map(ToString::to_string)
        }),
        runs_on: nodes_running_release
            .map(|node| node.name.clone())
            .collect(),
        provenance: signed_release.manifest.provenance.clone(),
        builders: signed_release.builders.clone().unwrap_or_default(),
        upgrades_from: signed_release
            .manifest
            .upgrades_from
            .as_ref()
            .map(ToString::to_string),
        back_up_data: signed_release.manifest.back_up_data,
        hard_fork: signed_release.manifest.hard_fork,
        irreversible: signed_release.manifest.irreversible,
        activation: Decision::from(reasons).into(),
    }
}

/// Returns the version that each node's database last reported.
pub(crate) fn running_versions(state: &State) -> impl Iterator<Item = &str> {
    let nodes = state.nodes.values();
    nodes.filter_map(|node| node.database.version.as_deref())
}

/// Reads the repository's current metadata. If that fails, falls back to the copy in the cluster
/// state, and also returns the reason.
pub(crate) async fn read_metadata(
    call: &Call,
    repository: Repository,
) -> Result<(VerifiedRepository, Option<String>), TrustError> {
    let core = &call.api.core;
    match core
        .read_repository(repository.clone(), MetadataSource::Origin)
        .await
    {
        Ok(verified) => Ok((verified, None)),
        // The stored copy is known to be outdated, and may lack a revocation.
        Err(why) if why.is_too_large() => Err(why),
        Err(why) => match core.read_repository(repository, MetadataSource::Log).await {
            Ok(verified) => Ok((verified, Some(why.to_string()))),
            Err(_) => Err(why),
        },
    }
}

/// Trusts a repository. Its metadata is verified from the given root before anything is committed.
async fn trust(call: Call, body: TrustRepository) -> Result<WriteOutcome, Problem> {
    let state = call.read().await?.state;
    // The URL names a directory, which the allowlist may spell with a slash.
    let with_slash = format!("{}/", body.url);
    let needs_slash = check_url(&state, &body.url).is_err() && !body.url.ends_with('/');
    let url = if needs_slash { with_slash } else { body.url };
    // A refusal of the first download would advise allowing only the metadata.
    check_url(&state, &url)?;
    let repository = Repository {
        url,
        product: body.product.unwrap_or_else(|| DEFAULT_PRODUCT.to_owned()),
        root: body.root,
        metadata: Metadata {
            files: body.files,
            ..Metadata::default()
        },
        window: None,
        cohorts: BTreeSet::new(),
    };
    // If the request includes the metadata files, verify those instead of downloading them.
    let source = if repository.metadata.files.is_empty() {
        MetadataSource::Origin
    } else {
        MetadataSource::Log
    };
    let verified = call.api.core.read_repository(repository.clone(), source);
    let verified = verified.await?;
    let repository = Repository {
        metadata: Metadata {
            is_imported: source == MetadataSource::Log,
            ..verified.metadata
        },
        ..repository
    };
    let command = commands::TrustRepository { repository };
    Ok(call.submit(command).await?.into())
}

/// Imports metadata into a cluster that cannot reach its repository. It is verified like downloaded
/// metadata, here and on every host.
async fn import(call: Call, body: ImportMetadata) -> Result<WriteOutcome, Problem> {
    let repository = call.read().await?.state.repositories.get(&()).cloned();
    let mut repository = repository.ok_or(Refusal::NoRepository)?;
    repository.metadata.files = body.files;
    repository.metadata.packed_targets = None;
    let verified = call
        .api
        .core
        .read_repository(repository, MetadataSource::Log);
    let metadata = Metadata {
        is_imported: true,
        ..verified.await?.metadata
    };
    Ok(call.submit(UpdateMetadata { metadata }).await?.into())
}

/// The response's code is that of the trust rule that was violated.
impl From<TrustError> for Problem {
    fn from(error: TrustError) -> Self {
        use aegis_updates_host_release::TrustError as Met;
        let message = error.to_string();
        let mut problem = match &error {
            &Met::TooLarge { size, limit } => Refusal::MetadataTooLarge { size, limit }.into(),
            Met::Superseded { by, .. } => Kind::ReleaseRefused
                .problem(message)
                .help(format!("run `aegis-updates roll {by}` instead")),
            Met::Revoked { .. } => Kind::ReleaseRefused
                .problem(message)
                .help("run `aegis-updates release list` to choose another release"),
            Met::Uncertified { version, .. } => {
                let hint = "each host's certificate requirements are under [origins] in its config.toml";
                let help = format!("run `aegis-updates release show {version}` for details; {hint}");
                Kind::ReleaseRefused.problem(message).help(help)
            }
            Met::Unreadable(_) | Met::Builders(_) | Met::Verifiers(_) => Kind::UntrustedRepository
                .problem(message)
                .help("correct the [origins] settings, or the files they refer to, in that host's config.toml"),
            Met::Unsigned { .. }
            | Met::VersionMismatch { .. }
            | Met::UpgradeStepRequired { .. }
            | Met::PlatformMismatch { .. } => Kind::ReleaseRefused.problem(message),
            Met::Io(_)
            | Met::NoRepository
            | Met::RootMismatch { .. }
            | Met::Untrusted { .. }
            | Met::Expired { .. } => Kind::UntrustedRepository.problem(message),
        };
        problem.body.code = error.code().to_owned();
        problem
    }
}
