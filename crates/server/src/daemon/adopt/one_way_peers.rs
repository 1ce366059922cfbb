//! Finds the nodes of one host that replicate in only one direction. Aegis sends SQL writes to the
//! addresses in its own `--peers`, and not to a node that has merely joined it.

pub(super) struct Replica<'a> {
    pub name: &'a str,
    pub port: u16,
    pub peers: Vec<String>,
}

impl Replica<'_> {
    fn lists(&self, port: u16) -> bool {
        let suffix = format!(":{port}");
        self.peers.iter().any(|peer| peer.ends_with(&suffix))
    }
}

/// Returns a warning for each node that lists a peer which does not list it.
pub(super) fn warnings(nodes: &[Replica<'_>]) -> Vec<String> {
    let mut warnings = Vec::new();
    for node in nodes {
        let one_way = nodes
            .iter()
            .filter(|it| node.lists(it.port) && !it.lists(node.port));
        let names: Vec<&str> = one_way.map(|it| it.name).collect();
        if !names.is_empty() {
            let (name, port, names) = (node.name, node.port, names.join(", "));
            warnings.push(format!(
                "{name} receives no SQL writes from {names}, whose --peers does not list it. To replicate in both \
                 directions, add its address (port {port}) there. Aegis does not send earlier writes."
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_way_peers_cause_a_warning() {
        let node = |name: &'static str, port: u16, peers: &[u16]| Replica {
            name,
            port,
            peers: peers.iter().map(|it| format!("127.0.0.1:{it}")).collect(),
        };
        let found = warnings(&[
            node("a", 1, &[1, 2, 14]),
            node("b", 2, &[1]),
            node("alone", 3, &[]),
            node("four", 4, &[1, 2]),
        ]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("four receives no SQL writes from a, b, whose"));
    }
}
