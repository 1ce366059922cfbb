//! Tracks which load balancers poll this host, and which readiness (in rotation or drained) each has seen.
//!
//! After the host drains its node, it waits for the balancers to stop sending clients. That wait can end
//! early once every balancer has *acknowledged* the drain: the host knows that the balancer has received
//! the new readiness and acts on it. There are three kinds of poll:
//!
//! | Poll | Acknowledges |
//! |---|---|
//! | An HAProxy *agent check* (a TCP query for the readiness) that sends the balancer's name | Yes |
//! | An agent check without a name | No. The sender may be a monitor, or two balancers that share an address |
//! | An HTTP request for `/ready` | No. Its sender may need several failed checks to react |
//!
//! A poll of the last two kinds is *anonymous*. While there is a recent one, some balancer's view
//! is unknown, so nothing counts as acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_node::host_machine::Acknowledgement;
use serde::{Deserialize, Serialize};

/// How long a poll counts as *recent*. A drain still waits for a balancer that has paused its polls for
/// up to this long, for example to restart.
pub(crate) const POLL_TIMEOUT: Millis = Millis::seconds(60);
/// How long after the last poll the host concludes that it has no balancer any more (`are_absent`). This
/// outlasts a balancer's restart and any useful check interval.
pub(crate) const ABSENCE_TIME: Millis = Millis::seconds(600);
/// How long a new daemon listens before it assumes that it has seen every balancer.
const DISCOVERY_TIME: Millis = Millis::seconds(5);
/// The most entries in each map of pollers, so that clients of the port cannot exhaust the memory. The
/// polls of further balancers count as anonymous.
const TRACKED_MAX: usize = 64;

/// A balancer's address, and the name that it sends.
type BalancerId = (IpAddr, String);

/// The balancers that have polled recently. The list is stored across a restart of the daemon, because a
/// slow balancer may not poll the new daemon within `DISCOVERY_TIME`, and would be overlooked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownBalancers {
    named: BTreeSet<BalancerId>,
    /// Whether there was a recent anonymous poll.
    has_unnamed: bool,
}

/// The recent polls. Times are on the boot-time clock.
#[derive(Debug)]
pub(crate) struct Balancers {
    started_ms: u64,
    /// Each named balancer's last poll: the readiness that the host sent, and when.
    named: BTreeMap<BalancerId, Acknowledgement>,
    /// The named balancers that polled the previous daemon and have not polled this one yet.
    expected: BTreeSet<BalancerId>,
    /// The time of the last anonymous poll.
    anonymous_poll_ms: Option<u64>,
    /// The time of the last agent check without a name.
    nameless_check_ms: Option<u64>,
    /// The addresses that probably belong to balancers without a name, each with the time of its last agent
    /// check. An address is added if its check follows another recent check without a name.
    nameless_checkers: BTreeMap<IpAddr, u64>,
    /// The last request of each client of `/ready`.
    ready_clients: BTreeMap<IpAddr, ReadyRequest>,
    /// The time of the last poll of any kind.
    polled_ms: Option<u64>,
    /// The operator has configured hooks, commands that tell a balancer about each drain.
    has_hooks: bool,
}

#[derive(Debug)]
struct ReadyRequest {
    at_ms: u64,
    /// It followed another recent request from the same client.
    is_repeated: bool,
}

impl Balancers {
    pub(crate) const fn new(now_ms: u64) -> Self {
        Self {
            started_ms: now_ms,
            named: BTreeMap::new(),
            expected: BTreeSet::new(),
            anonymous_poll_ms: None,
            nameless_check_ms: None,
            nameless_checkers: BTreeMap::new(),
            ready_clients: BTreeMap::new(),
            polled_ms: None,
            has_hooks: false,
        }
    }

    /// Takes over the balancers that the previous daemon knew. Nothing counts as acknowledged until each
    /// named one has polled this daemon, or `POLL_TIMEOUT` has passed since this daemon started.
    pub(crate) fn resume(&mut self, known: KnownBalancers) {
        self.expected = known.named;
        self.polled_ms = Some(self.started_ms);
        if known.has_unnamed {
            self.record_anonymous(self.started_ms);
        }
    }

    /// Returns what the next daemon should know: the balancers that have polled recently, or are
    /// still expected.
    pub(crate) fn known(&self, now_ms: u64) -> KnownBalancers {
        let recent = self.recent_polls(now_ms).map(|(balancer, _)| balancer);
        let mut named: BTreeSet<_> = recent.cloned().collect();
        if self.is_expecting(now_ms) {
            named.extend(self.expected.iter().cloned());
        }
        KnownBalancers {
            named,
            has_unnamed: self.has_anonymous_poll(now_ms),
        }
    }

    /// Returns the last poll of each named balancer that has polled recently.
    fn recent_polls(&self, now_ms: u64) -> impl Iterator<Item = (&BalancerId, &Acknowledgement)> {
        let polls = self.named.iter();
        polls.filter(move |(_, poll)| is_recent(poll.since_ms, now_ms))
    }

