//! Keeps a host that was cloned from a member's disk from taking over that member's identity.
//!
//! A daemon that starts at a new address normally announces that it has moved. If the member still
//! responds at its previous address, it has not moved, and this host is a copy.

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_os::json_file;
use aegis_updates_raft::network::member_at;
use aegis_updates_raft::pki::{self, Credentials};
use serde::{Deserialize, Serialize};

use super::data_directory::DataDirectory;
use super::error::Error;
use super::identity::Identity;
use crate::config::Config;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The member address with which the daemon last ran from this data directory.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct LastAddress {
    address: String,
}

fn record_path(config: &Config) -> PathBuf {
    config.node.data_dir.join("address.json")
}

fn last_address(config: &Config) -> Option<String> {
    let recorded: LastAddress = json_file::read(&record_path(config)).ok()??;
    Some(recorded.address)
}

/// Records the configured member address. Blocking.
pub(crate) fn record_address(config: &Config) {
    let address = config.listen.members_address();
    if last_address(config).as_ref() != Some(&address)
        && let Err(error) = json_file::write(&record_path(config), &LastAddress { address })
    {
        tracing::warn!(%error, "failed to record this member's address");
    }
}

/// Fails if the member address has changed and the same member is still running at the old one.
pub(crate) async fn check(config: &Config, identity: &Identity) -> Result<(), Error> {
    let previous = last_address(config).filter(|last| *last != config.listen.members_address());
    let credentials = Credentials::load(&DataDirectory::of(config).tls)
        .ok()
        .flatten();
    let fingerprint =
        credentials.and_then(|credentials| pki::fingerprint(&credentials.authority_pem).ok());
    let Some((address, fingerprint)) = previous.zip(fingerprint) else {
        return Ok(());
    };
    if member_at(&address, fingerprint, CONNECT_TIMEOUT).await == Some(identity.member.0) {
        let node = identity.node.to_string();
        return Err(Error::Cloned { node, address });
    }
    Ok(())
}
