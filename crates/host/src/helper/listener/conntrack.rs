//! Deletes the kernel's connection tracking entries of the connections that were redirected.
//!
//! An entry usually outlives its connection by two minutes. While tracking is on, a new connection
//! with the same addresses and ports replaces it. But tracking may stop when the listener's table is
//! removed. If it then resumes in the middle of such a connection, for example for another node on
//! this machine, the kernel sees a clash with the old entry. It changes the source port of the
//! response, which therefore never reaches the client.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Tuple,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use rustix::net::{AddressFamily, SendFlags, SocketType, netlink, send, socket};

/// The connections that the listener has accepted, as (local address, remote address).
#[derive(Default)]
pub struct Redirected(Mutex<BTreeSet<(SocketAddr, SocketAddr)>>);

impl Redirected {
    pub fn insert(&self, local: SocketAddr, remote: SocketAddr) {
        let mut connections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        connections.insert((local, remote));
    }

    /// The kernel handles each request during `send`. Its replies are not read, because an entry
    /// may have expired already.
    pub fn delete_entries(&self) -> io::Result<()> {
        let protocol = Some(netlink::NETFILTER);
        let socket = socket(AddressFamily::NETLINK, SocketType::RAW, protocol)?;
        let connections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for &(local, remote) in connections.iter() {
            send(&socket, &delete_request(local, remote), SendFlags::empty())?;
        }
        Ok(())
    }
}

/// Selects the entry by its reply direction. That has the listener's port, so it cannot match a
/// later connection to the database.
fn delete_request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let (source, destination) = (local.ip().to_canonical(), remote.ip().to_canonical());
    let family = match source.is_ipv4() {
        true => NetfilterProtoFamily::IPv4,
        false => NetfilterProtoFamily::IPv6,
    };
    let reply = ConntrackAttribute::CtaTupleReply(vec![
        Tuple::Ip(vec![
            IPTuple::SourceAddress(source),
            IPTuple::DestinationAddress(destination),
        ]),
        Tuple::Proto(vec![
            ProtoTuple::Protocol(Protocol::Tcp),
            ProtoTuple::SourcePort(local.port()),
            ProtoTuple::DestinationPort(remote.port()),
        ]),
    ]);
    let mut request = NetlinkMessage::from(NetfilterMessage::new(
        NetfilterHeader::new(family, 0, 0),
        ConntrackMessage::Delete(vec![reply]),
    ));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    bytes
}
