//! Checks that a daemon could start on this host before the host asks to join. Otherwise the join
//! would use up the token and leave the cluster with a member that never responds.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use aegis_updates_host_os::files;
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_release::{require_space, require_writable};

use super::data_directory::DataDirectory;
use super::doctor::is_daemon_running;
use super::error::Error;
use super::listeners;
use crate::config::Config;

/// Enough for the credentials and a new Raft store.
const FREE_BYTES_MIN: u64 = 8 << 20;
const FREE_INODES_MIN: u64 = 32;

/// Checks the directories, the listen addresses and the control socket. Blocking.
pub(crate) fn check(config: &Config, dirs: &DataDirectory) -> Result<(), files::Error> {
    for directory in [
        &dirs.data_dir,
        &dirs.raft,
        &dirs.ledger,
        &dirs.tls,
        &dirs.trust,
        &dirs.supervisor,
    ] {
        require_writable(directory)
            .and_then(|()| require_space(directory, FREE_BYTES_MIN, FREE_INODES_MIN))
            .map_err(|error| io_context("use", directory)(io::Error::other(error.to_string())))?;
    }
    if is_daemon_running(config) {
        let why = "a daemon is listening on it. Stop that daemon, or change node.control_socket";
        let error = io::Error::new(ErrorKind::AddrInUse, why);
        return Err(io_context("listen on", &config.node.control_socket)(error));
    }
    for (key, address) in addresses(config) {
        if let Err(error) = TcpListener::bind(address)
            && is_address_error(&error)
        {
            let why =
                format!("{error}. Make the address available or change {key}, then join again");
            let error = io::Error::new(error.kind(), why);
            return Err(io_context("listen on", Path::new(&address.to_string()))(
                error,
            ));
        }
    }
    Ok(())
}

/// Returns each listen address with its configuration key.
pub(crate) fn addresses(config: &Config) -> [(&'static str, SocketAddr); 4] {
    [
        ("listen.api", config.listen.api),
        ("listen.members", config.listen.members),
        ("listen.probes", config.listen.probes),
        ("listen.agent_check", config.listen.agent_check),
    ]
}

/// Waits for unassigned addresses, because a daemon that joins during boot can start before the
/// network is configured.
pub(crate) async fn wait_for(addresses: &[(&str, SocketAddr)]) -> Result<(), Error> {
    for (_, address) in addresses {
        listeners::bind(*address).await?;
    }
    Ok(())
}

/// Returns whether an address is unusable for any user. The daemon may have more privileges than
/// this command.
pub fn is_address_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::bootstrap;

    #[tokio::test]
    async fn busy_address_exits_with_78() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let busy = [("listen.api", listener.local_addr().unwrap())];
        assert_eq!(wait_for(&busy).await.unwrap_err().exit_code(), 78);
        for (kind, code) in [(ErrorKind::AddrInUse, 78), (ErrorKind::AddrNotAvailable, 1)] {
            let error = io_context("listen on", Path::new("socket"))(io::Error::from(kind));
            assert_eq!(
                Error::Form(bootstrap::Error::Directories(error)).exit_code(),
                code
            );
        }
    }
}
