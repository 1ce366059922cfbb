//! Tests the decision as a table, and against every short history of two nodes.

use super::*;

fn binary(minor: u8) -> Binary {
    Binary {
        version: format!("0.{minor}.0"),
        digest: Digest::of(&[minor]),
    }
}

fn sharer(runs: u8, followed: u8) -> Sharer {
    Sharer {
        history: History {
            settled: Some(binary(runs)),
            followed: Some(binary(followed)),
            ..History::default()
        },
        has_moved: true,
        ..Sharer::default()
    }
}

fn named(sharers: [Option<Sharer>; 2]) -> Vec<(NodeName, Option<Sharer>)> {
    let names = ["a", "b"].map(|name| name.parse().unwrap());
    names.into_iter().zip(sharers).collect()
}

#[test]
fn decision_table() {
    use Decision::{AwaitMoves, Keep, Replace, Report};
    use Obstacle::{OperatorsBinary, Quarantined, RunByOther, Unresponsive};
    let other = |change: fn(&mut Sharer)| {
        let mut sharer = sharer(2, 2);
        change(&mut sharer);
        Some(sharer)
    };
    let idle = || other(|_| {});
    let saw_other = || other(|it| it.history.run_by_other = Some(binary(3)));
    let b = Unresponsive("b".parse().unwrap());
    for (file, first, second, expected) in [
        (2, sharer(2, 2), None, Keep),
        (2, sharer(10, 2), idle(), Replace(binary(10))),
        (
            2,
            sharer(3, 2),
            other(|it| it.has_moved = false),
            AwaitMoves,
        ),
        (2, sharer(3, 2), None, Report(binary(3), b)),
        (2, sharer(6, 2), idle(), Report(binary(6), Quarantined)),
        (1, sharer(3, 3), idle(), Report(binary(3), OperatorsBinary)),
        (4, sharer(3, 3), idle(), Report(binary(3), OperatorsBinary)),
        (3, sharer(3, 3), idle(), Keep),
        (3, sharer(2, 3), idle(), Replace(binary(2))),
        (3, sharer(2, 3), None, Keep),
        (3, sharer(2, 3), other(|it| it.history.settled = None), Keep),
        (3, sharer(2, 3), saw_other(), Report(binary(2), RunByOther)),
        (3, sharer(4, 3), saw_other(), Replace(binary(4))),
        (4, sharer(3, 4), saw_other(), Replace(binary(3))),
        (4, sharer(2, 4), saw_other(), Report(binary(2), RunByOther)),
        (
            3,
            sharer(2, 3),
            other(|it| it.running = Some(binary(3).digest)),
            Keep,
        ),
    ] {
        let sharers = named([Some(first), second]);
        let decision = decide(binary(file).digest, &sharers, |it| it == binary(6).digest);
        assert_eq!(decision, expected, "{file} {sharers:?}");
    }
}

#[test]
fn file_behind_a_link_stays_only_if_every_node_is_covered() {
    for (access, expected) in [
        (Access::Covered, Decision::Keep),
        (Access::Direct, Decision::Replace(binary(3))),
    ] {
        let mut first = Sharer {
            access: Access::CoveredBehindLink,
            ..sharer(3, 2)
        };
        assert!(!first.expect_start(&binary(4)));
        let sharers = named([
            Some(first),
            Some(Sharer {
                access,
                ..sharer(2, 2)
            }),
        ]);
        assert_eq!(decide(binary(2).digest, &sharers, |_| false), expected);
    }
}

#[test]
fn rollback_names_the_node_that_keeps_the_file() {
    let mut rolled_back = sharer(3, 3);
    rolled_back.history.settle(binary(2));
    for (own, is_in_plan, count) in [
        (&rolled_back, false, 1),
        (&rolled_back, true, 0),
        (&sharer(2, 3), false, 0),
    ] {
        let sharers = named([
            Some(own.clone()),
            Some(Sharer {
                is_in_plan,
                ..sharer(3, 3)
            }),
        ]);
        assert_eq!(own.held_back_by(binary(3).digest, &sharers).len(), count);
    }
}

#[test]
fn rollback_names_the_unresponsive_daemon_that_keeps_the_file() {
    let mut rolled_back = sharer(3, 3);
    rolled_back.history.settle(binary(2));
    let mut rolling_again = rolled_back.clone();
    rolling_again.is_in_plan = true;
    for (own, file, other, is_reported) in [
        (&rolled_back, 3, None, true),
        (&rolling_again, 3, None, false),
        (&rolled_back, 2, None, false),
        (&rolled_back, 3, Some(sharer(2, 3)), false),
        (&sharer(2, 3), 3, None, false),
    ] {
        let sharers = named([Some(own.clone()), other]);
        let node = own.awaits_report_of(binary(file).digest, &sharers);
        assert_eq!(node, is_reported.then_some(&sharers[1].0));
    }
    // A third node still runs the release, so starting the daemon would change nothing.
    let mut sharers = named([Some(rolled_back.clone()), None]);
    sharers.push(("c".parse().unwrap(), Some(sharer(3, 3))));
    assert_eq!(
        rolled_back.awaits_report_of(binary(3).digest, &sharers),
        None
    );
}

#[derive(Debug, Clone)]
struct Machine {
    file: u8,
    nodes: [Sharer; 2],
    /// The version that has served each node's data.
    data: [u8; 2],
    responds: [bool; 2],
}

impl Machine {
    /// Lets the daemons act, and checks R15.
    fn settle(mut self) -> Self {
        let sharers = named([0, 1].map(|i| self.responds[i].then(|| self.nodes[i].clone())));
        let newest = self.data[0].max(self.data[1]);
        for index in (0..2).filter(|index| self.responds[*index]) {
            self.nodes[index]
                .history
                .follow(binary(self.file).digest, false, &sharers);
        }
        if let Decision::Replace(next) = decide(binary(self.file).digest, &sharers, |_| false) {
            let next = (1..=3).find(|minor| binary(*minor) == next).unwrap();
            assert!(next > self.file || next >= newest, "{self:?}");
            self.file = next;
            return self.settle();
        }
        assert!(
            self.responds != [true; 2] || self.file >= newest,
            "{self:?}"
        );
        if self.responds == [true; 2] && self.nodes.iter().all(|it| it.updating_to.is_none()) {
            assert_eq!(self.file, newest, "{self:?}");
        }
        self
    }

    fn explore(&self, depth: usize) {
        let visit = |change: &dyn Fn(&mut Self)| {
            let mut next = self.clone();
            change(&mut next);
            next.settle().explore(depth - 1);
        };
        for index in (0..2).filter(|_| depth > 0) {
            visit(&|it| it.responds[index] ^= true);
            if self.nodes[index].updating_to.is_some() {
                visit(&|it| {
                    it.nodes[index].updating_to = None;
                    it.nodes[index].history.settled = Some(binary(it.data[index]));
                });
            } else if self.responds[index] {
                for target in (1..=3).filter(|target| *target != self.data[index]) {
                    visit(&|it| {
                        it.nodes[index].updating_to = Some(binary(target).digest);
                        it.nodes[index].expect_start(&binary(target));
                        it.data[index] = target;
                    });
                }
            }
        }
    }
}

#[test]
fn file_follows_the_highest_version_in_every_short_history() {
    let machine = Machine {
        file: 2,
        nodes: [sharer(2, 2), sharer(2, 2)],
        data: [2; 2],
        responds: [true; 2],
    };
    machine.explore(7);
}
