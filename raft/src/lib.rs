//! The consensus layer of aegis-updates. It replicates one deterministic state machine with
//! openraft, stores the log and the state in RocksDB, and connects members over mutual TLS.
//!
//! The crate knows nothing about rolling updates: entries and rows are opaque bytes, and members
//! are numeric IDs. A caller implements `application::Application`, opens a `store::Store` and
//! passes both to `member::Member::start`. The returned `Member` proposes entries, serves
//! linearizable reads and changes the membership.
//!
//! `network` is the transport between members, `pki` issues their certificates, and `view` exposes
//! the current Raft status. `platform` swaps sockets, threads and storage for deterministic test
//! doubles. See `docs/internals/consensus.md` for the design.

#![warn(unreachable_pub)]

pub mod application;
mod durable;
mod encoding;
pub mod fatal;
mod history;
pub mod member;
mod mutex;
pub mod network;
pub mod open_files;
pub mod pki;
pub mod platform;
pub mod store;
mod types;
pub mod view;

/// The one cluster version that this build implements. It covers the members' messages, the stored
/// format and what the application does with an entry.
pub const CLUSTER_VERSION: u32 = 8;
