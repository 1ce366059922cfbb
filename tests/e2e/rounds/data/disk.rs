//! A host's data disk: a file system on a loop device, which ends with the round's mount namespace.

use std::fs::{self, File};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, statvfs, syncfs};

use super::script::FileSystem;
use crate::rounds::harness::hosts::run_tool;

/// XFS needs at least 300 MB. The image is sparse.
const SIZE: u64 = 512 << 20;
const FILLER: &str = "filler";

pub fn mount(disk: &Path, file_system: FileSystem) {
    fs::create_dir_all(disk).unwrap();
    let image = disk.with_extension("img");
    File::create(&image).unwrap().set_len(SIZE).unwrap();
    let image = image.to_str().unwrap();
    match file_system {
        FileSystem::Ext4 => run_tool("mkfs.ext4", &["-q", "-m0", "-b4096", image]),
        FileSystem::Xfs => run_tool("mkfs.xfs", &["-q", "-m", "reflink=1", image]),
    }
    run_tool("mount", &["-o", "loop", image, disk.to_str().unwrap()]);
}

/// Takes all free space except `bytes_left`.
pub fn fill(disk: &Path, bytes_left: u64) {
    let filler = File::create(disk.join(FILLER)).unwrap();
    syncfs(&filler).unwrap();
    // Small steps, because a copy of the data may take space at the same time.
    loop {
        let space = statvfs(disk).unwrap();
        let excess = (space.f_bavail * space.f_frsize).saturating_sub(bytes_left);
        let end = filler.metadata().unwrap().len();
        if excess == 0
            || fallocate(
                &filler,
                FallocateFlags::empty(),
                end,
                excess.min(bytes_left),
            )
            .is_err()
        {
            return;
        }
    }
}

pub fn free(disk: &Path) {
    let filler = File::options().write(true).open(disk.join(FILLER));
    // XFS would release a deleted file's blocks only in the background.
    filler.unwrap().set_len(0).unwrap();
}
