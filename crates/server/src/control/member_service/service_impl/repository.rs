//! Implements `RepositoryService`, which reads a signed release repository, for `MemberService`.
//! The local host verifies the repository's metadata against its own root of trust.

use aegis_updates_cluster::state_machine::wall_clock;
use aegis_updates_host_release::{TrustError, VerifiedRepository};
use aegis_updates_model::releases::repository::Repository;
use futures_util::future::BoxFuture;

use crate::control::member_service::MemberService;
use crate::control::service::{MetadataSource, RepositoryService};

impl RepositoryService for MemberService {
    fn read_repository(
        &self,
        repository: Repository,
        from: MetadataSource,
    ) -> BoxFuture<'_, Result<VerifiedRepository, TrustError>> {
        // With a list of allowed origins, the host downloads the metadata. With `None`, it uses the
        // copy in `repository`.
        let origins = (from == MetadataSource::Origin).then(|| self.replica.origins());
        let state = self.replica.state();
        let wall_ms = match from {
            // Only the chain of trusted keys matters here, so skip the expiry check: at time zero,
            // no metadata has expired.
            MetadataSource::Roots => 0,
            MetadataSource::Origin => state.head.clock.wall_ms,
            MetadataSource::Log => wall_clock::metadata_time_ms(&state, state.head.clock.wall_ms),
        };
        self.local_host
            .read_repository(repository, origins, wall_ms)
    }
}
