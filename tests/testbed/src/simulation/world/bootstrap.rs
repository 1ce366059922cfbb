//! Sets up the simulated cluster (`World`) before its first event. The product's real commands form
//! the cluster and join the members, and every database starts on the initial binary.

use aegis_updates_cluster::state_machine::commands::{
    Command, CreateToken, FormCluster, JoinCluster, OpenTerm, Settings,
};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::Submission;
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};

use super::agent::Agent;
use super::host::Host;
use super::log::{Entry, Payload};
use super::member::{Daemon, LeaderState, Member, WALL_START_MS};
use super::{Event, World};

/// Far longer than forming the cluster takes.
const JOIN_TOKEN_TTL_MS: u64 = 3_600_000;

impl World {
    /// Forms the cluster, starts the daemons and databases, and schedules the first events.
    pub fn form(&mut self) {
        // The first member starts as the only voter and the leader of term 1.
        self.now = 1;
        self.oracle.times.wall_bound_ms = WALL_START_MS;
        let first_member = MemberId(1);
        self.log.term = 1;
        self.log.leader = Some(first_member);
        self.log.voters.insert(first_member);
        self.log.members.insert(first_member);
        self.log.acknowledged_ms = self.now;
        for number in 0..self.config.hosts {
            self.members
                .push(member(number, self.config.initial_binary));
        }
        // The initial membership precedes every command and is never lost.
        let mut payloads = vec![Payload::Blank, membership(1, 1)];
        payloads.push(self.submission(
            Principal::Member {
                member: first_member,
            },
            Command::OpenTerm(OpenTerm { idle_ms: None }),
        ));
        let form_cluster = Command::FormCluster(self.form_command());
        payloads.push(self.submission(
            Principal::Host {
                member: first_member,
                login: None,
            },
            form_cluster,
        ));
        // Join the other hosts one at a time.
        for number in 1..self.config.hosts {
            payloads.extend(
                self.join_commands(number, name(number))
                    .map(|(actor, command)| self.submission(actor, command)),
            );
            payloads.push(membership((number + 1).min(self.config.voters), number + 1));
        }
        for payload in payloads {
            let entry = Entry {
                term: 1,
                leader: first_member,
                appended_ms: self.now,
                payload,
                proposal_id: None,
            };
            self.log.append(entry, self.now);
        }
        self.start_everything();
    }

    /// Starts every database and daemon, and schedules the first event of each actor.
    fn start_everything(&mut self) {
        self.members[0].leader_state = Some(LeaderState::new(1, self.now));
        for id in self.member_ids() {
            self.members[(id.0 - 1) as usize].agent.incarnation = 1;
            self.start_database(id);
            self.take_lock(id);
            let offset = self.random.between(1, 300);
            self.schedule(self.now + offset, Event::DaemonStep(id));
            let offset = self.random.between(1, 1_000);
            self.schedule(self.now + offset, Event::Sample(id));
        }
        self.schedule(self.now, Event::Raft);
        self.schedule(self.now + 3_000, Event::Operator);
        if !self.config.colleagues.is_empty() || self.config.strategy.window.is_some() {
            self.schedule(self.now + 2_000, Event::Colleagues);
        }
        let end = self.config.faults_end_ms;
        self.schedule(end, Event::FaultsEnd);
        let start = self.random.between(3_000, 15_000);
        if self.config.fault_rate > 0 {
            self.schedule(self.now + start, Event::Fault);
        }
    }

    /// Wraps a command as the payload of a log entry.
    fn submission(&self, actor: Principal, command: Command) -> Payload {
        Payload::Submission(Box::new(Submission {
            elapsed_ms: 0,
            run_ms: None,
            wall_ms: WALL_START_MS,
            actor,
            reason: None,
            request: None,
            command,
        }))
    }

    fn form_command(&self) -> FormCluster {
        FormCluster {
            cluster: "simulated".to_owned(),
            node: name(0),
            member: MemberId(1),
            address: "http://n1:1".to_owned(),
            api: "http://n1:2".to_owned(),
            peer: "n1:3".to_owned(),
            zone: self.zone(0),
            key: None,
            observe_only: false,
            settings: Settings {
                quorum_loss_grace_ms: self.config.grace_ms,
                url_allow: vec!["http://origin/".to_owned()],
                ..Settings::default()
            },
            token: None,
        }
    }

    /// Returns the commands that create a join token for a host and join it.
    pub(super) fn join_commands(&self, number: usize, node: NodeName) -> [(Principal, Command); 2] {
        let secret = Digest::of(format!("join {number}").as_bytes());
        let create_token = Command::CreateToken(CreateToken {
            id: format!("for-{}", name(number)),
            hash: secret,
            grants: Permission::Join,
            ttl_ms: JOIN_TOKEN_TTL_MS,
            key: None,
        });
        let join = Command::JoinCluster(JoinCluster {
            token: secret,
            nonce: Digest::of(format!("nonce {number}").as_bytes()),
            address: format!("http://{node}:1"),
            api: format!("http://{node}:2"),
            peer: format!("{node}:3"),
            zone: self.zone(number),
            key: None,
            observe_only: false,
            node,
        });
        let admin = Principal::Token {
            id: "admin".to_owned(),
            role: Role::Admin,
        };
        let member = Principal::Member {
            member: self.log.leader.unwrap_or(MemberId(1)),
        };
        [(admin, create_token), (member, join)]
    }

    fn zone(&self, number: usize) -> Option<String> {
        self.config.zones.then(|| format!("zone-{}", number % 2))
    }
}

/// Returns the node name for a zero-based host index: `n1` for 0.
fn name(number: usize) -> NodeName {
    // `n1` and the like are well-formed.
    format!("n{}", number + 1)
        .parse()
        .unwrap_or_else(|_| unreachable!("n{number} is a name"))
}

/// Returns a membership entry with the first `members` members, of which the first `voters` vote.
fn membership(voters: usize, members: usize) -> Payload {
    let up_to = |count: usize| (1..=count as u64).map(MemberId).collect::<Vec<_>>();
    Payload::Membership {
        voters: up_to(voters),
        members: up_to(members),
        joint: false,
    }
}

/// Creates the member for a zero-based host index, with `initial_binary` installed.
pub(super) fn member(number: usize, initial_binary: Digest) -> Member {
    Member {
        id: MemberId(number as u64 + 1),
        name: name(number),
        daemon: Daemon::Up,
        off_until_ms: None,
        boot_count: 1,
        booted_ms: 0,
        wall_offset_ms: 0,
        wall_jumps: Vec::new(),
        state: State::default(),
        applied: 0,
        applied_ms: 0,
        stamped_ms: 0,
        appended: None,
        elected: None,
        elected_before: None,
        lags_until_ms: 0,
        leader_state: None,
        removed: false,
        host: Host::new(number, initial_binary),
        agent: Agent::new(name(number)),
        cache: Default::default(),
        proposal_count: 0,
        crash_restarts: 0,
    }
}
