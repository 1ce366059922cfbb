//! What single entries do to a cluster that is well, one thing spoiled at a time: `rig` forms it and rolls it to where
//! a test begins. How entries follow each other is the simulation's.

mod approvals;
mod canary;
mod data;
mod drain;
mod edits;
mod hard_fork;
mod holds;

mod admins;

mod grants;

mod permits;
#[cfg(test)]
mod preconditions;

mod preference;
mod quarantine;

mod reports;

mod requests;
mod restart;

mod snapshots;

mod standing;

mod steering;

#[cfg(test)]
mod large;
mod leader;

mod members;

mod authority;

mod entries;

mod told;

mod window;
