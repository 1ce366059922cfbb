//! Resolves the version, URL and digest in an update request to a `Release`.
//!
//! If the cluster trusts a repository of signed releases, the release is looked up there. Otherwise
//! it comes from the request's URL, an earlier upload or plan, or the `release_source` URL
//! template.
//!
//! A release's `sha256` is always the digest of its binary. If the file is an archive, the
//! archive's own digest is stored in the URL's fragment.

use std::collections::BTreeSet;

use aegis_updates_api::plans::CreatePlan;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::validation::check_url;
use aegis_updates_host::OFFSET_PAST_END;
use aegis_updates_host_release::{BinaryError, InspectRequest, VerifiedRepository};
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::URL_LENGTH_MAX;
use aegis_updates_model::plans::origins::{archive_digest, with_archive_digest};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::{Progress, Status};
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::plans::{source, version};
use aegis_updates_model::releases::repository::{Metadata, Repository};
use semver::Version;

use super::releases;
use crate::http::call::{Call, truncate_input};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;

/// Where the URL of an unsigned release came from.
enum UrlOrigin {
    Request,
    ReleaseSource,
}

/// A release, and where its URL and digest came from.
pub(crate) struct Resolved {
    pub release: Release,
    pub selected_by: Selection,
    /// The repository's metadata, if it is newer than the copy in the cluster state.
    pub metadata: Option<Metadata>,
}

pub(crate) struct Selection {
    /// Completes the phrase "selected by".
    pub text: String,
    /// The release is that of an earlier plan or upload.
    pub is_reused: bool,
}

impl Resolved {
    fn new(release: Release, selected_by: impl Into<String>) -> Self {
        Self {
            release,
            selected_by: Selection {
                text: selected_by.into(),
                is_reused: false,
            },
            metadata: None,
        }
    }
}

/// Resolves the release that `body` asks for.
pub(crate) async fn release(call: &Call, body: &CreatePlan) -> Result<Resolved, Problem> {
    let missing = || Kind::MalformedBody.problem("`version` is required for an update");
    let version = release_version(body.version.as_deref().ok_or_else(missing)?)?;
    let explicit_digest = body.sha256.as_deref().map(sha256).transpose()?;
    let archive = body.archive_sha256.as_deref().map(sha256).transpose()?;
    let explicit_url = body.binary_url.as_deref().map(url).transpose()?;
    let explicit_url = match &archive {
        Some(archive) => explicit_url.map(|url| with_archive_digest(&url, archive)),
        None => explicit_url,
    };
    let state_read = call.read().await?;
    let state = &state_read.state;
    let mut resolved = match state.repositories.get(&()).cloned() {
        Some(repository) => {
            resolve_signed(
                call,
                state,
                repository,
                version,
                explicit_url,
                explicit_digest,
            )
            .await?
        }
        None => {
            resolve_unsigned(call, state, version, explicit_url, explicit_digest, archive).await?
        }
    };
    resolved.release.back_up_data |= body.back_up_data;
    resolved.release.irreversible |= body.irreversible;
    Ok(resolved)
}

