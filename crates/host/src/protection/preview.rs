//! Warns an operator who previews a rolling update about data checks that are limited or cannot run
//! on this host.
//!
//! The checks count the records around a restart, rehearse the update on a copy of the data, and store
//! the writes that peers replicate while the database is down.

use std::time::Duration;

use aegis_updates_host_database::Adapter;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::launcher::Helper;
use crate::helper::Job;

/// How long the warnings are cached. Even a read-only user can request a preview, so the work that
/// it causes must be limited.
const CACHE_LIFETIME: Duration = Duration::from_secs(10);

/// Finds this host's warnings for a preview, and caches them.
pub struct DataPreview {
    adapter: std::sync::Arc<Adapter>,
    helper: Helper,
    /// When the warnings were collected, and their texts.
    cache: Mutex<Option<(Instant, Vec<String>)>>,
}

impl DataPreview {
    pub fn new(adapter: std::sync::Arc<Adapter>, helper: Helper) -> Self {
        Self {
            adapter,
            helper,
            cache: Mutex::default(),
        }
    }

    /// Returns the warnings for the operator, from the cache if it is recent. Besides those about the
    /// data checks, they cover a rejoin that cannot be checked, and the setup of a database other than
    /// Aegis.
    pub async fn warnings(&self) -> Vec<String> {
        let mut cache = self.cache.lock().await;
        if let Some((collected_at, warnings)) = &*cache
            && collected_at.elapsed() < CACHE_LIFETIME
            && !self.is_login_corrected(warnings).await
        {
            return warnings.clone();
        }
        let mut warnings = self.collect_warnings().await;
        if let Some(why) = self.adapter.rejoin_limitation() {
            warnings.push(format!(
                "the plan cannot check that a restarted database has rejoined its cluster: {why}"
            ));
        }
        if let Adapter::Http(http) = &*self.adapter {
            warnings.extend(Box::pin(http.setup_warnings()).await);
        }
        *cache = Some((Instant::now(), warnings.clone()));
        warnings
    }

    /// Whether the cached `warnings` report a refused login that is no longer refused. An operator
    /// who has just corrected the credentials should not see the old warning.
    ///
    /// It is safe to try the login at every preview, because the adapter (the database's client) never
    /// resends credentials that the database has refused.
    async fn is_login_corrected(&self, warnings: &[String]) -> bool {
        warnings.contains(&count_warning(&DataError::LoginRefused))
            && self.adapter.probe_count().await != Err(DataError::LoginRefused)
    }

    /// Tests what the data checks need, and warns about each test that fails: counting the records, the
    /// sandbox of the rehearsal, and the listener. The root helper runs the last two tests. They are
    /// skipped if this database has no way to count its records, because its data is then not checked.
    async fn collect_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        match self.adapter.probe_count().await {
            Ok(()) => {}
            Err(DataError::NotCountable) => {
                let why = self.adapter.why_uncountable();
                return vec![format!("data is not checked: {why}")];
            }
            Err(why) => warnings.push(count_warning(&why)),
        }
        if let Err(why) = self.helper.run::<()>(Job::ProbeSandbox).await {
            warnings.push(format!(
                "the rehearsal cannot run ({why}), so plans on this host need --skip-rehearsal"
            ));
        }
        warnings.extend(self.listener_warnings().await);
        warnings
    }

    /// Warns if this host cannot run a listener, or if the listener's rules would lock the daemon out.
    async fn listener_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.adapter.can_refuse_clients()
            && let Err(why) = self.helper.run::<()>(Job::ProbeListener).await
        {
            warnings.push(format!(
                "clients cannot be refused during a restart ({why}), so a rollback cannot restore data automatically"
            ));
            if self.adapter.accepts_replication().await == Some(true) {
                warnings.push(format!(
                    "replicated writes cannot be stored ({why}), so plans on this host need --accept-loss {REPLICATED_WRITES}"
                ));
            }
        } else if let Ok(aegis) = self.adapter.as_aegis() {
            // The listener's rules exempt the daemon by a special source address. If the host's own
            // firewall blocks that address, the daemon would be locked out together with the clients.
            let obstacle = super::find_obstacle(aegis.address()).await;
            warnings.extend(obstacle.map(|it| format!("the plan will be refused, because {it}")));
        }
        warnings
    }
}

/// Returns the warning for a running database whose count has failed, for example because it refused the
/// login. The data checks then start a second process on a copy of the files, and count the records there.
fn count_warning(why: &DataError) -> String {
    format!("data is counted on copies, which takes longer, because {why}")
}
