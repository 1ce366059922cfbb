//! Checks invariant I16 on a trace: an update starts only with the required approvals.
//!
//! They must come from distinct keys and unrevoked tokens, and not from the plan's author. Each
//! must be a valid signature over the plan's revision and digest. If the plan touches a scope,
//! every approver of that scope must approve too, except the author. Expiry is not checked, because
//! the journal does not record it.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::ids::{NodeName, PlanId, ScopeName};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::releases::certificate::verify_signature;

use crate::trace::Trace;

/// The approval requirements, approver keys and approvals at one position in the journal.
#[derive(Default)]
struct ApprovalState<'a> {
    /// How many approvals an update needs.
    needed: usize,
    /// The public key of each unrevoked token that has one, by token ID.
    keys: BTreeMap<&'a str, &'a Base64>,
    /// The nodes and the approvers of each scope, by scope name.
    scopes: BTreeMap<&'a ScopeName, (&'a BTreeSet<NodeName>, &'a BTreeSet<String>)>,
    /// The author and revision of each update plan.
    updates: BTreeMap<PlanId, (&'a str, u64)>,
    approvals: Vec<&'a Fact>,
}

/// Replays the journal and checks the approvals of each plan at the moment it starts.
pub fn check(trace: &Trace) -> Vec<String> {
    let (mut state, mut violations) = (ApprovalState::default(), Vec::new());
    for entry in trace.all_facts() {
        match &entry.fact {
            Fact::SettingsChanged { approvals, .. } => state.needed = *approvals,
            Fact::TokenCreated {
                id, key: Some(key), ..
            } => drop(state.keys.insert(id, key)),
            Fact::TokenRevoked { id } => drop(state.keys.remove(id.as_str())),
            Fact::ScopeKept {
                scope,
                nodes,
                approvers,
                ..
            } => {
                state.scopes.insert(scope, (nodes, approvers));
            }
            Fact::ScopeDropped { scope } => drop(state.scopes.remove(scope)),
            Fact::PlanCreated {
                plan,
                kind: Some(Kind::Update),
                ..
            } => {
                let author = entry.actor.strip_prefix("token ").unwrap_or_default();
                state.updates.insert(*plan, (author, 1));
            }
            Fact::PlanEdited {
                plan, other_file, ..
            } => {
                state.updates.entry(*plan).and_modify(|(author, revision)| {
                    *revision += 1;
                    // An edit that changes the binary makes the editor the author.
                    if *other_file {
                        *author = entry.actor.strip_prefix("token ").unwrap_or_default();
                    }
                });
            }
            Fact::PlanApproved { .. } => state.approvals.push(&entry.fact),
            Fact::PlanStatus { plan, from, to, .. } if from == "Pending" && to == "InProgress" => {
                violations.extend(state.missing_approval(trace, *plan));
            }
            _ => {}
        }
    }
    violations
}

