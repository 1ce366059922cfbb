//! Chooses the databases that `adopt --set-up` includes. Any user can start an Aegis server, so a
//! process must be related to the others to become a node of their cluster. All functions block.

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_model::base::address::port_of;
use anyhow::bail;

use super::describes;
use super::discovery::{RunningDatabase, find_databases};
use super::naming::Installed;

/// Returns the databases to set up, and the ports of the others. Adopted ones are always included.
pub(super) fn select(
    port: Option<u16>,
    installed: &Installed,
) -> anyhow::Result<(Vec<RunningDatabase>, Vec<u16>)> {
    let mut databases = find_databases(port)?;
    if port.is_some() {
        let others = find_databases(None).unwrap_or_default().into_iter();
        databases.extend(others.filter(|it| Some(it.port) != port));
        databases.sort_by_key(|it| it.port);
    }
    let candidates: Vec<_> = databases
        .iter()
        .map(|it| Candidate::of(it, installed))
        .collect();
    let Some(chosen) = choose(&candidates, port) else {
        let line = |it: &RunningDatabase| {
            format!(
                "\n  aegis-updates adopt --set-up --port {}  # user {}",
                it.port,
                it.user_name()
            )
        };
        bail!(
            "different users run the databases on this host, so they may not form one cluster. Nothing was \
             changed. Run the command for each node that you want to include:{}",
            databases.iter().map(line).collect::<String>()
        );
    };
    let (selected, others): (Vec<_>, Vec<_>) = databases
        .into_iter()
        .partition(|it| chosen.contains(&it.pid));
    Ok((selected, others.iter().map(|it| it.port).collect()))
}

/// How strongly a process is known to be one of the operator's nodes, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Unmanaged,
    Managed,
    Adopted,
}

struct Candidate {
    pid: u32,
    port: u16,
    user: u32,
    peer_ports: Vec<u16>,
    /// Only root can create a system unit.
    has_unit: bool,
    standing: Standing,
}

impl Candidate {
    fn of(database: &RunningDatabase, installed: &Installed) -> Self {
        let peers = CommandLine::of(&database.launch).peers;
        let is_adopted = installed
            .iter()
            .any(|(_, it)| describes(it, database) && database.is_started_as(it));
        Self {
            pid: database.pid,
            port: database.port,
            user: database.user(),
            peer_ports: peers.iter().filter_map(|peer| port_of(peer)).collect(),
            has_unit: database.manager.is_defined_by_root(),
            standing: if is_adopted {
                Standing::Adopted
            } else if database.manager.is_service() {
                Standing::Managed
            } else {
                Standing::Unmanaged
            },
        }
    }

    fn vouches_for(&self, other: &Self) -> bool {
        self.user == other.user
            || self.has_unit && other.has_unit
            || self.peer_ports.contains(&other.port)
    }
}

/// Returns the PIDs to include, or `None` if the operator has to choose.
fn choose(all: &[Candidate], port: Option<u16>) -> Option<Vec<u32>> {
    if port.is_some() {
        let is_chosen = |it: &&Candidate| it.standing == Standing::Adopted || Some(it.port) == port;
        return Some(all.iter().filter(is_chosen).map(|it| it.pid).collect());
    }
    let best = all.iter().map(|it| it.standing).max()?;
    let known = || all.iter().filter(|it| it.standing == best);
    let chosen = all
        .iter()
        .filter(|it| known().any(|other| other.vouches_for(it)));
    let is_one_group =
        best == Standing::Adopted || known().all(|it| known().all(|other| it.vouches_for(other)));
    is_one_group.then(|| chosen.map(|it| it.pid).collect())
}

#[cfg(test)]
mod tests {
    use super::Standing::{Adopted, Managed, Unmanaged};
    use super::*;

    fn node(port: u16, user: u32, standing: Standing, peer_ports: &[u16]) -> Candidate {
        Candidate {
            pid: port.into(),
            port,
            user,
            peer_ports: peer_ports.to_vec(),
            has_unit: false,
            standing,
        }
    }

    #[test]
    fn another_user_cannot_include_itself() {
        for (first, second, expected) in [
            (Managed, Unmanaged, Some(vec![1])),
            (Adopted, Managed, Some(vec![1])),
            (Managed, Managed, None),
            (Unmanaged, Unmanaged, None),
        ] {
            assert_eq!(
                choose(&[node(1, 7, first, &[]), node(2, 8, second, &[1])], None),
                expected
            );
            let peers = [node(1, 7, first, &[2]), node(2, 8, second, &[1])];
            assert_eq!(choose(&peers, None), Some(vec![1, 2]));
        }
    }

    #[test]
    fn port_adds_one_node_to_the_adopted_ones() {
        let all = [
            node(1, 7, Adopted, &[]),
            node(2, 7, Managed, &[]),
            node(3, 8, Unmanaged, &[]),
        ];
        assert_eq!(choose(&all, Some(3)), Some(vec![1, 3]));
        assert_eq!(choose(&all, None), Some(vec![1, 2]));
    }
}
