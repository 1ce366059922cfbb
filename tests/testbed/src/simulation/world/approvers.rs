//! Models the users with signing keys in the simulated cluster (`World`). They approve plans inside
//! and outside their scopes, rotate tokens, and replace an administrator who resists. Some of their
//! commands are deliberately invalid, so that the invariant checks see them rejected.

use aegis_updates_cluster::state_machine::commands::plan::edit_plan::Source;
use aegis_updates_cluster::state_machine::commands::{
    ApprovePlan, ChangeSettings, Command, CreateToken, DropScope, EditPlan, HoldRolls, PutScope,
    ReplaceAdmin, RevokeToken, RotateToken,
};
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, ScopeName};
use aegis_updates_model::plans::approval::statement;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::scopes::RollbackPreference::{Automatic, Manual};
use aegis_updates_model::scopes::Scope;

use super::{World, keys};

/// The token ID of the only approver that `enable_approvals` creates.
pub const APPROVER: &str = "approver";
/// The administrator to be replaced, an approver that she creates, and her successor.
const OLD_ADMIN: &str = "olga";
const FRIEND: &str = "fred";
const NEW_ADMIN: &str = "nina";
/// The token ID of a script, which has no signing key.
const SCRIPT: &str = "script";
/// Every user who may sign an approval. This includes the operator, who creates the plans.
const SIGNERS: [&str; 6] = ["ann", "bob", "eve", "operator", OLD_ADMIN, FRIEND];
const TTL_MS: u64 = 86_400_000;

impl World {
    /// Creates the users on the first call. Afterwards, approves the newest pending plan and takes
    /// at most one other random action.
    pub fn step_approvers(&mut self) {
        let state = &self.oracle.state;
        if !state.tokens.contains_key(&NEW_ADMIN.to_owned()) {
            return self.create_users();
        }
        let is_pending = |plan: &&Plan| plan.status == Status::Pending;
        let pending = state.plans.open().rfind(is_pending).cloned();
        if let Some(plan) = pending {
            if self.actor_random.percent(10) {
                return self.change_digest_and_approve(&plan);
            }
            for user in SIGNERS {
                if self.actor_random.percent(50) {
                    self.approve(user, &plan);
                }
            }
        }
        match self.actor_random.between(0, 99) {
            0..=9 => self.put_scopes(),
            10..=15 => {
                let name = scope_name(self.actor_random.between(0, 1) as usize);
                self.submit("drop a scope", DropScope { name }.into());
            }
            16..=21 => {
                let count = self.actor_random.between(0, 3) as usize;
                self.set_required_approvals(count);
            }
            22..=25 => {
                // The old administrator resists her replacement by revoking an approver.
                let id = "ann".to_owned();
                self.submit_as(OLD_ADMIN, Role::Admin, "resist", RevokeToken { id }.into());
            }
            26..=33 => self.replace_admin(),
            34..=49 => self.rotate_token(),
            _ => {}
        }
    }

    /// Changes the digest in another user's plan, and immediately approves it as the same user.
    fn change_digest_and_approve(&mut self, plan: &Plan) {
        let Some(mut release) = plan.release.clone() else {
            return;
        };
        release.sha256 = Digest::of(&self.now.to_be_bytes());
        let edit = EditPlan {
            plan: plan.id,
            deadlines: plan.strategy.deadlines.clone(),
            source: Some(Source {
                url: release.url.clone(),
                sha256: release.sha256,
            }),
            revision: Some(plan.revision),
            kept_waits: Default::default(),
        };
        self.submit_as("bob", Role::Admin, "change the digest", edit.into());
        let edited = Plan {
            revision: plan.revision + 1,
            release: Some(release),
            ..plan.clone()
        };
        self.approve("bob", &edited);
    }

    /// Has the old administrator rotate her own token, a script's, or one that she may not rotate.
    ///
    /// Expired tokens are skipped. Rotation would make them valid again, and the model does not
    /// track how long ago their creator was valid.
    fn rotate_token(&mut self) {
        let id = [OLD_ADMIN, SCRIPT, SCRIPT, NEW_ADMIN, "ann"]
            [self.actor_random.between(0, 4) as usize]
            .to_owned();
        let state = &self.oracle.state;
        let token = state.tokens.get(&id);
        if token.is_some_and(|token| state.head.clock.wall_ms < token.expires_wall_ms) {
            let (hash, ttl_ms) = (Digest::of(&self.now.to_be_bytes()), TTL_MS);
            let rotate = RotateToken { id, hash, ttl_ms };
            self.submit_as(OLD_ADMIN, Role::Admin, "rotate a token", rotate.into());
        }
    }

