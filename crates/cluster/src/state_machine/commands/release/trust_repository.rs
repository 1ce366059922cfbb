//! Sets the repository that signed releases come from, and the root of trust that verifies them.
//!
//! This also advances the identity epoch, the counter of changes to members, administrators and
//! trust.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::METADATA_SIZE_MAX;
use aegis_updates_model::releases::quarantine::Quarantine;
use aegis_updates_model::releases::repository::{Metadata, Repository};
use serde::{Deserialize, Serialize};

use super::update_metadata::change_facts;
use crate::journal::fact::Fact;
use crate::restrictions::lifted_from_repository;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::plan_start::check_no_active_plan;
use crate::state_machine::quarantine;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::validation::check_url;

/// The proposing member has already fetched the repository, so the command includes its current
/// metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustRepository {
    pub repository: Repository,
}

impl Apply for TrustRepository {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { repository } = self;
        // An active plan's release was verified against the previous root.
        check_no_active_plan(state)?;
        check_url(state, &repository.url)?;
        let size = repository.metadata.size() + repository.root.len();
        if size > METADATA_SIZE_MAX {
            let limit = METADATA_SIZE_MAX;
            return Err(Refusal::MetadataTooLarge { size, limit });
        }
        // Keep the current schedule for automatic updates. There is at most one repository, so its
        // key is `()`.
        let current = state.repositories.get(&());
        let repository = Repository {
            window: current.and_then(|current| current.window.clone()),
            cohorts: current.map_or_else(BTreeSet::new, |current| current.cohorts.clone()),
            ..repository.clone()
        };
        if current == Some(&repository) {
            return Ok(Reply::Unchanged);
        }
        let lifted = current.map_or_else(Vec::new, |current| {
            lifted_from_repository(current, &repository.metadata, &repository.product)
        });
        // Keep only the revocations that this repository confirms. This lets an administrator clear
        // those from an earlier repository or a compromised member.
        let revoked = &repository.metadata.revoked;
        let should_keep =
            |entry: &Quarantine| !entry.is_revoked() || revoked.contains_key(&entry.sha256);
        state.quarantine.retain(should_keep);
        state.repositories.insert(repository.clone());
        state.head.identity_epoch += 1;
        context.facts.push(Fact::RepositoryTrusted {
            url: repository.url.clone(),
            product: repository.product.clone(),
            root: Digest::of(repository.root.as_bytes()),
        });
        context
            .facts
            .extend(change_facts(&Metadata::default(), &repository.metadata));
        context.record_lifted(lifted);
        quarantine::revoke(state, context, &repository.metadata.revoked);
        Ok(Reply::Done)
    }
}
