//! Matches the caller's nodes with those of the cluster.

use std::net::IpAddr;

use aegis_updates_api::client::Client;
use aegis_updates_core::base::address::{host_and_port, host_of};
use aegis_updates_core::base::ids::NodeName;

use super::{ClusterNode, Error};

/// Returns the cluster's name for each node.
pub(super) async fn resolve(client: &Client, nodes: &[ClusterNode]) -> Result<Vec<String>, Error> {
    let listed = client.nodes().await?.nodes;
    let known: Vec<_> = listed
        .iter()
        .map(|it| (it.node.as_str(), it.address.as_str()))
        .collect();
    nodes.iter().map(|node| find(node, &known)).collect()
}

/// Finds `node` among the `known` names and addresses. If nothing matches, returns its ID, which
/// the daemon then rejects.
fn find(node: &ClusterNode, known: &[(&str, &str)]) -> Result<String, Error> {
    if known.iter().any(|(name, _)| *name == node.node_id) {
        return Ok(node.node_id.clone());
    }
    let names = [&node.node_id, &node.name].map(|text| NodeName::normalize(text));
    let given = Address::parse(&node.address);
    let (mut by_name, mut by_address) = (known.to_vec(), known.to_vec());
    by_name.retain(|(name, _)| names.iter().any(|it| it == name));
    by_address.retain(|(_, address)| Address::parse(address) == given);
    match (by_name.as_slice(), by_address.as_slice()) {
        ([], []) => Ok(node.node_id.clone()),
        ([], [(name, _)]) => Ok((*name).to_owned()),
        ([(name, address)], []) if !given.contradicts(&Address::parse(address)) => {
            Ok((*name).to_owned())
        }
        // Databases on different hosts can have the same loopback address.
        ([named], _) if by_address.contains(named) => Ok(named.0.to_owned()),
        _ => {
            let choices = known
                .iter()
                .filter(|&it| by_name.contains(it) || by_address.contains(it));
            let choices: Vec<_> = choices
                .map(|(name, address)| format!("{name} (at {address})"))
                .collect();
            let detail = format!(
                "the ID {:?}, name {:?} and address {:?} do not identify one node; set `node_id` to {}",
                node.node_id,
                node.name,
                node.address,
                choices.join(" or ")
            );
            Err(Error::new("ambiguous_node", detail))
        }
    }
}

#[derive(PartialEq, Eq)]
struct Address {
    host: String,
    port: Option<u16>,
}

impl Address {
    fn parse(text: &str) -> Self {
        let text = host_and_port(text);
        let host = host_of(text).to_ascii_lowercase();
        Self {
            host: if host == "localhost" {
                "127.0.0.1".to_owned()
            } else {
                host
            },
            port: text
                .rsplit_once(':')
                .and_then(|(_, port)| port.parse().ok()),
        }
    }

    /// Returns whether the ports or the IP addresses differ. A host name or a loopback address can
    /// be an alias of any host.
    fn contradicts(&self, other: &Self) -> bool {
        let ip = |it: &Self| {
            it.host
                .parse::<IpAddr>()
                .ok()
                .filter(|ip| !ip.is_loopback())
        };
        self.port.zip(other.port).is_some_and(|(a, b)| a != b)
            || ip(self).zip(ip(other)).is_some_and(|(a, b)| a != b)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_matched_by_id_or_else_by_name_and_address() {
        const AMBIGUOUS: Result<&str, &str> = Err("ambiguous_node");
        let known = [
            ("dashboard", "http://127.0.0.1:9090"),
            ("db-1", "http://127.0.0.1:7001"),
            ("db-2", "http://127.0.0.1:7001"),
            ("far", "http://192.0.2.1:9091"),
        ];
        for (id, name, address, expected) in [
            ("far", "Dashboard", "127.0.0.1:7001", Ok("far")),
            ("DB_1", "", "", Ok("db-1")),
            ("x", "Dashboard", "http://127.0.0.1:9090", Ok("dashboard")),
            ("x", "Dashboard", "", Ok("dashboard")),
            ("x", "Main", "http://localhost:9090/", Ok("dashboard")),
            ("x", "DB 2", "127.0.0.1:7001", Ok("db-2")),
            ("x", "Far", "127.0.0.1:9091", Ok("far")),
            ("x", "", "127.0.0.1:9091", Ok("x")),
            ("x", "", "", Ok("x")),
            ("x", "", "127.0.0.1:7001", AMBIGUOUS),
            ("x", "Dashboard", "192.0.2.1:9091", AMBIGUOUS),
            ("x", "Dashboard", "127.0.0.1:9095", AMBIGUOUS),
            ("x", "Far", "192.0.2.2:9091", AMBIGUOUS),
            ("DB_1", "Dashboard", "", AMBIGUOUS),
        ] {
            let node = ClusterNode {
                node_id: id.into(),
                name: name.into(),
                address: address.into(),
                is_leader: false,
            };
            let found = find(&node, &known);
            let found = found.as_deref().map_err(|error| error.code.as_str());
            assert_eq!(found, expected, "{node:?}");
        }
    }
}
