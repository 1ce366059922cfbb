//! Deletes most of the keys that a scenario or a round wrote, after they have been read back. A
//! sample is kept, which the rounds check again at the end of the run.
//!
//! `aegis-server` rewrites its whole key file on every write, so it would slow down if the keys
//! accumulated.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::http_client::Connection;
use aegis_updates_testbed::load::Acknowledged;
use http_body_util::Full;
use hyper::Request;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(15);
/// One key in this many is kept.
const SAMPLE_ONE_IN: usize = 50;

/// Deletes all but a sample of `written`, and returns the sample. `databases` maps node names to
/// `host:port`.
pub async fn keep_sample(
    written: Vec<Acknowledged>,
    databases: &BTreeMap<String, String>,
) -> Result<Vec<Acknowledged>, Error> {
    let mut delete_tasks = JoinSet::new();
    let mut sample = Vec::new();
    for (name, address) in databases {
        let node_writes = written.iter().filter(|write| write.backend == *name);
        let (sampled, to_delete): (Vec<_>, Vec<_>) = node_writes
            .cloned()
            .enumerate()
            .partition(|(index, _)| index % SAMPLE_ONE_IN == 0);
        sample.extend(sampled.into_iter().map(|(_, write)| write));
        let keys = to_delete.into_iter().map(|(_, write)| write.key).collect();
        delete_tasks.spawn(delete_keys(address.clone(), keys));
    }
    delete_tasks
        .join_all()
        .await
        .into_iter()
        .collect::<Result<(), _>>()?;
    Ok(sample)
}

async fn delete_keys(address: String, keys: Vec<String>) -> Result<(), Error> {
    let delete_error =
        |error: &dyn std::fmt::Display| Error(format!("cannot delete a key: {error}"));
    let connection = Connection::connect(&address, TIMEOUT).await;
    let mut connection = connection.map_err(|error| delete_error(&error))?;
    for key in keys {
        let request = Request::delete(format!("/api/v1/kv/keys/{key}"))
            .header("host", &address)
            .body(Full::default())
            .map_err(|error| delete_error(&error))?;
        let response = connection.send(request, TIMEOUT).await;
        let response = response.map_err(|error| delete_error(&error))?;
        if !response.status().is_success() {
            return Err(delete_error(&format!("{key}: {}", response.status())));
        }
    }
    Ok(())
}
