//! Lists and resets TCP sockets through the kernel's socket diagnostics (sock_diag(7)). Blocking.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
pub use netlink_packet_sock_diag::inet::StateFlags;
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId};
use netlink_packet_sock_diag::{
    AF_INET, AF_INET6, IPPROTO_TCP, SOCK_DESTROY, SOCK_DIAG_BY_FAMILY, SockDiagMessage,
    TCP_ESTABLISHED,
};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, recv, send, socket};

/// The size of the receive buffer. The kernel's messages are a page or two at most.
const BUFFER_LEN: usize = 64 * 1024;
const ANY_COOKIE: [u8; 8] = [0xff; 8];

pub struct Socket(InetResponse);

/// The data that a connection has carried.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    pub sent_ago_ms: u32,
    pub received_ago_ms: u32,
    pub acknowledged_ago_ms: u32,
    pub segments_sent: u32,
    pub segments_received: u32,
    /// Includes the unsent bytes.
    pub unacknowledged_bytes: u32,
    pub unsent_bytes: u32,
}

impl Traffic {
    /// Whether the client is known to have been the last to send.
    pub const fn awaits_response(self) -> bool {
        self.segments_received > 0
            && (self.segments_sent == 0 || self.received_ago_ms < self.sent_ago_ms)
    }

    /// Whether the last request and the last response fall in one tick of the kernel's clock, and no
    /// acknowledgement shows their order. Either the response was fast, or the next request was.
    pub const fn is_ambiguous(self) -> bool {
        self.segments_received > 0
            && self.sent_ago_ms == self.received_ago_ms
            && self.unacknowledged_bytes == 0
            && self.acknowledged_ago_ms >= self.received_ago_ms
    }

    /// Whether a request may be in progress. An idle server executes none.
    pub const fn is_in_request(self, is_server_busy: bool) -> bool {
        self.awaits_response() || self.unsent_bytes > 0 || is_server_busy && self.is_ambiguous()
    }

    /// Whether both sides have sent data since `earlier`.
    pub const fn has_exchanged_since(self, earlier: Self) -> bool {
        self.segments_sent != earlier.segments_sent
            && self.segments_received != earlier.segments_received
    }
}

/// Whether the connection is known to be open in both directions. Unlike a read, this also notices a
/// close behind unread data.
pub fn is_established(local: SocketAddr, remote: SocketAddr) -> bool {
    let id = SocketId {
        source_address: local.ip(),
        source_port: local.port(),
        destination_address: remote.ip(),
        destination_port: remote.port(),
        interface_id: 0,
        cookie: ANY_COOKIE,
    };
    let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
    find(family, id).is_some_and(|socket| socket.0.header.state == TCP_ESTABLISHED)
}

fn find(family: u8, id: SocketId) -> Option<Socket> {
    query(
        SOCK_DIAG_BY_FAMILY,
        NLM_F_ACK,
        family,
        id,
        StateFlags::all(),
    )
    .ok()?
    .pop()
}

/// Returns the sockets of both address families that are in one of these states.
pub fn sockets(states: StateFlags) -> io::Result<Vec<Socket>> {
    let list = |family, id| query(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, family, id, states.clone());
    let mut sockets = list(AF_INET, SocketId::new_v4())?;
    sockets.extend(list(AF_INET6, SocketId::new_v6())?);
    Ok(sockets)
}

/// Resets the open or opening connections whose sockets have these inodes.
pub fn reset_all(inodes: &[u64]) -> io::Result<()> {
    let mut open = sockets(StateFlags::SYN_SENT | StateFlags::ESTABLISHED)?;
    open.retain(|it| inodes.contains(&it.inode()));
    open.iter().try_for_each(Socket::reset)
}

impl Socket {
    /// Whether a listening socket can queue another connection.
    pub const fn has_room(&self) -> bool {
        self.0.header.recv_queue < self.0.header.send_queue
    }

    /// Reads the socket again, if it still exists. This is much faster than a listing.
    pub fn refreshed(self) -> Self {
        find(self.0.header.family, self.0.header.socket_id.clone()).unwrap_or(self)
    }

    pub fn local(&self) -> SocketAddr {
        let id = &self.0.header.socket_id;
        (id.source_address.to_canonical(), id.source_port).into()
    }

    pub fn remote(&self) -> SocketAddr {
        let id = &self.0.header.socket_id;
        (id.destination_address.to_canonical(), id.destination_port).into()
    }

    /// Whether the local address is this one. Either address may be a wildcard.
    pub fn is_at(&self, address: IpAddr, port: u16) -> bool {
        let local = self.local();
        local.port() == port
            && (local.ip() == address || local.ip().is_unspecified() || address.is_unspecified())
    }

    /// Zero until a process has accepted the connection.
    pub fn inode(&self) -> u64 {
        self.0.header.inode.into()
    }

    /// The kernel shows marks only to a process with `CAP_NET_ADMIN`.
    pub fn has_mark(&self, mark: u32) -> bool {
        self.0.nlas.contains(&Nla::Mark(mark))
    }

    /// Reads `tcp_info` (`linux/tcp.h`) by offset, because the library's parser rejects the shorter
    /// structure of older kernels.
    pub fn traffic(&self) -> Option<Traffic> {
        let info = self.0.nlas.iter().find_map(|attribute| match attribute {
            Nla::TcpInfo(info) => Some(info),
            _ => None,
        })?;
        let field = |offset: usize| Some(u32::from_ne_bytes(*info.get(offset..)?.first_chunk()?));
        Some(Traffic {
            sent_ago_ms: field(44)?,
            received_ago_ms: field(52)?,
            acknowledged_ago_ms: field(56)?,
            segments_received: field(152)?,
            segments_sent: field(156)?,
            unacknowledged_bytes: self.0.header.send_queue,
            unsent_bytes: field(144)?,
        })
    }

    /// Ends the connection for both sides. Needs `CAP_NET_ADMIN` and `CONFIG_INET_DIAG_DESTROY`.
    pub fn reset(&self) -> io::Result<()> {
        let (family, id) = (self.0.header.family, self.0.header.socket_id.clone());
        match query(SOCK_DESTROY, NLM_F_ACK, family, id, StateFlags::all()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn query(
    message_type: u16,
    flags: u16,
    family: u8,
    socket_id: SocketId,
    states: StateFlags,
) -> io::Result<Vec<Socket>> {
    let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::INFO,
        states,
        socket_id,
    }));
    request.finalize();
    (request.header.message_type, request.header.flags) = (message_type, NLM_F_REQUEST | flags);
    let mut buffer = vec![0; BUFFER_LEN];
    request.serialize(&mut buffer);
    let protocol = Some(netlink::SOCK_DIAG);
    let socket = socket(AddressFamily::NETLINK, SocketType::RAW, protocol)?;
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
                NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(response)) => {
                    sockets.push(Socket(*response));
                }
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                // A dump reports its error here, for example if the kernel lacks `tcp_diag`.
                NetlinkPayload::Done(done) if done.code < 0 => {
                    return Err(io::Error::from_raw_os_error(-done.code));
                }
                NetlinkPayload::Done(_) | NetlinkPayload::Error(_) => return Ok(sockets),
                _ => {}
            }
        }
    }
}
