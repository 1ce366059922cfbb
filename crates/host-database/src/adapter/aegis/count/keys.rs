//! Counts the keys. Those with a TTL are counted apart, so that any two counts can be compared.

use aegis_updates_host_os::unix_ms;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::{Count, Expiring, Reading};
use serde_json::Value;

use super::models::KEYS;
use crate::adapter::Aegis;
use crate::adapter::aegis::survey::Survey;

#[derive(Default)]
struct Keys {
    permanent: u64,
    expiring: Expiring,
}

impl Keys {
    fn add(&mut self, key: Value) {
        if key["ttl"].is_null() {
            self.permanent += 1;
        } else {
            let last = &mut self.expiring.last_expiry_unix_ms;
            *last = expiry_unix_ms(&key).unwrap_or(0).max(*last);
            self.expiring.count += 1;
        }
    }
}

fn expiry_unix_ms(key: &Value) -> Option<u64> {
    let updated: jiff::Timestamp = key["updated_at"].as_str()?.parse().ok()?;
    let updated = u64::try_from(updated.as_millisecond()).ok()?;
    Some(updated.saturating_add(key["ttl"].as_u64()?.saturating_mul(1000)))
}

impl Aegis {
    /// The server's total is used only if no key has a TTL.
    pub(super) async fn count_keys(
        &self,
        survey: &Survey,
        reading: &mut Reading,
    ) -> Result<Count, DataError> {
        let (model, mut keys) = (KEYS.name.to_owned(), Keys::default());
        match self.total_keys().await {
            Ok(total) if survey.has_only_permanent_keys || total == 0 => keys.permanent = total,
            Ok(_) | Err(DataError::NotCountable) => {
                let mut listed = self.fold_listed(KEYS, &model, Keys::add).await?;
                keys = listed.remove(&model).unwrap_or_default();
            }
            Err(why) => return Err(why),
        }
        keys.expiring.counted_unix_ms = unix_ms();
        reading.states.entry(model.clone()).or_default().expiring = Some(keys.expiring);
        Ok(Count::Exact([(model, keys.permanent)].into()))
    }

    /// Includes the keys that have a TTL.
    pub(crate) async fn total_keys(&self) -> Result<u64, DataError> {
        Ok(self.count_model(&KEYS).await?.values().sum())
    }
}
