//! Single-node tests of Aegis after 0.3.0. **They use a stand-in**, because no later `aegis-server`
//! is published as a crate. They show how the daemon treats the behavior described in upstream's
//! source, and not that a later binary behaves that way.
//!
//! The stand-in is the Python program in `server/`, which runs in front of a real 0.3.0.
//! `server/release.py` lists its versions and faults. It does not have upstream's codecs,
//! replication, expiry of keys, event streams or cold tier. Its redo log holds only keys.

mod bans;
mod fence;
mod fixture;
mod good_releases;
mod logins;
pub mod models;
mod rollbacks;
mod unknown_model;
