//! The state shared by the request handlers of the reference node, the stand-in database for tests.

use std::path::PathBuf;
use std::sync::Arc;

use crate::auth::Auth;
use crate::fault::FaultSwitch;
use crate::peers::Peers;
use crate::sessions::Sessions;
use crate::store::Store;
use crate::trailer::Release;

#[derive(Clone)]
pub struct Node {
    /// The version and the built-in fault of the running binary.
    pub release: Arc<Release>,
    /// The injected fault that is currently active.
    pub faults: Arc<FaultSwitch>,
    pub peers: Arc<Peers>,
    pub store: Arc<Store>,
    pub sessions: Arc<Sessions>,
    pub auth: Arc<Auth>,
    pub data_dir: PathBuf,
    /// The number of starts with this data directory, including this one.
    pub start: u64,
}
