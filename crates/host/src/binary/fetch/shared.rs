//! Distributes binaries between members, so that only one host downloads a release from its origin.
//!
//! The nodes form a binary tree. The root downloads from the origin, and every other host streams
//! the file from its parent while it is still arriving there. Each receiver verifies the digest, so
//! a member is trusted no more than an origin. This file has both the fetching and the serving
//! side.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::NodeName;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use hyper::body::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::download::{Downloaded, download_from, held};
use super::source::{ArtifactSource, FROM_MEMBER, Limits, RELEASE_MAX, Received, Transfer};
use super::trouble::Trouble;
use crate::binary::{Client, Error, archive};
use crate::files;
use crate::files::off_runtime;
use crate::link::Link;

/// Maximum size of one piece. Encrypting it must not delay a Raft heartbeat.
const PIECE_MAX: usize = 256 << 10;
/// How long a request waits for more bytes to arrive before it gets an empty piece.
const MORE_WITHIN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long to wait for a member to start its own download before trying another source.
const BEGINS_WITHIN: Duration = Duration::from_secs(5);
const ASKED_AGAIN: Duration = Duration::from_millis(200);
/// How long a member has to report whether it has a binary. An unresponsive member is skipped.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
const ASKED_AT_ONCE: usize = 32;
/// An offset past the end of any release. The piece at this offset has no bytes, and its `size`
/// shows whether the member has the complete file.
pub const BEHIND_ALL: u64 = RELEASE_MAX;

/// A range of bytes from a file that a member has or is still downloading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// Empty if no more bytes are available yet.
    pub bytes: Bytes,
    /// The size of the whole file, or `None` while it is still being downloaded.
    pub size: Option<u64>,
}

/// The file that a host fetches, identified by its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// A binary. If it arrives in an archive, it is extracted.
    Program(Digest),
    /// An archive that is stored as it is, for a multi-file release.
    Archive(Digest),
}

impl Wanted {
    /// Selects `archive` if the release is unpacked as a whole, and the binary otherwise.
    pub const fn of(program: Digest, archive: Option<Digest>) -> Self {
        match archive {
            Some(archive) => Self::Archive(archive),
            None => Self::Program(program),
        }
    }

    pub const fn digest(&self) -> &Digest {
        match self {
            Self::Program(digest) | Self::Archive(digest) => digest,
        }
    }
}

/// This process's active downloads, by destination path. A `.part` file alone does not show whether
/// more bytes will arrive, because a crash may have left it behind.
static ARRIVING: Mutex<BTreeMap<PathBuf, Wanted>> = Mutex::new(BTreeMap::new());

/// Registers a download as active until it is dropped.
struct Arrives(PathBuf);

impl Arrives {
    fn at(directory: &Path, wanted: Wanted) -> Self {
        let path = directory.join(wanted.digest().to_string());
        arriving(|all| all.insert(path.clone(), wanted));
        Self(path)
    }
}

impl Drop for Arrives {
    fn drop(&mut self) {
        arriving(|all| all.remove(&self.0));
    }
}

