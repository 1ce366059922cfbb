//! Finds a peer's host that has started another cluster, as when all hosts run `adopt --set-up` at once.

use aegis_updates_api::member::Consistency;
use aegis_updates_host_os::run_blocking;

use super::member::local_client;
use crate::config::Config;
use crate::daemon::adopt::{OtherHost, describe_split, find_daemons};

/// Checks only a cluster that is confined to this host. In any other, a daemon on a peer's host may be
/// a member under another address.
pub(super) async fn check(config: &Config) -> Option<String> {
    let client = local_client(config, Some(Consistency::Local))?;
    let nodes = client.nodes().await.ok()?.nodes;
    let own = nodes.into_iter().find(|it| it.node == config.node.name)?;
    let peers = own.remarks.peers.clone()?;
    let members = client.members().await.ok()?.members;
    let hosts = run_blocking(move || {
        let is_confined = members.iter().all(|it| OtherHost::is_this_host(&it.peer));
        is_confined.then(|| Vec::from_iter(peers.iter().map(|it| OtherHost::of(it))))
    });
    describe_split(&find_daemons(&hosts.await?).await)
}
