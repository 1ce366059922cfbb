//! Writes and reads an archive: a tar file that is encrypted with age. `docs/reference/formats.md` specifies
//! it, and every later release must read `FORMAT`. All functions block.
//!
//! The manifest comes first, so that a foreign archive is refused before it is unpacked. age authenticates
//! every byte and the end of the file, so the archive needs no checksums of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use aegis_updates_host_database::aegis::{Secrets, Shield, VAULT_MODEL};
use aegis_updates_host_database::data_entries;
use aegis_updates_host_os::ThrottledWriter;
use aegis_updates_host_os::files::{self, io_context};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::reading::Count;
use aegis_updates_model::data::{CopyId, Items, Loss, Reading, merge};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tar::{EntryType, Header};

use super::Error;
use crate::protection::secrets::encryption::Encrypted;

pub(super) const FORMAT: u32 = 1;

const MANIFEST: &str = "manifest.json";
const SECRETS: &str = "secrets.json";
const SHIELD: &str = "shield.json";
const DATA: &str = "data";
/// The size limit of each JSON file, which is read into memory.
const DOCUMENT_MAX: u64 = 1 << 30;
const BUFFER_BYTES: usize = 256 << 10;

/// Describes an archive.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub cluster: String,
    pub node: String,
    /// When the backup began.
    pub created: Timestamp,
    /// The version that the binary reported.
    pub version: Option<String>,
    /// The binary that has read the data.
    pub sha256: Digest,
    /// The size of the files in `DATA`.
    pub bytes: u64,
    /// The records that the binary found, by model and item.
    pub counts: BTreeMap<String, Items>,
    /// By model, the files from which it read no record.
    pub unread_files: BTreeMap<String, BTreeSet<String>>,
}

/// What Aegis does not load from its files.
#[derive(Serialize, Deserialize)]
pub(crate) struct Memory {
    pub secrets: Secrets,
    pub shield: Shield,
}

/// What an unpacked archive has besides its data.
#[derive(Serialize, Deserialize)]
pub(crate) struct Attachment {
    pub manifest: Manifest,
    /// The `Memory`, encrypted with the host's key for exports.
    pub memory: Encrypted,
}

impl Manifest {
    /// Returns the copy into which the archive is unpacked.
    pub fn copy(&self) -> CopyId {
        let source = Digest::of(format!("{}/{}", self.cluster, self.node).as_bytes());
        CopyId::of_archive(self.created.as_millisecond().unsigned_abs(), source)
    }

    pub(crate) fn has_secrets(&self) -> bool {
        let vault = self.counts.get(VAULT_MODEL);
        vault.is_some_and(|items| items.values().any(|count| *count > 0))
    }

    pub(super) fn file_name(&self) -> String {
        format!(
            "{}-{}.tar.age",
            self.node,
            self.created.strftime("%Y%m%dT%H%M%SZ")
        )
    }

    /// Returns the records of the archive that another `reading` of its files lacks. The secrets are not
    /// in those files, and an approximate count falls as the archive ages.
    pub(crate) fn unread_by(&self, reading: &Reading) -> Vec<Loss> {
        let counts = self.counts.clone().into_iter();
        let original = Reading {
            models: counts
                .map(|(model, items)| (model, Count::Exact(items)))
                .collect(),
            unread_files: self.unread_files.clone(),
            ..Reading::default()
        };
        let compared =
            original.only(|model| model != VAULT_MODEL && !reading.is_approximate(model));
        merge(compared.losses(reading), original.unread_by(reading))
    }
}

/// A public key of age.
#[derive(Clone)]
pub enum Recipient {
    #[expect(deprecated, reason = "`age-keygen` creates these keys by default")]
    Classic(age::x25519::Recipient),
    PostQuantum(Box<age::pq::Recipient>),
}

impl FromStr for Recipient {
    type Err = Error;

    /// The error does not quote the text, which may be a private key.
    fn from_str(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let classic = text.parse().map(Self::Classic);
        let parsed = classic.or_else(|_| text.parse().map(|key| Self::PostQuantum(Box::new(key))));
        parsed.map_err(|_| Error::InvalidRecipient)
    }
}

