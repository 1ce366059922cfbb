//! Configures the database login, which the daemon needs to keep the secrets. All functions block.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::Credentials;
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{files, guarded};
use toml_edit::DocumentMut;

/// Returns the default credentials file of a configuration: `database.credentials` beside
/// `config.toml`, and `NAME.credentials` beside `NAME.toml`.
pub fn default_path(config_path: &Path) -> PathBuf {
    let path = std::path::absolute(config_path).unwrap_or_else(|_| config_path.to_owned());
    if path.ends_with("config.toml") {
        path.with_file_name("database.credentials")
    } else {
        path.with_extension("credentials")
    }
}

/// Writes the credentials file with mode 0600. A new file gets the configuration's owner, because
/// the daemon must be able to read both.
pub fn write(
    credentials: &Credentials,
    path: &Path,
    config_path: &Path,
) -> Result<(), files::Error> {
    let owner = path.metadata().or_else(|_| config_path.metadata());
    let owner = owner.map_err(io_context("read", config_path))?;
    replace(path, &credentials.to_text(), &owner, 0o600)
}

/// Sets `database.credentials_file`, and keeps the rest of the configuration as it is written.
pub fn configure(config_path: &Path, path: &Path) -> Result<(), files::Error> {
    let edit = || {
        // The parser's error quotes the file, which can contain secrets.
        let invalid = || io::Error::from(io::ErrorKind::InvalidData);
        let text = files::read_text(config_path)?;
        let mut document: DocumentMut = text.parse().map_err(|_| invalid())?;
        let path = path.to_str().ok_or_else(invalid)?;
        document["database"]["credentials_file"] = toml_edit::value(path);
        Ok((document.to_string(), config_path.metadata()?))
    };
    let (text, metadata) = edit().map_err(io_context("edit", config_path))?;
    replace(config_path, &text, &metadata, metadata.mode() & 0o777)
}

/// Atomically replaces a file, or the file that it links to, with one that has the owner of `owner`.
fn replace(path: &Path, text: &str, owner: &fs::Metadata, mode: u32) -> Result<(), files::Error> {
    let target = guarded::target(path).map_err(io_context("write", path))?;
    let write = || {
        let mut temporary = tempfile::NamedTempFile::new_in(files::parent(target.path()))?;
        temporary.write_all(text.as_bytes())?;
        let file = temporary.as_file();
        fchown(file, Some(owner.uid()), Some(owner.gid()))?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()?;
        temporary.persist(&target).map_err(|error| error.error)
    };
    write().map_err(io_context("write", path))?;
    files::sync_parent(target.path())
}
