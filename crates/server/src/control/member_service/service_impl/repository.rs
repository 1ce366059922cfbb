//! Implements `RepositoryService` for `MemberService`. The local host verifies the metadata
//! against its own root of trust.

use aegis_updates_core::releases::repository::Repository;
use aegis_updates_host::trust;
use aegis_updates_host::trust::VerifiedRepository;
use futures_util::future::BoxFuture;

use crate::control::member_service::MemberService;
use crate::control::service::{MetadataSource, RepositoryService};

impl RepositoryService for MemberService {
    fn read_repository(
        &self,
        repository: Repository,
        from: MetadataSource,
    ) -> BoxFuture<'_, Result<VerifiedRepository, trust::Error>> {
        let origins = (from == MetadataSource::Origin).then(|| self.replica.origins());
        let wall_ms = match from {
            // At time zero, no metadata has expired.
            MetadataSource::Roots => 0,
            MetadataSource::Origin | MetadataSource::Log => self.replica.state().head.clock.wall_ms,
        };
        self.local_host
            .read_repository(repository, origins, wall_ms)
    }
}
