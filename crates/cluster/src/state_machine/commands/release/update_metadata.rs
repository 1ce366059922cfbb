//! Stores newer metadata from the trusted release repository, so that every host can verify
//! releases against it. Releases that it revokes are quarantined.
//!
//! Metadata versions never decrease, so replaying old metadata cannot undo a revocation.

use aegis_updates_model::base::limits::METADATA_SIZE_MAX;
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::releases::repository::Metadata;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::restrictions::lifted_from_repository;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::quarantine;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateMetadata {
    pub metadata: Metadata,
}

impl Apply for UpdateMetadata {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { metadata } = self;
        // There is at most one repository, so its key is `()`.
        let repository = state.repositories.get(&()).ok_or(Refusal::NoRepository)?;
        let current = repository.metadata.versions;
        // A download of what was imported shows that the cluster can follow the repository.
        let ends_import = repository.metadata.is_imported && !metadata.is_imported;
        let is_known = metadata.versions == current && !ends_import;
        // Another member may have fetched and stored newer metadata in the meantime.
        if is_known || !metadata.versions.may_replace(&current) {
            return Ok(Reply::Unchanged);
        }
        let size = metadata.size() + repository.root.len();
        if size > METADATA_SIZE_MAX {
            let limit = METADATA_SIZE_MAX;
            return Err(Refusal::MetadataTooLarge { size, limit });
        }
        let new_facts = change_facts(&repository.metadata, metadata);
        let lifted = lifted_from_repository(repository, metadata, &repository.product);
        if let Some(repository) = state.repositories.get_mut(&()) {
            repository.metadata = metadata.clone();
        }
        context.facts.push(Fact::MetadataKept {
            versions: metadata.versions,
        });
        context.facts.extend(new_facts);
        context.record_lifted(lifted);
        quarantine::revoke(state, context, &metadata.revoked);
        Ok(Reply::Done)
    }
}

/// Returns the audit events for what `newer` adds: releases that are newer than all known ones, and
/// disputes, in which an independent builder produced a different binary.
pub(crate) fn change_facts(current: &Metadata, newer: &Metadata) -> Vec<Fact> {
    let is_new = |release: &&Release| {
        current
            .offers
            .iter()
            .all(|old| old.version < release.version)
    };
    let release_facts = newer
        .offers
        .iter()
        .filter(is_new)
        .map(|release| Fact::ReleaseDeclared {
            version: release.version.to_string(),
            sha256: release.sha256,
        });
    let disputed = newer
        .disputed
        .iter()
        .filter(|(sha256, _)| !current.disputed.contains_key(sha256));
    let disputed = disputed.map(|(sha256, dispute)| Fact::BuildersDisagree {
        version: dispute.version.clone(),
        sha256: *sha256,
        builder: dispute.builder.clone(),
    });
    release_facts.chain(disputed).collect()
}
