//! Resolves the version, URL and digest in an update request to a `Release`.
//!
//! The release comes from the trusted repository, from a URL, or from an earlier upload or plan.

use aegis_updates_api::plans::CreatePlan;
use aegis_updates_core::base::address::without_secrets;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::limits::URL_LENGTH_MAX;
use aegis_updates_core::plans::origins::{archive_at, in_archive};
use aegis_updates_core::plans::spec::Release;
use aegis_updates_core::plans::{source, version};
use aegis_updates_core::releases::repository::{Metadata, Repository};
use aegis_updates_core::state_machine::approvals;
use aegis_updates_core::state_machine::request::check_url;
use aegis_updates_core::state_machine::state::State;
use aegis_updates_host::binary::archive::is_called_one;
use aegis_updates_host::trust::Read;
use semver::Version;

use super::releases;
use crate::http::call::{Call, clipped};
use crate::http::error::Problem;
use crate::http::kind::Kind;

/// Resolves the release that `body` asks for. Also returns the repository's metadata if it is newer
/// than the copy in the cluster state.
pub async fn release(
    call: &Call,
    body: &CreatePlan,
) -> Result<(Release, Option<Metadata>), Problem> {
    let missing = || Kind::MalformedBody.problem("`version` is required for an update");
    let version = release_version(body.version.as_deref().ok_or_else(missing)?)?;
    let given = body.sha256.as_deref().map(sha256).transpose()?;
    let archive = body.archive_sha256.as_deref().map(sha256).transpose()?;
    let at = body.binary_url.as_deref().map(url).transpose()?;
    let at = match &archive {
        Some(archive) => at.map(|url| in_archive(&url, archive)),
        None => at,
    };
    let reading = call.read().await?;
    let state = &reading.state;
    // Check this early, so that a preview fails before the operator is asked to confirm.
    approvals::check_maker(state, &call.principal)?;
    let (mut release, metadata) = match state.repositories.get(&()).cloned() {
        Some(repository) => signed(call, state, repository, version, at, given).await?,
        None => {
            let release = unsigned(call, state, version, at, given, archive);
            (release.await?, None)
        }
    };
    release.back_up_data |= body.back_up_data;
    release.irreversible |= body.irreversible;
    Ok((release, metadata))
}

/// Resolves a release against the trusted repository, whose signed metadata gives its URL and
/// digest. An unsigned release is accepted only if this host allows it.
async fn signed(
    call: &Call,
    state: &State,
    repository: Repository,
    version: Version,
    at: Option<String>,
    given: Option<Digest>,
) -> Result<(Release, Option<Metadata>), Problem> {
    let (read, unread) = match (releases::newest(call, repository.clone()).await, &at) {
        (Ok(read), _) => read,
        // The repository's metadata cannot be verified, but the request has a URL. Each host
        // decides for itself whether to run the release.
        (Err(_), Some(at)) => {
            let release = at_url(call, state, version, at.clone(), given);
            return Ok((release.await?, None));
        }
        (Err(problem), None) => return Err(problem),
    };
    let found = match given {
        // Match on the digest alone. Every host checks the version later.
        Some(given) => read.releases.iter().find(|listed| listed.sha256 == given),
        None => read.find(&version),
    };
    let is_known = read.metadata.versions == repository.metadata.versions;
    let metadata = Some(read.metadata.clone()).filter(|_| !is_known);
    if let Some(listed) = found {
        // An explicit digest is unambiguous, so only check that the release is allowed to run.
        let may = match given {
            None => read.may_begin(listed, releases::running(state)),
            Some(_) => listed.may_run(),
        };
        may?;
        let own = listed.release();
        // The request may override the URL, but the signed digests still apply.
        let url = match (at, archive_at(&own.url)) {
            (Some(at), Some(archive)) => in_archive(&at, &archive),
            (at, _) => at.unwrap_or(own.url),
        };
        let release = Release {
            version,
            url,
            ..own
        };
        return Ok((release, metadata));
    }
    let uploaded = known(state, &version, given).filter(|known| known.url.starts_with("upload:"));
    match (at, uploaded) {
        (Some(at), _) if read.allows_unsigned => {
            let release = at_url(call, state, version, at, given);
            Ok((release.await?, metadata))
        }
        (None, Some(uploaded)) if read.allows_unsigned => Ok((uploaded.clone(), metadata)),
        _ => Err(not_signed(
            &read,
            &version,
            &repository.url,
            unread.is_none(),
        )),
    }
}

