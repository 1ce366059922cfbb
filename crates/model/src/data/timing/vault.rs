//! Estimates how long it takes to import the secrets into Aegis's vault after a restart, while clients
//! wait. Aegis forgets its secrets when it exits, so the host exports them before the restart.
//!
//! Aegis rewrites the vault's whole file for each secret that is written, so the time depends on
//! the number and the sizes of the secrets. The estimate has three steps:
//!
//! 1. The host measures the live vault: the size of its file, and the sizes of some of the secrets (the
//!    *sample*). From those, `VaultSize` estimates the size of every secret's value.
//! 2. The host writes dummy values of the first few sizes to a test database, and times those writes.
//! 3. `extrapolate_writes` extends those times to all the secrets.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The metadata that Aegis stores with each secret takes as much space as a value of this size.
const RECORD_BYTES: u64 = 100;
/// The average space that one byte of a value takes in the file, which stores it as a JSON number
/// and a comma.
const STORED_BYTES_PER_BYTE: f64 = 3.57;
/// The sample and the file's size each give an estimate of the values' total size. The two may differ by
/// this much, or by a tenth of the file's estimate if that is more.
const SAMPLE_ERROR_BYTES: u64 = 1 << 20;
/// Values of at least this size are timed as a group of their own.
const LARGE_VALUE_BYTES: u64 = 64 << 10;

/// The measurements of the live vault. They contain no secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VaultSize {
    /// The number of secrets.
    pub secrets: u64,
    /// The sizes of some of the values. Empty if they cannot be read.
    pub sample: Vec<u64>,
    /// The size of the vault's file, if it is known.
    pub file_bytes: Option<u64>,
}

impl VaultSize {
    /// Estimates the total size of the values from the size of the file. The result includes old versions
    /// of the values, which the file also holds.
    fn value_bytes(&self) -> Option<u64> {
        let with_records = (self.file_bytes? as f64 / STORED_BYTES_PER_BYTE).round() as u64;
        Some(with_records.saturating_sub(self.secrets * RECORD_BYTES))
    }

    /// Whether the sample contradicts the file's size, so that a larger sample is needed.
    ///
    /// A contradiction means that large secrets are too rare or too common in the sample, or that the file
    /// holds old versions. The total size alone is not enough for an estimate. Each write rewrites all
    /// earlier secrets, so the same bytes take far longer to import as many large secrets than as one.
    pub fn is_sample_misleading(&self) -> bool {
        let scaled_sum = self.sample.iter().sum::<u64>() * self.secrets;
        let total_by_sample = scaled_sum.checked_div(self.sample.len() as u64);
        let (Some(by_sample), Some(by_file)) = (total_by_sample, self.value_bytes()) else {
            return false;
        };
        by_sample.abs_diff(by_file) > SAMPLE_ERROR_BYTES.max(by_file / 10)
    }

    /// Returns the estimated sizes in two groups: the small values, and the large ones. The host times each
    /// group separately, because the large values can make the file a hundred times larger, and writes to a
    /// small file predict little about writes to such a file.
    pub fn import_groups(&self) -> [Vec<u64>; 2] {
        let sizes = self.value_sizes().into_iter();
        sizes.partition(|size| *size < LARGE_VALUE_BYTES).into()
    }

    /// Estimates the size of each value, in the order of the import, which starts with the smallest.
    ///
    /// If the sample covers every secret, it gives the sizes directly. Otherwise it gives their
    /// distribution, and the file gives their total.
    pub(crate) fn value_sizes(&self) -> Vec<u64> {
        let mut sizes = self.sizes_by_sample();
        let is_sample_partial = (self.sample.len() as u64) < self.secrets;
        if is_sample_partial && let Some(total) = self.value_bytes() {
            if self.sample.is_empty() {
                sizes.fill(total / self.secrets);
            }
            fit_to_total(&mut sizes, total);
        }
        sizes
    }

    /// Stretches the sorted sample over all secrets: `[900, 10]` gives `[10, 10, 900, 900]` for four
    /// secrets. Without a sample, every size is 0.
    fn sizes_by_sample(&self) -> Vec<u64> {
        let mut sample = self.sample.clone();
        sample.sort_unstable();
        let size_of_secret = |index: u64| {
            let rank = index * sample.len() as u64 / self.secrets;
            sample.get(rank as usize).copied().unwrap_or(0)
        };
        (0..self.secrets).map(size_of_secret).collect()
    }
}

/// Makes `sizes` add up to `total`, by changing the last ones.
///
/// Bytes that the sizes do not explain are either a few large secrets, which are imported last, or old
/// versions, which are not imported. Neither slows down the earlier writes, so the last value gets them.
fn fit_to_total(sizes: &mut [u64], total: u64) {
    let mut remaining = total;
    for size in sizes.iter_mut() {
        *size = remaining.min(*size);
        remaining -= *size;
    }
    if let Some(last) = sizes.last_mut() {
        *last += remaining;
    }
}

