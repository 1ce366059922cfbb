//! Lists the TCP sockets that are in one state. Blocking.
//!
//! The kernel filters them through its socket diagnostics. `/proc/net/tcp` is only the fallback,
//! because it lists every socket, and a busy host has tens of thousands in `TIME_WAIT`. Reading those
//! can make a health probe too old to justify the next step, which would stall a rollback.

use std::io;
use std::net::SocketAddr;

use procfs::ProcError;
use procfs::net::TcpState;

use super::tcp::{self, StateFlags};

/// IPv4-mapped IPv6 addresses are reduced to their IPv4 form, so that both ends of a connection
/// report the same addresses.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub local_address: SocketAddr,
    pub remote_address: SocketAddr,
    pub inode: u64,
}

pub(crate) fn listening() -> io::Result<Vec<Entry>> {
    from_diagnostics(StateFlags::LISTEN).or_else(|_| from_proc(&TcpState::Listen))
}

pub(crate) fn established() -> io::Result<Vec<Entry>> {
    from_diagnostics(StateFlags::ESTABLISHED).or_else(|_| from_proc(&TcpState::Established))
}

fn from_diagnostics(state: StateFlags) -> io::Result<Vec<Entry>> {
    let entries = tcp::sockets(state)?.into_iter().map(|socket| Entry {
        local_address: socket.local(),
        remote_address: socket.remote(),
        inode: socket.inode(),
    });
    Ok(entries.collect())
}

fn from_proc(state: &TcpState) -> io::Result<Vec<Entry>> {
    let mut sockets = Vec::new();
    for table in [procfs::net::tcp, procfs::net::tcp6] {
        match table() {
            Ok(table) => sockets.extend(table.into_iter().filter(|it| it.state == *state)),
            // A kernel without IPv6 has no second table.
            Err(ProcError::NotFound(_)) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port()).into();
    let entries = sockets.into_iter().map(|socket| Entry {
        local_address: canonical(socket.local_address),
        remote_address: canonical(socket.remote_address),
        inode: socket.inode,
    });
    Ok(entries.collect())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::process::proc;

    #[test]
    fn fallback_lists_the_same_sockets() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let _client = TcpStream::connect(address).unwrap();
        let _served = listener.accept().unwrap();
        // A listing can repeat or skip a socket while other tests open and close theirs.
        let own_socket = |list: &dyn Fn() -> io::Result<Vec<Entry>>| {
            let mut entries = (0..10).flat_map(|_| list().unwrap());
            entries.find(|it| it.local_address == address).unwrap()
        };
        for (flag, state) in [
            (StateFlags::LISTEN, TcpState::Listen),
            (StateFlags::ESTABLISHED, TcpState::Established),
        ] {
            assert_eq!(
                own_socket(&|| from_diagnostics(flag.clone())),
                own_socket(&|| from_proc(&state))
            );
        }
    }

    #[test]
    fn port_checks_do_not_read_closed_connections() {
        const CLOSED: u64 = 500;
        const LINE_LEN: u64 = 150;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (pid, port) = (std::process::id(), listener.local_addr().unwrap().port());
        for _ in 0..CLOSED {
            drop(TcpStream::connect(("127.0.0.1", port)).unwrap());
            listener.accept().unwrap();
        }
        let bytes_read = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
            let rchar = counters.split_whitespace().nth(1).unwrap();
            rchar.parse::<u64>().unwrap()
        };

        let before = bytes_read();
        assert_eq!(proc::listens_elsewhere(pid, port), None);
        assert_eq!(proc::clients_of_closed_port(port), None);
        assert_eq!(proc::listening_inodes(port).unwrap().len(), 1);
        assert_eq!(proc::connections(port, &[]).unwrap(), []);
        let read = bytes_read() - before;
        assert!(read < CLOSED * LINE_LEN, "read {read} bytes");
    }
}