    fn create_users(&mut self) {
        for user in ["ann", "bob", "eve"] {
            self.submit("create an approver", token(user, Role::Approver));
        }
        for user in ["operator", OLD_ADMIN, NEW_ADMIN] {
            self.submit("create an administrator", token(user, Role::Admin));
        }
        let script = CreateToken {
            id: SCRIPT.to_owned(),
            hash: Digest::of(b"secret of a script"),
            grants: Permission::Role(Role::Operator),
            ttl_ms: TTL_MS,
            key: None,
        };
        self.submit("create a script's token", script.into());
        let friend = token(FRIEND, Role::Approver);
        self.submit_as(OLD_ADMIN, Role::Admin, "create an ally", friend);
        self.put_scopes();
    }

    /// Defines one scope for each team's half of the nodes, with zero, one or several approvers.
    fn put_scopes(&mut self) {
        let nodes: Vec<NodeName> = self.oracle.state.nodes.keys().cloned().collect();
        let halves: [&[NodeName]; 2] = nodes.split_at(nodes.len() / 2).into();
        for (number, nodes) in halves.into_iter().enumerate() {
            // `eve` is never an approver of a scope.
            let is_scope_approver = |user: &&str| *user != "eve" && self.actor_random.percent(20);
            let approvers = SIGNERS
                .into_iter()
                .filter(is_scope_approver)
                .map(str::to_owned);
            let scope = Scope {
                name: scope_name(number),
                nodes: nodes.iter().cloned().collect(),
                approvers: approvers.collect(),
                rollback: [None, Some(Automatic), Some(Manual)]
                    [self.actor_random.between(0, 2) as usize],
            };
            self.submit("put a scope", PutScope::whole(scope).into());
        }
    }

    /// Replaces the old administrator, then submits a command from her, as if a member that had not
    /// applied the replacement had authenticated it.
    fn replace_admin(&mut self) {
        let text = keys::replacement_statement(&self.oracle.state, OLD_ADMIN, NEW_ADMIN);
        let signers = SIGNERS
            .into_iter()
            .filter(|_| self.actor_random.percent(70));
        let replace = ReplaceAdmin {
            old: OLD_ADMIN.to_owned(),
            new: NEW_ADMIN.to_owned(),
            at_epoch: None,
            signatures: signers.map(|user| keys::signature(user, &text)).collect(),
        };
        self.submit("replace an administrator", replace.into());
        let hold = HoldRolls { ttl_ms: 1_000 };
        self.submit_as(OLD_ADMIN, Role::Admin, "resist", hold.into());
    }

    pub fn enable_approvals(&mut self) {
        self.submit("create an approver", token(APPROVER, Role::Approver));
        self.set_required_approvals(1);
    }

    pub fn set_required_approvals(&mut self, count: usize) {
        let settings = ChangeSettings {
            approvals: Some(count),
            ..ChangeSettings::default()
        };
        self.submit("require approvals", Command::ChangeSettings(settings));
    }

    /// Signs and submits an approval of `plan` as `user`.
    pub fn approve(&mut self, user: &str, plan: &Plan) {
        let cluster = self.oracle.state.head.cluster.as_ref();
        let (Some(cluster), Some(release)) = (cluster, &plan.release) else {
            return;
        };
        let text = statement(
            &cluster.id,
            plan.id,
            plan.revision,
            release,
            plan.data.as_ref(),
        );
        let approve = ApprovePlan {
            plan: plan.id,
            revision: plan.revision,
            signature: keys::signature(user, &text),
        };
        self.submit_as(user, Role::Approver, "approve", approve.into());
    }
}

/// Returns the command that creates a token with a signing key for `user`.
fn token(user: &str, role: Role) -> Command {
    Command::CreateToken(CreateToken {
        id: user.to_owned(),
        hash: Digest::of(format!("secret of {user}").as_bytes()),
        grants: Permission::Role(role),
        ttl_ms: TTL_MS,
        key: Some(keys::public_key_of(user)),
    })
}

fn scope_name(number: usize) -> ScopeName {
    ["east", "west"][number].parse().unwrap()
}