fn arriving<T>(act: impl FnOnce(&mut BTreeMap<PathBuf, Wanted>) -> T) -> T {
    act(&mut ARRIVING.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Fetches a file into `directory`. Tries this node's parent in the tree, then any member that has
/// the complete file, and finally the origin at `url`.
pub async fn fetch(
    link: &dyn Link,
    client: &Client,
    url: &str,
    directory: &Path,
    wanted: Wanted,
    limits: &Limits,
) -> Result<Downloaded, Error> {
    let _arrives = Arrives::at(directory, wanted);
    let expected = wanted.digest();
    let end = Instant::now() + limits.deadline;
    // Give a member only part of the remaining time, so that a deliberately slow one leaves time
    // for the next source.
    let within = |part: u32| Limits {
        deadline: end.saturating_duration_since(Instant::now()) / part,
        ..limits.clone()
    };
    let mut left_out = Vec::new();
    while let Some(name) = link.sender(&left_out) {
        let member = Member {
            link,
            name: &name,
            digest: *expected,
        };
        match download_from(&member, directory, expected, &within(2)).await {
            Err(error) if !is_own(&error) => {
                tracing::warn!(member = %name, %error, "failed to fetch the release from a member; trying another source");
                left_out.push(name);
            }
            done => return done,
        }
    }
    // Prefer a copy in the cluster. It saves a download, and this host may be unable to reach the
    // origin.
    if let Some(found) = any_of(link, &left_out, directory, expected, &within(2)).await? {
        return Ok(found);
    }
    let origin = client.at(url)?;
    if origin.taker().is_none() {
        return download_from(&origin, directory, expected, &within(1)).await;
    }
    Err(Error::Origin {
        url: url.to_owned(),
        doing: "fetch the release from",
        trouble: Trouble::Other {
            why: "no member has the file any more; upload it again with `aegis-updates roll VERSION --file FILE`"
                .to_owned(),
        },
    })
}

/// Fetches a previous binary from any member that has it. A rebuilt host has no backups of its own
/// to roll back to.
pub async fn found(
    link: &dyn Link,
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Option<Downloaded> {
    let found = any_of(link, &[], directory, expected, limits);
    found.await.ok().flatten()
}

/// Returns the local copy, or fetches the file from any member that has all of it. Returns `None`
/// if no member could provide it, and an error only for a local problem.
async fn any_of(
    link: &dyn Link,
    left_out: &[NodeName],
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Result<Option<Downloaded>, Error> {
    if let Some(own) = held(directory, expected).await? {
        return Ok(Some(own));
    }
    let peers = link.peers().into_iter();
    let names = peers.filter_map(|peer| peer.name.parse::<NodeName>().ok());
    let names = names.filter(|name| !left_out.contains(name));
    let asked = names.map(|name| async {
        let has = has_it(link, &name, *expected).await;
        has.then_some(name)
    });
    let mut holders = pin!(stream::iter(asked).buffer_unordered(ASKED_AT_ONCE));
    while let Some(holder) = holders.next().await {
        let Some(name) = holder else { continue };
        let member = Member {
            link,
            name: &name,
            digest: *expected,
        };
        match download_from(&member, directory, expected, limits).await {
            Ok(found) => return Ok(Some(found)),
            Err(error) if is_own(&error) => return Err(error),
            Err(error) => {
                tracing::warn!(member = %name, %error, "failed to fetch the binary from a member that has it")
            }
        }
    }
    Ok(None)
}

/// Whether the member has the complete file. A member that is still downloading reports no size.
async fn has_it(link: &dyn Link, name: &NodeName, digest: Digest) -> bool {
    let answer = timeout(ANSWERS_WITHIN, link.piece(name, digest, BEHIND_ALL)).await;
    matches!(answer, Ok(Ok(Piece { size: Some(_), .. })))
}

/// Whether the error is a problem on this host, which another source would not fix.
fn is_own(error: &Error) -> bool {
    matches!(
        error,
        Error::Staging(_) | Error::NoRoom(_) | Error::Busy { .. }
    )
}

/// Serves a piece of the file with this digest, starting at `offset`. Downloads go to the first of
/// `directories`. Returns `None` if the file is neither present nor being downloaded.
pub async fn piece(directories: [&Path; 2], digest: Digest, offset: u64) -> Option<Piece> {
    let whole = directories.map(|directory| directory.join(digest.to_string()));
    let part = files::beside(&whole[0], ".", ".part");
    let end = Instant::now() + MORE_WITHIN;
    loop {
        let arrives = arriving(|all| all.get(&whole[0]).copied());
        let (whole, part) = (whole.clone(), part.clone());
        let found = off_runtime(move || lies(&whole, &part, arrives, offset)).await?;
        let is_answer = !found.bytes.is_empty() || found.size.is_some() || offset >= BEHIND_ALL;
        if is_answer || Instant::now() >= end {
            return Some(found);
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Reads from the complete file if there is one, and otherwise from the active download. Blocking.
fn lies(whole: &[PathBuf], part: &Path, arrives: Option<Wanted>, offset: u64) -> Option<Piece> {
    if let Some(file) = whole.iter().find_map(|path| File::open(path).ok()) {
        let size = file.metadata().ok()?.len();
        let bytes = read(&file, offset)?;
        let size = Some(size);
        return Some(Piece { bytes, size });
    }
    let is_program = matches!(arrives?, Wanted::Program(_));
    // The download may not have created its file yet.
    let bytes = match File::open(part) {
        // Do not serve an archive's bytes to a member that wants the binary inside it.
        Ok(file) if !(is_program && archive::is_one(&file)) => read(&file, offset)?,
        _ => Bytes::new(),
    };
    Some(Piece { bytes, size: None })
}

fn read(file: &File, offset: u64) -> Option<Bytes> {
    let mut bytes = vec![0; PIECE_MAX];
    let read = file.read_at(&mut bytes, offset).ok()?;
    bytes.truncate(read);
    Some(bytes.into())
}

/// Fetches a file from another member, piece by piece.
struct Member<'a> {
    link: &'a dyn Link,
    name: &'a NodeName,
    digest: Digest,
}

impl Member<'_> {
    /// Requests a piece. The first one is retried, because the member may learn of the plan
    /// slightly later than this host.
    async fn piece(&self, offset: u64) -> Result<Piece, Error> {
        let end = Instant::now() + BEGINS_WITHIN;
        loop {
            match self.link.piece(self.name, self.digest, offset).await {
                Ok(piece) => return Ok(piece),
                Err(why) if offset > 0 || Instant::now() >= end => {
                    return Err(Error::Origin {
                        url: self.name.to_string(),
                        doing: "fetch the release from",
                        trouble: Trouble::Other { why },
                    });
                }
                Err(_) => sleep(ASKED_AGAIN).await,
            }
        }
    }
}

impl ArtifactSource for Member<'_> {
    fn received(&self) -> &'static Received {
        &FROM_MEMBER
    }

    fn name(&self) -> &str {
        self.name.as_str()
    }

    fn send<'a>(&'a self, to: &'a mut Transfer) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut offset = 0;
            loop {
                let piece = to.paced(self.piece(offset)).await??;
                offset += piece.bytes.len() as u64;
                to.expect(piece.size)?;
                let is_whole = piece.size.is_some_and(|size| offset >= size);
                if !piece.bytes.is_empty() && !to.push(piece.bytes).await? || is_whole {
                    return Ok(());
                }
            }
        })
    }
}

