//! I16: an update starts only with the required approvals.
//!
//! They must come from distinct keys and unrevoked tokens, and not from the plan's author. Each
//! must be a valid signature over the plan's revision and digest. Expiry is not checked, because
//! the journal does not record it.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_core::base::base64::Base64;
use aegis_updates_core::base::ids::{NodeName, PlanId};
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::releases::certificate::is_by;

use crate::tape::Tape;

/// The approval requirements, approver keys and approvals at one position in the journal.
#[derive(Default)]
struct Known<'a> {
    needed: usize,
    keys: BTreeMap<&'a str, &'a Base64>,
    scopes: BTreeMap<&'a NodeName, (&'a BTreeSet<NodeName>, &'a BTreeSet<String>)>,
    /// The author and revision of each update plan.
    updates: BTreeMap<PlanId, (&'a str, u64)>,
    approvals: Vec<&'a Fact>,
}

pub fn check(tape: &Tape) -> Vec<String> {
    let (mut known, mut found) = (Known::default(), Vec::new());
    for written in tape.all_facts() {
        match &written.fact {
            Fact::SettingsChanged { approvals, .. } => known.needed = *approvals,
            Fact::TokenCreated {
                id, key: Some(key), ..
            } => drop(known.keys.insert(id, key)),
            Fact::TokenRevoked { id } => drop(known.keys.remove(id.as_str())),
            Fact::ScopeKept {
                scope,
                nodes,
                approvers,
                ..
            } => {
                known.scopes.insert(scope, (nodes, approvers));
            }
            Fact::ScopeDropped { scope } => drop(known.scopes.remove(scope)),
            Fact::PlanCreated {
                plan,
                kind: Some(Kind::Update),
                ..
            } => {
                let maker = written.actor.strip_prefix("token ").unwrap_or_default();
                known.updates.insert(*plan, (maker, 1));
            }
            Fact::PlanEdited {
                plan, other_file, ..
            } => {
                known.updates.entry(*plan).and_modify(|(maker, revision)| {
                    *revision += 1;
                    if *other_file {
                        *maker = written.actor.strip_prefix("token ").unwrap_or_default();
                    }
                });
            }
            Fact::PlanApproved { .. } => known.approvals.push(&written.fact),
            Fact::PlanStatus { plan, from, to, .. } if from == "Pending" && to == "InProgress" => {
                found.extend(known.lacks(tape, *plan));
            }
            _ => {}
        }
    }
    found
}

impl Known<'_> {
    /// Returns a violation if the plan lacks a required approval.
    fn lacks(&self, tape: &Tape, plan: PlanId) -> Option<String> {
        let (maker, revision) = *self.updates.get(&plan)?;
        let described = tape
            .plans()
            .find(|described| described.id == plan.to_string());
        let mut signed = vec![format!("plan {plan}"), format!("revision {revision}")];
        signed.extend(described.map(|described| format!("sha256 {}", described.sha256)));
        let good = self.approvals.iter().filter_map(|fact| {
            let Fact::PlanApproved {
                by,
                statement,
                signature,
                ..
            } = fact
            else {
                return None;
            };
            let key = self.keys.get(by.as_str())?.as_bytes();
            let is_about_it = signed
                .iter()
                .all(|line| statement.lines().any(|said| said == line));
            let is_good = is_by(key, statement.as_bytes(), signature.as_bytes());
            (by != maker && is_about_it && is_good).then_some((key, by.as_str()))
        });
        let given: BTreeSet<&str> = BTreeMap::from_iter(good).into_values().collect();
        let about = tape.all_facts().map(|written| written.fact.about());
        let nodes: BTreeSet<&NodeName> = about
            .filter_map(|(of, node)| node.filter(|_| of == Some(plan)))
            .collect();
        let touched = self
            .scopes
            .values()
            .filter(|(of, _)| of.iter().any(|node| nodes.contains(node)));
        let mut participants = touched.flat_map(|(_, approvers)| approvers.iter());
        match participants.find(|id| *id != maker && !given.contains(id.as_str())) {
            Some(missing) => Some(format!("{plan} began without the approval of {missing}")),
            None => (given.len() < self.needed).then(|| {
                format!(
                    "{plan} began with {} of {} approvals",
                    given.len(),
                    self.needed
                )
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

    use super::super::fabricated::{fact, good, node};
    use super::*;

    const PLAN: PlanId = PlanId(1);
    const SIGNED: &str = "plan p-1\nrevision 1\nsha256 new\n";

    /// Returns the facts that create a token with a key derived from `number` and record its
    /// approval.
    fn approves(by: &str, number: u8, statement: &str) -> Vec<Fact> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap();
        let key = Base64::from(pair.public_key().as_ref().to_vec());
        let made = Fact::TokenCreated {
            id: by.to_owned(),
            grants: "approver".to_owned(),
            key: Some(key.clone()),
        };
        let approved = Fact::PlanApproved {
            plan: PLAN,
            by: by.to_owned(),
            statement: statement.to_owned(),
            key,
            signature: pair.sign(statement.as_bytes()).as_ref().to_vec().into(),
        };
        vec![made, approved]
    }

    /// Checks a plan that needs two approvals and starts after Anna's approval and the facts in
    /// `more`.
    fn begun_after(more: Vec<Fact>) -> Vec<String> {
        let needed = Fact::SettingsChanged {
            url_allow: Vec::new(),
            release_source: None,
            voters_max: 3,
            approvals: 2,
            snapshot_every: 0,
        };
        let created = Fact::PlanCreated {
            plan: PLAN,
            kind: Some(Kind::Update),
            version: None,
        };
        let begun = Fact::PlanStatus {
            plan: PLAN,
            from: "Pending".to_owned(),
            to: "InProgress".to_owned(),
            detail: None,
        };
        let facts = [
            vec![needed, created],
            approves("anna", 1, SIGNED),
            more,
            vec![begun],
        ];
        let mut tape = good();
        tape.lines
            .extend(facts.concat().into_iter().map(|each| fact(50, 2, each)));
        check(&tape)
    }

    #[test]
    fn an_approval_that_does_not_count_is_found() {
        let ben = || approves("ben", 2, SIGNED);
        let then = |fact| [ben(), vec![fact]].concat();
        assert_eq!(begun_after(ben()), Vec::<String>::new());
        let scope = Fact::ScopeKept {
            scope: node("shop"),
            nodes: [node("n2")].into(),
            approvers: ["carl".to_owned()].into(),
            rollback: None,
        };
        for (what, facts) in [
            ("too few", Vec::new()),
            ("one key twice", approves("ben", 1, SIGNED)),
            ("its maker", approves("admin", 2, SIGNED)),
            (
                "another digest",
                approves("ben", 2, &SIGNED.replace("new", "old")),
            ),
            ("another's key", then(approves("ben", 3, SIGNED).remove(0))),
            (
                "revoked",
                then(Fact::TokenRevoked {
                    id: "ben".to_owned(),
                }),
            ),
            (
                "edited",
                then(Fact::PlanEdited {
                    other_file: false,
                    plan: PLAN,
                    changes: Vec::new(),
                }),
            ),
            ("a participant is missing", then(scope)),
        ] {
            assert_eq!(begun_after(facts).len(), 1, "{what}");
        }
    }
}
