//! Spawns a program in its own session, with a given user and resource limits, and kills process
//! groups.
//!
//! The code that runs between fork and exec is the only `unsafe` code in this crate.

use std::io;
use std::time::Duration;

use rustix::process::{Gid, Pid, Resource, Rlimit, Signal, Uid, getrlimit, setrlimit};
use rustix::thread::{
    set_thread_gid, set_thread_groups, set_thread_res_gid, set_thread_res_uid, set_thread_uid,
};
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};

/// The user and groups that a process runs as.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Owner {
    pub user: u32,
    pub group: u32,
    /// All of the user's groups, as listed by `id`.
    pub groups: Vec<u32>,
}

/// Resource limits (rlimits) for a process. `None` inherits the parent's limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ResourceLimits {
    pub cpu_s: Option<u64>,
    pub address_space_bytes: Option<u64>,
    /// `None` raises the soft limit to the parent's hard limit.
    pub open_files: Option<u64>,
    pub file_size_bytes: Option<u64>,
    pub processes: Option<u64>,
    pub core_bytes: Option<u64>,
}

impl ResourceLimits {
    fn pairs(&self) -> [(Resource, Option<u64>); 6] {
        let Self {
            cpu_s,
            address_space_bytes,
            open_files,
            file_size_bytes,
            processes,
            core_bytes,
        } = *self;
        [
            (Resource::Cpu, cpu_s),
            (Resource::As, address_space_bytes),
            (Resource::Nofile, open_files),
            (Resource::Fsize, file_size_bytes),
            (Resource::Nproc, processes),
            (Resource::Core, core_bytes),
        ]
    }
}

/// Makes `command` start as the leader of a new session, with the given limits and user.
///
/// The process gets its own process group and no terminal, so signals meant for its parent do not
/// reach it. Without `owner`, it runs as the parent's user.
#[allow(unsafe_code)] // The standard library has no other way to act between fork and exec.
pub fn set_new_session(command: &mut Command, limits: ResourceLimits, owner: Option<&Owner>) {
    let limits = limits.pairs();
    let owner = owner.map(|owner| {
        let groups: Vec<Gid> = owner.groups.iter().copied().map(Gid::from_raw).collect();
        (
            groups,
            Gid::from_raw(owner.group),
            Uid::from_raw(owner.user),
        )
    });
    // SAFETY: the closure runs in the forked child and makes plain system calls only (rustix's Linux
    // backend has no libc state); it allocates nothing, takes no lock, and only reads what it captured.
    unsafe {
        command.pre_exec(move || {
            rustix::process::setsid()?;
            for (resource, limit) in limits {
                apply_limit(resource, limit)?;
            }
            if let Some((groups, group, user)) = &owner {
                set_thread_groups(groups)?;
                set_thread_gid(*group)?;
                set_thread_uid(*user)?;
            }
            Ok(())
        });
    }
}

/// Runs `operation` on this thread with the file access rights of `owner`, or with the current
/// rights if that is `None`. Other threads are not affected.
pub fn as_user<T>(
    owner: Option<&Owner>,
    operation: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let Some(owner) = owner else {
        return operation();
    };
    let own_groups = rustix::process::getgroups()?;
    let (own_group, own_user) = (rustix::process::getegid(), rustix::process::geteuid());
    let groups: Vec<Gid> = owner.groups.iter().copied().map(Gid::from_raw).collect();
    // Only the effective IDs change, so the user can neither signal nor trace this thread.
    let result = set_thread_groups(&groups)
        .and_then(|()| set_thread_res_gid(None, Gid::from_raw(owner.group), None))
        .and_then(|()| set_thread_res_uid(None, Uid::from_raw(owner.user), None))
        .map_err(io::Error::from)
        .and_then(|()| operation());
    set_thread_res_uid(None, own_user, None)?;
    set_thread_res_gid(None, own_group, None)?;
    set_thread_groups(&own_groups)?;
    result
}

/// Sets the soft and hard limit of a resource.
///
/// Open files are a special case. The default soft limit is low for the sake of programs that
/// iterate over all descriptors, but a server needs as many as it can get. If no limit is given, or
/// the given one cannot be set, the hard limit is used.
fn apply_limit(resource: Resource, limit: Option<u64>) -> Result<(), rustix::io::Errno> {
    let soft_and_hard = |limit| Rlimit {
        current: limit,
        maximum: limit,
    };
    match (resource, limit) {
        (Resource::Nofile, limit) => {
            let hard_limit = getrlimit(resource).maximum;
            match limit.map(|limit| setrlimit(resource, soft_and_hard(Some(limit)))) {
                Some(Ok(())) => Ok(()),
                Some(Err(_)) | None => setrlimit(resource, soft_and_hard(hard_limit)),
            }
        }
        (_, None) => Ok(()),
        (_, limit) => setrlimit(resource, soft_and_hard(limit)),
    }
}

/// Spawns a command, and retries on "text file busy" (`ETXTBSY`).
///
/// The error can occur just after a binary was written. If another thread forked during the write,
/// its child holds the file open until it calls `exec`.
pub async fn spawn(command: &mut Command) -> io::Result<Child> {
    const MAX_ATTEMPTS: u32 = 40;
    const RETRY_DELAY: Duration = Duration::from_millis(25);
    for _ in 1..MAX_ATTEMPTS {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            outcome => return outcome,
        }
    }
    command.spawn()
}

/// Kills every process in the group whose ID is `leader`. Succeeds if the group no longer exists.
pub fn kill_group(leader: u32) -> io::Result<()> {
    match i32::try_from(leader).ok().and_then(Pid::from_raw) {
        // Killing group 1 is `kill(-1)`, which would signal every process on the machine.
        Some(pid) if !pid.is_init() => match rustix::process::kill_process_group(pid, Signal::KILL)
        {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(errno) => Err(errno.into()),
        },
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "invalid process group ID",
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use super::*;

    #[tokio::test]
    async fn child_gets_a_new_session_and_limits() {
        let mut command = Command::new("/bin/sh");
        // Print the open file limit, the session ID (field 6 of `stat`) and the PID.
        command
            .args(["-c", "ulimit -n; cut -d' ' -f6 /proc/$$/stat; echo $$"])
            .stdout(Stdio::piped());
        let limits = ResourceLimits {
            open_files: Some(33),
            ..ResourceLimits::default()
        };
        set_new_session(&mut command, limits, None);
        let child = spawn(&mut command).await.unwrap();
        let output = child.wait_with_output().await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "33");
        assert_eq!(lines[1], lines[2], "the process must lead its own session");
    }

    #[tokio::test]
    async fn kill_group_kills_grandchildren() {
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", "sleep 600 & echo $!; wait"])
            .stdout(Stdio::piped());
        set_new_session(&mut command, ResourceLimits::default(), None);
        let mut child = spawn(&mut command).await.unwrap();
        let leader = child.id().unwrap();
        let mut line = String::new();
        let mut stdout = tokio::io::BufReader::new(child.stdout.take().unwrap());
        tokio::io::AsyncBufReadExt::read_line(&mut stdout, &mut line)
            .await
            .unwrap();
        kill_group(leader).unwrap();
        child.wait().await.unwrap();
        // The grandchild also holds the pipe, so end of file shows that it has exited.
        let mut rest = String::new();
        let read = tokio::io::AsyncReadExt::read_to_string(&mut stdout, &mut rest);
        tokio::time::timeout(Duration::from_secs(10), read)
            .await
            .unwrap()
            .unwrap();
        kill_group(leader).unwrap();
        assert!(kill_group(1).is_err() && kill_group(0).is_err());
    }
}
