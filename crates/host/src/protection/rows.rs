//! Compares the row counts of this node's SQL tables with those of its peers, to find replicated writes
//! that a node has missed.
//!
//! A table has two counts. Its *stored* rows include rows that a transaction has deleted, and one cheap
//! request *lists* that count for all tables. Its *live* rows exclude the deleted ones, and counting them
//! takes at least one SQL query per table. Aegis limits the rate of requests, so `RowCounter` sends at most
//! 40 queries to a node in one comparison.
//!
//! A write that has not reached every node yet also makes counts differ. A difference is therefore
//! reported only if it is still there when the tables are read again.

use std::collections::BTreeSet;
use std::iter::once;
use std::time::Duration;

use aegis_updates_host_database::Peer;
use aegis_updates_host_database::aegis::{Aegis, RowCounter};
use aegis_updates_host_os::Launch;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Items;
use aegis_updates_node::data::host::Sampling;
use aegis_updates_node::data::level_tables::TableCounts;
use aegis_updates_node::data::row_gaps::{Comparison, RowGaps, Tables};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::peers::peer_arguments;
use super::site::Site;

/// The pause before each repeated reading of the tables that differ. Most writes in flight arrive
/// during the first pause. There are only two repeats, because each one uses up queries.
const CONFIRMATION_PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(750)];
/// How long a replicated write may take to arrive, including its retries.
const IN_FLIGHT: Duration = Duration::from_secs(1);
/// `Depth::Full` counts the live rows of every table only if no node has more tables than this. With more
/// tables, the 40 queries are spent only on the tables whose stored rows differ.
const FULL_TABLES_MAX: usize = 24;

/// Selects the tables whose live rows a comparison counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// Counts only the tables whose stored rows differ between nodes.
    Quick,
    /// Counts every table (see `FULL_TABLES_MAX`). This also finds rows that a transaction has deleted on
    /// only one node, which leave the stored rows equal.
    Full,
}

impl Depth {
    /// Runs `step` with this depth's timeout. The timeout of `Quick` is short, because plans use that
    /// depth, and a hung database must not delay a restart.
    async fn with_timeout<T>(
        self,
        step: impl Future<Output = Result<T, DataError>>,
    ) -> Result<T, DataError> {
        let seconds = match self {
            Self::Quick => 2,
            Self::Full => 15,
        };
        let result = timeout(Duration::from_secs(seconds), step).await;
        result.map_err(|_| DataError::NoResponse {
            detail: format!("the count took over {seconds}s"),
        })?
    }
}

/// Compares every table of the database at `address` with the peers' tables, for
/// `aegis-updates doctor`.
pub async fn compare_all(aegis: &Aegis, address: &str, peers: &[Peer]) -> Comparison {
    let nodes = Nodes::new(aegis, address, peers, Depth::Full);
    nodes.compare(&RowGaps::default()).await
}

/// Compares the tables during a plan. Returns the differences, other than those in `known`, which an
/// earlier comparison found. If the stored rows are equal on all nodes, this takes only one request per
/// node. For any database but Aegis, the result is empty.
pub(super) async fn compare_for_plan(site: &Site, known: &RowGaps) -> Comparison {
    let Ok(aegis) = site.adapter.as_aegis() else {
        return Comparison::default();
    };
    let peers = site.link.peers();
    let nodes = Nodes::new(aegis, &site.address, &peers, Depth::Quick);
    nodes.compare(known).await
}