/// Returns the parent of `own` in the distribution tree, or `None` if it must download from the
/// origin. Each node has at most two children, so no host sends the file more than twice, whatever
/// the cluster's size.
pub fn sender<'a>(nodes: &[&'a NodeName], own: &NodeName) -> Option<&'a NodeName> {
    let place = nodes.iter().position(|name| *name == own)?;
    let before = place.checked_sub(1)? / 2;
    nodes.get(before).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_reads_the_origin_and_nobody_sends_to_more_than_two() {
        let names: Vec<NodeName> = (100..200)
            .map(|number| format!("n{number}").parse().unwrap())
            .collect();
        let nodes: Vec<&NodeName> = names.iter().collect();
        let senders: Vec<_> = nodes.iter().map(|own| sender(&nodes, own)).collect();
        assert_eq!(senders.iter().filter(|sender| sender.is_none()).count(), 1);
        for name in &nodes {
            let behind = senders.iter().filter(|sender| **sender == Some(name));
            assert!(behind.count() <= 2);
        }
    }

    #[tokio::test]
    async fn a_piece_is_of_the_whole_file_or_of_what_is_there_of_it_yet() {
        let (staged, kept) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let directories = [staged.path(), kept.path()];
        let digest = Digest::of(b"whole");
        let whole = kept.path().join(digest.to_string());
        assert_eq!(piece(directories, digest, 0).await, None);
        let path = staged.path().join(digest.to_string());
        std::fs::write(files::beside(&path, ".", ".part"), "wh").unwrap();
        assert_eq!(piece(directories, digest, 0).await, None, "left by a crash");
        let arrives = Arrives::at(staged.path(), Wanted::Program(digest));
        let found = piece(directories, digest, 1).await.unwrap();
        assert_eq!((&found.bytes[..], found.size), (&b"h"[..], None));
        drop(arrives);
        std::fs::write(whole, "whole").unwrap();
        let found = piece(directories, digest, 2).await.unwrap();
        assert_eq!((&found.bytes[..], found.size), (&b"ole"[..], Some(5)));
    }
}
