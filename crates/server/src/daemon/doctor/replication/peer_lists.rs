//! Finds the nodes that are missing from another node's `--peers`. Aegis sends a SQL write only to the
//! addresses in its own `--peers`. It does not send it to a node that has merely joined it, and the
//! receiver does not pass it on.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use aegis_updates_host_managers::ARGUMENT_LOCATIONS;
use aegis_updates_model::base::address::port_of;

/// A `host:port`, as this host resolves it.
#[derive(Clone)]
pub(super) struct Address {
    pub text: String,
    pub resolved: Vec<SocketAddr>,
    /// Whether it is one of this host's addresses, which includes loopback.
    pub is_here: bool,
}

impl Address {
    fn port(&self) -> Option<u16> {
        port_of(&self.text)
    }

    fn is_loopback(&self) -> bool {
        let mut ips = self.resolved.iter().map(SocketAddr::ip);
        ips.any(|it| it.is_loopback() || it.is_unspecified())
    }

    fn is_on_host_of(&self, other: &Self) -> bool {
        let is_shared = |it: &SocketAddr| other.resolved.iter().any(|other| other.ip() == it.ip());
        self.is_here && other.is_here || self.resolved.iter().any(is_shared)
    }
}

#[derive(Clone)]
pub(super) struct Member {
    pub name: String,
    pub address: Address,
    /// `None` if its daemon does not report them.
    pub peers: Option<Vec<Address>>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Problem {
    #[error(
        "{receiver} receives no SQL writes from {}, whose --peers does not list it. Add {address} to that \
         argument, in {ARGUMENT_LOCATIONS}. Then run `aegis-updates restart --nodes {} --allow-drift`. Aegis does \
         not send earlier writes, so also copy the tables: see docs/guides/add-a-host.md",
        .senders.join(", "), .senders.join(",")
    )]
    Unlisted {
        receiver: String,
        address: String,
        senders: Vec<String>,
    },
    #[error("the --peers of {0} could not be checked, because its database or daemon is down")]
    Unreported(String),
    #[error("the --peers of {0} could not be checked, because this host cannot resolve {1}")]
    Unresolved(String, String),
}

pub(super) struct PeerLists {
    members: Vec<Member>,
    /// The index of the node that is being checked.
    own: usize,
}

impl PeerLists {
    pub(crate) const fn new(members: Vec<Member>, own: usize) -> Self {
        Self { members, own }
    }

    /// Returns the other members that should have this node's rows.
    pub(crate) fn partners(&self) -> impl Iterator<Item = &Member> {
        let others = self.group().into_iter().filter(|it| *it != self.own);
        others.map(|it| &self.members[it])
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let group = self.group();
        let mut problems = Vec::new();
        for &receiver in &group {
            let Member { name, address, .. } = &self.members[receiver];
            let mut senders = Vec::new();
            for &sender in &group {
                let member = &self.members[sender];
                if sender == receiver || member.peers.is_none() || self.lists(sender, receiver) {
                    continue;
                }
                // An entry for no known address may be another address of the receiver. Only the
                // receiver's host can rule that out.
                let mut entries = member.peers.iter().flatten();
                let doubt = entries.find(|it| {
                    let is_open = it.resolved.is_empty() || !address.is_here;
                    is_open && it.port() == address.port() && self.target(member, it).is_none()
                });
                match doubt {
                    None => senders.push(member.name.clone()),
                    Some(entry) if receiver == self.own => {
                        problems.push(Problem::Unresolved(member.name.clone(), entry.text.clone()));
                    }
                    Some(_) => {}
                }
            }
            if !senders.is_empty() {
                problems.push(Problem::Unlisted {
                    receiver: name.clone(),
                    address: address.text.clone(),
                    senders,
                });
            }
        }
        let unreported = self.members.iter().filter(|it| it.peers.is_none());
        problems.extend(unreported.map(|it| Problem::Unreported(it.name.clone())));
        problems
    }

