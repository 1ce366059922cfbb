//! Rounds on two or three lab hosts with one node each. The steps are in `tests/lab/alarm_cluster.sh`.

pub mod hosts;
pub mod round;
pub mod script;
