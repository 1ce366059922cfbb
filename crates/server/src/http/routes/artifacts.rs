//! Routes that upload a binary to this member and download one from it. A plan can use an upload as
//! its source, and the other nodes then fetch it from this member.

use std::ops::Range;
use std::sync::Arc;

use aegis_updates_api::releases::Artifact;
use aegis_updates_cluster::state_machine::commands::RecordUpload;
use aegis_updates_cluster::state_machine::validation::check_url;
use aegis_updates_host::OFFSET_PAST_END;
use aegis_updates_host_release::Upload;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::{upload_url, with_archive_digest};
use aegis_updates_model::plans::spec::Release;
use axum::body::Body;
use axum::http::{Response, StatusCode, header};
use futures_util::stream::{self, StreamExt as _};
use hyper::body::Body as _;
use utoipa::ToSchema;

use super::resolve_release::release_version;
use crate::http::call::{Call, truncate_input};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::parameters::UPLOAD;
use crate::http::route::{BYTES, RequestBody, Respond, ResponseSpec, SchemaRef, routes};

routes! {
    PUT "/artifacts/{sha256}" Operator "Upload a binary, or an archive that contains one, to this member" upload_artifact, query(UPLOAD);
    GET "/artifacts/{sha256}" Operator "Download a binary, or one byte range of it, from this member (also supports HEAD)" download_artifact, query(&[]);
}

/// The raw bytes of the file.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[allow(dead_code)]
pub(crate) struct BinaryFile(Vec<u8>);

/// A request body that is streamed instead of being parsed as JSON.
struct UploadBody(Upload);

impl RequestBody for UploadBody {
    const MEDIA_TYPE: &'static str = BYTES;

    fn body_schema() -> SchemaRef {
        SchemaRef::of::<BinaryFile>()
    }

    /// Wraps the body as a stream, so that the file is never buffered in memory.
    async fn read(_: &mut Call, body: Body) -> Result<Self, Problem> {
        let size = body.size_hint().exact().ok_or_else(|| {
            let problem = Kind::MalformedBody.problem("the upload has no content length");
            problem.help("set the Content-Length header")
        })?;
        let bytes = body.into_data_stream();
        Ok(Self(Upload::new(size, bytes.boxed())))
    }
}

/// Stores the uploaded file on this member. If the request has a `version` parameter, also records
/// the file in the cluster state as that release.
async fn upload_artifact(call: Call, UploadBody(upload): UploadBody) -> Result<Artifact, Problem> {
    let sha256 = digest(&call)?;
    let core = &call.api.core;
    let binary_url = upload_url(&core.identity().node);
    check_url(&call.read().await?.state, &binary_url)?;
    let version = call
        .query
        .text("version")
        .map(release_version)
        .transpose()?;
    let stored = core.store_artifact(sha256, upload).await;
    let binary_digest = stored.map_err(|why| Kind::ArtifactRefused.problem(format!("{why:#}")))?;
    if let Some(version) = version {
        // If the digests differ, the upload is an archive, and its own digest goes in the URL.
        let url = if binary_digest == sha256 {
            binary_url.clone()
        } else {
            with_archive_digest(&binary_url, &sha256)
        };
        let release = Release::plain(version, url, binary_digest);
        call.submit(RecordUpload { release }).await?;
    }
    Ok(Artifact {
        binary_url,
        sha256: binary_digest,
    })
}

fn digest(call: &Call) -> Result<Digest, Problem> {
    let text = call.param("sha256");
    let malformed = |_| format!("`{}` is not a valid SHA-256 digest", truncate_input(text));
    let digest = text.parse().map_err(malformed);
    digest.map_err(|message| Kind::MalformedSha256.problem(message))
}

/// A streamed response with a file, or one byte range of it.
struct Download {
    body: Body,
    size: u64,
    /// The requested byte range, or `None` for the whole file.
    byte_range: Option<Range<u64>>,
}

