//! Routes that upload a binary to this member and download one from it. A plan can use an upload as
//! its source, and the other nodes then fetch it from this member.

use std::ops::Range;
use std::sync::Arc;

use aegis_updates_api::releases::Artifact;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::plans::origins::{in_archive, taken_by};
use aegis_updates_core::plans::spec::Release;
use aegis_updates_core::state_machine::commands::KeepUpload;
use aegis_updates_core::state_machine::request::check_url;
use aegis_updates_host::binary::fetch::shared::BEHIND_ALL;
use aegis_updates_host::binary::fetch::upload::Upload;
use axum::body::Body;
use axum::http::{Response, StatusCode, header};
use futures_util::stream::{self, StreamExt as _};
use hyper::body::Body as _;
use utoipa::ToSchema;

use super::brought::release_version;
use crate::http::call::{Call, clipped};
use crate::http::error::Problem;
use crate::http::kind::Kind;
use crate::http::parameters::UPLOAD;
use crate::http::route::{BYTES, Form, Named, RequestBody, Respond, routes};

routes! {
    PUT "/artifacts/{sha256}" Operator "Upload a binary, or an archive that contains one, to this member" keep, query(UPLOAD);
    GET "/artifacts/{sha256}" Operator "Download a binary, or one byte range of it, from this member (also supports HEAD)" send, query(&[]);
}

/// The raw bytes of the file.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[allow(dead_code)]
pub struct Program(Vec<u8>);

/// A request body that is streamed instead of being parsed as JSON.
struct UploadBody(Upload);

impl RequestBody for UploadBody {
    const KIND: &'static str = BYTES;

    fn described() -> Named {
        Named::of::<Program>()
    }

    /// Wraps the body as a stream, so that the file is never buffered in memory.
    async fn read(_: &mut Call, body: Body) -> Result<Self, Problem> {
        let size = body.size_hint().exact().ok_or_else(|| {
            let problem = Kind::MalformedBody.problem("the upload has no content length");
            problem.help("set the Content-Length header")
        })?;
        let bytes = body.into_data_stream();
        let bytes = bytes.map(|chunk| chunk.map_err(|error| error.to_string()));
        Ok(Self(Upload::new(size, bytes.boxed())))
    }
}

/// With a `version`, the cluster remembers it as that.
async fn keep(call: Call, UploadBody(upload): UploadBody) -> Result<Artifact, Problem> {
    let sha256 = digest(&call)?;
    let core = &call.api.core;
    let binary_url = taken_by(&core.identity().node);
    let allowed = check_url(&call.read().await?.state, &binary_url).map_err(Problem::from);
    let version = call.query.text("version").map(release_version).transpose();
    let version = match allowed.and(version) {
        Ok(version) => version,
        Err(problem) => {
            upload.pass_over().await;
            return Err(problem);
        }
    };
    let kept = core.keep_artifact(sha256, upload).await;
    let program = kept.map_err(|why| Kind::ArtifactRefused.problem(why))?;
    if let Some(version) = version {
        let url = if program == sha256 {
            binary_url.clone()
        } else {
            in_archive(&binary_url, &sha256)
        };
        let release = Release::plain(version, url, program);
        call.submit(KeepUpload { release }).await?;
    }
    Ok(Artifact {
        binary_url,
        sha256: program,
    })
}

fn digest(call: &Call) -> Result<Digest, Problem> {
    let text = call.param("sha256");
    let malformed = |_| format!("`{}` is not a valid SHA-256 digest", clipped(text));
    let digest = text.parse().map_err(malformed);
    digest.map_err(|what| Kind::MalformedSha256.problem(what))
}

/// A streamed response with a file, or one byte range of it.
struct Sent {
    body: Body,
    size: u64,
    /// The requested byte range, or `None` for the whole file.
    part: Option<Range<u64>>,
}

impl Respond for Sent {
    fn form() -> Form {
        Form {
            statuses: &[200, 206],
            kind: BYTES,
            body: Named::of::<Program>(),
            tagged: false,
        }
    }

    fn respond(self) -> Response<Body> {
        let Self { body, size, part } = self;
        let answer = Response::builder()
            .header(header::CONTENT_TYPE, BYTES)
            .header(header::ACCEPT_RANGES, "bytes");
        let answer = match part {
            None => answer.header(header::CONTENT_LENGTH, size),
            Some(Range { start, end }) => answer
                .status(StatusCode::PARTIAL_CONTENT)
                .header(header::CONTENT_LENGTH, end - start)
                .header(
                    header::CONTENT_RANGE,
                    format!("bytes {start}-{}/{size}", end - 1),
                ),
        };
        // The header values are plain ASCII, so building the response cannot fail.
        answer.body(body).unwrap_or_default()
    }
}

async fn send(call: Call) -> Result<Sent, Problem> {
    let sha256 = digest(&call)?;
    let end = call.api.core.artifact(sha256, BEHIND_ALL).await;
    let size = end.and_then(|end| end.size).ok_or_else(|| {
        let node = call.api.core.identity().node;
        Kind::NoArtifact.problem(format!(
            "{node} has no binary with digest {}",
            sha256.short()
        ))
    })?;
    let asked = call.headers.get(header::RANGE);
    let part = asked.and_then(|asked| range(asked.to_str().ok()?, size));
    if part.as_ref().is_some_and(Range::is_empty) {
        return Err(Kind::BeyondTheEnd.problem(format!(
            "the requested range is outside the file, which has {size} bytes"
        )));
    }
    let pieces = stream::try_unfold(part.clone().unwrap_or(0..size), move |left| {
        let api = Arc::clone(&call.api);
        async move {
            if left.is_empty() {
                return Ok(None);
            }
            let piece = api.core.artifact(sha256, left.start).await;
            let piece = piece.filter(|piece| !piece.bytes.is_empty());
            let mut bytes = piece
                .ok_or("the binary was removed during the download")?
                .bytes;
            bytes.truncate(usize::try_from(left.end - left.start).unwrap_or(usize::MAX));
            let next = left.start + bytes.len() as u64;
            Ok::<_, &str>(Some((bytes, next..left.end)))
        }
    });
    let body = Body::from_stream(pieces);
    Ok(Sent { body, size, part })
}

/// Parses a `Range` header and clamps it to the file. The result is empty if the range is outside
/// the file. Returns `None` if the header is not a single byte range, in which case it is ignored
/// (RFC 9110, section 14.2).
fn range(asked: &str, size: u64) -> Option<Range<u64>> {
    Some(match asked.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => size.saturating_sub(count.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => {
            let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last).then_some(first..size.min(last.saturating_add(1)))?
        }
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_range_is_cut_to_the_file_or_passed_over() {
        let of = |asked: &str| super::range(&format!("bytes={asked}"), 10);
        let found = ["2-4", "2-", "-3", "-99", "8-99"].map(of);
        assert_eq!(found, [2..5, 2..10, 7..10, 0..10, 8..10].map(Some));
        assert!(
            ["10-", "-0", "11-12"]
                .iter()
                .all(|asked| of(asked).unwrap().is_empty())
        );
        assert!(
            ["4-2", "1-2,4-5", "x", "-"]
                .iter()
                .all(|asked| of(asked).is_none())
        );
    }
}
