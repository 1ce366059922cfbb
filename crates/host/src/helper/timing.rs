//! Measures two parts of a restart, so that a plan can predict how long the node will be down.
//!
//! A *trial* runs database binaries on a copy of the data while the node still serves, and times their
//! start and stop. A real restart has two more parts, which this module estimates from samples:
//!
//! - It copies the data directory at full speed, whereas the trial's copy is throttled.
//! - It exports the secrets in Aegis's *vault* and imports them again, because Aegis forgets them.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_database::aegis::Aegis;
use aegis_updates_host_os::ThrottledWriter;
use aegis_updates_model::data::timing::{VaultSize, extrapolate_writes};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// How much is written to measure the disk's speed.
const COPY_SAMPLE_BYTES: u64 = 32 << 20;
/// `time_writes` stops writing secrets once this time has passed and it has made `IMPORT_SAMPLE_MIN`
/// writes.
const IMPORT_SAMPLE_TIME: Duration = Duration::from_secs(3);
/// The minimum number of timed writes. `extrapolate_writes` uses the median time of each half of the
/// writes. With fewer writes than this, a brief stall of the host could distort a median.
const IMPORT_SAMPLE_MIN: usize = 16;
/// The largest dummy secret that a sample writes. Aegis refuses a request of over 10 MB.
const PLACEHOLDER_BYTES_MAX: usize = 9_000_000;

/// Asks a trial to time the restart of one of its binaries.
#[derive(Clone, Serialize, Deserialize)]
pub struct Timing {
    /// The index of that binary among the trial's steps, each of which runs one binary.
    pub step: usize,
    /// The size of the live vault, if the restart will export and import its secrets.
    pub vault: Option<VaultSize>,
    /// Whether the scratch copy also gets the live audit log, which makes each start as slow as a real one.
    #[serde(default)]
    pub loads_audit_log: bool,
}

/// Estimates how long a restart takes to copy `bytes` into `directory`, by timing a test write there.
/// Blocking.
///
/// `paced` is how long the trial's own copy took. It is only an upper limit, because that copy was
/// throttled to spare the live database. It is returned as it is if the data is smaller than the test
/// write, or if that write fails.
pub(super) fn time_copy(directory: &Path, bytes: u64, paced: Duration) -> Duration {
    if bytes < COPY_SAMPLE_BYTES {
        return paced;
    }
    match time_write(directory) {
        Ok(sample) => paced.min(sample.mul_f64(bytes as f64 / COPY_SAMPLE_BYTES as f64)),
        Err(_) => paced,
    }
}

/// Returns how long it takes to write and sync `COPY_SAMPLE_BYTES` in `directory`.
fn time_write(directory: &Path) -> io::Result<Duration> {
    // The file has no name, so a killed trial leaves nothing behind.
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(directory, flags, Mode::RUSR)?);
    // Write random bytes, because a file system could compress a repeated byte to nothing.
    let mut chunk = vec![0; 1 << 20];
    aws_lc_rs::rand::fill(&mut chunk).map_err(io::Error::other)?;
    let mut writer = ThrottledWriter::with_pacing(&file, false);
    let began = Instant::now();
    for _ in 0..COPY_SAMPLE_BYTES / chunk.len() as u64 {
        writer.write_all(&chunk)?;
    }
    file.sync_data()?;
    Ok(began.elapsed())
}

/// Estimates the time to export and import a vault of this size.
///
/// This writes placeholder secrets to `aegis`, which must therefore be a trial's process, and never the
/// live database. The trial must have counted its records already, or it would count the placeholders too.
pub(super) async fn time_secrets(aegis: &Aegis, vault: &VaultSize) -> Duration {
    let mut import = Duration::ZERO;
    // If the trial's process already has secrets, this binary reads them from the data files, and a real
    // restart needs no import.
    if aegis.has_secrets().await != Ok(true) {
        // Small and large values are sampled separately, because their times differ widely.
        for (group, sizes) in vault.import_groups().iter().enumerate() {
            import += time_writes(aegis, group, sizes).await;
        }
    }
    let names = aegis.list_secrets().await.unwrap_or_default();
    let began = Instant::now();
    let _ = aegis.read_each(&names).await;
    // The trial's vault may hold only the sample, so scale the time to the live vault.
    let scale = vault.secrets as f64 / names.len().max(1) as f64;
    // Each secret is read before the stop, and again after the start.
    let reads = began.elapsed().mul_f64(2.0 * scale);
    reads + import
}

/// Estimates the time to write secrets of these `sizes`. It writes placeholders for the first few, and
/// extrapolates. `group` keeps the placeholders' names unique.
///
/// A write that times out counts with the time that it took. If the database rejects a write, the estimate
/// uses only the earlier writes. That is no error here, because this function only measures time: the real
/// restart detects a database that rejects the import.
async fn time_writes(aegis: &Aegis, group: usize, sizes: &[u64]) -> Duration {
    let endpoint = aegis.batch_endpoint();
    let mut writes = Vec::new();
    let began = Instant::now();
    for (index, size) in sizes.iter().enumerate() {
        if writes.len() >= IMPORT_SAMPLE_MIN && began.elapsed() >= IMPORT_SAMPLE_TIME {
            break;
        }
        let name = format!("rehearsal-{group}-{index}");
        let value = "x".repeat((*size as usize).clamp(1, PLACEHOLDER_BYTES_MAX));
        let sent = Instant::now();
        let written = aegis.write_secret(&endpoint, &name, &value).await;
        if written.is_err_and(|why| !why.is_interruption()) {
            break;
        }
        writes.push(sent.elapsed());
    }
    extrapolate_writes(&writes, sizes)
}
