//! The database as a host sees it: `adapter` uses its API and reads its files, and `copies` saves and
//! restores its data directory. `health` holds the health checks of the public library.

// Without `testing`, the items that only it exports are unreachable.
#![cfg_attr(feature = "testing", warn(unreachable_pub))]

mod adapter;
mod copies;
mod health;

// The interface to any database, and what its probes return.
pub use self::adapter::inventory::{Counter, Listing};
pub use self::adapter::{
    Adapter, Error as AdapterError, FENCE_SOURCE, FENCE_SOURCE_V6, HealthSample, Peer, Probe,
    RejoinEvidence, fence_source,
};

/// The adapter for Aegis: logins, counts, secrets and what its files reveal.
pub mod aegis {
    pub use crate::adapter::Aegis;
    pub use crate::adapter::aegis::command_line::{
        AEGIS_PORT_FLAGS, CommandLine, DEFAULT_PORT, with_data_dir,
    };
    pub use crate::adapter::aegis::count::models::{GRAPH, USERS};
    pub use crate::adapter::aegis::count::{
        Context, KnownItems, OLD_SECRETS, RowCounter, Server, next_forwarded_for,
    };
    pub use crate::adapter::aegis::import_progress::ImportProgress;
    pub use crate::adapter::aegis::shield::{Shield, is_ban};
    pub use crate::adapter::aegis::survey::Survey;
    pub use crate::adapter::aegis::survey::exit::{has_saved_since, model_files};
    pub use crate::adapter::aegis::survey::sql_digest::sql_digest;
    pub use crate::adapter::aegis::vault::{
        Secrets, TRANSIT_KEYS, VAULT_MODEL, emptied_unix_ms, file_bytes, written_unix_ms,
    };
    pub use crate::adapter::aegis::{
        AegisSettings, Credentials, Refusals, Retry, explain_unavailable,
    };
}

/// The adapter for other databases, which is configured with endpoints and commands.
pub mod http {
    pub use crate::adapter::Http;
    pub use crate::adapter::http::handover::{Outcome, Transfer};
    pub use crate::adapter::http::{
        Capacity, CommandRunner, Condition, Connection, Endpoint, Environment, HttpSettings,
        MemberPointers, MinFollowers, RestartGuard,
    };
}

// The library's probes of a health endpoint.
pub use self::health::{Error as HealthError, HealthCheck, check_node_health, wait_for_healthy};

// Copies of the data directory, and their restoration.
pub use self::copies::room::{check_room, reserve_scratch, wait_for_room};
pub use self::copies::{
    Change as RestoreChange, DataDir, EXPORT, OwnFiles, SCRATCH, Store as CopyStore, StoreNote,
    check_access, check_depth, data_entries, is_missing, open_nonblocking, store_paths,
};

/// What only the tests of other crates use.
#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::adapter::{Flush, PeerView};
    pub use crate::copies::SavedFiles;
    pub use crate::copies::store::Manifest;
}
