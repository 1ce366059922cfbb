//! Finds the login name of the user who is connected to the control socket.
//!
//! It reads the kernel's login UID, which `sudo` does not change. The name identifies the operator
//! and grants no permissions.

use procfs::process::Process;
use tokio::net::UnixStream;
use tokio::process::Command;

/// The login UID of a process that does not belong to a login session.
const UNSET_LOGIN_UID: u32 = u32::MAX;

/// Returns the peer's login name, or its UID if it has no name. Returns `None` for a root login or
/// no login, where a name would add nothing to the host's identity.
pub(crate) async fn login_name(stream: &UnixStream) -> Option<String> {
    let pid = stream.peer_cred().ok()?.pid()?;
    // procfs is served from memory, so this read does not block on a disk.
    let uid = Process::new(pid).ok()?.loginuid().ok()?;
    if uid == 0 || uid == UNSET_LOGIN_UID {
        return None;
    }
    let command = Command::new("id")
        .args(["-nu", "--", &uid.to_string()])
        .output();
    let output = command.await.ok().filter(|output| output.status.success());
    let name = output.and_then(|output| String::from_utf8(output.stdout).ok());
    Some(name.map_or_else(|| uid.to_string(), |name| name.trim().to_owned()))
}
