//! Programs that a person sends to a member, from where a plan brings them to every node.

use axum::body::Body;
use futures_util::StreamExt as _;
use hyper::body::Body as _;
use utoipa::ToSchema;

use super::brought::release_version;
use super::call::Call;
use super::error::Problem;
use super::kind::Kind;
use super::parameters::UPLOAD;
use super::route::{Named, RequestBody, routes};
use crate::agent::binary::upload::Upload;
use crate::api::releases::Artifact;
use crate::base::digest::Digest;
use crate::machine::commands::KeepUpload;
use crate::machine::request::check_url;
use crate::plans::origins::{in_archive, taken_by};
use crate::plans::spec::Release;

routes! {
    PUT "/artifacts/{sha256}" Operator "Send a program, or an archive with it, to be rolled from here" keep, query(UPLOAD);
}

/// Its bytes.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[allow(dead_code)]
pub struct Program(Vec<u8>);

impl RequestBody for Upload {
    const KIND: &'static str = "application/octet-stream";

    fn described() -> Named {
        Named::of::<Program>()
    }

    /// Goes on while it arrives.
    async fn read(_: &mut Call, body: Body) -> Result<Self, Problem> {
        let size = body.size_hint().exact().ok_or_else(|| {
            let problem = Kind::MalformedBody.problem("nothing says how long the file is");
            problem.help("send it with a Content-Length")
        })?;
        let bytes = body.into_data_stream();
        let bytes = bytes.map(|chunk| chunk.map_err(|error| error.to_string()));
        Ok(Self::new(size, bytes.boxed()))
    }
}

/// With a `version`, the cluster remembers it as that.
async fn keep(call: Call, upload: Upload) -> Result<Artifact, Problem> {
    let text = call.param("sha256");
    let sha256: Digest = text.parse().map_err(|_| {
        Kind::MalformedSha256.problem(format!("`{}` is not a SHA-256", super::call::clipped(text)))
    })?;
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
        let url = match program == sha256 {
            true => binary_url.clone(),
            false => in_archive(&binary_url, &sha256),
        };
        let release = Release::plain(version, url, program);
        call.submit(KeepUpload { release }).await?;
    }
    Ok(Artifact {
        binary_url,
        sha256: program,
    })
}