/// Resolves a release against the trusted repository, whose signed metadata gives its URL and
/// digest. An unsigned release is accepted only if this host allows it.
async fn resolve_signed(
    call: &Call,
    state: &State,
    repository: Repository,
    version: Version,
    explicit_url: Option<String>,
    explicit_digest: Option<Digest>,
) -> Result<Resolved, Problem> {
    let (verified, fetch_error) = match (
        releases::read_metadata(call, repository.clone()).await,
        &explicit_url,
    ) {
        (Ok(verified), _) => verified,
        // The repository's metadata cannot be verified, but the request has a URL. Each host
        // decides for itself whether to run the release. Hosts cannot know of a revocation in a repository
        // that has outgrown the cluster's copy, so that case is refused.
        (Err(why), Some(explicit_url)) if !why.is_too_large() => {
            return release_from_url(
                call,
                state,
                version,
                explicit_url.clone(),
                explicit_digest,
                UrlOrigin::Request,
            )
            .await;
        }
        (Err(why), _) => return Err(why.into()),
    };
    let matched = match explicit_digest {
        // Match on the digest alone. Every host checks the version later.
        Some(explicit_digest) => verified
            .releases
            .iter()
            .find(|candidate| candidate.sha256 == explicit_digest),
        None => verified.find(&version),
    };
    let is_metadata_unchanged = verified.metadata.versions == repository.metadata.versions;
    let metadata = (!is_metadata_unchanged).then(|| verified.metadata.clone());
    if let Some(candidate) = matched {
        // An explicit digest is unambiguous, so only check that the release is allowed to run.
        let allowed = match explicit_digest {
            None => verified.check_can_start(candidate, releases::running_versions(state)),
            Some(_) => candidate.check_can_run(),
        };
        allowed?;
        // The stored metadata is returned even after it has expired, but no host would accept it.
        let expired = &state.head.clock_history.expired_metadata;
        if verified.expires_wall_ms <= call.api.core.wall_ms()
            || expired.contains(&verified.expires_wall_ms)
        {
            let problem =
                Kind::ReleaseRefused.problem("the release repository's metadata has expired");
            return Err(problem
                .help("run `aegis-updates status` for the command that the publisher must run"));
        }
        let signed_release = candidate.to_release();
        // A request without build metadata installs the signed build under its full version.
        let version = if signed_release.has_version(&version) {
            signed_release.version.clone()
        } else {
            version
        };
        // The request may override the URL, but the signed digests still apply.
        let url = match (explicit_url, archive_digest(&signed_release.url)) {
            (Some(explicit_url), Some(archive)) => with_archive_digest(&explicit_url, &archive),
            (explicit_url, _) => explicit_url.unwrap_or(signed_release.url),
        };
        let release = Release {
            version,
            url,
            ..signed_release
        };
        return Ok(Resolved {
            metadata,
            ..Resolved::new(release, "the signed repository")
        });
    }
    // The release is not signed. Use the request's URL or an earlier upload, if this host allows
    // that.
    let uploaded = find_previous_release(call, state, &version, explicit_digest, None)
        .await
        .ok()
        .flatten();
    let uploaded = uploaded.filter(|previous| previous.release.url.starts_with("upload:"));
    match (explicit_url, uploaded) {
        (Some(explicit_url), _) if verified.allows_unsigned => {
            let release = release_from_url(
                call,
                state,
                version,
                explicit_url,
                explicit_digest,
                UrlOrigin::Request,
            );
            Ok(Resolved {
                metadata,
                ..release.await?
            })
        }
        (None, Some(uploaded)) if verified.allows_unsigned => Ok(Resolved {
            metadata,
            ..uploaded
        }),
        _ => Err(not_signed_error(
            &verified,
            &version,
            &repository.url,
            fetch_error.is_none(),
        )),
    }
}

/// Builds the error for a release that the repository has not signed.
fn not_signed_error(
    verified: &VerifiedRepository,
    version: &Version,
    url: &str,
    is_reachable: bool,
) -> Problem {
    let newest = verified
        .releases
        .first()
        .map(|candidate| &candidate.manifest.version);
    let newest = newest.map_or_else(String::new, |newest| {
        format!("; the newest release is {newest}")
    });
    let ignored = verified.ignored.first().map(|why| format!("; {why}"));
    let newest = newest + &ignored.unwrap_or_default();
    let to_problem = |message| Kind::ReleaseRefused.problem(message);
    let builds = version::select(version, verified.releases.iter(), |it| &it.manifest.version);
    let builds: BTreeSet<&Version> = builds.iter().map(|it| &it.manifest.version).collect();
    match verified.find(version) {
        None if builds.len() > 1 => several_builds(version, &builds),
        Some(_) => to_problem(format!("the file's digest does not match signed release {version}")),
        None if is_reachable => to_problem(format!(
            "the repository at {url} has no signed release {version}{newest}"
        )),
        None => to_problem(format!(
            "the repository at {url} is unreachable, and its stored metadata has no release {version}{newest}"
        ))
        .help("import a newer copy of the repository with `aegis-updates release archive import COPY`"),
    }
}

