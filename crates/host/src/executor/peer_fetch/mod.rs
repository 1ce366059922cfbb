//! Distributes binaries between cluster members, so that only one host downloads a release from its
//! origin.
//!
//! The *origin* is the URL at which the release is published. The nodes form a tree. The root downloads
//! from the origin, and every other host streams the file from its parent while the parent is still
//! receiving it. A host requests the file in *pieces*, each a range of bytes. Each receiver verifies
//! the digest, so a member is trusted no more than an origin.
//!
//! This file is the receiving side, and `serve` is the serving side.

mod serve;

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use aegis_updates_host_release::{
    ArtifactSource, BinaryError, ByteCounter, Client, Downloaded, FROM_MEMBER, FetchError, Limits,
    Transfer, download_from, find_local,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, sleep, timeout};

use self::serve::DownloadGuard;
pub use self::serve::{OFFSET_PAST_END, serve_piece};
use crate::cluster_link::{ClusterLink, Piece};

/// This module logs under the path of the `host-release` module that downloads from origins, so that one
/// log filter selects all downloads.
const LOG_TARGET: &str = "aegis_updates_host_release::binary::fetch::peer_fetch";

/// How long to wait for a member to start its own download before trying another source.
const FIRST_PIECE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a member has to report whether it has a binary. An unresponsive member is skipped.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_QUERIES: usize = 32;

/// The file that a host fetches, identified by its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchTarget {
    /// A binary. If it arrives in an archive, it is extracted.
    Binary(Digest),
    /// An archive that is stored as it is, for a multi-file release.
    Archive(Digest),
}

impl FetchTarget {
    /// Selects the file to fetch. `program` is the binary's digest. `archive` is the archive's digest, and
    /// is set only if this host installs all files of a multi-file release.
    pub(crate) const fn select(program: Digest, archive: Option<Digest>) -> Self {
        match archive {
            Some(archive) => Self::Archive(archive),
            None => Self::Binary(program),
        }
    }

    pub(crate) const fn digest(&self) -> &Digest {
        match self {
            Self::Binary(digest) | Self::Archive(digest) => digest,
        }
    }
}

/// Fetches a file into `directory`. Tries this node's parent in the tree first. If the parent fails, the
/// tree is rebuilt without it, and the new parent is tried. Once this node has no parent, it tries any
/// other member that has the complete file, and finally the origin at `url`.
pub async fn fetch(
    link: &dyn ClusterLink,
    client: &Client,
    url: &str,
    directory: &Path,
    target: FetchTarget,
    limits: &Limits,
) -> Result<Downloaded, BinaryError> {
    let _guard = DownloadGuard::register(directory, target);
    let expected = target.digest();
    let end = Instant::now() + limits.deadline;
    let remaining_limits = || Limits {
        deadline: end.saturating_duration_since(Instant::now()),
        ..limits.clone()
    };
    // A member gets only half of the remaining time, so that a slow or malicious one leaves time for the
    // next source.
    let member_limits = || {
        let mut limits = remaining_limits();
        limits.deadline /= 2;
        limits
    };
    let mut excluded = Vec::new();
    while let Some(name) = link.choose_source_peer(&excluded) {
        let member = MemberSource {
            link,
            name: &name,
            digest: *expected,
        };
        match download_from(&member, directory, expected, &member_limits()).await {
            Err(error) if !is_local_error(&error) => {
                tracing::warn!(target: LOG_TARGET, member = %name, %error, "failed to fetch the release from a member; trying another source");
                excluded.push(name);
            }
            result => return result,
        }
    }
    // This node has no parent left in the tree. It still prefers any member that has the complete file,
    // because this host may be unable to reach the origin.
    if let Some(downloaded) =
        fetch_from_any_member(link, &excluded, directory, expected, &member_limits()).await?
    {
        return Ok(downloaded);
    }
    let origin = client.at(url)?;
    // Download from the origin, unless `url` stands for a file that an operator uploaded to a member. Only
    // members have such a file, so no source is left.
    if origin.upload_node().is_none() {
        return download_from(&origin, directory, expected, &remaining_limits()).await;
    }
    Err(BinaryError::Origin {
        url: url.to_owned(),
        doing: "fetch the release from",
        trouble: FetchError::Other {
            why: "no member has the file any more; upload it again with `aegis-updates roll VERSION --file FILE`"
                .to_owned(),
        },
    })
}

