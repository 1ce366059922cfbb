//! Fuzzes ledger files, the hosts' durable progress records. A ledger that decodes must survive a
//! round trip, and must not make the host's state machine panic.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::base::now::Now;
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_node::host_machine::{AppliedState, HealthProbe, Host, Input, Ledger, advance};

use crate::corpus::ledgers;
use crate::runner::{JsonCodec, Target, Verdict};

#[test]
fn ledgers_of_hosts() {
    let ledgers = ledgers();
    let encode_ledger =
        |ledger: &Ledger| serde_json::to_vec(ledger).expect("failed to encode a ledger");
    let target = Target {
        name: "ledgers",
        seeds: ledgers.iter().map(encode_ledger).collect(),
        codec: Some(JsonCodec {
            decode: &|bytes| serde_json::from_slice(bytes).ok(),
            encode: &|value| serde_json::to_vec(&value).ok(),
        }),
        inputs: 6_000,
        check: &|_, bytes| check_input(bytes),
    };
    target.run();
}

fn check_input(bytes: &[u8]) -> Result<Verdict, String> {
    let Ok(ledger) = serde_json::from_slice::<Ledger>(bytes) else {
        return Ok(Verdict::Undecodable);
    };
    let encoded = serde_json::to_vec(&ledger).map_err(|error| error.to_string())?;
    match serde_json::from_slice::<Ledger>(&encoded) {
        Ok(decoded) if decoded == ledger => {}
        other => return Err(format!("{ledger:?} was decoded as {other:?}")),
    }
    // Here and in `run_host`, results are ignored because only a panic is a violation.
    let _ = ledger.startable_binaries();
    run_host(ledger);
    Ok(Verdict::Accepted)
}

/// Starts a host's state machine from the ledger and feeds it typical inputs. Covers both the boot
/// that wrote the ledger and a later boot, at several uptimes.
fn run_host(ledger: Ledger) {
    let other_boot = Digest::of(b"another boot");
    for boot in [ledger.boot.unwrap_or(other_boot), other_boot] {
        // Uptimes of zero, one minute and about 35 years.
        for uptime_ms in [0, 60_000, 1 << 40] {
            let now = Now {
                boot,
                ms: uptime_ms,
            };
            let mut host = Host::new(ledger.clone());
            advance(&mut host, Input::Restarted, now);
            for input in inputs(&ledger, uptime_ms) {
                advance(&mut host, input, now);
                let _ = (host.next_wakeup_ms(uptime_ms), host.probe_timing());
                // Advance by 15 minutes, so that pending timeouts expire.
                let later = Now {
                    boot,
                    ms: uptime_ms + 900_000,
                };
                advance(&mut host, Input::Tick, later);
            }
        }
    }
}

/// Returns typical inputs for a host: contact with the cluster, healthy and unhealthy probes, and
/// cluster state for both the ledger's newest generation and the initial one. A generation is a
/// per-node counter that increases with each new desired state.
fn inputs(ledger: &Ledger, uptime_ms: u64) -> Vec<Input> {
    let probe = |healthy| HealthProbe {
        at_ms: uptime_ms,
        database: Database {
            digest: ledger.expected.digest,
            installed: ledger.expected.installed,
            version: Some("1.0.0".to_owned()),
            healthy,
            drained: ledger.rotation.drained,
        },
        inspected_ms: 0,
        waited_ms: 0,
        reports_healthy: healthy,
        has_response: false,
        is_access_refused: false,
        process_error: None,
        process: ledger.expected.process,
        detail: None,
        serves_alone: healthy,
        replication: None,
        manager: Default::default(),
    };
    let applied = |generation| AppliedState {
        generation,
        intent: ledger.work.as_ref().map(|work| work.intent.clone()),
        is_plan_active: true,
        open_permits: Vec::new(),
        result: None,
        losses: Vec::new(),
        sequence: ledger.reports.sequence,
        accepted: None,
        observe_only: false,
        others_unverified: false,
        drain_over: false,
        is_plan_irreversible: false,
        statements: Default::default(),
        spread: Default::default(),
    };
    vec![
        Input::Contact { at_ms: uptime_ms },
        Input::HealthProbe(probe(true)),
        Input::AppliedState(applied(ledger.newest_generation)),
        Input::HealthProbe(probe(false)),
        Input::AppliedState(applied(Generation::default())),
        Input::HealthProbe(probe(true)),
    ]
}
