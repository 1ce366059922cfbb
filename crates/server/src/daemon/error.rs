//! The errors that stop the daemon or keep it from starting, and their exit codes.

use std::net::SocketAddr;
use std::{fmt, io};

use aegis_updates_host::LedgerError;
use aegis_updates_host_managers::ManagerError;
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_os::{LockError, files, json_file};
use aegis_updates_raft::member::StartError;
use aegis_updates_raft::pki;
use aegis_updates_raft::store::OpenError;

use super::{bootstrap, host, identity};

/// The disk is full or failing, or the stored data is unusable. The service manager keeps restarting
/// the daemon, which therefore returns once there is space. `EX_SOFTWARE` in `sysexits.h`.
pub const EXIT_STORAGE: u8 = 70;
/// An operator must fix the configuration, or something on this host that it refers to. `EX_CONFIG`
/// in `sysexits.h`.
pub const EXIT_CONFIGURATION: u8 = 78;
/// Any other failure. A restart may succeed.
const EXIT_FAILED: u8 = 1;

#[derive(Debug)]
pub enum Error {
    /// This host has neither created nor joined a cluster.
    NoCluster,
    /// Creating or joining a cluster failed.
    Form(bootstrap::Error),
    Identity(identity::Error),
    Credentials(pki::Error),
    NoCredentials,
    /// The data directory is a copy of that of `node`, which is still running at `address`.
    Cloned {
        node: String,
        address: String,
    },
    Tls(String),
    /// The ownership marker, which names the cluster that manages the database, could not be
    /// claimed.
    Marker(marker::Error),
    /// The configuration refers to something that is invalid or missing on this host.
    Host(host::Error),
    /// The database's process manager reported an error that retrying cannot fix.
    Process(ManagerError),
    /// The ledger, the host agent's record of its progress, could not be loaded.
    Ledger(LedgerError),
    /// The lock that allows only one agent to act on the host could not be taken.
    Lock(LockError),
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
    Store(OpenError),
    /// The Raft thread could not be started, or has stopped.
    Consensus(io::Error),
    Start(StartError),
    Clock(io::Error),
    Files(files::Error),
    /// The data directory is in a newer format, or its migration failed.
    Format(crate::migration::Error),
    /// The store failed while running.
    Fatal(String),
}

impl Error {
    pub fn exit_code(&self) -> u8 {
        match self {
            // The address may be assigned later, so the service manager should restart the daemon.
            Self::Listen { source, .. } if source.kind() == io::ErrorKind::AddrNotAvailable => {
                EXIT_FAILED
            }
            Self::Form(bootstrap::Error::Directories(error))
                if error.source.kind() == io::ErrorKind::AddrInUse =>
            {
                EXIT_CONFIGURATION
            }
            Self::Format(crate::migration::Error::InUse(_)) => EXIT_FAILED,
            Self::Marker(marker::Error::Io(error)) if json_file::is_too_new(error) => EXIT_STORAGE,
            Self::Marker(marker::Error::Io(error)) | Self::Host(host::Error::Io(error))
                if error.is_disk_full() =>
            {
                EXIT_STORAGE
            }
            Self::NoCluster
            | Self::Identity(identity::Error::Foreign { .. })
            | Self::NoCredentials
            | Self::Cloned { .. }
            | Self::Tls(_)
            | Self::Marker(_)
            | Self::Host(_)
            | Self::Process(_)
            | Self::Ledger(LedgerError::Foreign { .. })
            | Self::Form(
                bootstrap::Error::Member { .. }
                | bootstrap::Error::Owned { .. }
                | bootstrap::Error::Refused(_)
                | bootstrap::Error::Origins(_),
            )
            | Self::Listen { .. } => EXIT_CONFIGURATION,
            Self::Store(_)
            | Self::Start(_)
            | Self::Files(_)
            | Self::Format(_)
            | Self::Fatal(_)
            | Self::Ledger(LedgerError::Io(_))
            | Self::Identity(identity::Error::Io(_))
            | Self::Credentials(_) => EXIT_STORAGE,
            Self::Form(_) | Self::Lock(_) | Self::Clock(_) | Self::Consensus(_) => EXIT_FAILED,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCluster => f.write_str(
                "this host is not a member of a cluster. To create one, run `aegis-updates cluster init`. \
                 To join one, run `(umask 077; aegis-updates cluster join-token > FILE)` on a member, \
                 copy FILE to this host, then run `aegis-updates cluster join --join-token-file FILE` here",
            ),
            Self::Form(error) => error.fmt(f),
            Self::Identity(error) => error.fmt(f),
            Self::Credentials(error) => error.fmt(f),
            Self::NoCredentials => f.write_str(
                "the member key is missing from the data directory; remove this node with \
                 `aegis-updates cluster remove NODE` on another member, then join it again",
            ),
            Self::Cloned { node, address } => write!(
                f,
                "this host is a copy of {node}, which is still running at {address}. To add it as a new node, run \
                 `aegis-updates node leave --yes`, change node.name and run \
                 `aegis-updates cluster join --join-token-file FILE`. To replace {node}, shut that host down first"
            ),
            Self::Tls(reason) => write!(f, "invalid [tls] configuration: {reason}"),
            Self::Marker(error) => error.fmt(f),
            Self::Host(error) => error.fmt(f),
            Self::Process(error) => error.fmt(f),
            Self::Ledger(error) => error.fmt(f),
            Self::Lock(error) => error.fmt(f),
            Self::Listen { address, source } => {
                write!(f, "failed to listen on {address}: {source}")
            }
            Self::Store(error) => error.fmt(f),
            Self::Start(error) => error.fmt(f),
            Self::Consensus(error) => write!(f, "failed to run the Raft thread: {error}"),
            Self::Clock(error) => write!(f, "failed to read the system clocks: {error}"),
            Self::Files(error) => write!(f, "{error}: {}", error.source),
            Self::Format(error) => error.fmt(f),
            Self::Fatal(reason) => write!(f, "the daemon stopped after a fatal error: {reason}. Run `aegis-updates doctor` to check the disk and the stored files"),
        }
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn full_disk_is_not_a_configuration_error() {
        for (kind, code) in [
            (io::ErrorKind::StorageFull, EXIT_STORAGE),
            (io::ErrorKind::QuotaExceeded, EXIT_STORAGE),
            (io::ErrorKind::NotFound, EXIT_CONFIGURATION),
        ] {
            let cause = || files::io_context("write", Path::new("file"))(kind.into());
            assert_eq!(Error::Marker(marker::Error::Io(cause())).exit_code(), code);
            assert_eq!(Error::Host(host::Error::Io(cause())).exit_code(), code);
        }
    }
}