    /// Whether this daemon still waits for the first poll of a balancer that the previous daemon knew.
    fn is_expecting(&self, now_ms: u64) -> bool {
        !self.expected.is_empty() && is_recent(self.started_ms, now_ms)
    }

    fn has_anonymous_poll(&self, now_ms: u64) -> bool {
        self.anonymous_poll_ms
            .is_some_and(|at_ms| is_recent(at_ms, now_ms))
    }

    /// Records which readiness the host has sent to the balancer with this address and name.
    pub(crate) fn record_named(&mut self, balancer: BalancerId, poll: Acknowledgement) {
        self.polled_ms = self.polled_ms.max(Some(poll.since_ms));
        self.expected.remove(&balancer);
        self.named
            .retain(|_, last| is_recent(last.since_ms, poll.since_ms));
        if self.named.len() >= TRACKED_MAX && !self.named.contains_key(&balancer) {
            return self.record_anonymous(poll.since_ms);
        }
        // Polls are served concurrently, so an older one can finish later.
        let last = self.named.entry(balancer).or_insert(poll);
        if last.since_ms <= poll.since_ms {
            *last = poll;
        }
    }

    /// Records an agent check without a name, which normally counts as an anonymous poll. If it follows
    /// another recent check without a name, also adds `client` to `nameless_checkers`.
    ///
    /// A single such check from the address of a named balancer does not count as anonymous. An HAProxy
    /// that has stalled can abandon a check before it sends its name, so that check is no sign of another
    /// balancer.
    pub(crate) fn record_nameless_check(&mut self, client: IpAddr, now_ms: u64) {
        let previous_ms = self.nameless_check_ms.replace(now_ms);
        let is_repeated = previous_ms.is_some_and(|at_ms| is_recent(at_ms, now_ms));
        self.nameless_checkers
            .retain(|_, at_ms| is_recent(*at_ms, now_ms));
        if is_repeated && self.nameless_checkers.len() < TRACKED_MAX {
            self.nameless_checkers.insert(client, now_ms);
        }
        let has_named_balancer = self.named.keys().any(|(address, _)| *address == client);
        if is_repeated || !has_named_balancer {
            self.record_anonymous(now_ms);
        }
    }

    /// Records a request for `/ready` as an anonymous poll, and remembers whether `client` has asked
    /// before.
    pub(crate) fn record_ready_request(&mut self, client: IpAddr, now_ms: u64) {
        self.ready_clients
            .retain(|_, last| is_recent(last.at_ms, now_ms));
        let is_repeated = self.ready_clients.contains_key(&client);
        if is_repeated || self.ready_clients.len() < TRACKED_MAX {
            let request = ReadyRequest {
                at_ms: now_ms,
                is_repeated,
            };
            self.ready_clients.insert(client, request);
        }
        self.record_anonymous(now_ms);
    }

    /// Returns the addresses that keep asking `/ready`. A single request is probably an operator's.
    pub(crate) fn ready_pollers(&self, now_ms: u64) -> BTreeSet<IpAddr> {
        self.ready_clients
            .iter()
            .filter(|(_, last)| last.is_repeated && is_recent(last.at_ms, now_ms))
            .map(|(address, _)| address.to_canonical())
            .collect()
    }

    /// Records an anonymous poll, which proves nothing about where its sender routes clients.
    pub(crate) const fn record_anonymous(&mut self, now_ms: u64) {
        self.anonymous_poll_ms = Some(now_ms);
        self.polled_ms = Some(now_ms);
    }

    pub(crate) const fn record_hooks(&mut self) {
        self.has_hooks = true;
    }

    /// Whether any balancer is known to stop sending clients when this node is drained, because a hook
    /// tells it to or because it polls the readiness.
    pub(crate) fn any_follows_drains(&self, now_ms: u64) -> bool {
        self.has_hooks
            || !self.agent_check_addresses(now_ms).is_empty()
            || !self.ready_pollers(now_ms).is_empty()
    }

    /// Whether this host seems to have no balancer: none has polled within `ABSENCE_TIME`, or none
    /// has ever polled and `DISCOVERY_TIME` has passed.
    pub(crate) const fn are_absent(&self, now_ms: u64) -> bool {
        match self.polled_ms {
            Some(at_ms) => now_ms.saturating_sub(at_ms) >= ABSENCE_TIME.0,
            None => now_ms.saturating_sub(self.started_ms) >= DISCOVERY_TIME.0,
        }
    }

    /// Returns the addresses of the balancers that use the agent check.
    pub(crate) fn agent_check_addresses(&self, now_ms: u64) -> BTreeSet<IpAddr> {
        let mut addresses = BTreeSet::new();
        for (address, _name) in self.known(now_ms).named {
            addresses.insert(address.to_canonical());
        }
        for (address, &at_ms) in &self.nameless_checkers {
            if is_recent(at_ms, now_ms) {
                addresses.insert(address.to_canonical());
            }
        }
        addresses
    }

