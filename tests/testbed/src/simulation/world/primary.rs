//! Simulates a primary with replicas and no elections, modelled on Valkey without persistence, and
//! checks that no daemon causes the loss of their records (R1).
//!
//! Every process starts empty and keeps its role. A replica copies whatever the primary holds, so a
//! primary that restarts overwrites its replicas. A new replica is healthy at first, and then
//! responds with errors while it loads the copy.

use std::collections::BTreeMap;

use aegis_updates_model::base::ids::{Generation, MemberId};
use aegis_updates_model::fleet::group::Group;
use aegis_updates_model::fleet::handover::Handover;
use aegis_updates_model::fleet::view::Replication;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::host_machine::{Failure, FailureKind};

use super::World;

/// How long the primary takes to begin a copy. Verification normally ends before that.
const SYNC_DELAY_MS: u64 = 1_500;
/// An operator promotes a replica after the primary has been down for this long.
const PROMOTE_AFTER_MS: u64 = 25_000;

/// The state of the replication group.
#[derive(Debug)]
pub struct ReplicaSet {
    pub primary: MemberId,
    /// How long a replica takes to load a copy.
    pub load_ms: u64,
    /// The primary responds with errors until then, as it does during a long script.
    pub busy_until_ms: u64,
    /// The primary is healthy, but fails every handover until then.
    pub rejects_until_ms: u64,
    pub failed_handovers: u64,
    /// How often a copy has replaced records that the primary lacked.
    pub overwrites: u64,
    /// The records of each host's latest process.
    datasets: BTreeMap<MemberId, Dataset>,
    /// When the primary last responded.
    responded_ms: u64,
    /// The work during which the primary was last down. Its records were lost before that work's stop.
    outage: Option<(MemberId, Generation)>,
    /// A primary that its daemon stopped while it responded.
    stopped: Option<MemberId>,
}

#[derive(Debug, Clone, Copy)]
struct Dataset {
    run: u64,
    /// The process that began this history of writes. A replica with another origin needs a copy.
    origin: (MemberId, u64),
    /// When the replica requested that copy.
    requested_ms: Option<u64>,
}

impl ReplicaSet {
    /// Creates a group whose first processes are in sync.
    pub fn new(primary: MemberId, load_ms: u64, hosts: usize) -> Self {
        let dataset = Dataset {
            run: 1,
            origin: (primary, 1),
            requested_ms: None,
        };
        Self {
            primary,
            load_ms,
            busy_until_ms: 0,
            rejects_until_ms: 0,
            failed_handovers: 0,
            overwrites: 0,
            datasets: (1..=hosts as u64)
                .map(|it| (MemberId(it), dataset))
                .collect(),
            responded_ms: 0,
            outage: None,
            stopped: None,
        }
    }

    fn step(&mut self, world: &mut World) {
        let (now, primary) = (world.now, self.primary);
        if world.member(primary).host.is_listening(now) {
            self.responded_ms = now;
        } else {
            self.outage = Some((primary, world.member(primary).agent.disk.newest_generation));
        }
        if now > self.responded_ms + PROMOTE_AFTER_MS
            && let Some(id) = world
                .member_ids()
                .into_iter()
                .find(|it| is_available(world, *it))
        {
            self.promote(world, id);
        }
        for member in &world.members {
            let run = member.host.start_count;
            if self.datasets[&member.id].run != run {
                let empty = Dataset {
                    run,
                    origin: (member.id, run),
                    requested_ms: None,
                };
                self.datasets.insert(member.id, empty);
            }
        }
        for id in world.member_ids() {
            let is_busy = if id == self.primary {
                now < self.busy_until_ms
            } else {
                self.sync(world, id)
            };
            let member = world.member_mut(id);
            // Only the first load after verification is known not to be the release's fault.
            let is_awaited = member.agent.disk.step() == Some(Step::Rejoining)
                && member
                    .agent
                    .disk
                    .work
                    .as_ref()
                    .is_some_and(|it| it.peers.rejoin.is_none());
            if let Some(process) = &mut member.host.model.running {
                if is_busy && !process.is_busy && !is_awaited {
                    member.host.disturbed.insert(process.digest);
                }
                process.is_busy = is_busy;
            }
        }
    }

