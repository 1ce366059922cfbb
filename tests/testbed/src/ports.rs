//! Leases TCP ports for processes that need to know their port before they start. Lock files
//! coordinate the leases between test processes.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::fs::{FlockOperation, flock};
use tokio::net::TcpSocket;

/// The range lies below the kernel's ephemeral ports (from 32768 on Linux). This keeps an outgoing
/// connection or a bind to port 0 from taking a leased port before its process starts.
const FIRST_PORT: u16 = 20_000;
const LAST_PORT: u16 = 31_999;
/// The distance between the first ports of processes with consecutive IDs.
const PROCESS_STRIDE: u32 = 499;

/// The number of ports that this process has tried.
static TRIED: AtomicU32 = AtomicU32::new(0);

/// Returns a path that this user's test processes share. Each user has their own, because the
/// locks that a run as root leaves behind are not writable by others.
pub fn lock_path(name: &str) -> PathBuf {
    let user = rustix::process::geteuid().as_raw();
    std::env::temp_dir().join(format!("aegis-updates-{user}-{name}"))
}

/// A port that no other demo or test of this user has leased. Dropping it releases the lease.
#[derive(Debug)]
pub struct Port {
    /// Loopback, unless the process that uses the port has its own address.
    pub ip: Ipv4Addr,
    pub number: u16,
    _lease: File,
}

impl Port {
    /// Leases the next port that is neither leased nor in use.
    pub fn lease() -> io::Result<Self> {
        let directory = lock_path("test-ports");
        fs::create_dir_all(&directory)?;
        // Processes start far apart and keep moving, so that a released port is not reused at once.
        // Its previous user's clients may still be connecting to it.
        let span = u32::from(LAST_PORT - FIRST_PORT + 1);
        let start = std::process::id() % span * PROCESS_STRIDE;
        for _ in 0..span {
            let offset = (start + TRIED.fetch_add(1, Ordering::Relaxed)) % span;
            let number = FIRST_PORT + offset as u16;
            let lease = OpenOptions::new()
                .create(true)
                .append(true)
                .open(directory.join(number.to_string()))?;
            let leased = flock(&lease, FlockOperation::NonBlockingLockExclusive).is_ok();
            if leased && is_free(number)? {
                return Ok(Self {
                    ip: Ipv4Addr::LOCALHOST,
                    number,
                    _lease: lease,
                });
            }
        }
        let message = format!("every port from {FIRST_PORT} to {LAST_PORT} is in use");
        Err(io::Error::new(io::ErrorKind::AddrInUse, message))
    }

    pub fn socket(&self) -> SocketAddr {
        SocketAddr::from((self.ip, self.number))
    }

    pub fn address(&self) -> String {
        self.socket().to_string()
    }
}

/// Returns whether a server could bind the port. The socket never listens, because a child that
/// another thread forks meanwhile would keep the port busy until it calls `exec`.
fn is_free(number: u16) -> io::Result<bool> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    Ok(socket.bind((Ipv4Addr::LOCALHOST, number).into()).is_ok())
}
