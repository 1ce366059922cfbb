//! Counts and lists the points of time series. A query needs a metric's name and returns only the
//! last 24 hours, so the names of unregistered metrics and the form of older points come from the
//! file. Without a file, the points of unregistered metrics cannot be counted.

use std::collections::BTreeSet;
use std::ops::Range;

use aegis_updates_host_os::unix_ms;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fingerprint::Fingerprint;
use aegis_updates_model::data::reading::{Count, Items, Reading};
use futures_util::future::try_join_all;
use reqwest::{Method, Response};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::models::{DOCUMENTS, SERIES};
use super::{Context, Server, bad_response};
use crate::adapter::aegis::survey::Survey;
use crate::adapter::aegis::survey::series::SERIES_FILE;
use crate::adapter::{Aegis, Error, json_stream};

/// A point up to this age stays in the response throughout a trial or a restart.
const WINDOW_SECONDS: u64 = 20 * 60 * 60;
/// The period that a query without a range returns.
const DAY_SECONDS: u64 = 24 * 60 * 60;
const CONCURRENT_QUERIES: usize = 4;
const ACTIVITIES_PATH: &str = "/api/v1/admin/activities?limit=1000";

#[derive(Deserialize)]
struct Activity {
    description: String,
}

#[derive(Deserialize)]
struct Series {
    points: Vec<Point>,
}

#[derive(Deserialize)]
struct Point {
    /// In seconds since the Unix epoch.
    timestamp: u64,
}

/// The summary of one metric's points.
struct Span {
    count: u64,
    /// The points that are not about to expire.
    recent: u64,
    /// `u64::MAX` if there are no points.
    oldest: u64,
    newest: u64,
}

impl Aegis {
    /// Counts the last 24 hours of each metric, and adds the model's other facts to `reading`.
    pub(super) async fn count_points(
        &self,
        survey: &Survey,
        context: &Context,
        reading: &mut Reading,
    ) -> Result<Count, DataError> {
        let stored = survey
            .series
            .as_ref()
            .and_then(|it| it.content.clone())
            .unwrap_or_default();
        let mut existing = self.registered_metrics().await?;
        existing.extend(stored.points.keys().cloned());
        let names = Vec::from_iter(existing.union(&context.known.metrics));
        let mut spans = Vec::new();
        for names in names.chunks(CONCURRENT_QUERIES) {
            spans.extend(
                try_join_all(names.iter().map(|name| self.span(name, context.unix_ms))).await?,
            );
        }
        let saves_fail = matches!(context.server, Server::Live { started_unix_ms, .. }
            if survey.saves_fail(reading.items(DOCUMENTS.name), started_unix_ms, context.unix_ms));
        let (model, mut items) = (|| SERIES.name.to_owned(), Items::new());
        for (name, span) in names.into_iter().zip(spans) {
            if span.count == 0 && !existing.contains(name) {
                continue;
            }
            // Only a drop by more than half is a loss, so that is what expiry would have to explain.
            if span.recent * 2 >= span.count {
                reading.lasting.insert((model(), name.clone()));
            }
            if span.count > 0 {
                let oldest = reading.oldest.entry(model()).or_default();
                oldest.insert(name.clone(), span.oldest);
            }
            let is_ahead = span.count > stored.points.get(name).copied().unwrap_or(0)
                || span.newest > survey.saved_unix_ms() / 1000;
            reading.unsaved.extend((saves_fail && is_ahead).then(model));
            items.insert(name.clone(), span.count);
        }
        if stored.is_recompressed && !self.can_recompress().await? {
            let blocks = format!("the compressed blocks of {SERIES_FILE}");
            reading.unread_files.insert(model(), [blocks].into());
        }
        Ok(Count::Approximate(items))
    }

    /// Returns the metrics that the server's last 1,000 operations have written.
    async fn find_recent_metrics(&self) -> Result<BTreeSet<String>, DataError> {
        let add = |names: &mut BTreeSet<String>, activity: Activity| {
            let metric = activity.description.strip_prefix("Write timeseries: ");
            names.extend(metric.map(str::to_owned));
        };
        let response = self.stream(ACTIVITIES_PATH, None).await?;
        json_stream::fold(response, "", BTreeSet::new(), add).await
    }

    /// Whether a metric that can be named without the files has a point in the last 24 hours. `false`
    /// does not show that the server has none.
    pub(super) async fn has_recent_points(&self) -> bool {
        let (registered, recent) =
            tokio::join!(self.registered_metrics(), self.find_recent_metrics());
        for name in &registered.unwrap_or_default() | &recent.unwrap_or_default() {
            if self
                .span(&name, unix_ms())
                .await
                .is_ok_and(|it| it.count > 0)
            {
                return true;
            }
        }
        false
    }

