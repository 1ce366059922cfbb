//! The cluster chaos suite: rounds of random faults, on the testbed's `chaos::harness`.

mod real_time;
mod restores;