    /// Returns the members that `--peers` connects with this node, in any direction and through any
    /// other. A node that is connected with none was probably added without `--peers`, so it is
    /// grouped with all that have peers.
    fn group(&self) -> BTreeSet<usize> {
        let all = 0..self.members.len();
        let mut group = BTreeSet::from([self.own]);
        let is_linked = |a, b| self.lists(a, b) || self.lists(b, a);
        while let Some(next) = all
            .clone()
            .find(|it| !group.contains(it) && group.iter().any(|known| is_linked(*known, *it)))
        {
            group.insert(next);
        }
        if group.len() == 1 {
            group.extend(all.filter(|it| self.members[*it].peers.iter().flatten().count() > 0));
        }
        group
    }

    fn lists(&self, sender: usize, receiver: usize) -> bool {
        let sender = &self.members[sender];
        let mut entries = sender.peers.iter().flatten();
        entries.any(|it| self.target(sender, it) == Some(receiver))
    }

    /// Returns the member that an entry of the sender's `--peers` stands for.
    fn target(&self, sender: &Member, entry: &Address) -> Option<usize> {
        let is_loopback = entry.is_loopback();
        let host = if is_loopback { &sender.address } else { entry };
        let is_on_host = |it: &Address| it.port() == entry.port() && it.is_on_host_of(host);
        let is_exact = |it: &Address| {
            let is_shared = it.resolved.iter().any(|it| entry.resolved.contains(it));
            (it.text == entry.text || is_shared) && (!is_loopback || is_on_host(it))
        };
        let addresses = || self.members.iter().map(|it| &it.address);
        let exact = addresses().position(is_exact);
        exact.or_else(|| addresses().position(is_on_host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `H:P` is port P of 192.0.2.H, `lo` is loopback, and `x` does not resolve. This host has .1 and .11.
    fn address(short: &str) -> Address {
        let (host, port) = short.split_once(':').unwrap_or((short, "9090"));
        let text = match host {
            "lo" => format!("127.0.0.1:{port}"),
            _ => format!("192.0.2.{host}:{port}"),
        };
        Address {
            resolved: Vec::from_iter(text.parse()),
            is_here: ["lo", "1", "11"].contains(&host),
            text,
        }
    }

    /// Each word is `ADDRESS>PEERS`, for the nodes a, b, c and d. Node a is checked.
    fn problems(cluster: &str) -> String {
        let member = |(word, name): (&str, char)| {
            let (own, peers) = word.split_once('>').unwrap();
            Member {
                name: name.to_string(),
                address: address(own),
                peers: (peers != "?").then(|| peers.split_terminator(',').map(address).collect()),
            }
        };
        let members = cluster.split(' ').zip('a'..).map(member).collect();
        let problems = PeerLists::new(members, 0).problems().into_iter();
        let short = problems.map(|problem| match problem {
            Problem::Unlisted {
                receiver, senders, ..
            } => format!("{receiver}<{}", senders.concat()),
            Problem::Unreported(node) | Problem::Unresolved(node, _) => format!("{node}?"),
        });
        Vec::from_iter(short).join(" ")
    }

    #[test]
    fn unlisted_nodes_are_found_in_every_layout() {
        for (cluster, expected) in [
            ("1>2,3 2>1,3 3>1,2", ""),
            ("1>2,3 2>3 3>2", "a<bc"),
            ("1>2 2>1 3>1,2", "c<ab"),
            ("1>2 2>1,3 3>2", "a<c c<a"),
            ("1> 2>3 3>2", "a<bc b<a c<a"),
            // One machine.
            ("lo:1>lo:2,lo:3 lo:2>lo:3,lo:11 lo:3>lo:2", "a<bc"),
            ("1:1>lo:2 1:2>lo:1", ""),
            ("1>11 11>", "a<b"),
            // Loopback is the sender's host.
            ("1>2 2>lo", "a<b"),
            ("1>2,2:1 2>1,lo:1 2:1>1,lo", ""),
            // Second addresses, and a peer that is no member.
            ("1>12 2>11", ""),
            ("1>2 2>9", "a<b"),
            // Separate Aegis clusters.
            ("1>2 2>1 3>", ""),
            ("1>2 2>1 3>4 4>3", ""),
            // Unknown lists.
            ("1>2 2>?", "b?"),
            ("1>2 2>x", "b?"),
        ] {
            assert_eq!(problems(cluster), expected, "{cluster}");
        }
    }
}
