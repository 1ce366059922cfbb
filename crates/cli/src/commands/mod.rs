//! One module per command or group: its arguments, the requests it sends and the output it prints.
//!
//! A command may call another command, but the files form no cycle. Code that several commands
//! share is outside this module, and does not import it.

pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod cache;
pub(crate) mod can_stop;
pub(crate) mod cluster;
pub(crate) mod context;
pub(crate) mod drain;
pub(crate) mod edit;
mod export_lines;
pub(crate) mod hold;
pub(crate) mod journal;
pub(crate) mod journal_export;
pub(crate) mod node;
pub(crate) mod node_backup;
mod node_data;
pub(crate) mod overview;
pub(crate) mod plan;
pub(crate) mod policy;
pub(crate) mod preview;
mod rehearsal;
pub(crate) mod release;
mod removal;
pub(crate) mod restart;
pub(crate) mod roll;
pub(crate) mod rollback;
mod rollback_prompt;
pub(crate) mod scope;
mod scope_changes;
pub(crate) mod sign;
pub(crate) mod snapshot;
pub(crate) mod status;
mod status_document;
mod supersede;
pub(crate) mod token;
