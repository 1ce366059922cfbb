//! Asks the kernel's routing tables about addresses. Connecting a UDP socket sends no packet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The port of a route's destination does not matter, but it must not be 0.
const ANY_PORT: u16 = 9;

/// Returns the source address that the kernel would choose for a connection to `target`.
pub fn route_source(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    connect(any, target)
}

/// Whether a packet to this address stays on this host. Every such question goes through here (R26).
///
/// A bind alone proves nothing, because `ip_nonlocal_bind` allows any address.
pub fn is_local(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let target = SocketAddr::new(address, ANY_PORT);
    match address {
        // The route to a secondary address has the primary one as its source, so a comparison would miss
        // it. But IPv4 has no route from an address that the host lacks.
        IpAddr::V4(_) => connect(address, target).is_some(),
        IpAddr::V6(_) => route_source(target).is_some_and(|it| it == address || it.is_loopback()),
    }
}

/// Returns the local address of a route from `source` to `target`, if there is one.
fn connect(source: IpAddr, target: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((source, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const TEST: &str = "system::address::tests::nonlocal_bind_makes_no_address_local";
    const IS_INSIDE: &str = "IS_IN_NETWORK_NAMESPACE";

    fn run(command: &str) {
        let mut words = command.split(' ');
        let status = Command::new(words.next().unwrap()).args(words).status();
        assert!(status.unwrap().success(), "{command}");
    }

    #[test]
    fn nonlocal_bind_makes_no_address_local() {
        if std::env::var_os(IS_INSIDE).is_none() {
            let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap());
            let mut inside = Command::new("unshare");
            inside.args(["--map-root-user", "--net"]);
            inside
                .arg(std::env::current_exe().unwrap())
                .args(["--exact", TEST]);
            let output = inside
                .env(IS_INSIDE, "1")
                .env("PATH", path)
                .output()
                .unwrap();
            let report = String::from_utf8_lossy(&output.stdout);
            return assert!(report.contains("ok. 1 passed"), "{output:?}");
        }
        run("ip link set lo up");
        run("ip link add near type veth peer name far");
        run("ip link set near up");
        run("ip link set far up");
        run("ip address add 192.0.2.1/24 dev near");
        run("ip address add 192.0.2.2/24 dev near");
        run("ip address add 2001:db8::1/64 dev near nodad");
        run("ip address add 2001:db8::2/64 dev near nodad");
        let own =
            "192.0.2.1 192.0.2.2 127.0.0.5 0.0.0.0 ::ffff:192.0.2.2 2001:db8::1 2001:db8::2 ::1";
        let foreign = "192.0.2.3 198.51.100.1 ::ffff:192.0.2.3 2001:db8::3 2001:db8:1::1";
        for setting in ["0", "1"] {
            for family in ["ipv4", "ipv6"] {
                std::fs::write(format!("/proc/sys/net/{family}/ip_nonlocal_bind"), setting)
                    .unwrap();
            }
            for (addresses, expected) in [(own, true), (foreign, false)] {
                for address in addresses.split(' ') {
                    let found = is_local(address.parse().unwrap());
                    assert_eq!(found, expected, "{address}, with the setting at {setting}");
                }
            }
        }
    }
}
