//! Finds idle TCP connections through the kernel's socket diagnostics (sock_diag(7)).
//!
//! Clients and load balancers keep connections open between requests. A drain has to ignore these,
//! or it would never finish.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags,
};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, SockDiagMessage};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, recv, send, socket};

/// How long a connection must carry no data to count as idle. This is longer than the gap between
/// two packets of a response.
const IDLE_AFTER_MS: u32 = 1_000;

const LAST_SENT_OFFSET: usize = 44;
const LAST_RECEIVED_OFFSET: usize = 52;

/// The size of the receive buffer. The kernel's messages are a page or two at most.
const BUFFER_LEN: usize = 64 * 1024;

/// Returns the socket inodes of the idle connections to local port `port`.
///
/// A connection is idle if it carried no data for a second and the client was not the last to send.
/// A client that is waiting for a slow response therefore keeps its connection active.
pub(crate) fn idle_connections(port: u16) -> io::Result<BTreeSet<u64>> {
    let mut sockets = established_sockets(AF_INET, SocketId::new_v4(), port)?;
    sockets.extend(established_sockets(AF_INET6, SocketId::new_v6(), port)?);
    let shows_idle = |attribute: &Nla| matches!(attribute, Nla::TcpInfo(info) if is_idle(info));
    Ok(sockets
        .iter()
        .filter(|socket| socket.nlas.iter().any(shows_idle))
        .map(|socket| u64::from(socket.header.inode))
        .collect())
}

/// Returns the clients that have sent data to local port `port` within the last `period`.
pub(crate) fn recent_senders(port: u16, period: Duration) -> io::Result<BTreeSet<SocketAddr>> {
    let mut sockets = established_sockets(AF_INET, SocketId::new_v4(), port)?;
    sockets.extend(established_sockets(AF_INET6, SocketId::new_v6(), port)?);
    let is_recent = |ago_ms: u32| u128::from(ago_ms) < period.as_millis();
    let has_sent = |attribute: &Nla| match attribute {
        Nla::TcpInfo(info) => u32_at(info, LAST_RECEIVED_OFFSET).is_some_and(is_recent),
        _ => false,
    };
    Ok(sockets
        .iter()
        .filter(|socket| socket.nlas.iter().any(has_sent))
        .map(|socket| &socket.header.socket_id)
        .map(|id| SocketAddr::new(id.destination_address.to_canonical(), id.destination_port))
        .collect())
}

/// Compares the `tcpi_last_data_sent` and `tcpi_last_data_recv` fields of a `tcp_info`
/// (`linux/tcp.h`). They are read by offset, because the library's parser rejects the shorter
/// structure of older kernels.
fn is_idle(info: &[u8]) -> bool {
    let (Some(sent_ms), Some(received_ms)) = (
        u32_at(info, LAST_SENT_OFFSET),
        u32_at(info, LAST_RECEIVED_OFFSET),
    ) else {
        return false;
    };
    sent_ms.min(received_ms) >= IDLE_AFTER_MS && sent_ms <= received_ms
}

/// Returns the established TCP sockets of an address family whose local port is `port`. `wildcard`
/// is that family's all-zero socket ID.
fn established_sockets(family: u8, wildcard: SocketId, port: u16) -> io::Result<Vec<InetResponse>> {
    let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::INFO,
        states: StateFlags::ESTABLISHED,
        socket_id: wildcard,
    }));
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.finalize();
    let mut buffer = vec![0; BUFFER_LEN];
    request.serialize(&mut buffer);
    let socket = socket(
        AddressFamily::NETLINK,
        SocketType::RAW,
        Some(netlink::SOCK_DIAG),
    )?;
    send(&socket, &buffer[..request.buffer_len()], SendFlags::empty())?;

    let mut sockets = Vec::new();
    loop {
        let (length, _) = recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        // A datagram holds one or more messages, each padded to four bytes.
        let mut offset = 0;
        while offset < length {
            let message =
                NetlinkMessage::deserialize(&buffer[offset..length]).map_err(io::Error::other)?;
            offset += (message.header.length as usize).next_multiple_of(4);
            match message.payload {
                NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(response))
                    if response.header.socket_id.source_port == port =>
                {
                    sockets.push(*response)
                }
                NetlinkPayload::Done(_) => return Ok(sockets),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                _ => {}
            }
        }
    }
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    let field = bytes.get(offset..offset + 4)?;
    Some(u32::from_ne_bytes(field.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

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
        let (mut server_side, _) = listener.accept().unwrap();
        let sent_at = Instant::now();
        client.write_all(b"question").unwrap();
        server_side.read_exact(&mut [0; 8]).unwrap();
        server_side.write_all(b"answer").unwrap();
        client.read_exact(&mut [0; 6]).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        while idle_connections(port).unwrap().is_empty() {
            assert!(
                Instant::now() < deadline,
                "the connection never became idle"
            );
            std::thread::yield_now();
        }
        // The kernel measures the time in ticks of up to 10 ms.
        assert!(sent_at.elapsed().as_millis() + 20 >= IDLE_AFTER_MS.into());
        let senders = |ms| recent_senders(port, Duration::from_millis(ms)).unwrap();
        assert!(senders(500).is_empty());
        assert!(senders(60_000).contains(&client.local_addr().unwrap()));
        client.write_all(b"question").unwrap();
        server_side.read_exact(&mut [0; 8]).unwrap();
        assert_eq!(
            idle_connections(port).unwrap().len(),
            0,
            "the client is waiting for a response"
        );
    }
}