impl Respond for Download {
    fn response_spec() -> ResponseSpec {
        ResponseSpec {
            statuses: &[200, 206],
            media_type: BYTES,
            body: SchemaRef::of::<BinaryFile>(),
            has_etag: false,
        }
    }

    fn respond(self) -> Response<Body> {
        let Self {
            body,
            size,
            byte_range,
        } = self;
        let response = Response::builder()
            .header(header::CONTENT_TYPE, BYTES)
            .header(header::ACCEPT_RANGES, "bytes");
        let response = match byte_range {
            None => response.header(header::CONTENT_LENGTH, size),
            Some(Range { start, end }) => response
                .status(StatusCode::PARTIAL_CONTENT)
                .header(header::CONTENT_LENGTH, end - start)
                .header(
                    header::CONTENT_RANGE,
                    format!("bytes {start}-{}/{size}", end - 1),
                ),
        };
        // The header values are plain ASCII, so building the response cannot fail.
        response.body(body).unwrap_or_default()
    }
}

async fn download_artifact(call: Call) -> Result<Download, Problem> {
    let sha256 = digest(&call)?;
    // A read past the end returns only the file's size.
    let size_probe = call
        .api
        .core
        .read_artifact_chunk(sha256, OFFSET_PAST_END)
        .await;
    let size = size_probe
        .and_then(|size_probe| size_probe.size)
        .ok_or_else(|| {
            let node = call.api.core.identity().node;
            Kind::NoArtifact.problem(format!(
                "{node} has no binary with digest {}",
                sha256.short()
            ))
        })?;
    let header_value = call.headers.get(header::RANGE);
    let byte_range =
        header_value.and_then(|header_value| parse_range(header_value.to_str().ok()?, size));
    if byte_range.as_ref().is_some_and(Range::is_empty) {
        return Err(Kind::BeyondTheEnd.problem(format!(
            "the requested range is outside the file, which has {size} bytes"
        )));
    }
    // Stream the range one chunk at a time.
    let chunks = stream::try_unfold(byte_range.clone().unwrap_or(0..size), move |remaining| {
        let api = Arc::clone(&call.api);
        async move {
            if remaining.is_empty() {
                return Ok(None);
            }
            let chunk = api.core.read_artifact_chunk(sha256, remaining.start).await;
            let chunk = chunk.filter(|chunk| !chunk.bytes.is_empty());
            let mut bytes = chunk
                .ok_or("the binary was removed during the download")?
                .bytes;
            bytes.truncate(usize::try_from(remaining.end - remaining.start).unwrap_or(usize::MAX));
            let next = remaining.start + bytes.len() as u64;
            Ok::<_, &str>(Some((bytes, next..remaining.end)))
        }
    });
    let body = Body::from_stream(chunks);
    Ok(Download {
        body,
        size,
        byte_range,
    })
}

/// Parses a `Range` header and clamps it to the file. The result is empty if the range is outside
/// the file. Returns `None` if the header is not a single byte range, in which case it is ignored
/// (RFC 9110, section 14.2).
fn parse_range(header_value: &str, size: u64) -> Option<Range<u64>> {
    Some(
        match header_value.strip_prefix("bytes=")?.split_once('-')? {
            // `-N` requests the last N bytes.
            ("", count) => size.saturating_sub(count.parse().ok()?)..size,
            (first, "") => first.parse().ok()?..size,
            (first, last) => {
                let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
                (first <= last).then_some(first..size.min(last.saturating_add(1)))?
            }
        },
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn range_is_clamped_to_file_or_ignored() {
        let parse = |header_value: &str| super::parse_range(&format!("bytes={header_value}"), 10);
        let ranges = ["2-4", "2-", "-3", "-99", "8-99"].map(parse);
        assert_eq!(ranges, [2..5, 2..10, 7..10, 0..10, 8..10].map(Some));
        assert!(
            ["10-", "-0", "11-12"]
                .iter()
                .all(|header_value| parse(header_value).unwrap().is_empty())
        );
        assert!(
            ["4-2", "1-2,4-5", "x", "-"]
                .iter()
                .all(|header_value| parse(header_value).is_none())
        );
    }
}
