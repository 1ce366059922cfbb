//! Moves a thread into its own network namespace, so that clusters with the same fixed addresses can
//! run at once.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::runtime::{Handle, RuntimeFlavor};

/// The threads and processes that the calling thread starts afterwards inherit the namespace.
pub fn isolate_thread() {
    // The workers of another runtime would stay in the host's network.
    assert_eq!(
        Handle::current().runtime_flavor(),
        RuntimeFlavor::CurrentThread
    );
    // `unshare(2)` needs `unsafe`, so a child creates the namespace, and lives until its input closes.
    let mut child = Command::new("unshare")
        .args(["--net", "sh", "-c", "ip link set lo up && echo && cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let is_ready = child.stdout.as_mut().unwrap().read_exact(&mut [0]);
    is_ready.expect("this test needs root and iproute2");
    let namespace = File::open(format!("/proc/{}/ns/net", child.id())).unwrap();
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    child.wait().unwrap();
}