/// Lists the stored rows of each table on this node and on its peers, for `DataHost::table_counts`. The
/// data checks compare the lists from before and after an outage, to find the writes missed in between.
///
/// Returns `None` if the database receives no replicated writes: it is not Aegis, its command line
/// (`launch`) names no peers, or it rejects the peers' writes. Unless `sampling` is `Once`, this first
/// sleeps for `IN_FLIGHT`, so that writes on their way can arrive.
///
/// Stored rows suit this purpose. Aegis does not replicate a deletion inside a transaction, so the live
/// rows can differ without any outage. Such a deletion leaves the stored rows equal.
pub(super) async fn table_counts(
    site: &Site,
    launch: Option<&Launch>,
    sampling: Sampling,
) -> Result<Option<TableCounts>, DataError> {
    let Ok(aegis) = site.adapter.as_aegis() else {
        return Ok(None);
    };
    if peer_arguments(launch).is_empty() || !Depth::Quick.with_timeout(accepts_writes(site)).await?
    {
        return Ok(None);
    }
    if sampling != Sampling::Once {
        sleep(IN_FLIGHT).await;
    }
    let peers = site.link.peers();
    let nodes = Nodes::new(aegis, &site.address, &peers, Depth::Quick);
    let mut lists = nodes.list_stored_rows().await;
    let local = lists.remove(0)?;
    let peers = lists.into_iter().map(Result::ok).collect();
    Ok(Some(TableCounts { local, peers }))
}

/// Whether the database accepts its peers' writes. Peers use plain HTTP and never log in, so a database
/// with users or TLS rejects them. Fails if the database's response does not show which is the case.
async fn accepts_writes(site: &Site) -> Result<bool, DataError> {
    let accepts = site.adapter.accepts_replication().await;
    accepts.ok_or_else(|| DataError::failed("the database has not listed its tables"))
}

/// This node and its peers, for the duration of one comparison.
struct Nodes<'a> {
    /// One counter per node: first this node's, and then one for each of `peers`, in the same order.
    counters: Vec<RowCounter<'a>>,
    peers: &'a [Peer],
    depth: Depth,
}

impl<'a> Nodes<'a> {
    fn new(aegis: &'a Aegis, address: &'a str, peers: &'a [Peer], depth: Depth) -> Self {
        let addresses = once(address).chain(peers.iter().map(|it| it.address.as_str()));
        Self {
            counters: addresses.map(|it| RowCounter::new(aegis, it)).collect(),
            peers,
            depth,
        }
    }

    /// Reads the tables, and then reads those that differ again. Returns the differences that remain,
    /// other than those already `known`.
    async fn compare(&self, known: &RowGaps) -> Comparison {
        let mut comparison = self.compare_once(known, None).await;
        for pause in CONFIRMATION_PAUSES {
            let tables = comparison.tables_to_confirm();
            if tables.is_empty() {
                break;
            }
            sleep(pause).await;
            comparison.confirm(&self.compare_once(known, Some(&tables)).await);
        }
        comparison
    }

    /// Lists the stored rows on every node at once.
    async fn list_stored_rows(&self) -> Vec<Result<Items, DataError>> {
        let lists = self
            .counters
            .iter()
            .map(|it| self.depth.with_timeout(it.list()));
        join_all(Vec::from_iter(lists)).await
    }

    /// Counts live rows on all nodes concurrently, and compares this node's counts with each peer's. If
    /// `only` is set, it names the tables to count. Otherwise the depth selects them.
    async fn compare_once(&self, known: &RowGaps, only: Option<&BTreeSet<String>>) -> Comparison {
        let lists = self.list_stored_rows().await;
        let has_few_tables = lists.iter().flatten().all(|it| it.len() <= FULL_TABLES_MAX);
        let differs_between_nodes = |table: &String, rows: &u64| {
            lists.iter().flatten().any(|it| it.get(table) != Some(rows))
        };
        let is_wanted = |table: &String, rows: &u64| match only {
            Some(only) => only.contains(table),
            None if self.depth == Depth::Full && has_few_tables => true,
            None => differs_between_nodes(table, rows),
        };
        let mut counts = Vec::new();
        for (counter, list) in self.counters.iter().zip(&lists) {
            let mut list = list.clone();
            if let Ok(list) = &mut list {
                list.retain(|table, rows| is_wanted(table, rows));
            }
            counts.push(self.depth.with_timeout(count_live_rows(counter, list)));
        }
        let mut counts = join_all(counts).await;
        let local = counts.remove(0);
        let names = self.peers.iter().map(|it| it.name.clone());
        Comparison::between(&local, names.zip(counts), known)
    }
}