    /// Advances a replica's copy of the primary. Returns whether it is loading.
    fn sync(&mut self, world: &mut World, id: MemberId) -> bool {
        let (now, origin) = (world.now, self.datasets[&self.primary].origin);
        let is_linked = self.is_linked(world, id);
        let dataset = self
            .datasets
            .get_mut(&id)
            .expect("every host has a dataset");
        if !is_linked || dataset.origin == origin {
            dataset.requested_ms = None;
            return false;
        }
        let loads_from_ms = *dataset.requested_ms.get_or_insert(now) + SYNC_DELAY_MS;
        if now < loads_from_ms + self.load_ms {
            return now >= loads_from_ms;
        }
        let had_records = dataset.origin != (id, dataset.run);
        dataset.origin = origin;
        world
            .trace
            .record(now, format_args!("member {id} has copied the primary"));
        if had_records {
            self.overwrites += 1;
            world
                .coverage
                .record_situation("a primary overwrites a replica");
            if let Some(stopped) = self.stopped {
                let detail =
                    format!("was stopped without a handover, and has overwritten member {id}");
                world.truth.record_check("R1", stopped, Err(detail));
            }
        }
        false
    }

    fn is_linked(&self, world: &World, id: MemberId) -> bool {
        [(id, self.primary), (self.primary, id)]
            .into_iter()
            .all(|(from, to)| {
                let host = &world.member(from).host;
                host.responds(world.now) && (from == to || world.links.is_connected(from, to))
            })
    }

    fn is_caught_up(&self, world: &World, id: MemberId) -> bool {
        self.is_linked(world, id)
            && self.datasets[&id].origin == self.datasets[&self.primary].origin
    }

    /// Returns what a member's replication probes report.
    pub(super) fn replication(&self, world: &World, id: MemberId) -> Replication {
        Replication {
            is_leader: id == self.primary && world.member(id).host.is_healthy(world.now),
            caught_up: self
                .is_caught_up(world, id)
                .then_some(())
                .ok_or_else(|| "its link is down".to_owned()),
            group: Box::new(Group {
                handover: Some(Handover::default()),
                ..Group::default()
            }),
        }
    }

    fn promote(&mut self, world: &mut World, id: MemberId) {
        (self.primary, self.responded_ms) = (id, world.now);
        world
            .trace
            .record(world.now, format_args!("member {id} is the primary"));
    }

    /// Random faults rarely coincide with a handover, so it has faults of its own.
    fn inject_handover_fault(&mut self, world: &mut World) {
        let (name, until_ms) = match world.actor_random.between(0, 3) {
            0 => ("primary busy", &mut self.busy_until_ms),
            1 => ("handover rejected", &mut self.rejects_until_ms),
            _ => return,
        };
        *until_ms =
            (world.now + world.actor_random.between(500, 20_000)).min(world.config.faults_end_ms);
        world.trace.record(world.now, format_args!("FAULT {name}"));
        *world.coverage.faults.entry(name).or_default() += 1;
        self.step(world);
    }

    fn hand_over(&mut self, world: &mut World) -> Result<(), Failure> {
        if world.in_fault_phase() {
            self.inject_handover_fault(world);
        }
        let is_accepted = world.now >= self.busy_until_ms.max(self.rejects_until_ms);
        let successor = world.member_ids().into_iter().find(|it| {
            *it != self.primary && is_available(world, *it) && self.is_caught_up(world, *it)
        });
        if let Some(successor) = successor.filter(|_| is_accepted) {
            self.promote(world, successor);
            return Ok(());
        }
        self.failed_handovers += 1;
        world.coverage.record_situation("a handover fails");
        Err(Failure {
            is_refusal: true,
            ..Failure::new(FailureKind::Transient, "no replica took over")
        })
    }
}

/// Whether the node serves and is not being updated.
fn is_available(world: &World, id: MemberId) -> bool {
    let node = world.oracle.state.node_of_member(id);
    world.member(id).host.serves(world.now) && node.is_some_and(|it| it.slot.is_none())
}

impl World {
    pub(super) fn step_replicas(&mut self) {
        if let Some(mut replicas) = self.replicas.take() {
            replicas.step(self);
            self.replicas = Some(replicas);
        }
    }

    /// Moves the primary's role away from this member, as the executor does before a drain or flush.
    pub(super) fn hand_over(&mut self, id: MemberId) -> Result<(), Failure> {
        let Some(mut replicas) = self.replicas.take_if(|it| it.primary == id) else {
            return Ok(());
        };
        let result = replicas.hand_over(self);
        self.replicas = Some(replicas);
        result
    }

    /// If a daemon stops a primary that still has its records, blames it for the next overwrite.
    pub(super) fn record_primary_stop(&mut self, id: MemberId) {
        let work = (id, self.member(id).agent.disk.newest_generation);
        if let Some(replicas) = &mut self.replicas
            && replicas.primary == id
            && replicas.outage != Some(work)
        {
            replicas.stopped = Some(id);
        }
    }

    /// Whether a probe gets a response. With replicas, the probe is a command, so an open port counts.
    pub(super) fn has_response(&self, id: MemberId) -> bool {
        let host = &self.member(id).host;
        host.responds(self.now) || (self.replicas.is_some() && host.is_listening(self.now))
    }
}
