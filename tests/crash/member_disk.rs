//! Tests a member whose file system, or the device under it, runs out of space. On a full device, a
//! sync fails once and the next may falsely report success.
//!
//! The member must exit at the first failed write, the others must continue, and no acknowledged
//! write may be lost. Once there is space, the member rejoins. If its disk lost acknowledged data,
//! it stays up without participating. If its store is unreadable, it exits and names the store.
//! `RUNS=n` sets the number of runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::prerequisites::require_root;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use aegis_updates_testbed::tally::Tally;
use aegis_updates_testbed::variables::env_number;
use serde_json::json;
use tokio::time::{Duration, timeout};

use crate::fail_points::control;
use crate::helpers::host;
use crate::power_cuts::disks::{path_str, require_loop_devices, run};

const DISK_BYTES: u64 = 256 << 20;
/// The free space when the writes start. Runs cycle through these values. A member's store uses
/// less than the largest.
const FREE_BYTES: [u64; 4] = [0, 8 << 10, 64 << 10, 256 << 10];
const WRITES_MAX: usize = 1_500;
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskFault {
    /// The file system itself is full.
    FileSystemFull,
    /// The underlying device is full, so a sync fails and later ones falsely report success.
    DeviceFull,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "members on disks without room: minutes, and loop devices; run on demand with RUNS=n"]
