//! Gives each host an ext4 file system on a loop device, on which a simulated power cut discards
//! unsynced data. Only the test's own directories are mounted, cut or unmounted.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::cleanup::{kill_processes_under, processes_under};
use aegis_updates_testbed::support::prerequisites::{require_program, require_root};
use aegis_updates_testbed::support::programs::run_checked;
use aegis_updates_testbed::support::wait::wait_until;

const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// The size of the sparse image. Each rolling update leaves two binaries behind, and a run may have
/// a hundred updates.
const IMAGE_BYTES: u64 = 8 << 30;
/// A Python script that simulates a power cut with the ext4 shutdown ioctl, `_IOR('X', 125,
/// __u32)`. The flag 2 means that the file system's journal is not flushed.
const SHUTDOWN_SCRIPT: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";

/// The disks mounted over the hosts' directories. Dropping this unmounts them, so drop it before
/// the cluster.
pub struct Disks {
    /// The image file and the mount point of each disk.
    mounted: Vec<(PathBuf, PathBuf)>,
}

/// Panics unless this process can mount disk images and cut their power.
pub fn require_loop_devices() {
    require_root();
    require_program("python3");
    require_program("mount");
    assert!(
        Path::new("/dev/loop-control").exists(),
        "this test needs loop devices"
    );
}

impl Disks {
    /// Moves each host's directory onto its own disk. The cluster's processes must have exited.
    pub fn mount_under(cluster: &Cluster) -> Self {
        let mut disks = Self {
            mounted: Vec::new(),
        };
        let root = cluster.directory().to_owned();
        for host in &cluster.hosts {
            let image = root.join(format!("{}.disk", host.name));
            let original_dir = root.join(format!("{}.before", host.name));
            fs::File::create(&image)
                .unwrap()
                .set_len(IMAGE_BYTES)
                .unwrap();
            run("mkfs.ext4", &["-q", "-F", path_str(&image)]);
            fs::rename(&host.directory, &original_dir).unwrap();
            fs::create_dir(&host.directory).unwrap();
            disks.mounted.push((image, host.directory.clone()));
            disks.mount(&host.directory);
            let from = original_dir.join(".");
            run("cp", &["-a", path_str(&from), path_str(&host.directory)]);
            run("sync", &["-f", path_str(&host.directory)]);
        }
        disks
    }

    /// Cuts the power of these hosts together, kills their processes, and remounts their disks.
    pub async fn cut(&self, host_dirs: &[PathBuf]) {
        for directory in host_dirs {
            assert!(
                self.mounted
                    .iter()
                    .any(|(_, mount_point)| mount_point == directory)
            );
            run("python3", &["-c", SHUTDOWN_SCRIPT, path_str(directory)]);
        }
        for directory in host_dirs {
            kill_processes_under(directory);
            wait_until(
                UNMOUNT_TIMEOUT,
                "the host's processes have exited",
                async || processes_under(directory).is_empty(),
            )
            .await;
            wait_until(UNMOUNT_TIMEOUT, "the disk is unmounted", async || {
                let output = Command::new("umount").arg(directory).output();
                output.unwrap().status.success()
            })
            .await;
            // A mount namespace that any process has created since has its own copy of the mount,
            // and `mount` would attach that dead file system again. Removing the mount point
            // detaches the copies.
            fs::remove_dir(directory).unwrap();
            fs::create_dir(directory).unwrap();
            wait_until(UNMOUNT_TIMEOUT, "the loop device is free", async || {
                let mut losetup = Command::new("losetup");
                let losetup = losetup.arg("--associated").arg(self.image(directory));
                losetup.output().unwrap().stdout.is_empty()
            })
            .await;
            self.mount(directory);
        }
    }

    fn mount(&self, directory: &Path) {
        let image = path_str(self.image(directory));
        run("mount", &["-o", "loop", image, path_str(directory)]);
    }

    fn image(&self, directory: &Path) -> &Path {
        let mut disks = self.mounted.iter();
        let disk = disks.find(|(_, mount_point)| mount_point == directory);
        &disk.unwrap().0
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for (_, directory) in &self.mounted {
            kill_processes_under(directory);
            // Unmounting also frees the loop device. It is lazy, so that a panic leaves nothing
            // mounted.
            let _ = Command::new("umount").arg("-l").arg(directory).output();
        }
    }
}

pub fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Runs a program, and panics if it fails.
pub fn run(program: &str, arguments: &[&str]) {
    run_checked(Command::new(program).args(arguments));
}