    /// Returns the readiness that every balancer has acknowledged, with the time of the oldest of
    /// their polls. Returns `None` if they disagree, or if some balancer's view may be unknown.
    pub(crate) fn acknowledgement(&self, now_ms: u64) -> Option<Acknowledgement> {
        let is_discovering = now_ms.saturating_sub(self.started_ms) < DISCOVERY_TIME.0;
        if is_discovering || self.is_expecting(now_ms) || self.has_anonymous_poll(now_ms) {
            return None;
        }
        let polls = || self.recent_polls(now_ms).map(|(_, poll)| *poll);
        let oldest = polls().min_by_key(|poll| poll.since_ms)?;
        let do_all_agree = polls().all(|poll| poll.ready == oldest.ready);
        do_all_agree.then_some(oldest)
    }
}

const fn is_recent(at_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(at_ms) <= POLL_TIMEOUT.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(
        balancers: &mut Balancers,
        name: &str,
        ready: bool,
        since_ms: u64,
    ) -> Option<(bool, u64)> {
        let balancer = (IpAddr::from([192, 0, 2, 1]), name.to_owned());
        balancers.record_named(balancer, Acknowledgement { ready, since_ms });
        balancers
            .acknowledgement(since_ms)
            .map(|all| (all.ready, all.since_ms))
    }

    #[test]
    fn poll_is_remembered_for_ten_minutes() {
        let mut balancers = Balancers::new(0);
        assert!(!balancers.are_absent(1_000) && balancers.are_absent(5_000));
        balancers.record_anonymous(6_000);
        let mut restarted = Balancers::new(0);
        restarted.resume(balancers.known(u64::MAX));
        assert!(!balancers.are_absent(605_000) && balancers.are_absent(606_000));
        assert!(!restarted.are_absent(599_000) && restarted.are_absent(600_000));
        poll(&mut balancers, "a", true, 700_000);
        assert!(!balancers.are_absent(1_299_000));
    }

    #[test]
    fn every_balancer_is_awaited_until_it_is_forgotten() {
        let balancers = &mut Balancers::new(0);
        assert_eq!(balancers.acknowledgement(9_000), None, "nothing polls");
        assert_eq!(poll(balancers, "a", true, 1_000), None, "still discovering");
        assert_eq!(poll(balancers, "b", true, 6_000), Some((true, 1_000)));
        assert_eq!(poll(balancers, "a", false, 7_000), None);
        assert_eq!(poll(balancers, "b", false, 8_000), Some((false, 7_000)));
        // `b` stalls.
        assert_eq!(poll(balancers, "a", true, 60_000), None);
        assert_eq!(poll(balancers, "a", true, 69_000), Some((true, 69_000)));
    }

    #[test]
    fn only_one_nameless_check_from_a_known_address_is_ignored() {
        for (hosts, is_ignored) in [(&[1][..], true), (&[1, 1], false), (&[2], false)] {
            let balancers = &mut Balancers::new(0);
            poll(balancers, "a", true, 6_000);
            for host in hosts {
                balancers.record_nameless_check(IpAddr::from([192, 0, 2, *host]), 7_000);
            }
            assert_eq!(balancers.acknowledgement(8_000).is_some(), is_ignored);
        }
    }

    #[test]
    fn unnamed_or_too_many_balancers_prevent_acknowledgement() {
        let balancers = &mut Balancers::new(0);
        balancers.record_anonymous(5_000);
        assert_eq!(poll(balancers, "a", true, 65_000), None);
        assert!(poll(balancers, "a", true, 66_000).is_some());
        for number in 0..TRACKED_MAX {
            poll(balancers, &number.to_string(), true, 66_000);
        }
        assert_eq!(poll(balancers, "a", true, 67_000), None);
    }

    #[test]
    fn restarted_daemon_awaits_the_balancers_that_it_knew() {
        let restart = |previous: &Balancers| {
            let mut next = Balancers::new(10_000);
            next.resume(previous.known(9_000));
            next
        };
        let previous = &mut Balancers::new(0);
        poll(previous, "fast", true, 1_000);
        assert!(poll(&mut restart(previous), "fast", true, 15_000).is_some());

        poll(previous, "slow", true, 1_000);
        let next = &mut restart(previous);
        assert_eq!(poll(next, "fast", true, 15_000), None);
        assert!(poll(next, "slow", true, 31_000).is_some());

        previous.record_anonymous(1_000);
        let next = &mut restart(previous);
        poll(next, "slow", true, 15_000);
        assert_eq!(poll(next, "fast", true, 15_000), None);
        assert!(poll(&mut restart(previous), "fast", true, 71_000).is_some());
    }
}