/// Creates the key of one archive.
pub(super) fn encryptor(recipients: &[Recipient]) -> Result<age::Encryptor, Error> {
    let recipients = recipients.iter().map(|recipient| match recipient {
        Recipient::Classic(key) => key as &dyn age::Recipient,
        Recipient::PostQuantum(key) => &**key,
    });
    age::Encryptor::with_recipients(recipients).map_err(|error| match error {
        age::EncryptError::IncompatibleRecipients { .. } => Error::MixedRecipients,
        other => other.into(),
    })
}

/// The files and directories of a copy, each directory before its entries.
pub(super) struct Listing {
    root: PathBuf,
    entries: Vec<PathBuf>,
    pub bytes: u64,
}

impl Listing {
    /// Omits symbolic links. A copy has followed every link that leads to data.
    pub(super) fn of(root: &Path) -> Result<Self, files::Error> {
        let mut listing = Self {
            root: root.to_owned(),
            entries: Vec::new(),
            bytes: 0,
        };
        let listed = listing.add(Path::new(""));
        listed.map_err(io_context("list the copy", root))?;
        Ok(listing)
    }

    fn add(&mut self, entry: &Path) -> io::Result<()> {
        let path = self.root.join(entry);
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_file() {
            self.entries.push(entry.to_owned());
            self.bytes += metadata.len();
        } else if metadata.is_dir() {
            self.entries.push(entry.to_owned());
            data_entries(&path, entry)?
                .iter()
                .try_for_each(|it| self.add(it))?;
        }
        Ok(())
    }
}

