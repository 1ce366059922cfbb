//! Tests `Network`, the namespace-based network of the partition tests: partitions drop packets,
//! other paths keep working, and nothing is left behind.

use std::net::UdpSocket;
use std::process::Command;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;

use super::network::Network;

/// No process listens on this port, so each datagram increments the receiver's `NoPorts` counter.
const PORT: u16 = 9;

#[tokio::test]
#[ignore = "needs root: cargo xtask test --real"]
async fn partition_drops_only_the_blocked_paths() {
    let net = Network::create(&["a", "b", "c"]);
    assert_reachable(&net, "a", "b").await;
    net.block_direction("a", "b");
    assert!(is_dropped(&net, "a", "b").await);
    for (from, to) in [("b", "a"), ("a", "c"), ("c", "b")] {
        assert_reachable(&net, from, to).await;
    }
    net.heal();
    assert_reachable(&net, "a", "b").await;
    net.cut_off("a");
    assert!(is_dropped(&net, "a", "b").await);
    assert_reachable(&net, "c", "b").await;
    net.heal();
    assert_reachable(&net, "a", "b").await;
    let names = net.names();
    assert_eq!(existing_names(&names).len(), names.len());
    drop(net);
    assert_eq!(existing_names(&names), Vec::<String>::new());
}

async fn assert_reachable(net: &Network, from: &str, to: &str) {
    let before = received_count(net, to);
    send(net, from, to);
    let description = format!("a datagram from {from} reaches {to}");
    wait_until(WAIT_TIMEOUT, &description, async || {
        received_count(net, to) > before
    })
    .await;
}

/// Returns whether a datagram from `from` to `to` is lost, that is, has not arrived by the time two
/// later ones from this process have.
pub async fn is_dropped(net: &Network, from: &str, to: &str) -> bool {
    let before = received_count(net, to);
    send(net, from, to);
    let socket = UdpSocket::bind((net.own_address(), 0)).unwrap();
    for count in 1..=2 {
        socket.send_to(b"x", (net.address(to), PORT)).unwrap();
        let description = format!("a datagram reaches {to}");
        wait_until(WAIT_TIMEOUT, &description, async || {
            received_count(net, to) >= before + count
        })
        .await;
    }
    received_count(net, to) == before + 2
}

fn received_count(net: &Network, host: &str) -> u64 {
    net.counter(host, "Udp:", "NoPorts")
}

/// Sends one UDP datagram from inside the namespace of `from`.
fn send(net: &Network, from: &str, to: &str) {
    let [nsenter, namespace] = net.enter(from).try_into().unwrap();
    let script = format!("echo > /dev/udp/{}/{PORT}", net.address(to));
    let mut command = Command::new(nsenter);
    // The send must succeed even in a partition. Delivery is checked at the receiver.
    let sent = command.args([&namespace, "bash", "-c", &script]).status();
    assert!(sent.unwrap().success(), "{from} got a send error");
}

/// Returns those of `names` that exist as a namespace or device.
fn existing_names(names: &[String]) -> Vec<String> {
    let output = |arguments: &[&str]| {
        let output = Command::new("ip").args(arguments).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let existing = output(&["netns", "list"]) + &output(&["-brief", "link"]);
    let existing: Vec<&str> = existing
        .lines()
        .filter_map(|line| line.split([' ', '@']).next())
        .collect();
    let matching = names
        .iter()
        .filter(|name| existing.contains(&name.as_str()));
    matching.cloned().collect()
}
