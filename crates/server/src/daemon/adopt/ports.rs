//! Gives each daemon on a host its own ports.

use std::collections::BTreeSet;

use super::naming::Installed;
use crate::daemon::join_checks::addresses;

/// The default port of each listener.
pub(super) const LISTENERS: [(&str, u16); 4] = [
    ("api", 7460),
    ("members", 7461),
    ("probes", 7462),
    ("agent_check", 7463),
];
/// The distance between the ports of two daemons on one host.
const STEP: usize = 10;
const OFFSET_MAX: u16 = 10_000;

/// The ports that this host's daemons have, whether or not they are running.
pub(super) struct Ports(BTreeSet<u16>);

impl Ports {
    pub(crate) fn of(installed: &Installed) -> Self {
        let all = installed.iter().flat_map(|(_, config)| addresses(config));
        Self(all.map(|(_, address)| address.port()).collect())
    }

    /// Reserves the first free block from `position` on, and returns its distance from the defaults.
    pub(crate) fn reserve(&mut self, position: usize) -> u16 {
        let block = |offset: u16| LISTENERS.map(|(_, port)| port + offset);
        let mut offsets = (0..OFFSET_MAX).step_by(STEP).skip(position);
        let free = offsets.find(|it| block(*it).iter().all(|port| !self.0.contains(port)));
        let offset = free.unwrap_or(OFFSET_MAX);
        self.0.extend(block(offset));
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_with_an_assigned_port_is_skipped() {
        let mut ports = Ports([7460, 7483].into());
        assert_eq!([0, 0, 5].map(|it| ports.reserve(it)), [10, 30, 50]);
    }
}
