//! Fuzz tests for input from disks, other members, clients and operators.
//!
//! For any input, the code must not panic or use unbounded time or memory. A value that decodes
//! must survive a round trip, and a rejected input must change nothing.
//!
//! Each test in `targets` feeds mutations of valid values to one decoder or parser. `schema` runs
//! schemathesis against a live member. The environment variables `SEEDS` (number of inputs), `FROM`
//! (first input) and `HOURS` (minimum duration) control a run.

mod corpus;
mod mutate;
mod runner;
mod schema;
mod structured;
mod targets;
