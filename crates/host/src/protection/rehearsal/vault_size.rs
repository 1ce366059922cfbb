//! Measures the secrets in Aegis's vault, so that a rehearsal can time their import.
//!
//! Aegis forgets its secrets at a restart, and clients wait while the host imports them again. The
//! rehearsal, which tries the restart on a copy of the data, never gets the real secrets. It
//! imports dummy values of the same sizes instead.

use aegis_updates_host_database::aegis::{self, Aegis};
use aegis_updates_model::data::timing::VaultSize;

use crate::protection::live_files::inspector;
use crate::protection::session::Session;

/// How many secrets are read to sample their sizes. The number is small, because each read adds an entry to
/// the vault's audit log.
const SIZE_SAMPLE: usize = 64;
/// How many secrets are read if the first sample contradicts the size of the vault's file. The audit log
/// has a limited capacity, and this many reads fill at most half of it.
const SIZE_SAMPLE_MAX: usize = 5_000;
/// The import is too short to be worth timing if the vault has fewer secrets than `TIMED_SECRETS_MIN`, and
/// its file is also smaller than `TIMED_BYTES_MIN`.
const TIMED_SECRETS_MIN: u64 = 16;
const TIMED_BYTES_MIN: u64 = 1 << 20;

impl Session<'_> {
    /// Returns the number of secrets in the running database, a sample of their sizes and the size of the
    /// vault's file. Returns `None` if the restart imports no secrets, or too few to time.
    pub(super) async fn vault_size(&self) -> Option<VaultSize> {
        let aegis = self.site.adapter.as_aegis().ok()?;
        let secrets = self.observations.secrets;
        if !self.site.carries_secrets || secrets == 0 {
            return None;
        }
        let file_bytes = self.vault_file_bytes().await;
        if secrets < TIMED_SECRETS_MIN && file_bytes.unwrap_or(0) < TIMED_BYTES_MIN {
            return None;
        }
        let sample = sample_secret_sizes(aegis, SIZE_SAMPLE).await;
        let mut vault = VaultSize {
            secrets,
            sample: sample.unwrap_or_default(),
            file_bytes,
        };
        // A few large secrets can dominate the import's time, and a small sample may contain too few or
        // too many of them. The sample is then *misleading*: the total size that it predicts
        // contradicts the size of the vault's file. A larger sample replaces it.
        if secrets > SIZE_SAMPLE as u64
            && vault.is_sample_misleading()
            && let Some(larger_sample) = sample_secret_sizes(aegis, SIZE_SAMPLE_MAX).await
        {
            vault.sample = larger_sample;
        }
        Some(vault)
    }

    /// Returns the size of the vault's file, if it can be found.
    async fn vault_file_bytes(&self) -> Option<u64> {
        let data_dir = self.state.location()?.path;
        if let Ok(bytes) = inspector(&data_dir).and_then(aegis::file_bytes) {
            return bytes;
        }
        // The daemon cannot read the data directory, for example because its systemd sandbox hides it.
        // `survey` asks the root helper to list the directory instead.
        let survey = Box::pin(self.survey()).await.ok().flatten()?;
        survey.vault_bytes
    }
}

/// Reads up to `limit` secrets, evenly spread over the vault's list, and returns their sizes in bytes.
async fn sample_secret_sizes(aegis: &Aegis, limit: usize) -> Option<Vec<u64>> {
    let names = aegis.list_secrets().await.ok()?;
    let stride = names.len().div_ceil(limit).max(1);
    let sampled: Vec<String> = names.into_iter().step_by(stride).collect();
    let values = aegis.read_each(&sampled).await.ok()?;
    Some(values.iter().flatten().map(|it| it.len() as u64).collect())
}
