//! The control plane, which connects the deterministic state machine to Raft, the HTTP API and the
//! host agent.
//!
//! `service` defines the traits that the HTTP API calls, and `member_service` implements them,
//! forwarding to the leader where necessary. `replica` proposes commands and reads the state,
//! `machine` applies committed entries, and `peers` carries the requests between members that are
//! not part of Raft. `evidence` stores the hosts' health samples on the leader, and `agent_link`
//! connects the host agent to the local member.
//!
//! Every daemon also runs the background tasks defined here. `reconciler`, `term`, `notifier` and
//! `releases` act only on the leader, and `snapshots` acts on every member. The rules themselves
//! are in the `state_machine` and `decision` modules of `aegis_updates_cluster`, which do no I/O.

pub(crate) mod service;
pub(crate) mod snapshots;
pub(crate) mod watcher;

pub(crate) mod agent_link;
pub(crate) mod certificate_expiry;
pub(crate) mod clock;
pub(crate) mod evidence;
mod journal_buffer;
pub(crate) mod machine;
pub(crate) mod member_service;
pub(crate) mod notifier;
pub(crate) mod peers;
pub(crate) mod reconciler;
pub(crate) mod releases;
pub(crate) mod replica;
pub(crate) mod term;
