//! Which person is at the other end of a host's control socket: the kernel remembers who logged in, whatever `sudo` made
//! of them since. Says nothing of what they may do.

use std::fs;

use tokio::net::UnixStream;
use tokio::process::Command;

/// Of a process that nobody's login led to.
const NOBODY: u32 = u32::MAX;

/// `None` where only root logged in, or nobody: then the host's own name says as much.
pub async fn logged_in(stream: &UnixStream) -> Option<String> {
    let pid = stream.peer_cred().ok()?.pid()?;
    // Answered from memory, not from a disk.
    let text = fs::read_to_string(format!("/proc/{pid}/loginuid")).ok()?;
    let user: u32 = text.trim().parse().ok()?;
    if user == 0 || user == NOBODY {
        return None;
    }
    let asked = Command::new("id")
        .args(["-nu", "--", &user.to_string()])
        .output();
    let answer = asked.await.ok().filter(|answer| answer.status.success());
    let name = answer.and_then(|answer| String::from_utf8(answer.stdout).ok());
    Some(name.map_or_else(|| user.to_string(), |name| name.trim().to_owned()))
}
