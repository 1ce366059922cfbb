//! Implements `ArtifactService`, which looks up, stores and serves release files, for
//! `MemberService`. The local host does the work, and downloads only from the cluster's allowed
//! origins (URL prefixes).

use aegis_updates_host::Piece;
use aegis_updates_host_release::{InspectRequest, Upload};
use aegis_updates_model::base::digest::Digest;
use anyhow::anyhow;
use futures_util::future::BoxFuture;

use crate::control::member_service::MemberService;
use crate::control::service::ArtifactService;

impl ArtifactService for MemberService {
    fn published_digest(&self, url: String) -> BoxFuture<'_, anyhow::Result<Digest>> {
        self.local_host
            .published_digest(url, self.replica.origins())
    }

    fn binary_digest_in_archive(
        &self,
        request: InspectRequest,
    ) -> BoxFuture<'_, anyhow::Result<Option<Digest>>> {
        let origins = self.replica.origins();
        self.local_host.binary_digest_in_archive(request, origins)
    }

    fn store_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, anyhow::Result<Digest>> {
        if self.policy_allows_sharing() {
            return self.local_host.store_artifact(sha256, upload);
        }
        Box::pin(async move {
            Err(anyhow!(
                "the sharing policy is off, so no other member could fetch an upload; roll from a URL, or have an administrator run `aegis-updates policy sharing on`"
            ))
        })
    }

    fn read_artifact_chunk(&self, sha256: Digest, offset: u64) -> BoxFuture<'_, Option<Piece>> {
        Box::pin(self.read_chunk(sha256, offset))
    }
}
