//! Records a release that was uploaded to a member, so that a later plan can refer to it by version
//! alone.

use aegis_updates_model::base::limits::UPLOADS_MAX;
use aegis_updates_model::plans::spec::{Release, UploadedRelease};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Replaces an earlier upload of the same version. Only the last `UPLOADS_MAX` uploads are kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUpload {
    pub release: Release,
}

impl Apply for RecordUpload {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { release } = self;
        let is_replaced = |other: &Release| other.version == release.version;
        let uploads = &mut state.uploads;
        // Uploads are keyed by a sequence number.
        let number = uploads.keys().next_back().map_or(0, |newest| newest + 1);
        uploads.retain(|upload| !is_replaced(&upload.release));
        uploads.insert(UploadedRelease {
            number,
            plans_before: state.head.plans_created,
            release: release.clone(),
        });
        uploads.retain(|upload| upload.number + UPLOADS_MAX > number);
        context.facts.push(Fact::ReleaseUploaded {
            version: release.version.to_string(),
            sha256: release.sha256,
        });
        Ok(Reply::Done)
    }
}