fn not_signed(read: &Read, version: &Version, url: &str, is_reached: bool) -> Problem {
    let newest = read.releases.first().map(|listed| &listed.manifest.version);
    let newest = newest.map_or_else(String::new, |newest| {
        format!("; the newest release is {newest}")
    });
    let refused = |what| Kind::ReleaseRefused.problem(what);
    match read.find(version) {
        Some(_) => refused(format!("the file's digest does not match signed release {version}")),
        None if is_reached => refused(format!(
            "the repository at {url} has no signed release {version}{newest}"
        )),
        None => refused(format!(
            "the repository at {url} is unreachable, and its stored metadata has no release {version}{newest}"
        ))
        .help("import a newer copy of the repository with `aegis-updates release archive import COPY`"),
    }
}

/// Resolves a release when no repository is trusted. Tries the request's URL, then earlier uploads
/// and plans, then the cluster's `release_source`.
async fn unsigned(
    call: &Call,
    state: &State,
    version: Version,
    at: Option<String>,
    given: Option<Digest>,
    archive: Option<Digest>,
) -> Result<Release, Problem> {
    if let Some(at) = at {
        return at_url(call, state, version, at, given).await;
    }
    if let Some(release) = known(state, &version, given) {
        return Ok(release.clone());
    }
    let cluster = state.head.cluster.as_ref();
    match cluster.and_then(|cluster| cluster.settings.release_source.as_ref()) {
        Some(source) => {
            let url = source::at(source, &version);
            let url = archive.map_or(url.clone(), |archive| in_archive(&url, &archive));
            at_url(call, state, version, url, given).await
        }
        None => {
            let what = format!(
                "no source is known for release {version}: it has not been uploaded to or rolled in this cluster"
            );
            Err(Kind::UnknownRelease.problem(what))
        }
    }
}

/// Returns the most recent release with this version among the uploads and plans.
fn known<'a>(state: &'a State, version: &Version, given: Option<Digest>) -> Option<&'a Release> {
    let is_meant = |release: &Release| {
        release.is(version) && given.is_none_or(|given| given == release.sha256)
    };
    let uploaded = state.uploads.values().find(|one| is_meant(&one.release));
    let plans_before = uploaded.map_or(0, |one| one.plans_before);
    let later = state.plans.values().rev();
    let later = later.take_while(|plan| plan.id.0 > plans_before);
    let mut rolled = later.filter_map(|plan| plan.release.as_ref());
    let rolled = rolled.find(|release| is_meant(release));
    rolled.or(uploaded.map(|one| &one.release))
}

/// Builds an unsigned release from a URL. If the request has no digest, uses the one published next
/// to the file.
async fn at_url(
    call: &Call,
    state: &State,
    version: Version,
    url: String,
    given: Option<Digest>,
) -> Result<Release, Problem> {
    // Check the allowlist first, so that the daemon never reads from a URL that the plan could not
    // use.
    check_url(state, &url)?;
    let mut sha256 = match given {
        Some(given) => given,
        None => {
            let published = call.api.core.published_digest(url.clone()).await;
            published.map_err(|why| Kind::NoDigest.problem(why))?
        }
    };
    let mut url = url;
    // The digest is that of an archive, so download it to find the digest of the binary inside.
    if is_called_one(&url) && archive_at(&url).is_none_or(|archive| archive == sha256) {
        let program = call.api.core.program_in(url.clone(), sha256).await;
        let program = program.map_err(|why| Kind::ArtifactRefused.problem(why))?;
        let under_way = || Kind::BeingFetched.problem("the archive is still being downloaded");
        let program = program.ok_or_else(under_way)?;
        if program != sha256 {
            url = in_archive(&url, &sha256);
        }
        sha256 = program;
    }
    Ok(Release::plain(version, url, sha256))
}

pub fn release_version(text: &str) -> Result<Version, Problem> {
    version::asked(text).map_err(|error| {
        let text = clipped(text);
        Kind::MalformedVersion.problem(format!("`{text}` is not a semantic version: {error}"))
    })
}

pub fn sha256(text: &str) -> Result<Digest, Problem> {
    Digest::pasted(text).map_err(|_| {
        Kind::MalformedSha256.problem(format!("`{}` is not a valid SHA-256 digest", clipped(text)))
    })
}

pub fn url(text: &str) -> Result<String, Problem> {
    let refused = |why: &str| {
        let shown = without_secrets(text);
        Kind::MalformedUrl.problem(format!("`{}` {why}", clipped(&shown)))
    };
    if text.len() > URL_LENGTH_MAX {
        return Err(refused("is too long"));
    }
    let parsed = url::Url::parse(text).map_err(|_| refused("is not a valid URL"))?;
    match parsed.scheme() {
        _ if !parsed.username().is_empty() || parsed.password().is_some() => {
            Err(refused("must not contain a username or password"))
        }
        // Only the syntax is checked here. The cluster's allowlist decides on origins, and each
        // host decides on local files.
        "http" | "https" if parsed.has_host() => Ok(text.to_owned()),
        "file" | "upload" => Ok(text.to_owned()),
        _ => Err(refused("must use the http, https or file scheme")),
    }
}
