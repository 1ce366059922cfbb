//! Fills in the defaults that depend on other keys. An explicit value is never replaced.

use aegis_updates_model::base::address::split_port;
use aegis_updates_model::base::duration::Millis;
use url::Url;

use super::check::{self, host_is_local};
use super::{Config, Profile};

pub(super) fn fill_defaults(mut config: Config) -> Config {
    if config.database.address_advertised.is_none() {
        config.database.address_advertised = inferred_database_address(&config);
    }
    if let Some(tls) = config
        .tls
        .as_mut()
        .filter(|tls| **tls == super::Tls::default())
    {
        tls.certificate = config.node.data_dir.join("tls/member.pem");
        tls.key = config.node.data_dir.join("tls/member.key");
    }
    with_shorter_wan_election(&config).unwrap_or(config)
}

/// If `database.address` is a loopback address and the member address is not, returns the database
/// address with the member address's host. Otherwise returns `None`.
///
/// Other hosts probe the advertised address. With a loopback address they would probe their own
/// database instead.
pub fn inferred_database_address(config: &Config) -> Option<String> {
    let members = config.listen.members_address();
    if !host_is_local(&config.database.address) || host_is_local(&members) {
        return None;
    }
    let (host, _) = split_port(&members);
    let address = Url::parse(&config.database.address).ok()?;
    let (scheme, port) = (address.scheme(), address.port_or_known_default()?);
    let path = address.path().trim_end_matches('/');
    Some(format!("{scheme}://{host}:{port}{path}"))
}

/// The `wan` profile's longest election does not fit the default quorum loss grace period, which a
/// cluster cannot change. Returns the configuration with one that does, if it is valid only then.
fn with_shorter_wan_election(config: &Config) -> Option<Config> {
    if config.raft.profile != Profile::Wan || has_valid_timing(config) {
        return None;
    }
    let mut shorter = config.clone();
    shorter.raft.election_max.get_or_insert(Millis(1_600));
    has_valid_timing(&shorter).then_some(shorter)
}

pub(super) fn has_valid_timing(config: &Config) -> bool {
    let mut problems = Vec::new();
    check::check_timing(config, &mut problems);
    problems.is_empty()
}