    /// Fingerprints the points of the window that ends at `until_unix_ms`.
    pub(crate) async fn hash_points(
        &self,
        name: &str,
        until_unix_ms: u64,
    ) -> Result<Fingerprint, DataError> {
        let until = until_unix_ms / 1000;
        let window = until.saturating_sub(WINDOW_SECONDS)..until;
        let period = window.clone();
        let add = move |points: &mut Fingerprint, series: Value, part: &Range<u64>| {
            // Later versions return a point that was written twice only once.
            let mut seen = BTreeSet::new();
            for point in series["points"].as_array().into_iter().flatten() {
                if let Some(at) = point["timestamp"].as_u64()
                    && window.contains(&at)
                    && part.contains(&at)
                    && seen.insert((at, point["value"].as_f64().map(f64::to_bits)))
                {
                    points.add([&series["tags"], &point["timestamp"], &point["value"]]);
                }
            }
        };
        self.fold_metric(name, period, Fingerprint::default(), add)
            .await
    }

    async fn registered_metrics(&self) -> Result<BTreeSet<String>, DataError> {
        let Value::Array(metrics) = self.call(Method::GET, SERIES.url(), None).await? else {
            return Err(bad_response(
                "the response does not list metrics".to_owned(),
            ));
        };
        Ok(metrics
            .iter()
            .filter_map(|it| it["name"].as_str())
            .map(str::to_owned)
            .collect())
    }

    async fn span(&self, name: &str, unix_ms: u64) -> Result<Span, DataError> {
        let empty = Span {
            count: 0,
            recent: 0,
            oldest: u64::MAX,
            newest: 0,
        };
        let add = move |span: &mut Span, series: Series, part: &Range<u64>| {
            let timestamps = series.points.iter().map(|it| it.timestamp);
            for timestamp in timestamps.filter(|at| part.contains(at)) {
                span.count += 1;
                span.recent += u64::from(timestamp.saturating_add(WINDOW_SECONDS) > unix_ms / 1000);
                span.oldest = span.oldest.min(timestamp);
                span.newest = span.newest.max(timestamp);
            }
        };
        let end = unix_ms / 1000 + 1;
        self.fold_metric(name, end.saturating_sub(DAY_SECONDS)..end, empty, add)
            .await
    }

    /// Passes each series of a metric to `add`, with the seconds whose points it must take.
    ///
    /// Up to 0.3.0, a query ignores its range and returns the whole day. `period` is therefore
    /// requested in parts only after the server has refused a response as too large.
    async fn fold_metric<T: DeserializeOwned, S: Send + 'static>(
        &self,
        name: &str,
        period: Range<u64>,
        mut state: S,
        add: impl Fn(&mut S, T, &Range<u64>) + Clone + Send + 'static,
    ) -> Result<S, DataError> {
        let mut parts = vec![None];
        while let Some(part) = parts.pop() {
            if let Some(response) = self.query_metric(name, part.as_ref()).await? {
                let (add, part) = (add.clone(), part.unwrap_or(0..u64::MAX));
                let add = move |state: &mut S, series| add(state, series, &part);
                state = json_stream::fold(response, "series", state, add).await?;
                continue;
            }
            let Range { start, end } = part.unwrap_or_else(|| period.clone());
            let middle = start.midpoint(end);
            if middle == start {
                return Err(bad_response(format!(
                    "a query for one second of {name} has too many points; raise AEGIS_TS_MAX_QUERY_POINTS"
                )));
            }
            parts.extend([Some(middle..end), Some(start..middle)]);
        }
        Ok(state)
    }

    /// Returns `None` if the response would be too large.
    async fn query_metric(
        &self,
        name: &str,
        seconds: Option<&Range<u64>>,
    ) -> Result<Option<Response>, DataError> {
        let query = match seconds {
            Some(Range { start, end }) => json!({ "metric": name, "start": start, "end": end }),
            None => json!({ "metric": name }),
        };
        match self
            .send_streaming("/api/v1/timeseries/query", Some(&query))
            .await
        {
            Ok(response) => Ok(Some(response)),
            Err(Error::UnexpectedStatus { status: 413, .. }) => Ok(None),
            // The metrics have been listed, so the server is only short of slots for queries.
            Err(error @ Error::UnexpectedStatus { status: 503, .. }) => {
                let detail = error.to_string();
                Err(DataError::NoResponse { detail })
            }
            Err(error) => Err(self.unknown(error)),
        }
    }

    /// Whether the binary has the route that recompresses blocks, and therefore reads them. No query
    /// shows that for a block older than 24 hours. The route accepts only POST, so nothing changes.
    async fn can_recompress(&self) -> Result<bool, DataError> {
        match self.send_streaming("/api/v1/admin/compress", None).await {
            Ok(_)
            | Err(Error::UnexpectedStatus {
                status: 403 | 405, ..
            }) => Ok(true),
            Err(Error::UnexpectedStatus { status: 404, .. }) => Ok(false),
            Err(error) => Err(self.unknown_for_route(error)),
        }
    }
}
