//! Finds idle TCP connections through the kernel's socket diagnostics (sock_diag(7)).
//!
//! Clients and load balancers keep connections open between requests. A drain has to ignore these,
//! or it would never finish.

use std::collections::BTreeSet;
use std::io;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, recv, send, socket};

/// How long a connection must carry no data to count as idle. This is longer than the gap between
/// two packets of a response.
const IDLE_AFTER_MS: u32 = 1_000;

/// The netlink flags `NLM_F_REQUEST | NLM_F_DUMP`.
const REQUEST_AND_DUMP: u16 = 0x301;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// `IPPROTO_TCP`.
const TCP: u8 = 6;
/// The state filter that selects `TCP_ESTABLISHED`.
const ESTABLISHED: u32 = 1 << 1;
/// `INET_DIAG_INFO`, the attribute that holds a `tcp_info` (`linux/tcp.h`).
const INET_DIAG_INFO: u16 = 2;
/// The size of an `nlmsghdr`.
const HEADER_LEN: usize = 16;
/// The size of an `inet_diag_msg`.
const DIAG_MSG_LEN: usize = 72;
/// The size of the receive buffer. The kernel's messages are a page or two at most.
const BUFFER_LEN: usize = 64 * 1024;

/// Returns the socket inodes of the idle connections to local port `port`.
///
/// A connection is idle if it carried no data for a second and the client was not the last to send.
/// A client that is waiting for a slow response therefore keeps its connection active.
pub fn idle_connections(port: u16) -> io::Result<BTreeSet<u64>> {
    let mut found = BTreeSet::new();
    for family in [AddressFamily::INET, AddressFamily::INET6] {
        dump_sockets(family, &mut |local, inode, info| {
            if local == port && is_idle(info) {
                found.insert(inode);
            }
        })?;
    }
    Ok(found)
}

/// Compares the `tcpi_last_data_sent` (offset 44) and `tcpi_last_data_recv` (offset 52) fields of a
/// `tcp_info`. Each is the number of milliseconds since that event.
fn is_idle(info: &[u8]) -> bool {
    let (Some(sent_ms), Some(received_ms)) = (u32_at(info, 44), u32_at(info, 52)) else {
        return false;
    };
    sent_ms.min(received_ms) >= IDLE_AFTER_MS && sent_ms <= received_ms
}

/// Calls `visit` with the local port, inode and `tcp_info` of every established TCP socket.
fn dump_sockets(family: AddressFamily, each: &mut dyn FnMut(u16, u64, &[u8])) -> io::Result<()> {
    let socket = socket(
        AddressFamily::NETLINK,
        SocketType::RAW,
        Some(netlink::SOCK_DIAG),
    )?;
    // An `nlmsghdr` (length, type, flags), followed by a 56-byte `inet_diag_req_v2` (family,
    // protocol, attributes to return, states) whose zero ID matches every socket.
    let mut request = vec![0; HEADER_LEN + 56];
    let length = u32::try_from(request.len()).unwrap_or_default();
    request[0..4].copy_from_slice(&length.to_ne_bytes());
    request[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request[6..8].copy_from_slice(&REQUEST_AND_DUMP.to_ne_bytes());
    request[HEADER_LEN] = u8::try_from(family.as_raw()).unwrap_or_default();
    request[HEADER_LEN + 1] = TCP;
    request[HEADER_LEN + 2] = 1 << (INET_DIAG_INFO - 1);
    request[HEADER_LEN + 4..HEADER_LEN + 8].copy_from_slice(&ESTABLISHED.to_ne_bytes());
    send(&socket, &request, SendFlags::empty())?;
    let mut buffer = vec![0; BUFFER_LEN];
    loop {
        let (_, length) = recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = buffer.get(..length).unwrap_or_default();
        while let Some((message, kind, after)) = next_message(rest) {
            match kind {
                NLMSG_DONE => return Ok(()),
                NLMSG_ERROR => {
                    return Err(io::Error::other(
                        "the kernel does not support socket diagnostics",
                    ));
                }
                _ => parse_socket_message(message, each),
            }
            rest = after;
        }
        if length == 0 {
            return Ok(());
        }
    }
}

/// Splits off the first netlink message. Returns its payload, its type and the remaining bytes.
fn next_message(bytes: &[u8]) -> Option<(&[u8], u16, &[u8])> {
    let length = usize::try_from(u32_at(bytes, 0)?).ok()?;
    let body = bytes.get(HEADER_LEN..length)?;
    let after = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some((body, u16_at(bytes, 4)?, after))
}

/// Parses an `inet_diag_msg` and passes its `tcp_info` attribute to `visit`.
fn parse_socket_message(message: &[u8], each: &mut dyn FnMut(u16, u64, &[u8])) {
    // The local port is at offset 4, in network byte order, and the inode is at offset 68.
    let local = message.get(4..6).and_then(|port| port.try_into().ok());
    let (Some(local), Some(inode)) = (local, u32_at(message, 68)) else {
        return;
    };
    // Attributes follow. Each has a 2-byte length, a 2-byte type and a value padded to 4 bytes.
    let mut rest = message.get(DIAG_MSG_LEN..).unwrap_or_default();
    while let (Some(length), Some(kind)) = (u16_at(rest, 0), u16_at(rest, 2)) {
        let length = usize::from(length);
        let Some(value) = rest.get(4..length) else {
            return;
        };
        if kind == INET_DIAG_INFO {
            each(u16::from_be_bytes(local), u64::from(inode), value);
        }
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    let field = bytes.get(at..at + 2)?;
    Some(u16::from_ne_bytes(field.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let field = bytes.get(at..at + 4)?;
    Some(u32::from_ne_bytes(field.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;

    /// Builds a `tcp_info` with the given times since data was last sent and received.
    fn info(sent_ms: u32, received_ms: u32) -> Vec<u8> {
        let mut info = vec![0; 60];
        info[44..48].copy_from_slice(&sent_ms.to_ne_bytes());
        info[52..56].copy_from_slice(&received_ms.to_ne_bytes());
        info
    }

    #[test]
    fn connection_is_idle_a_second_after_its_response() {
        assert!(is_idle(&info(5_000, 5_002)));
        assert!(
            !is_idle(&info(300, 302)),
            "the client may send another request immediately"
        );
        assert!(
            !is_idle(&info(9_000, 8_000)),
            "the client is waiting for a response"
        );
        assert!(!is_idle(&info(10, 8_000)), "a response is being sent");
        assert!(!is_idle(&[]));
    }

    #[test]
    fn kernel_reports_an_idle_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let (mut served, _) = listener.accept().unwrap();
        client.write_all(b"question").unwrap();
        served.read_exact(&mut [0; 8]).unwrap();
        served.write_all(b"answer").unwrap();
        client.read_exact(&mut [0; 6]).unwrap();
        assert_eq!(idle_connections(port).unwrap().len(), 0);
        let end = Instant::now() + Duration::from_secs(10);
        while idle_connections(port).unwrap().is_empty() {
            assert!(Instant::now() < end, "the connection never became idle");
            std::thread::yield_now();
        }
        client.write_all(b"question").unwrap();
        served.read_exact(&mut [0; 8]).unwrap();
        assert_eq!(
            idle_connections(port).unwrap().len(),
            0,
            "the client is waiting for a response"
        );
    }
}
