//! Finds the IDs of users, and the user whom a process acts for. All functions block.

use std::process::Command;

use procfs::ProcError;

use super::session::Owner;
use crate::process::proc;

/// The overflow group, `nogroup`.
const NO_GROUP: u32 = 65_534;

/// Looks up a user's IDs with `id`, which covers every user database that the system is configured
/// for.
pub fn lookup(user: &str) -> Option<Owner> {
    let ids = |flag| -> Option<Vec<u32>> {
        let output = Command::new("id").args([flag, "--", user]).output().ok();
        let text = String::from_utf8(output.filter(|it| it.status.success())?.stdout).ok()?;
        text.split_whitespace().map(|id| id.parse().ok()).collect()
    };
    Some(Owner {
        user: *ids("-u")?.first()?,
        group: *ids("-g")?.first()?,
        groups: ids("-G")?,
    })
}

pub(crate) const fn without_groups(user: u32) -> Owner {
    Owner {
        user,
        group: NO_GROUP,
        groups: Vec::new(),
    }
}

/// Returns the effective IDs of a process, unless a set-user-ID program made it root. Any user can
/// run such a program and choose its arguments and environment, so it counts as that user's.
pub fn of_process(pid: u32) -> Option<Owner> {
    const AT_UID: u64 = 11;
    const AT_GID: u64 = 13;
    let process = proc::open(pid)?;
    // This has the real IDs at the time of `execve`. Programs such as `sudo` change them later.
    let at_start = process.auxv();
    let status = proc::read_status(&process)?;
    let (user, group) = match at_start {
        _ if status.euid != 0 => (status.euid, status.egid),
        Ok(values) => {
            let id = |key| u32::try_from(*values.get(&key)?).ok();
            match id(AT_UID)? {
                0 if status.ruid == 0 => (0, status.egid),
                0 => (status.ruid, status.rgid),
                user => (user, id(AT_GID)?),
            }
        }
        // The environment of such a process cannot be read either.
        Err(ProcError::PermissionDenied(_)) => (status.ruid, status.rgid),
        Err(_) => return None,
    };
    let groups = if user == status.euid {
        status.groups
    } else {
        Vec::new()
    };
    Some(Owner {
        user,
        group,
        groups,
    })
}