/// Fetches the binary that a rollback needs from any member that has it. A host that was rebuilt after
/// the update has no saved copy of that binary.
pub(crate) async fn fetch_previous_binary(
    link: &dyn ClusterLink,
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Option<Downloaded> {
    let download = fetch_from_any_member(link, &[], directory, expected, limits);
    download.await.ok().flatten()
}

/// Returns the local copy, or fetches the file from any member that has all of it. Returns `None`
/// if no member could provide it, and an error only for a local problem.
async fn fetch_from_any_member(
    link: &dyn ClusterLink,
    excluded: &[NodeName],
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Result<Option<Downloaded>, BinaryError> {
    if let Some(local_copy) = find_local(directory, expected).await? {
        return Ok(Some(local_copy));
    }
    let peers = link.peers().into_iter();
    let names = peers.filter_map(|peer| peer.name.parse::<NodeName>().ok());
    let names = names.filter(|name| !excluded.contains(name));
    let queries = names.map(|name| async {
        let has_file = has_complete_file(link, &name, *expected).await;
        has_file.then_some(name)
    });
    let mut holders = pin!(stream::iter(queries).buffer_unordered(MAX_CONCURRENT_QUERIES));
    while let Some(holder) = holders.next().await {
        let Some(name) = holder else { continue };
        let member = MemberSource {
            link,
            name: &name,
            digest: *expected,
        };
        match download_from(&member, directory, expected, limits).await {
            Ok(downloaded) => return Ok(Some(downloaded)),
            Err(error) if is_local_error(&error) => return Err(error),
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, member = %name, %error, "failed to fetch the binary from a member that has it")
            }
        }
    }
    Ok(None)
}

/// Whether the member has the complete file. A member that is still downloading reports no size.
async fn has_complete_file(link: &dyn ClusterLink, name: &NodeName, digest: Digest) -> bool {
    let response = timeout(
        QUERY_TIMEOUT,
        link.fetch_piece(name, digest, OFFSET_PAST_END),
    )
    .await;
    matches!(response, Ok(Ok(Piece { size: Some(_), .. })))
}

/// Whether the error is a problem on this host, which another source would not fix.
fn is_local_error(error: &BinaryError) -> bool {
    matches!(
        error,
        BinaryError::Staging(_) | BinaryError::NoSpace(_) | BinaryError::Busy { .. }
    )
}

/// Fetches a file from another member, piece by piece.
struct MemberSource<'a> {
    link: &'a dyn ClusterLink,
    name: &'a NodeName,
    digest: Digest,
}

impl MemberSource<'_> {
    /// Requests the piece at `offset`. A request for the first piece is retried, because the member may
    /// learn of the plan, and start its own download, slightly later than this host.
    async fn request_piece(&self, offset: u64) -> Result<Piece, BinaryError> {
        let end = Instant::now() + FIRST_PIECE_TIMEOUT;
        loop {
            match self.link.fetch_piece(self.name, self.digest, offset).await {
                Ok(received) => return Ok(received),
                Err(why) if offset > 0 || Instant::now() >= end => {
                    return Err(BinaryError::Origin {
                        url: self.name.to_string(),
                        doing: "fetch the release from",
                        trouble: FetchError::Other {
                            why: format!("{why:#}"),
                        },
                    });
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }
}

impl ArtifactSource for MemberSource<'_> {
    fn counter(&self) -> &'static ByteCounter {
        &FROM_MEMBER
    }

    fn name(&self) -> &str {
        self.name.as_str()
    }

    /// Passes the file's pieces to `transfer`, which enforces the limits on size and speed and forwards the
    /// bytes to be written to disk. Stops at the end of the file, or when `transfer` accepts no more bytes.
    fn send<'a>(&'a self, transfer: &'a mut Transfer) -> BoxFuture<'a, Result<(), BinaryError>> {
        Box::pin(async move {
            let mut offset = 0;
            loop {
                let received = transfer.with_min_rate(self.request_piece(offset)).await??;
                offset += received.bytes.len() as u64;
                transfer.check_size(received.size)?;
                let is_complete = received.size.is_some_and(|size| offset >= size);
                let is_receiver_gone =
                    !received.bytes.is_empty() && !transfer.push(received.bytes).await?;
                if is_receiver_gone || is_complete {
                    return Ok(());
                }
            }
        })
    }
}

/// Returns the parent of `node` in the distribution tree, or `None` if `node` must download from the
/// origin. `nodes` lists the tree level by level, starting at the root. Each node has at most two
/// children, so a host normally sends the file at most twice, whatever the cluster's size.
pub fn tree_parent<'a>(nodes: &[&'a NodeName], node: &NodeName) -> Option<&'a NodeName> {
    let position = nodes.iter().position(|name| *name == node)?;
    let parent = position.checked_sub(1)? / 2;
    nodes.get(parent).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_has_one_root_and_at_most_two_children() {
        let names: Vec<NodeName> = (100..200)
            .map(|number| format!("n{number}").parse().unwrap())
            .collect();
        let nodes: Vec<&NodeName> = names.iter().collect();
        let parents: Vec<_> = nodes.iter().map(|node| tree_parent(&nodes, node)).collect();
        assert_eq!(parents.iter().filter(|parent| parent.is_none()).count(), 1);
        for name in &nodes {
            let children = parents.iter().filter(|parent| **parent == Some(name));
            assert!(children.count() <= 2);
        }
    }
}
