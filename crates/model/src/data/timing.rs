//! The times that a rehearsal measures, and the forecast of a restart that follows from them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long the parts of a restart took on a copy of the data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartTimes {
    pub stop: Duration,
    pub copy: Duration,
    pub start: Duration,
    /// The export and the import of the secrets.
    pub secrets: Duration,
    /// The count after the start.
    pub count: Duration,
}

impl RestartTimes {
    /// Returns how long clients wait. The health probes take `probing`, and run beside the checks.
    pub fn client_wait(&self, before_stop: Duration, probing: Duration) -> Duration {
        let verification = probing.max(self.secrets + self.count);
        before_stop + self.stop + self.copy + self.start + verification
    }
}

/// Returns the time for `total` writes, given those of the first ones.
///
/// Each write rewrites the whole vault, so its time grows linearly. The line goes through the medians
/// of the sample's two halves, so that one stall is not multiplied.
pub fn extrapolate_writes(sample: &[Duration], total: u64) -> Duration {
    if sample.len() < 2 {
        return median(sample).mul_f64(total as f64);
    }
    let (earlier, later) = sample.split_at(sample.len() / 2);
    let sampled = sample.len() as f64;
    let total = total as f64;
    let growth = median(later).saturating_sub(median(earlier));
    let growth_per_write = growth.as_secs_f64() / (sampled / 2.0);
    let writes_to_middle = total / 2.0 - sampled / 4.0;
    let middle_write = median(earlier).as_secs_f64() + growth_per_write * writes_to_middle;
    Duration::try_from_secs_f64(middle_write * total).unwrap_or_default()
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
            let ratio = extrapolate_writes(&sample, 2_000).div_duration_f64(actual);
            assert!((0.98..1.02).contains(&ratio), "{growth_us}: {ratio}");
        }
    }

    #[test]
    fn single_write_stands_for_all() {
        let write = Duration::from_secs(3);
        assert_eq!(extrapolate_writes(&[write], 10), write * 10);
    }
}
