//! Matches the nodes in a request with those of the cluster.

use std::net::IpAddr;

use aegis_updates_model::base::address::{host_and_port, host_of, port_of};
use aegis_updates_model::base::ids::NodeName;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

/// A node's name, or an object that describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub enum NodeRef {
    #[schema(value_type = NodeName)]
    Name(String),
    Described(NodeDescription),
}

/// If `node_id` is the name of a node, the other fields are ignored. Otherwise `name` or `address`
/// selects the node, and they must not contradict each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NodeDescription {
    pub node_id: String,
    /// The database's name: `My_DB` matches `my-db`.
    pub name: String,
    /// The database's address, such as `http://127.0.0.1:9090`.
    pub address: String,
    /// Ignored, because the daemons elect their leader.
    pub is_leader: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("{given:.300} do not identify one node; set `node_id` to {}", choices.join(" or "))]
pub struct AmbiguousNode {
    given: String,
    choices: Vec<String>,
}

/// A derived implementation would name no field in its error, and would accept an array as an object.
impl<'de> Deserialize<'de> for NodeRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let parse = |fields: Map<String, Value>| {
            serde_json::from_value::<NodeDescription>(Value::Object(fields))
        };
        match Value::deserialize(deserializer)? {
            Value::String(name) => Ok(Self::Name(name)),
            Value::Object(fields) => {
                // Every field is optional, so each can be checked alone.
                for (key, value) in &fields {
                    if let Err(why) = parse(Map::from_iter([(key.clone(), value.clone())])) {
                        let message = format!("invalid field `{key}` of a node: {why}");
                        return Err(D::Error::custom(format!("{message:.300}")));
                    }
                }
                parse(fields).map(Self::Described).map_err(D::Error::custom)
            }
            _ => Err(D::Error::custom(
                "each node must be a name, or an object with `node_id`, `name`, `address` and `is_leader`",
            )),
        }
    }
}

impl NodeRef {
    pub fn names(names: impl IntoIterator<Item = impl ToString>) -> Vec<Self> {
        names
            .into_iter()
            .map(|it| Self::Name(it.to_string()))
            .collect()
    }
}

impl NodeDescription {
    /// Finds the node among the `known` names and addresses. If nothing matches, returns its ID, which
    /// the cluster then rejects.
    pub fn find(&self, known: &[(&str, &str)]) -> Result<String, AmbiguousNode> {
        if known.iter().any(|(name, _)| *name == self.node_id) {
            return Ok(self.node_id.clone());
        }
        let names = [&self.node_id, &self.name].map(|text| NodeName::normalize(text));
        let given = Address::parse(&self.address);
        let (mut by_name, mut by_address) = (known.to_vec(), known.to_vec());
        by_name.retain(|(name, _)| names.iter().any(|it| it == name));
        by_address.retain(|(_, address)| Address::parse(address) == given);
        match (by_name.as_slice(), by_address.as_slice()) {
            ([], []) if self.node_id.is_empty() && !self.name.is_empty() => {
                Ok(NodeName::normalize(&self.name))
            }
            ([], []) => Ok(self.node_id.clone()),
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
                let given = format!(
                    "the ID {:?}, name {:?} and address {:?}",
                    self.node_id, self.name, self.address
                );
                Err(AmbiguousNode { given, choices })
            }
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
            port: port_of(text),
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
    fn node_is_a_name_or_an_object_with_valid_fields() {
        let parse = |text: &str| serde_json::from_str::<NodeRef>(text);
        assert_eq!(parse(r#""n1""#).unwrap(), NodeRef::Name("n1".to_owned()));
        let described = parse(r#"{"node_id": "n1", "is_leader": true}"#).unwrap();
        assert!(matches!(described, NodeRef::Described(it) if it.node_id == "n1"));
        for (text, expected) in [
            (r#"{"name": "n1", "address": 1}"#, "invalid field `address`"),
            (r#"{"id": "n1"}"#, "invalid field `id`"),
            (r#"["n1"]"#, "each node must be a name"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn node_is_matched_by_id_or_else_by_name_and_address() {
        const AMBIGUOUS: Result<&str, ()> = Err(());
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
            let node = NodeDescription {
                node_id: id.into(),
                name: name.into(),
                address: address.into(),
                is_leader: false,
            };
            let found = node.find(&known);
            let found = found.as_deref().map_err(drop);
            assert_eq!(found, expected, "{node:?}");
        }
    }
}
