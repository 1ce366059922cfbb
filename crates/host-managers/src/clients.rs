//! Finds the connections that a drain waits for.

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{proc, run_blocking};
use error::Error;

use crate::error;

/// Returns the clients of the active connections to the database's port, which a drain waits for.
///
/// The daemon's own connections are excluded. It probes continuously, so with a slow database one
/// of them would always be open and the drain would never finish. So are those of the processes in
/// `ignored_trees` and of their descendants.
pub async fn active_clients(
    port: u16,
    ignored_trees: Vec<u32>,
) -> Result<Vec<std::net::SocketAddr>, Error> {
    let counted = run_blocking(move || {
        let clients = proc::connections(port, &[std::process::id()])?;
        if clients.is_empty() {
            return Ok(clients);
        }
        let mut ignored = proc::process_trees(&ignored_trees)?;
        ignored.push(std::process::id());
        proc::connections(port, &ignored)
    })
    .await;
    counted.map_err(|error| Error::Io(io_context("read", "/proc/net/tcp".as_ref())(error)))
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;

    #[tokio::test]
    async fn connection_of_a_child_process_is_ignored() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let client = std::net::TcpStream::connect(address).unwrap();
        let _served = listener.accept().unwrap();
        let _child = tokio::process::Command::new("sleep")
            .arg("60")
            .stdin(OwnedFd::from(client))
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let clients = active_clients(address.port(), vec![std::process::id()]).await;
        assert!(clients.unwrap().is_empty());
    }
}
