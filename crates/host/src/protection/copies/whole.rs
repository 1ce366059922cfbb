//! Checks for, finds and deletes *whole copies*. A whole copy is the copy of the entire data directory that
//! `roll --back-up-data` makes before an update, and that a rollback restores.

use aegis_updates_host_database::CopyStore;
use aegis_updates_host_os::run_blocking;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reasons::Objection;
use aegis_updates_node::data::procedure;
use aegis_updates_node::host_machine::Failure;

use crate::protection::Protector;
use crate::protection::session::Session;

impl Protector {
    /// Checks that the disk has room for two copies of the data: the whole copy, and the copy in which a
    /// rollback saves the current files before it restores the whole copy.
    pub(crate) async fn check_whole_copy(&self) -> Result<(), Failure> {
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
        // `check_room` needs the data directory of the process that this call finds.
        let observed = session.state.observe_process().await;
        observed.map_err(Objection::Failed)?;
        let checked = procedure::check_room(&mut session, 2).await;
        checked.map_err(|why| Objection::Failed(why).into())
    }

    /// Whether a whole copy of this binary's files exists, which a rollback must restore before the binary
    /// starts. Returns true if the copies cannot be listed.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn has_whole_copy(&self, binary: Digest) -> bool {
        // `--back-up-data` requires a configured data directory, so a node without one has no whole copy.
        if self.site.data_dir.is_none() {
            return false;
        }
        // `Session::begin` would also take over an export of the secrets, but this only reads.
        let Ok(mut session) = Session::begin_without_adopting(self).await else {
            return true;
        };
        match procedure::whole_copy_of(&mut session, binary).await {
            Ok(copy) => copy.is_some(),
            Err(_) => true,
        }
    }

    /// Deletes the whole copies that no rollback can use while the binary `good` is running.
    pub(crate) async fn retire_whole_copies(&self, good: Digest) -> Result<(), Failure> {
        if self.site.data_dir.is_none() {
            return Ok(());
        }
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
        let retired = procedure::retire_whole_copies(&mut session, good).await;
        retired.map_err(|why| Objection::Failed(why).into())
    }
}

impl Session<'_> {
    /// Fails if the only whole copy for a rollback to the binary `target` is in a store (a directory of
    /// copies) that another user can write to.
    ///
    /// If a database's records cannot be counted, only the whole copy protects its data in a rollback.
    /// The host ignores the copies in such a store, because that user could have changed them. Without
    /// this check, the rollback would conclude that there is no copy, and would start the old binary on
    /// the new binary's files. With no record counts, nobody would notice a resulting loss.
    pub(in crate::protection) async fn check_whole_copy_is_usable(
        &mut self,
        target: Digest,
    ) -> Result<(), DataError> {
        let Some(location) = self.state.location() else {
            return Ok(());
        };
        let find_untrusted_copy = move || {
            let store = CopyStore::open(&location.path).ok()?;
            store.exposed_copy_of(target)
        };
        let Some(warning) = run_blocking(find_untrusted_copy).await else {
            return Ok(());
        };
        match procedure::whole_copy_of(self, target).await? {
            Some(_trusted_copy) => Ok(()),
            None => Err(DataError::unavailable(warning.to_string())),
        }
    }
}
