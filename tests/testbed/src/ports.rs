//! Leases TCP ports for processes that need to know their port before they start. Lock files
//! coordinate the leases between test processes.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;

use rustix::fs::{FlockOperation, flock};

/// The range lies below the kernel's ephemeral ports (from 32768 on Linux). This keeps an outgoing
/// connection or a bind to port 0 from taking a leased port before its process starts.
const FIRST_PORT: u16 = 20_000;
const LAST_PORT: u16 = 31_999;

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
    /// Leases the first port that is neither locked by another process nor in use.
    pub fn lease() -> io::Result<Self> {
        let directory = lock_path("test-ports");
        fs::create_dir_all(&directory)?;
        // Each process starts at a different offset to reduce contention.
        let span = LAST_PORT - FIRST_PORT + 1;
        let start_offset = (std::process::id() % u32::from(span)) as u16;
        for offset in 0..span {
            let number = FIRST_PORT + (start_offset + offset) % span;
            let lease = OpenOptions::new()
                .create(true)
                .append(true)
                .open(directory.join(number.to_string()))?;
            let leased = flock(&lease, FlockOperation::NonBlockingLockExclusive).is_ok();
            if leased && TcpListener::bind((Ipv4Addr::LOCALHOST, number)).is_ok() {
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
