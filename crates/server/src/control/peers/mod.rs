//! Requests between members that are not part of the Raft protocol, such as forwarded writes,
//! health samples and release downloads.
//!
//! They use the same mutual TLS listener as Raft. `wire` defines the messages, `client` sends them,
//! and `server` dispatches them to `MemberService`.

pub(crate) mod client;
pub(crate) mod server;
pub(crate) mod wire;
