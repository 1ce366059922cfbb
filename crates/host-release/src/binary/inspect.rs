//! Finds out what the file at a release's URL is, before a plan is created: a binary, an archive
//! that contains one, or something that no host can install.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_host_os::{MutexExt as _, free_space, run_blocking};
use aegis_updates_model::base::digest::Digest;
use tokio::time::timeout;

use super::archive::{self, SIGNATURE_SIZE};
use super::error::staging_error;
use super::fetch::download::download_unnamed;
use super::{ArchiveFault, Client, Error, Limits, download_binary};

/// How long to wait for a file's first bytes. After that, its name has to identify the format.
const SIGNATURE_TIMEOUT: Duration = Duration::from_secs(4);
/// The largest archive that a caller without the operator role can make this host download.
const VIEWER_SIZE_MAX: u64 = 256 << 20;
const FINDINGS_KEPT: usize = 64;

#[derive(Debug, Clone)]
pub struct InspectRequest {
    pub url: String,
    /// The digest of the file, or of the binary inside it.
    pub digest: Digest,
    /// Whether the download may be kept, which can displace older releases.
    pub may_store: bool,
}

/// What is known about a release file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// `path` is empty unless the binary is in an archive.
    Binary { path: PathBuf, digest: Digest },
    /// The reason that the file cannot be installed.
    Unsupported(String),
}

/// Inspects release files, one download at a time, and remembers the latest findings.
pub struct Inspector {
    artifacts: PathBuf,
    /// The database's binary, whose name selects among several in an archive.
    installed: PathBuf,
    download_lock: tokio::sync::Mutex<()>,
    /// By the digest of the file, newest first.
    findings: Mutex<VecDeque<(Digest, Finding)>>,
}

impl Inspector {
    pub fn new(artifacts: PathBuf, installed: PathBuf) -> Self {
        Self {
            artifacts,
            installed,
            download_lock: tokio::sync::Mutex::default(),
            findings: Mutex::default(),
        }
    }

    pub fn finding(&self, file: &Digest) -> Option<Finding> {
        let findings = self.findings.locked();
        findings
            .iter()
            .find(|(digest, _)| digest == file)
            .map(|(_, finding)| finding.clone())
    }

    fn record(&self, file: Digest, finding: Option<Finding>) {
        let mut findings = self.findings.locked();
        findings.retain(|(digest, _)| *digest != file);
        if let Some(finding) = finding {
            findings.push_front((file, finding));
        }
        findings.truncate(FINDINGS_KEPT);
    }

    /// Returns the digest of the release's binary, or `None` while another download is running.
    ///
    /// A file that is unreachable or unsupported counts as a binary here. The preview reports it.
    pub async fn binary_digest(
        &self,
        client: &Client,
        request: &InspectRequest,
    ) -> Result<Option<Digest>, Error> {
        let InspectRequest {
            url,
            digest,
            may_store,
        } = request;
        if let Some(Finding::Binary { digest, .. }) = self.finding(digest) {
            return Ok(Some(digest));
        }
        let start = timeout(SIGNATURE_TIMEOUT, client.first_bytes(url, SIGNATURE_SIZE)).await;
        let start = start.ok().and_then(Result::ok);
        let is_archive = start.as_deref().map_or_else(
            || archive::has_archive_extension(url),
            archive::starts_archive,
        );
        if !is_archive {
            self.record(
                *digest,
                start
                    .as_deref()
                    .and_then(unsupported_reason)
                    .map(Finding::Unsupported),
            );
            return Ok(Some(*digest));
        }
        let Ok(_guard) = self.download_lock.try_lock() else {
            return Ok(None);
        };
        // Leave room for the unpacked binary and for the Raft log.
        let room = free_space(&self.artifacts).map_or(0, |space| space.bytes / 4);
        let mut limits = Limits::default();
        limits.size_max = limits.size_max.min(room);
        if *may_store {
            let file = download_binary(client, url, &self.artifacts, digest, &limits).await?;
            return self.resolve_stored(file.path, *digest).await.map(Some);
        }
        limits.size_max = limits.size_max.min(VIEWER_SIZE_MAX);
        let file = download_unnamed(&client.at(url)?, &self.artifacts, digest, &limits).await?;
        let (installed, requested) = (self.installed.clone(), *digest);
        let (path, binary) = run_blocking(move || select(&file, &installed)).await?;
        self.record(
            requested,
            Some(Finding::Binary {
                path,
                digest: binary,
            }),
        );
        Ok(Some(binary))
    }

    /// Returns the digest of the binary that a stored file is or contains, and stores that binary.
    pub async fn resolve_stored(&self, file: PathBuf, digest: Digest) -> Result<Digest, Error> {
        let mut start = Vec::new();
        let opened =
            File::open(&file).and_then(|it| it.take(SIGNATURE_SIZE as u64).read_to_end(&mut start));
        opened.map_err(staging_error("read", &file))?;
        let (path, binary) = archive::resolve_binary(file, digest, self.installed.clone()).await?;
        let unsupported = unsupported_reason(&start).filter(|_| !archive::starts_archive(&start));
        self.record(
            digest,
            Some(unsupported.map_or(
                Finding::Binary {
                    path,
                    digest: binary,
                },
                Finding::Unsupported,
            )),
        );
        Ok(binary)
    }
}

fn select(archive: &File, installed: &Path) -> Result<(PathBuf, Digest), Error> {
    let name = Path::new(installed.file_name().unwrap_or_default());
    archive::select_binary(archive, name).map_err(|why| Error::Archive {
        fault: ArchiveFault::NoBinary,
        why: why.to_string(),
    })
}

/// Names the format of a file that is not an archive, unless it is an ELF binary.
fn unsupported_reason(start: &[u8]) -> Option<String> {
    let format = match start {
        [0x7f, b'E', b'L', b'F', ..] => return None,
        [b'!', b'<', b'a', b'r', b'c', b'h', b'>', ..] => "a Debian package",
        [0xed, 0xab, 0xee, 0xdb, ..] => "an RPM package",
        [b'7', b'z', 0xbc, 0xaf, ..] => "a 7-Zip archive",
        [0x04, 0x22, 0x4d, 0x18, ..] => "compressed with LZ4",
        [0xcf, 0xfa, 0xed, 0xfe, ..] | [0xca, 0xfe, 0xba, 0xbe, ..] => "a macOS binary",
        [b'M', b'Z', ..] => "a Windows binary",
        [b'#', b'!', ..] => "a script",
        [] => "empty",
        _ if start.trim_ascii_start().starts_with(b"<") => "a web page",
        _ => "in an unknown format",
    };
    Some(format!(
        "the file is {format}; a release must be an ELF binary or a tar or zip archive, optionally compressed \
         with gzip, Zstandard, xz or bzip2"
    ))
}
