//! Checks what a process says about itself, before root writes it to a configuration or prints it
//! in a command. All functions block.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use super::discovery::RunningDatabase;

const SET_ID_BITS: u32 = 0o6000;
const WRITABLE_BY_OTHERS: u32 = 0o022;

#[derive(Debug, thiserror::Error)]
pub(super) enum Untrusted {
    #[error("its binary is setuid or setgid, so another user may have chosen its arguments")]
    SetId,
    #[error("it runs in its own user namespace, where its paths can refer to other files")]
    UserNamespace,
    #[error("its name or one of its paths contains a control character")]
    Unprintable,
    #[error("its user cannot write to its data directory {}", .0.display())]
    ForeignData(PathBuf),
}

pub(super) fn check(database: &RunningDatabase) -> Result<(), Untrusted> {
    let mut paths = vec![database.binary.clone(), database.launch.working_dir.clone()];
    paths.extend(database.data_dir());
    paths.extend(database.manager.claimed_names());
    if paths
        .iter()
        .any(|it| it.to_string_lossy().contains(char::is_control))
    {
        return Err(Untrusted::Unprintable);
    }
    // Root wrote the unit, which may give the service a user namespace and mounts of its own.
    if database.manager.is_defined_by_root() {
        return Ok(());
    }
    let (pid, user) = (database.pid, database.user());
    if fs::metadata(format!("/proc/{pid}/exe")).is_ok_and(|it| it.mode() & SET_ID_BITS != 0) {
        return Err(Untrusted::SetId);
    }
    if fs::read_link(format!("/proc/{pid}/ns/user")).ok()
        != fs::read_link("/proc/self/ns/user").ok()
    {
        return Err(Untrusted::UserNamespace);
    }
    let is_foreign =
        |it: fs::Metadata| ![0, it.uid()].contains(&user) && it.mode() & WRITABLE_BY_OTHERS == 0;
    match database.data_dir() {
        Some(path) if path.metadata().is_ok_and(is_foreign) => Err(Untrusted::ForeignData(path)),
        _ => Ok(()),
    }
}