async fn full_disk_stops_member_without_losing_writes() {
    require_loop_devices();
    let runs = env_number("RUNS").unwrap_or(4) as usize;
    let mut tally = Tally::new("member-disk");
    for run in 0..runs {
        for kind in [DiskFault::FileSystemFull, DiskFault::DeviceFull] {
            let is_leader = run % 2 == 0;
            let outcome = run_case(kind, is_leader, FREE_BYTES[run % FREE_BYTES.len()]).await;
            println!("{kind:?} {run}, leader {is_leader}: {outcome:?}");
            let role = if is_leader { "leader" } else { "follower" };
            tally.record(&format!("{kind:?}-{role}"), outcome);
        }
    }
    tally.finish();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and permission to mount: cargo xtask test --real"]
async fn full_disk_of_exited_leader_is_named_until_space_returns() {
    require_root();
    let mut cluster = control::cluster().await;
    let disk = move_to_small_disk(&mut cluster, "n2", DiskFault::FileSystemFull).await;
    make_leader(&cluster, "n2").await;
    disk.fill(0);
    write_until_exit(&mut cluster, "n2").await.unwrap();
    for (member, command) in [("n1", "status"), ("n3", "explain")] {
        wait_for_output(&cluster, member, command, "n2 last reported that the disk").await;
    }
    disk.free_space().await;
    cluster.start_daemon("n2").unwrap();
    wait_for_output(&cluster, "n1", "status", "OK ").await;
    kill_processes_under(cluster.directory());
}

/// Restarts a member with its data directory on a new disk.
async fn move_to_small_disk(cluster: &mut Cluster, name: &str, kind: DiskFault) -> Disk {
    // A new member copies its database's binary. If the disk filled up meanwhile, the member would
    // delete the partial copy, and the disk would no longer be full.
    let directory = host(cluster, name).directory.clone();
    wait_until(WAIT_TIMEOUT, "the binary is backed up", async || {
        let backups = fs::read_dir(directory.join("updater/backups")).unwrap();
        backups.flatten().any(|it| it.path().extension().is_none())
    })
    .await;
    cluster.kill_daemon(name).await;
    let disk = Disk::mount_under(&directory, kind);
    cluster.start_daemon(name).unwrap();
    control::wait_until_members_agree(cluster).await;
    disk
}

/// Runs a command on a member until it prints `expected`, however its lines are wrapped.
async fn wait_for_output(cluster: &Cluster, member: &str, command: &str, expected: &str) {
    wait_until(WAIT_TIMEOUT, expected, async || {
        let output = run_cli(cluster, member, &[command]).await;
        let text = String::from_utf8_lossy(&output.stdout);
        let words: Vec<_> = text.split_whitespace().collect();
        words.join(" ").contains(expected)
    })
    .await;
}

async fn run_case(kind: DiskFault, is_leader: bool, free_bytes: u64) -> Result<String, String> {
    let mut cluster = control::cluster().await;
    let result = fill_disk_and_recover(&mut cluster, kind, is_leader, free_bytes).await;
    if result.is_err() {
        println!("kept: {}", cluster.keep_directory().display());
    }
    result
}

/// Returns a label for how the member behaved once it had space again, or the violation.
async fn fill_disk_and_recover(
    cluster: &mut Cluster,
    kind: DiskFault,
    is_leader: bool,
    free_bytes: u64,
) -> Result<String, String> {
    // Move the data directory of the leader or a follower onto a small disk.
    let leader_name = cluster.wait_for_leader().await;
    let names = cluster.names();
    let has_wanted_role = |name: &String| (*name == leader_name) == is_leader;
    let name = names.into_iter().find(has_wanted_role).unwrap();
    let disk = move_to_small_disk(cluster, &name, kind).await;
    if is_leader {
        make_leader(cluster, &name).await;
    }
    // Fill the disk, and write until the member exits.
    disk.fill(free_bytes);
    let acknowledged = write_until_exit(cluster, &name).await?;
    // The other members must keep accepting writes, even if the leader exited.
    let after = write(cluster, "after").await;
    after.map_err(|why| format!("the other members stopped accepting writes: {why}"))?;
    // Free the space and restart the member. It must rejoin, stay up without participating, or exit
    // with an error that names its store.
    disk.free_space().await;
    cluster.start_daemon(&name).unwrap();
    let outcome = match wait_for_response_or_exit(cluster, &name).await {
        None => {
            let host = host(cluster, &name);
            tokio::select! {
                () = control::wait_until_members_agree(cluster) => "rejoined",
                () = wait_until(WAIT_TIMEOUT, "the member reports that it no longer participates", async || reports_outdated(host)) => "not-participating",
            }
        }
        Some(why) => {
            let log_text = fs::read_to_string(host(cluster, &name).daemon_log()).unwrap();
            let data_dir = host(cluster, &name).directory.join("updater");
            if !log_text.contains(data_dir.to_str().unwrap()) {
                return Err(format!(
                    "{why}, and its log does not name the damaged store: {log_text}"
                ));
            }
            "exited"
        }
    };
    // Repeating a write with its idempotency key returns the original ID, unless the write was
    // lost.
    for (key, id) in &acknowledged {
        let replayed = write(cluster, key).await;
        if replayed.as_ref() != Ok(id) {
            return Err(format!("{key} was {id}, and is {replayed:?} now"));
        }
    }
    kill_processes_under(cluster.directory());
    drop(disk);
    Ok(format!("{outcome}-{kind:?}"))
}

/// Returns whether the member has logged that its disk lost data which it had acknowledged.
fn reports_outdated(host: &Host) -> bool {
    let log = fs::read_to_string(host.daemon_log()).unwrap();
    log.contains("was restored from an older copy and no longer takes part")
}

/// Requests a leadership transfer to the member until it is the leader.
async fn make_leader(cluster: &Cluster, name: &str) {
    let mut tries = 0;
    wait_for(WAIT_TIMEOUT, "the member is the leader again", async || {
        tries += 1;
        let body = json!({ "to": name });
        let key = format!("transfer-{name}-{tries}");
        let path = "/cluster/leader";
        // The request is rejected if the member is already the leader.
        let _ = cluster.api.post(path, &body, &key, WAIT_TIMEOUT).await;
        (cluster.leader().await.ok()? == name).then_some(())
    })
    .await;
}

/// Creates a join token with the idempotency key `key`, and returns its ID if the write is
/// acknowledged.
async fn write(cluster: &Cluster, key: &str) -> Result<String, String> {
    let (path, body) = ("/cluster/join-tokens", json!({}));
    let response = cluster.api.post(path, &body, key, WRITE_TIMEOUT).await?;
    Ok(response["id"].to_string())
}

/// Writes until the member exits. Returns the key and ID of each acknowledged write.
async fn write_until_exit(
    cluster: &mut Cluster,
    name: &str,
) -> Result<Vec<(String, String)>, String> {
    let mut acknowledged = Vec::new();
    for number in 0..WRITES_MAX {
        if cluster.host_mut(name).unwrap().unexpected_exit().is_some() {
            // The process has exited, so this only clears the testbed's handle.
            let _ = cluster.host_mut(name).unwrap().kill().await;
            return Ok(acknowledged);
        }
        let key = format!("write-{number}");
        if let Ok(id) = write(cluster, &key).await {
            acknowledged.push((key, id));
        }
    }
    Err(format!(
        "{name} kept running through {} writes on a full disk",
        acknowledged.len()
    ))
}

/// Waits until the daemon responds (`None`) or exits (the reason).
async fn wait_for_response_or_exit(cluster: &mut Cluster, name: &str) -> Option<String> {
    let api_address = host(cluster, name).ports.api.address();
    let api = cluster.api.clone();
    wait_for(WAIT_TIMEOUT, "the daemon responds or exits", async || {
        if let Some(why) = cluster.host_mut(name).unwrap().unexpected_exit() {
            return Some(Some(why));
        }
        let path = "/cluster?consistency=local";
        let request = api.request(&api_address, "GET", path, None, None);
        let response = timeout(WRITE_TIMEOUT, request).await.ok()?.ok()?;
        response.status.is_success().then_some(None)
    })
    .await
}

/// A fixed-size disk mounted at the daemon's data directory (`updater`). A ballast file fills it.
struct Disk {
    kind: DiskFault,
    /// The mount point of the tmpfs that limits the space.
    tmpfs: PathBuf,
    data_dir: PathBuf,
}

impl Disk {
    /// Moves the data directory of the host at `directory` onto a new disk.
    fn mount_under(directory: &Path, kind: DiskFault) -> Self {
        let updater = directory.join("updater");
        let original_dir = directory.join("updater.before");
        let tmpfs = match kind {
            DiskFault::FileSystemFull => updater.clone(),
            DiskFault::DeviceFull => directory.join("room"),
        };
        fs::rename(&updater, &original_dir).unwrap();
        fs::create_dir(&updater).unwrap();
        fs::create_dir_all(&tmpfs).unwrap();
        let size = format!("size={DISK_BYTES}");
        run(
            "mount",
            &["-t", "tmpfs", "-o", &size, "tmpfs", path_str(&tmpfs)],
        );
        let disk = Self {
            kind,
            tmpfs,
            data_dir: updater,
        };
        if kind == DiskFault::DeviceFull {
            // The image is larger than the tmpfs, so the device fills up before the file system
            // does.
            let image = fs::File::create(disk.image()).unwrap();
            image.set_len(2 * DISK_BYTES).unwrap();
            run("mkfs.ext4", &["-q", "-F", path_str(&disk.image())]);
            disk.mount();
        }
        let from = original_dir.join(".");
        run("cp", &["-a", path_str(&from), path_str(&disk.data_dir)]);
        run("sync", &["-f", path_str(&disk.data_dir)]);
        disk
    }

    fn image(&self) -> PathBuf {
        self.tmpfs.join("image")
    }

    fn mount(&self) {
        let image = self.image();
        run(
            "mount",
            &["-o", "loop", path_str(&image), path_str(&self.data_dir)],
        );
    }

    /// Allocates all free space except `free_bytes`.
    fn fill(&self, free_bytes: u64) {
        let ballast = fs::File::create(self.tmpfs.join("ballast")).unwrap();
        let no_flags = rustix::fs::FallocateFlags::empty();
        loop {
            let tmpfs = rustix::fs::statvfs(&self.tmpfs).unwrap();
            let free = tmpfs.f_bavail * tmpfs.f_frsize;
            let ballast_bytes = free.saturating_sub(free_bytes).max(1);
            // Retry, because the daemon may use space between the check and the allocation.
            match rustix::fs::fallocate(&ballast, no_flags, 0, ballast_bytes) {
                Err(rustix::io::Errno::NOSPC) if free > 0 => {}
                _ => return,
            }
        }
    }

    /// Frees the space. On a failed device, data that was only in the page cache is lost.
    async fn free_space(&self) {
        if self.kind == DiskFault::DeviceFull {
            kill_processes_under(self.data_dir.parent().unwrap());
            wait_until(WAIT_TIMEOUT, "the disk is unmounted", async || {
                let output = Command::new("umount").arg(&self.data_dir).output();
                output.unwrap().status.success()
            })
            .await;
            // Removing the mount point also detaches its copies in other mount namespaces.
            fs::remove_dir_all(&self.data_dir).unwrap();
            fs::create_dir(&self.data_dir).unwrap();
            wait_until(WAIT_TIMEOUT, "the loop device is free", async || {
                let mut losetup = Command::new("losetup");
                let losetup = losetup.arg("--associated").arg(self.image());
                losetup.output().unwrap().stdout.is_empty()
            })
            .await;
        }
        fs::remove_file(self.tmpfs.join("ballast")).unwrap();
        if self.kind == DiskFault::DeviceFull {
            // Ignore the exit status, which is nonzero after a repair.
            let _ = Command::new("e2fsck")
                .args(["-f", "-y", path_str(&self.image())])
                .output();
            self.mount();
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, so that a panic leaves nothing mounted.
        for directory in [&self.data_dir, &self.tmpfs] {
            let _ = Command::new("umount").arg("-l").arg(directory).output();
        }
    }
}
