//! Unit tests of the leader's decision logic, one decision at a time. `fixture` builds a healthy
//! in-memory cluster, and each test changes one condition. The simulation tests cover sequences of
//! decisions.

mod fixture;

mod permit;

mod attention;
mod boot_warnings;
mod clock;
mod data_advice;
mod gates;

mod deadlines;
mod disk_faults;

mod losses;
mod missing_data;
mod order;

mod revert;

mod group;
mod quorum;
mod repeated_crashes;
mod replaced_binaries;
mod replication;

mod trouble;
mod waits;
mod window;

mod ca_rotation;

mod automatic;
mod breaking_changes;
