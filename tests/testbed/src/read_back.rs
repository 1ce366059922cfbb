//! Verifies at the end of a test run that the databases lost none of the writes that they
//! acknowledged to the load generator. Each write is read from the node that accepted it.

use std::collections::BTreeMap;
use std::time::Duration;

use http_body_util::Full;
use hyper::Request;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::load::{Acknowledged, REQUEST_TIMEOUT, parse_value};
use crate::http_client;
use crate::http_client::Connection;

/// How long to wait for a database to accept connections. A crashed one is restarted within a
/// second or two.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The result of reading back all acknowledged writes.
#[derive(Debug, Clone, Default)]
pub struct ReadBack {
    pub checked: usize,
    /// One message for each write that is missing or has a different value.
    pub lost: Vec<String>,
}

/// Reads every acknowledged write from the node that accepted it. `databases` maps node names to
/// `host:port`.
pub async fn read_back(
    acknowledged: &[Acknowledged],
    databases: &BTreeMap<String, String>,
) -> ReadBack {
    let mut tasks = JoinSet::new();
    for (name, address) in databases {
        let writes: Vec<Acknowledged> = acknowledged
            .iter()
            .filter(|write| write.backend == *name)
            .cloned()
            .collect();
        tasks.spawn(read_back_from(address.clone(), writes));
    }
    let mut result = ReadBack::default();
    for node_result in tasks.join_all().await {
        result.checked += node_result.checked;
        result.lost.extend(node_result.lost);
    }
    for write in acknowledged
        .iter()
        .filter(|write| !databases.contains_key(&write.backend))
    {
        result.lost.push(format!(
            "{} was accepted by unknown backend {}",
            write.key, write.backend
        ));
    }
    result
}

/// Reads `writes` from the database at `address` and compares their values.
async fn read_back_from(address: String, writes: Vec<Acknowledged>) -> ReadBack {
    let mut result = ReadBack {
        checked: writes.len(),
        lost: Vec::new(),
    };
    // The database may be restarting. If it does not return, each write is reported as lost below.
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    while Connection::connect(&address, REQUEST_TIMEOUT)
        .await
        .is_err()
        && Instant::now() < deadline
    {
        sleep(RETRY_DELAY).await;
    }
    let mut connection = None;
    for write in writes {
        match read_one(&address, &mut connection, &write.key).await {
            Ok(value) if value.as_ref() == Some(&write.value) => {}
            Ok(value) => result.lost.push(format!(
                "{} on {} is {value:?} instead of `{}`",
                write.key, write.backend, write.value
            )),
            Err(error) => result
                .lost
                .push(format!("{} on {}: {error}", write.key, write.backend)),
        }
    }
    result
}

/// Reads the value of `key`. Reuses `connection` if it is open, and reconnects otherwise.
async fn read_one(
    address: &str,
    connection: &mut Option<Connection>,
    key: &str,
) -> Result<Option<String>, http_client::Error> {
    let request = Request::get(format!("/api/v1/kv/keys/{key}"))
        .header("host", address)
        .body(Full::default())
        .map_err(|error| http_client::Error::Exchange {
            to: address.to_owned(),
            why: error.to_string(),
        })?;
    let mut open_connection = match connection.take() {
        Some(connection) if connection.is_open() => connection,
        _ => Connection::connect(address, REQUEST_TIMEOUT).await?,
    };
    let response = open_connection.send(request, REQUEST_TIMEOUT).await?;
    *connection = Some(open_connection);
    Ok(parse_value(response.body()))
}
