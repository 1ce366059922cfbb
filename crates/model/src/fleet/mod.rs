//! The data types that describe the cluster's nodes.
//!
//! A `node::Node` is a node's row in the replicated state. It holds the `intent::Intent`, which is
//! what the node should be doing, and the outcome of each `observation::Observation` that its host
//! reported. `view::ClusterView` is not replicated: it holds the current health samples and Raft
//! status as one member sees them. `group` is a database's view of its own members. `label` defines
//! node labels, and `ca_rotation` the state of a change of certificate authority.
//!
//! This module makes no decisions. `decision` and `state_machine` do.

pub mod ca_rotation;
pub mod disk;
pub mod group;
pub mod handover;
pub mod intent;
pub mod label;
pub mod node;
pub mod observation;
pub mod problem;
pub mod spread;
pub mod view;
