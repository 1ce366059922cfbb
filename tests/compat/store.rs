//! Reads a member's Raft store as raw rows, without the types of this build.

use std::collections::BTreeMap;
use std::path::PathBuf;

use rocksdb::{DB, IteratorMode, Options};
use serde_json::Value;

use crate::cluster::Cluster;

const COLUMNS: [&str; 4] = ["meta", "log", "state", "journal"];
const HEAD: &[u8] = b"head";

pub type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The rows of each column family.
#[derive(PartialEq)]
pub struct Store {
    pub meta: Rows,
    /// The entries by big-endian index.
    pub log: Rows,
    pub state: Rows,
    pub journal: Rows,
}

fn path(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.path(node).join("updater/raft/db")
}

impl Store {
    /// The daemon must not be running.
    pub fn read(cluster: &Cluster, node: &str) -> Self {
        let path = path(cluster, node);
        let db = DB::open_cf_for_read_only(&Options::default(), path, COLUMNS, false).unwrap();
        let [meta, log, state, journal] = COLUMNS.map(|column| {
            let rows = db.iterator_cf(db.cf_handle(column).unwrap(), IteratorMode::Start);
            let rows = rows.map(Result::unwrap);
            rows.map(|(key, value)| (key.into(), value.into()))
                .collect()
        });
        Self {
            meta,
            log,
            state,
            journal,
        }
    }

    /// Returns the state's metadata row.
    pub fn head(&self) -> Value {
        rmp_serde::from_slice(&self.state[HEAD]).unwrap()
    }

    pub fn write_head(cluster: &Cluster, node: &str, head: &Value) {
        let db = DB::open_cf(&Options::default(), path(cluster, node), COLUMNS).unwrap();
        let row = rmp_serde::to_vec_named(head).unwrap();
        db.put_cf(db.cf_handle("state").unwrap(), HEAD, row)
            .unwrap();
    }
}
