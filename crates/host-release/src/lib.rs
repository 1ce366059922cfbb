//! Releases on one host: `binary` fetches, unpacks, backs up and installs them, and `trust` signs and
//! verifies their repositories.

// Without `testing`, the items that only it exports are unreachable.
#![cfg_attr(feature = "testing", warn(unreachable_pub))]

mod binary;
mod trust;

// Fetching a binary from its origin, another member or an upload.
pub use self::binary::fetch::download::{Downloaded, download_from, find_local};
pub use self::binary::fetch::fetch_error::FetchError;
pub use self::binary::fetch::origin::Origin;
pub use self::binary::fetch::source::{
    ArtifactSource, ByteCounter, FROM_MEMBER, FROM_ORIGIN, FROM_UPLOAD, RELEASE_MAX, Transfer,
};
pub use self::binary::fetch::upload::Upload;
pub use self::binary::{Client, FetchConfig, Limits, download_binary, published_digest};

// Checking and staging a binary.
pub use self::binary::disk_space::SpaceShortage;
pub use self::binary::inspect::{Finding as InspectionFinding, InspectRequest, Inspector};
pub use self::binary::probe::Probe as BinaryProbe;
pub use self::binary::stage::Staged;
pub use self::binary::{
    ArchiveFault, Error as BinaryError, require_space, require_writable, stage_binary,
    verify_sha256,
};

// Backing up, installing and pruning binaries.
pub use self::binary::install::attributes::preserve as preserve_attributes;
pub use self::binary::install::backup::Backup;
pub use self::binary::install::private_copy::replace_with_copy;
pub use self::binary::install::running::{copy_running_binary, install_running_binary};
pub use self::binary::prune::prune as prune_binaries;
pub use self::binary::{
    Applied, Prepared, Running, apply_before, apply_binary, backup_current_binary,
    discard as discard_prepared, find_any_prepared, has_durable_backup, is_durably_installed,
    prepare, prepared as find_prepared,
};

/// Releases that are archives of several files.
pub mod archive {
    pub use crate::binary::archive::{
        SelectionError, extract_by_digest, is_archive, select_binary,
    };
}

/// The directories into which such releases are unpacked.
pub mod release_dirs {
    pub use crate::binary::archive::release_dirs::{
        check_replaceable, prune, release_root, root, store_binary, unpack,
    };
}

// Verifying and editing signed repositories.
pub use self::trust::editor::LocalRepository;
pub use self::trust::publish::publish as publish_repository;
pub use self::trust::transport::MetadataSource;
pub use self::trust::{Error as TrustError, Keyring, SignedRelease, VerifiedRepository};

/// Signing keys and build certificates.
pub mod keys {
    pub use crate::trust::keys::{attest, certify, digest, keygen, signature};
}

/// Repositories that are carried to a cluster as archives.
pub mod offline {
    pub use crate::trust::offline::{files, metadata, pack};
}

/// What only the tests of other crates use.
#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::binary::archive::extract::extract;
    pub use crate::binary::archive::has_archive_extension;
    pub use crate::trust::verify::summarize;
}