/// Returns the time to write values of these `sizes` in order, given the `measured` times of the first
/// writes. If only one write was measured, every write is assumed to take that long.
///
/// The time of a write grows linearly with the size of the vault, so this fits a line and sums it over all
/// writes. The line goes through the medians of the earlier and the later half of the measured times, so
/// that one stalled write does not tilt it.
pub fn extrapolate_writes(measured: &[Duration], sizes: &[u64]) -> Duration {
    if measured.len() >= sizes.len() {
        return measured.iter().sum();
    }
    if measured.len() < 2 {
        return median(measured).mul_f64(sizes.len() as f64);
    }
    // The size of the vault after each write.
    let vault_sizes = Vec::from_iter(sizes.iter().scan(0_u64, |stored, size| {
        *stored += size + RECORD_BYTES;
        Some(*stored as f64)
    }));
    let (earlier, later) = measured.split_at(measured.len() / 2);
    let earlier_size = vault_sizes[earlier.len() / 2];
    let later_size = vault_sizes[earlier.len() + later.len() / 2];
    let growth = median(later).saturating_sub(median(earlier));
    let seconds_per_byte = growth.as_secs_f64() / (later_size - earlier_size);
    let earlier_seconds = median(earlier).as_secs_f64();
    let write_seconds = |size: &f64| earlier_seconds + seconds_per_byte * (size - earlier_size);
    Duration::try_from_secs_f64(vault_sizes.iter().map(write_seconds).sum()).unwrap_or_default()
}

fn median(times: &[Duration]) -> Duration {
    let mut times = times.to_vec();
    times.sort();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extrapolation_follows_the_growth_and_ignores_a_stall() {
        for growth_us in [0, 40] {
            let write = |index: u64| Duration::from_micros(500 + growth_us * index);
            let actual: Duration = (0..2_000).map(write).sum();
            let mut sample: Vec<_> = (0..200).map(write).collect();
            sample[170] += Duration::from_secs(1);
            let ratio = extrapolate_writes(&sample, &[40; 2_000]).div_duration_f64(actual);
            assert!((0.98..1.02).contains(&ratio), "{growth_us}: {ratio}");
        }
    }

    #[test]
    fn single_write_stands_for_all() {
        let write = Duration::from_secs(3);
        assert_eq!(extrapolate_writes(&[write], &[40; 10]), write * 10);
    }

    #[test]
    fn extrapolation_includes_large_values_after_the_sample() {
        let sizes: Vec<u64> = [[40; 100], [50_000; 100]].concat();
        let writes = Vec::from_iter(sizes.iter().scan(0_u64, |stored, size| {
            *stored += size + RECORD_BYTES;
            Some(Duration::from_nanos(500_000 + *stored * 20))
        }));
        let actual: Duration = writes.iter().sum();
        let ratio = extrapolate_writes(&writes[..50], &sizes).div_duration_f64(actual);
        assert!((0.98..1.02).contains(&ratio), "{ratio}");
    }

    #[test]
    fn sizes_add_up_to_the_file_whatever_the_sample_has() {
        let value_bytes = 500 * 40 + 220_000;
        let stored = (value_bytes + 501 * RECORD_BYTES) as f64 * STORED_BYTES_PER_BYTE;
        let with_large = [vec![220_000], vec![40; 63]].concat();
        for (sample, typical) in [(vec![40; 64], 40), (with_large, 40), (Vec::new(), 479)] {
            let vault = VaultSize {
                secrets: 501,
                sample,
                file_bytes: Some(stored as u64),
            };
            let sizes = vault.value_sizes();
            assert_eq!((sizes.len(), sizes[490]), (501, typical));
            assert_eq!(sizes.iter().sum::<u64>(), value_bytes);
        }
    }

    /// Returns a vault of 1,200 small secrets and 22 large ones, with a sample of these numbers of each.
    fn mixed_vault(small: usize, large: usize) -> VaultSize {
        let stored = 1_200 * 40 + 22 * 1_600_000 + 1_222 * RECORD_BYTES;
        VaultSize {
            secrets: 1_222,
            sample: [vec![1_600_000; large], vec![40; small]].concat(),
            file_bytes: Some((stored as f64 * STORED_BYTES_PER_BYTE) as u64),
        }
    }

    #[test]
    fn sample_with_the_wrong_share_of_large_secrets_is_misleading() {
        for large in 0..3 {
            assert!(mixed_vault(62 - large, large).is_sample_misleading());
        }
        assert!(!mixed_vault(1_200, 22).is_sample_misleading());
        assert!(!mixed_vault(0, 0).is_sample_misleading());
    }

    #[test]
    fn complete_sample_gives_each_large_secret_and_no_old_version() {
        let mut vault = mixed_vault(1_200, 22);
        vault.file_bytes = vault.file_bytes.map(|bytes| bytes * 3);
        assert_eq!(
            vault.import_groups(),
            [vec![40; 1_200], vec![1_600_000; 22]]
        );
    }

    #[test]
    fn sizes_follow_the_sample_without_a_file() {
        let vault = VaultSize {
            secrets: 4,
            sample: vec![900, 10],
            file_bytes: None,
        };
        assert_eq!(vault.value_sizes(), [10, 10, 900, 900]);
    }
}
