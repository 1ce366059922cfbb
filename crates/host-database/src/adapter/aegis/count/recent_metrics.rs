//! Finds a server's unregistered metrics without its files. No route lists them, but the
//! log of the last 1,000 operations names those that were written or queried.

use std::collections::BTreeSet;
use std::sync::Mutex;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::data::error::DataError;
use serde::Deserialize;

use crate::adapter::{Aegis, json_stream};

const ACTIVITIES_PATH: &str = "/api/v1/admin/activities?limit=1000";
const PREFIXES: [&str; 2] = ["Write timeseries: ", "Query timeseries: "];

/// The metrics that had points at the last count. Other operations may have pushed them out of the log.
#[derive(Debug, Default)]
pub(in crate::adapter::aegis) struct RecentMetrics(Mutex<BTreeSet<String>>);

impl RecentMetrics {
    pub(super) fn remember(&self, names: BTreeSet<String>) {
        *self.0.locked() = names;
    }
}

#[derive(Deserialize)]
struct Activity {
    description: String,
}

impl Aegis {
    /// Returns the names that may be metrics with points. If the server refuses its log, those are only
    /// the remembered ones. The result is never complete.
    pub(super) async fn find_recent_metrics(&self) -> Result<BTreeSet<String>, DataError> {
        let add = |names: &mut BTreeSet<String>, activity: Activity| {
            let metric = PREFIXES.map(|it| activity.description.strip_prefix(it));
            names.extend(metric.into_iter().flatten().map(str::to_owned));
        };
        let logged = async {
            let response = self.stream(ACTIVITIES_PATH, None).await?;
            json_stream::fold(response, "", BTreeSet::new(), add).await
        };
        let logged = match logged.await {
            Ok(names) => names,
            Err(why) if why.is_interruption() => return Err(why),
            Err(_) => BTreeSet::new(),
        };
        Ok(&logged | &self.recent_metrics.0.locked())
    }
}