/// Writes an archive. After an error, the output lacks age's last chunk, so no reader accepts it.
pub(super) fn write(
    output: impl Write,
    encryptor: age::Encryptor,
    manifest: &Manifest,
    memory: &Memory,
    data: &Listing,
) -> io::Result<()> {
    // age hides the cause of an error in writing its header, so the buffer takes the header.
    let encrypted = encryptor.wrap_output(BufWriter::new(output))?;
    let mut tar = tar::Builder::new(BufWriter::with_capacity(BUFFER_BYTES, encrypted));
    // `Archive::unpack` accepts only regular files.
    tar.sparse(false);
    for (name, document) in [
        (MANIFEST, serde_json::to_vec_pretty(manifest)?),
        (SECRETS, serde_json::to_vec(&memory.secrets)?),
        (SHIELD, serde_json::to_vec(&memory.shield)?),
    ] {
        let mut header = Header::new_gnu();
        header.set_size(document.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(manifest.created.as_second().unsigned_abs());
        tar.append_data(&mut header, name, document.as_slice())?;
    }
    for entry in &data.entries {
        tar.append_path_with_name(data.root.join(entry), Path::new(DATA).join(entry))?;
    }
    let encrypted = tar.into_inner()?.into_inner()?;
    encrypted.finish()?.flush()
}

/// An archive whose manifest has been read.
pub struct Archive {
    manifest: Manifest,
    /// The tar file after the manifest.
    rest: Box<dyn Read + Send>,
}

impl Archive {
    /// `identity_file` has the private keys, as `age-keygen` writes them.
    pub fn open(path: &Path, identity_file: &Path) -> Result<Self, Error> {
        let keys = files::read_pem(identity_file).map_err(io_context("read", identity_file))?;
        // A key that was pasted from a password manager often has spaces around it.
        let keys = Vec::from_iter(keys.lines().map(str::trim)).join("\n");
        let invalid = || Error::InvalidIdentity(identity_file.to_owned());
        let keys = age::IdentityFile::from_buffer(keys.as_bytes()).map_err(|_| invalid())?;
        let keys = keys.into_identities().map_err(|_| invalid())?;
        if keys.is_empty() {
            return Err(invalid());
        }
        if path.is_dir() {
            return Err(io_context("open", path)(io::ErrorKind::IsADirectory.into()).into());
        }
        let file = File::open(path).map_err(io_context("open", path))?;
        let decryptor = age::Decryptor::new_buffered(BufReader::with_capacity(BUFFER_BYTES, file))?;
        let mut rest = decryptor.decrypt(keys.iter().map(|it| &**it as &dyn age::Identity))?;
        // A tar file begins with the name of its first entry. If that is the manifest, any error is damage.
        let mut start = Vec::new();
        rest.by_ref()
            .take(MANIFEST.len() as u64)
            .read_to_end(&mut start)
            .map_err(Error::Damaged)?;
        if start != MANIFEST.as_bytes() {
            return Err(Error::NotAnArchive);
        }
        let mut rest: Box<dyn Read + Send> = Box::new(io::Cursor::new(start).chain(rest));

        let manifest: serde_json::Value =
            read_document(&mut rest, MANIFEST).map_err(Error::Damaged)?;
        match manifest["format"].as_u64() {
            Some(format) if format > FORMAT.into() => return Err(Error::TooNew(format)),
            _ => {}
        }
        let manifest = Manifest::deserialize(manifest).map_err(|_| Error::NotAnArchive)?;
        Ok(Self { manifest, rest })
    }

    pub const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Creates the data's files in the empty directory `target`, and returns the rest of the archive.
    /// Fails unless the archive is intact to its last byte.
    pub(super) fn unpack(mut self, target: &Path) -> Result<Memory, Error> {
        let memory = Memory {
            secrets: read_document(&mut self.rest, SECRETS).map_err(Error::Damaged)?,
            shield: read_document(&mut self.rest, SHIELD).map_err(Error::Damaged)?,
        };
        let mut bytes = 0;
        for entry in tar::Archive::new(&mut self.rest)
            .entries()
            .map_err(Error::Damaged)?
        {
            let entry = entry.map_err(Error::Damaged)?;
            // The disk's free space was checked for the manifest's size.
            if entry.size() > self.manifest.bytes - bytes {
                return Err(Error::Damaged(io::ErrorKind::FileTooLarge.into()));
            }
            bytes += unpack_entry(entry, target)?;
        }
        io::copy(&mut self.rest, &mut io::sink()).map_err(Error::Damaged)?;
        if bytes != self.manifest.bytes {
            return Err(Error::Damaged(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(memory)
    }
}

/// Reads the next entry of a tar file, which must be the JSON file `name`.
fn read_document<T: DeserializeOwned>(tar: &mut impl Read, name: &str) -> io::Result<T> {
    let mut bytes = Vec::new();
    {
        let mut archive = tar::Archive::new(&mut *tar);
        let entry = archive.entries()?.next();
        let mut entry = entry.ok_or(io::ErrorKind::UnexpectedEof)??;
        if entry.path()? != Path::new(name) || entry.size() > DOCUMENT_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        entry.read_to_end(&mut bytes)?;
    }
    // tar fills an entry's last block of 512 bytes.
    let padding = bytes.len().next_multiple_of(512) - bytes.len();
    tar.read_exact(&mut vec![0; padding])?;
    // The parser's message could quote a secret.
    serde_json::from_slice(&bytes).map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Creates one file or directory below `target`, and returns its size. Anyone with the public key can
/// make an archive, so links, devices and paths outside `DATA` are refused.
fn unpack_entry(mut entry: tar::Entry<'_, impl Read>, target: &Path) -> Result<u64, Error> {
    let name = entry.path().map_err(Error::Damaged)?.into_owned();
    let is_plain = |it: &&Path| {
        it.components().all(|it| matches!(it, Component::Normal(_)))
            && !it
                .as_os_str()
                .as_encoded_bytes()
                .starts_with(b".aegis-updates")
    };
    let Some(relative) = name.strip_prefix(DATA).ok().filter(is_plain) else {
        return Err(Error::ForbiddenEntry(name));
    };
    let path = target.join(relative);
    let failed = |error| io_context("unpack", &name)(error);
    let mode = entry.header().mode().map_err(Error::Damaged)? & 0o777;
    match entry.header().entry_type() {
        EntryType::Directory => {
            fs::create_dir_all(&path).map_err(failed)?;
            fs::set_permissions(&path, Permissions::from_mode(mode | 0o700)).map_err(failed)?;
            Ok(0)
        }
        EntryType::Regular => {
            let file = File::create_new(&path).map_err(failed)?;
            let mut output = ThrottledWriter::new(&file);
            let mut chunk = vec![0; BUFFER_BYTES];
            let mut bytes = 0;
            // Unlike `io::copy`, this tells a damaged archive from a full disk.
            while let length @ 1.. = entry.read(&mut chunk).map_err(Error::Damaged)? {
                output.write_all(&chunk[..length]).map_err(failed)?;
                bytes += length as u64;
            }
            file.set_permissions(Permissions::from_mode(mode))
                .map_err(failed)?;
            let modified = entry.header().mtime().map_err(Error::Damaged)?;
            let modified = Timestamp::from_second(modified.cast_signed()).unwrap_or_default();
            file.set_modified(modified.into()).map_err(failed)?;
            Ok(bytes)
        }
        _ => Err(Error::ForbiddenEntry(name.clone())),
    }
}
