//! Tests the parts of the library's `maintenance` API that do not contact a daemon: its
//! configuration, the cache's source, and the policy for activating an over-the-air (OTA) update.

use std::time::Duration;

use aegis_updates::maintenance::{
    ActivationCandidate, ActivationPolicy, AuthorityId, CacheConfig, Decision, MaintenanceService,
    MaintenanceServiceConfig, OTAConfig, OtaPolicyEvaluator, Reason, SnapshotConfig,
};

fn service(timeout: Duration) -> Result<MaintenanceService, aegis_updates::maintenance::Error> {
    MaintenanceService::new(MaintenanceServiceConfig {
        snapshot: SnapshotConfig {
            proposal_timeout: timeout,
            approval_timeout: timeout,
            max_proposals: 1,
        },
        ota: OTAConfig {
            max_pending: 2,
            ..OTAConfig::default()
        },
        cache: CacheConfig::default(),
    })
}

#[test]
fn service_rejects_a_zero_timeout() {
    assert_eq!(
        service(Duration::ZERO).unwrap_err().code,
        "malformed_duration"
    );
}

#[test]
fn ota_manager_inherits_the_service_configuration() {
    let manager = service(Duration::from_secs(1)).unwrap().ota("1.2.3");
    assert_eq!(
        (&*manager.version, manager.config.max_pending),
        ("1.2.3", 2)
    );
}

#[tokio::test]
async fn fetch_fresh_requires_a_source() {
    let service = service(Duration::from_secs(1)).unwrap();
    assert_eq!(
        service.fetch_fresh("key").await.unwrap_err().code,
        "no_source"
    );
}

#[test]
fn authority_displays_its_name() {
    assert_eq!(AuthorityId::new("operations").to_string(), "operations");
}

#[test]
fn evaluate_activation_allows_defers_and_denies() {
    const HOUR_MS: u64 = 3_600_000;
    let policy = ActivationPolicy {
        window: Some("daily 02:00-04:00".parse().unwrap()),
        ..ActivationPolicy::default()
    };
    // Evaluates a release at this hour of the day. A hard fork cannot run beside the old version.
    let evaluate = |hour: u64, hard_fork| {
        let candidate = ActivationCandidate {
            now_unix_ms: hour * HOUR_MS,
            hard_fork,
            ..ActivationCandidate::default()
        };
        OtaPolicyEvaluator::new().evaluate_activation(&policy, &candidate)
    };
    let outside = Reason::Outside(policy.window.clone().unwrap());
    assert_eq!(evaluate(3, false), Decision::Allow);
    assert_eq!(evaluate(5, false), Decision::Defer(vec![outside]));
    assert_eq!(evaluate(3, true), Decision::Deny(vec![Reason::HardFork]));
}