impl ApprovalState<'_> {
    /// Returns a violation if the plan lacks a required approval.
    fn missing_approval(&self, trace: &Trace, plan: PlanId) -> Option<String> {
        let (author, revision) = *self.updates.get(&plan)?;
        let plan_info = trace
            .plans()
            .find(|plan_info| plan_info.id == plan.to_string());
        // A valid approval is signed by an unrevoked key, and its statement contains these lines.
        let mut required_lines = vec![format!("plan {plan}"), format!("revision {revision}")];
        required_lines.extend(plan_info.map(|plan_info| format!("sha256 {}", plan_info.sha256)));
        let valid_approvals = self.approvals.iter().filter_map(|fact| {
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
            let matches_plan = required_lines
                .iter()
                .all(|line| statement.lines().any(|text| text == line));
            let is_valid = verify_signature(key, statement.as_bytes(), signature.as_bytes());
            (by != author && matches_plan && is_valid).then_some((key, by.as_str()))
        });
        // Collecting by key first counts each key only once.
        let approved_by: BTreeSet<&str> =
            BTreeMap::from_iter(valid_approvals).into_values().collect();
        // Find the plan's nodes, and the approvers of every scope that contains one of them.
        let subjects = trace.all_facts().map(|entry| entry.fact.about());
        let nodes: BTreeSet<&NodeName> = subjects
            .filter_map(|(of, node)| node.filter(|_| of == Some(plan)))
            .collect();
        let affected_scopes = self
            .scopes
            .values()
            .filter(|(of, _)| of.iter().any(|node| nodes.contains(node)));
        let mut scope_approvers = affected_scopes.flat_map(|(_, approvers)| approvers.iter());
        match scope_approvers.find(|id| *id != author && !approved_by.contains(id.as_str())) {
            Some(missing) => Some(format!("{plan} started without the approval of {missing}")),
            None => (approved_by.len() < self.needed).then(|| {
                format!(
                    "{plan} started with {} of {} approvals",
                    approved_by.len(),
                    self.needed
                )
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

    use super::*;
    use crate::rules::fixtures::{fact, node, valid_trace};

    const PLAN: PlanId = PlanId(1);
    /// The statement that an approver signs for the plan in `valid_trace`.
    const STATEMENT: &str = "plan p-1\nrevision 1\nsha256 new\n";

    /// Returns the facts that create the token `by`, with a key derived from `key_seed`, and record
    /// its approval.
    fn approval_facts(by: &str, key_seed: u8, statement: &str) -> Vec<Fact> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[key_seed; 32]).unwrap();
        let key = Base64::from(pair.public_key().as_ref().to_vec());
        let token_created = Fact::TokenCreated {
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
        vec![token_created, approved]
    }

    /// Checks a plan that needs two approvals and starts after Anna's approval and `extra_facts`.
    fn check_start_after(extra_facts: Vec<Fact>) -> Vec<String> {
        let settings = Fact::SettingsChanged {
            url_allow: Vec::new(),
            release_source: None,
            voters_max: 3,
            approvals: 2,
            snapshot_every: 0,
            snapshot_approvals: None,
        };
        let created = Fact::PlanCreated {
            plan: PLAN,
            kind: Some(Kind::Update),
            version: None,
        };
        let started = Fact::PlanStatus {
            plan: PLAN,
            from: "Pending".to_owned(),
            to: "InProgress".to_owned(),
            detail: None,
        };
        let facts = [
            vec![settings, created],
            approval_facts("anna", 1, STATEMENT),
            extra_facts,
            vec![started],
        ];
        let mut trace = valid_trace();
        trace.events.extend(
            facts
                .concat()
                .into_iter()
                .map(|journal_fact| fact(50, 2, journal_fact)),
        );
        check(&trace)
    }

    #[test]
    fn detects_missing_or_invalid_approval() {
        let ben_approval = || approval_facts("ben", 2, STATEMENT);
        let approval_then = |fact| [ben_approval(), vec![fact]].concat();
        assert_eq!(check_start_after(ben_approval()), Vec::<String>::new());
        let scope = Fact::ScopeKept {
            scope: node("shop"),
            nodes: [node("n2")].into(),
            approvers: ["carl".to_owned()].into(),
            rollback: None,
        };
        for (case, facts) in [
            ("too few approvals", Vec::new()),
            ("one key twice", approval_facts("ben", 1, STATEMENT)),
            (
                "approved by the author",
                approval_facts("admin", 2, STATEMENT),
            ),
            (
                "wrong digest",
                approval_facts("ben", 2, &STATEMENT.replace("new", "old")),
            ),
            (
                "wrong signing key",
                approval_then(approval_facts("ben", 3, STATEMENT).remove(0)),
            ),
            (
                "revoked",
                approval_then(Fact::TokenRevoked {
                    id: "ben".to_owned(),
                }),
            ),
            (
                "edited",
                approval_then(Fact::PlanEdited {
                    other_file: false,
                    plan: PLAN,
                    changes: Vec::new(),
                }),
            ),
            ("missing scope approver", approval_then(scope)),
        ] {
            assert_eq!(check_start_after(facts).len(), 1, "{case}");
        }
    }
}