/// Counts the live rows of the tables in `list`, or returns the error with which the listing failed.
async fn count_live_rows(
    counter: &RowCounter<'_>,
    list: Result<Items, DataError>,
) -> Result<Tables, DataError> {
    Ok(counter.count(&list?).await)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use aegis_updates_host_database::RejoinEvidence;
    use aegis_updates_host_database::aegis::AegisSettings;
    use axum::Json;
    use axum::http::StatusCode;
    use axum::routing::{get, post};
    use serde_json::{Value, json};

    use super::*;

    /// The stored and the live rows of table `t`. Without the latter, queries meet the rate limit.
    type Table = (usize, Option<usize>);

    async fn serve((stored, live): Table, queries: Arc<AtomicUsize>) -> String {
        let tables =
            async move || Json(json!({ "tables": [{ "name": "t", "row_count": stored }] }));
        let query = move |Json(body): Json<Value>| async move {
            queries.fetch_add(1, Ordering::Relaxed);
            let offset = body["sql"].as_str().unwrap().split_once("OFFSET ");
            let offset = offset.map_or(0, |it| it.1.parse().unwrap());
            let live = live.ok_or(StatusCode::TOO_MANY_REQUESTS)?;
            let rows = vec!["[0]"; live.saturating_sub(offset).min(100_000)].join(",");
            Ok::<_, StatusCode>(format!(r#"{{"data":{{"rows":[{rows}]}}}}"#))
        };
        let routes = axum::Router::new()
            .route("/api/v1/tables", get(tables))
            .route("/api/v1/query", post(query));
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(socket, routes).into_future());
        address
    }

    /// Returns the findings, and the number of queries.
    async fn compare(local: Table, remote: Table, depth: Depth) -> (String, usize) {
        let queries = Arc::new(AtomicUsize::new(0));
        let address = serve(local, queries.clone()).await;
        let peers = [Peer {
            name: "n2".to_owned(),
            address: serve(remote, queries.clone()).await,
        }];
        let settings = AegisSettings {
            address: address.clone(),
            node_id: "n1".to_owned(),
            advertised: None,
            timeout: Duration::from_secs(60),
            ca_file: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::Peers,
        };
        let aegis = Aegis::new(settings, None).unwrap();
        let nodes = Nodes::new(&aegis, &address, &peers, depth);
        let findings = nodes.compare(&RowGaps::default()).await.findings();
        let text = findings.iter().map(ToString::to_string).collect();
        (text, queries.load(Ordering::Relaxed))
    }

    #[tokio::test]
    async fn deleted_rows_are_not_counted() {
        let gap = "table t has 3 fewer rows than on n2";
        for (local, remote, depth, expected) in [
            ((20, 10), 10, Depth::Quick, ""),
            ((20, 7), 10, Depth::Quick, gap),
            ((10, 7), 10, Depth::Full, gap),
            ((9_000, 0), 3, Depth::Full, gap),
            ((200_000, 100_000), 100_000, Depth::Full, ""),
            ((900_000, 250_000), 250_003, Depth::Full, gap),
        ] {
            let found = compare((local.0, Some(local.1)), (remote, Some(remote)), depth).await;
            assert_eq!(found.0, expected, "{local:?}");
        }
    }

    #[tokio::test]
    async fn plan_sends_no_query_for_equal_tables() {
        let table = (10, Some(10));
        let found = compare(table, table, Depth::Quick).await;
        assert_eq!(found, (String::new(), 0));
    }

    #[tokio::test]
    async fn rate_limit_leaves_the_comparison_incomplete() {
        let (text, queries) = compare((20, Some(10)), (10, None), Depth::Quick).await;
        assert!(text.starts_with("table t could not be compared"), "{text}");
        assert_eq!(queries, 2);
    }
}