/// Resolves a release when no repository is trusted. Tries the request's URL, then earlier uploads
/// and plans, then the cluster's `release_source`.
async fn resolve_unsigned(
    call: &Call,
    state: &State,
    version: Version,
    explicit_url: Option<String>,
    explicit_digest: Option<Digest>,
    archive: Option<Digest>,
) -> Result<Resolved, Problem> {
    if let Some(url) = explicit_url {
        return release_from_url(
            call,
            state,
            version,
            url,
            explicit_digest,
            UrlOrigin::Request,
        )
        .await;
    }
    if let Some(previous) =
        find_previous_release(call, state, &version, explicit_digest, archive).await?
    {
        return Ok(previous);
    }
    let cluster = state.head.cluster.as_ref();
    match cluster.and_then(|cluster| cluster.settings.release_source.as_ref()) {
        Some(source) => {
            let url = source::url_for(source, &version);
            let url = archive.map_or(url.clone(), |archive| with_archive_digest(&url, &archive));
            release_from_url(
                call,
                state,
                version,
                url,
                explicit_digest,
                UrlOrigin::ReleaseSource,
            )
            .await
        }
        None => {
            let message = format!(
                "no source is known for release {version}: it has not been uploaded to or rolled in this cluster"
            );
            Err(Kind::UnknownRelease.problem(message))
        }
    }
}

/// Returns the most recent release with this version among the uploads and plans. Fails if the
/// version could mean several builds.
async fn find_previous_release(
    call: &Call,
    state: &State,
    version: &Version,
    explicit_digest: Option<Digest>,
    archive: Option<Digest>,
) -> Result<Option<Resolved>, Problem> {
    // Each candidate has a key that orders it in time. An upload follows the plans before it.
    let uploads = state.uploads.values().map(|upload| {
        (
            (upload.plans_before, 1 + upload.number),
            &upload.release,
            "an earlier upload".to_owned(),
        )
    });
    let mut plans = Vec::new();
    for plan in state.plans.values() {
        if let Some(release) = plan.release.as_ref().filter(|it| it.has_version(version))
            && !has_failed_to_fetch(call, plan, release).await
        {
            plans.push(((plan.id.0, 0), release, format!("plan {}", plan.id)));
        }
    }
    let candidates = uploads.chain(plans).filter(|(_, release, _)| {
        explicit_digest.is_none_or(|digest| digest == release.sha256)
            && archive.is_none_or(|archive| Some(archive) == archive_digest(&release.url))
    });
    let candidates = version::select(version, candidates, |(_, release, _)| &release.version);
    let builds: BTreeSet<&Version> = candidates.iter().map(|(_, it, _)| &it.version).collect();
    if builds.len() > 1 {
        return Err(several_builds(version, &builds));
    }
    let newest = candidates.into_iter().max_by_key(|(order, ..)| *order);
    Ok(newest.map(|(_, release, selected_by)| {
        let mut resolved = Resolved::new(release.clone(), selected_by);
        resolved.selected_by.is_reused = true;
        resolved
    }))
}

/// Returns whether the plan ended without a verified download, so that its URL or digest may be
/// wrong.
async fn has_failed_to_fetch(call: &Call, plan: &Plan, release: &Release) -> bool {
    let is_verified =
        |node: &Progress| node.permitted || matches!(node.status, Status::Staged | Status::Updated);
    if !plan.status.is_final() || plan.nodes.values().any(is_verified) {
        return false;
    }
    // A plan that failed in its rehearsal has left the file on this host.
    for digest in archive_digest(&release.url)
        .into_iter()
        .chain([release.sha256])
    {
        let piece = call
            .api
            .core
            .read_artifact_chunk(digest, OFFSET_PAST_END)
            .await;
        if piece.is_some_and(|piece| piece.size.is_some()) {
            return false;
        }
    }
    true
}

fn several_builds(version: &Version, builds: &BTreeSet<&Version>) -> Problem {
    let builds: Vec<String> = builds.iter().map(ToString::to_string).collect();
    let message = format!("{version} has several builds: {}", builds.join(", "));
    Kind::UnknownRelease
        .problem(message)
        .help("give the version with its build metadata")
}

