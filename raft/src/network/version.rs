//! Keeps members of different cluster versions apart. To Raft, they are partitioned.
//!
//! Every path starts with the sender's version, so no member acts on a request of another version.
//! Every response has the receiver's version in a header.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Mutex;

use http::{HeaderMap, Request, Response, StatusCode, Uri};

use super::Body;
use super::routes::error_response;
use crate::CLUSTER_VERSION;
use crate::mutex::MutexExt as _;

const VERSION_HEADER: &str = "x-cluster-version";

/// How a peer's cluster version differs from this build's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VersionMismatch {
    #[error("the member runs an older aegis-updates; upgrade its host")]
    Older,
    #[error("the member runs a newer aegis-updates; upgrade this host")]
    Newer,
}

/// The peers whose latest response had another version.
#[derive(Debug, Default)]
pub(super) struct Mismatches(Mutex<BTreeMap<u64, VersionMismatch>>);

impl Mismatches {
    pub(super) fn record(&self, peer: u64, mismatch: Option<VersionMismatch>) {
        let mut peers = self.0.locked();
        match mismatch {
            Some(mismatch) => peers.insert(peer, mismatch),
            None => peers.remove(&peer),
        };
    }

    pub(super) fn get(&self, peer: u64) -> Option<VersionMismatch> {
        self.0.locked().get(&peer).copied()
    }
}

/// Puts this build's version in front of an outgoing request's path.
pub(super) fn add_prefix<B>(request: &mut Request<B>) -> Result<(), http::uri::InvalidUri> {
    *request.uri_mut() = format!("/v{CLUSTER_VERSION}{}", request.uri()).parse()?;
    Ok(())
}

/// Returns an incoming request's URI without its version, or `None` if that is not this build's.
pub(super) fn strip_prefix(uri: &Uri) -> Option<Uri> {
    let path = uri.path_and_query()?.as_str();
    let rest = path.strip_prefix(&format!("/v{CLUSTER_VERSION}"))?;
    rest.starts_with('/').then_some(rest)?.parse().ok()
}

/// Returns the response to a request of another version. Its text is shown on the sender's host.
pub(super) fn rejection() -> Response<Body> {
    let reason = format!(
        "the member has cluster version {CLUSTER_VERSION}; install the same aegis-updates on every host"
    );
    error_response(StatusCode::UPGRADE_REQUIRED, &reason)
}

pub(super) fn add_header(headers: &mut HeaderMap) {
    headers.insert(VERSION_HEADER, CLUSTER_VERSION.into());
}

/// Checks that a response is from this build's version. The header was added in version 8.
pub(super) fn check(headers: &HeaderMap) -> Result<(), VersionMismatch> {
    let header = headers.get(VERSION_HEADER);
    let version: Option<u32> = header.and_then(|value| value.to_str().ok()?.parse().ok());
    match version.cmp(&Some(CLUSTER_VERSION)) {
        Ordering::Equal => Ok(()),
        Ordering::Less => Err(VersionMismatch::Older),
        Ordering::Greater => Err(VersionMismatch::Newer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_of_this_version_are_accepted() {
        let mut request = Request::post("/peer/log?lines=3").body(()).unwrap();
        add_prefix(&mut request).unwrap();
        assert_eq!(strip_prefix(request.uri()).unwrap(), "/peer/log?lines=3");
        for path in [
            "/raft/v1/append".to_owned(),
            "/join".to_owned(),
            format!("/v{}/join", CLUSTER_VERSION + 1),
            format!("/v{CLUSTER_VERSION}0/join"),
        ] {
            assert_eq!(strip_prefix(&path.parse().unwrap()), None, "{path}");
        }
    }

    #[test]
    fn response_tells_which_side_is_older() {
        let mut headers = HeaderMap::new();
        assert_eq!(check(&headers), Err(VersionMismatch::Older));
        add_header(&mut headers);
        assert_eq!(check(&headers), Ok(()));
        headers.insert(VERSION_HEADER, (CLUSTER_VERSION + 1).into());
        assert_eq!(check(&headers), Err(VersionMismatch::Newer));
    }
}
