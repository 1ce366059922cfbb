//! Samples the members' processes.
//!
//! No fault makes a member exit, so every exit is the updater's doing. A member is down from then
//! until its next process runs and listens. A partition or an alarm does not make it count as down.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::sleep;

use super::round::Round;
use crate::profiles::etcd;
use crate::profiles::lab::NODES;
use crate::rounds::data::processes;
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::timeline::Phase;

pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(40);

#[derive(Clone, Copy)]
pub struct Stop {
    pub node: usize,
    pub at: Duration,
}

pub async fn observe(round: &Round) {
    let mut listening: [Option<i32>; 3] = [None; 3];
    let mut was_down = Vec::<String>::new();
    while round.lab.timeline.phase() < Phase::Ended {
        let (running, at) = (processes::by_name(), round.lab.timeline.now());
        let mut down = Vec::new();
        for node in NODES {
            let (pid, is_frozen) = running.get(&name(node)).copied().unzip();
            if listening[node] != pid {
                if listening[node].take().is_some() {
                    round.history.borrow_mut().stops.push(Stop { node, at });
                }
                if TcpStream::connect(etcd::address(node)).await.is_ok() {
                    listening[node] = pid;
                }
            }
            if listening[node].is_none() || is_frozen == Some(true) {
                down.push(name(node));
            }
        }
        if down != was_down {
            round.lab.timeline.log(format!("members down: {down:?}"));
        }
        // A sample is not atomic, so two in a row must agree.
        if down.iter().filter(|name| was_down.contains(name)).count() > 1 {
            round
                .history
                .borrow_mut()
                .stopped_majority
                .get_or_insert_with(|| format!("{down:?} were down at {at:.1?}"));
        }
        was_down = down;
        sleep(SAMPLE_INTERVAL).await;
    }
}