/// Builds an unsigned release from a URL. If the request has no digest, uses the one published next
/// to the file.
async fn release_from_url(
    call: &Call,
    state: &State,
    version: Version,
    url: String,
    explicit_digest: Option<Digest>,
    url_origin: UrlOrigin,
) -> Result<Resolved, Problem> {
    // Check the allowlist first, so that the daemon never reads from a URL that the plan could not
    // use.
    check_url(state, &url)?;
    let mut sha256 = match explicit_digest {
        Some(explicit_digest) => explicit_digest,
        None => {
            let published = call.api.core.published_digest(url.clone()).await;
            published.map_err(|why| no_digest(&why))?
        }
    };
    let is_upload = url.starts_with("upload:");
    let mut url = url;
    // The digest may be that of an archive. The client has already resolved that of an upload.
    let is_resolved = is_upload || archive_digest(&url).is_some_and(|archive| archive != sha256);
    if !is_resolved {
        let request = InspectRequest {
            url: url.clone(),
            digest: sha256,
            may_store: call.principal.role().includes(Role::Operator),
        };
        let binary_digest = call.api.core.binary_digest_in_archive(request).await;
        let binary_digest =
            binary_digest.map_err(|why| Kind::ArtifactRefused.problem(format!("{why:#}")))?;
        let still_fetching = || Kind::BeingFetched.problem("the archive is still being downloaded");
        let binary_digest = binary_digest.ok_or_else(still_fetching)?;
        if binary_digest != sha256 {
            url = with_archive_digest(&url, &sha256);
        }
        sha256 = binary_digest;
    }
    let digest_origin =
        explicit_digest.map_or("the checksum file next to it", |_| "the given digest");
    Ok(Resolved::new(
        Release::plain(version, url, sha256),
        match url_origin {
            UrlOrigin::Request if is_upload => "the uploaded file".to_owned(),
            UrlOrigin::Request => format!("the given URL and {digest_origin}"),
            UrlOrigin::ReleaseSource => format!("the release source and {digest_origin}"),
        },
    ))
}

/// Builds the error for a checksum file that could not be read. An explicit digest is no remedy if
/// the download of the release would fail in the same way.
fn no_digest(why: &anyhow::Error) -> Problem {
    let problem = Kind::NoDigest.problem(format!("{why:#}"));
    match why.downcast_ref() {
        Some(
            BinaryError::Origin { .. }
            | BinaryError::InvalidConfig { .. }
            | BinaryError::DeadlinePassed { .. }
            | BinaryError::TooSlow { .. }
            | BinaryError::OriginRefused { status: 407 | 502..=504, .. },
        ) => problem.help(
            "fix the reported problem and retry, or download the release yourself and pass it with `--file FILE`",
        ),
        _ => problem,
    }
}

pub(crate) fn release_version(text: &str) -> Result<Version, Problem> {
    version::parse_requested(text).map_err(|error| {
        let text = truncate_input(text);
        Kind::MalformedVersion.problem(format!("`{text}` is not a valid semantic version: {error}"))
    })
}

pub(crate) fn sha256(text: &str) -> Result<Digest, Problem> {
    let pasted = aegis_updates_host_os::text::decode(text.as_bytes()).unwrap_or_default();
    Digest::pasted(&pasted).map_err(|_| {
        Kind::MalformedSha256.problem(format!(
            "`{}` is not a valid SHA-256 digest",
            truncate_input(text)
        ))
    })
}

pub(crate) fn url(text: &str) -> Result<String, Problem> {
    let to_problem = |why: &str| {
        let redacted = redact_url(text);
        Kind::MalformedUrl.problem(format!("`{}` {why}", truncate_input(&redacted)))
    };
    if text.len() > URL_LENGTH_MAX {
        return Err(to_problem("is too long"));
    }
    let parsed = url::Url::parse(text).map_err(|_| to_problem("is not a valid URL"))?;
    match parsed.scheme() {
        _ if !parsed.username().is_empty() || parsed.password().is_some() => {
            Err(to_problem("must not contain a username or password"))
        }
        // Only the syntax is checked here. The cluster's allowlist decides on origins, and each
        // host decides on local files.
        "http" | "https" if parsed.has_host() => Ok(text.to_owned()),
        "file" | "upload" => Ok(text.to_owned()),
        _ => Err(to_problem("must use the http, https or file scheme")),
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_host_release::FetchError;

    use super::*;

    #[test]
    fn digest_is_advised_only_if_the_origin_was_reached() {
        let url = || "https://ok.example/SHA256SUMS".to_owned();
        let refused = |status| BinaryError::OriginRefused {
            url: url(),
            status,
            proxy: None,
        };
        let untrusted = BinaryError::Origin {
            url: url(),
            doing: "download",
            trouble: FetchError::UnknownIssuer {
                host: "ok.example".to_owned(),
            },
        };
        for (error, flag) in [
            (untrusted, "--file"),
            (refused(407), "--file"),
            (refused(404), "--sha256"),
        ] {
            let remedy = no_digest(&error.into()).body.remedy;
            assert!(remedy.contains(flag), "{remedy}");
        }
    }
}
