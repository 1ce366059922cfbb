//! Shows the maintenance API. It takes a state snapshot, caches a value and lists the updates in
//! progress. Run it on a cluster host:
//!
//! ```sh
//! cargo run --example maintenance
//! ```

use std::error::Error;
use std::time::Duration;

use aegis_updates::maintenance::{
    AuthorityId, CacheConfig, Epoch, MaintenanceService, MaintenanceServiceConfig, OTAConfig,
    SnapshotConfig,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let service = MaintenanceService::new(MaintenanceServiceConfig {
        snapshot: SnapshotConfig {
            proposal_timeout: Duration::from_secs(30),
            approval_timeout: Duration::from_secs(30),
            max_proposals: 1,
        },
        ota: OTAConfig::default(),
        cache: CacheConfig::default(),
    })?;

    // Snapshots are numbered by epoch. Propose the next one for the current state, then capture it.
    let last_epoch = service.snapshot_status().await?.last_snapshot_epoch;
    let epoch = Epoch::new(last_epoch.get() + 1);
    let digest = service.get_current_state().await?.compute_digest();
    service
        .propose_snapshot(AuthorityId::new("example"), epoch, digest)
        .await?;
    let snapshot = service.capture_snapshot().await?;
    println!(
        "state snapshot {}: {}",
        snapshot.epoch, snapshot.state_digest
    );

    // Cache a value and read it back. The cache has its own epochs, which are used for
    // invalidation.
    let key = "example/greeting";
    service
        .cache_set(key, b"hello".to_vec(), Epoch::new(1))
        .await?;
    if let Some(value) = service.get_cached(key).await? {
        println!("cached value: {}", String::from_utf8_lossy(&value));
    }

    // A node has staged an update once it has downloaded and verified the binary.
    for upgrade in service.upgrade_status().await?.active_upgrades {
        println!(
            "{}: {}/{} staged",
            upgrade.version, upgrade.ready_count, upgrade.threshold
        );
    }
    Ok(())
}
