//! What the driver does to the machine it stands on. Production has one implementation, the executor; a test in
//! one process has databases that are plain values. Which of it is done, and when, is the machine's.

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::fleet::view::Sample;
use aegis_updates_core::host_machine::{Effect, Failure, Gave, HealthProbe, Ledger};
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::readiness::Switch;
use super::{adapter, files, process};

pub trait HostEffects: Send + Sync + 'static {
    /// The ledger is durable when it returns.
    fn keep(&self, ledger: &Ledger) -> BoxFuture<'_, Result<(), files::Error>>;

    /// `unwanted`: an effect that does not end early still gives up a part of it that only waits, as a download does.
    fn run<'a>(
        &'a self,
        effect: &'a Effect,
        unwanted: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<Gave, Failure>>;

    fn probe(&self, drained: bool, patience: Millis) -> BoxFuture<'_, HealthProbe>;

    /// A new plan asks for this host: what a process manager said a while ago is asked anew.
    fn forget(&self) {}

    /// What the leader is told. `look` is the newest.
    fn sample<'a>(
        &'a self,
        ledger: &'a Ledger,
        probe: &'a HealthProbe,
        switch: &'a Switch,
    ) -> BoxFuture<'a, Sample>;

    /// Some databases undo a drain by themselves.
    fn drain_again(&self) -> BoxFuture<'_, Result<(), adapter::Error>>;

    /// Asked every second: whoever starts the database again after a crash must be there. Says what was put
    /// right. Databases that are plain values need nobody.
    fn tend(&self) -> BoxFuture<'_, Result<Option<String>, process::Error>> {
        Box::pin(async { Ok(None) })
    }
}
