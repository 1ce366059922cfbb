//! Tests the `http` adapter with endpoints that are commands. Shell scripts simulate the
//! database's client, and files hold the state of its members.

use std::fs;
use std::time::Duration;

use aegis_updates_host_database::Peer;
use aegis_updates_host_database::http::{CommandRunner, Connection, Http};
use aegis_updates_host_os::{excerpts, proc};
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a command that gets the member's host in `$1`.
fn script(text: &str) -> Value {
    json!(["sh", "-c", format!("cd $DIR; {text}"), "sh", "{host}"])
}

/// Returns an adapter for the member `a`, whose settings are a working base plus `overrides`.
fn adapter(overrides: Value) -> (Http, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    for (id, rest) in [
        ("a", "role:leader"),
        ("learner", "learner:true"),
        ("b", ""),
        ("c", ""),
    ] {
        let status = format!("version:1.0.0\nid:{id}\ncluster:1\nrole:follower\n{rest}\n");
        fs::write(directory.path().join(id), status).unwrap();
    }
    let status = script("echo $1 >> calls; cat $1 || sleep 60");
    let mut settings = json!({
        "health": { "command": status },
        "caught_up": { "command": status },
        "leader": { "command": status, "condition": { "pointer": "/role", "equals": "leader" } },
        "member_id_pointer": "/id",
        "cluster_id_pointer": "/cluster",
        "learner_pointer": "/learner",
    });
    for (key, value) in overrides.as_object().unwrap() {
        settings[key] = value.clone();
    }
    let environment = vec![
        ("DIR".to_owned(), directory.path().display().to_string()),
        ("PASSWORD".to_owned(), "horse".to_owned()),
    ];
    let connection = Connection {
        address: "a:1".to_owned(),
        commands: CommandRunner {
            owner: None,
            environment,
        },
        timeout: TIMEOUT,
        ..Default::default()
    };
    let settings = serde_json::from_value(settings).unwrap();
    (Http::new(settings, connection).unwrap(), directory)
}

fn peer(name: &str) -> Peer {
    Peer {
        name: name.to_owned(),
        address: format!("{name}:1"),
    }
}

fn read(directory: &TempDir, name: &str) -> String {
    fs::read_to_string(directory.path().join(name)).unwrap()
}

#[tokio::test]
async fn failed_command_is_unhealthy_and_unusable_command_is_unknown() {
    for (command, detail, is_unknown) in [
        (
            script("echo bad $PASSWORD >&2; exit 1"),
            "failed (exit status: 1)",
            false,
        ),
        (json!(["/no/such"]), "failed to run `/no/such`", true),
        (json!(["yes"]), "output exceeds", true),
    ] {
        let (http, _directory) = adapter(json!({ "health": { "command": command } }));
        let probe = http.probe(&[], TIMEOUT).await;
        assert!(probe.health.detail.contains(detail), "{probe:?}");
        assert_eq!(probe.unknown_reason.is_some(), is_unknown);
    }
}

#[tokio::test]
async fn output_of_a_failed_probe_is_kept_out_of_its_message() {
    for (number, (ending, condition)) in [
        (">&2; exit 1", Value::Null),
        (">&2; exit 127", Value::Null),
        ("", Value::Null),
        ("", json!({ "equals": "PONG" })),
        ("", json!({ "pointer": "/up", "equals": 1 })),
    ]
    .into_iter()
    .enumerate()
    {
        // The program's name is the excerpt's source, so other tests must not share it.
        let script = format!("echo jane-{number} $PASSWORD {ending}");
        let health = json!({ "command": ["env", "sh", "-c", script], "condition": condition });
        let (http, _directory) = adapter(json!({ "health": health }));
        let probe = http.probe(&[], TIMEOUT).await;
        assert!(probe.health.detail.contains("node logs"), "{probe:?}");
        assert!(!format!("{probe:?}").contains("jane"), "{probe:?}");
        let expected = [format!("jane-{number} (hidden)")];
        assert!(excerpts::list().iter().any(|it| it.lines == expected));
    }
}

#[tokio::test]
async fn hanging_command_is_killed_and_hides_no_other_response() {
    let hangs = script("sleep 60 & echo $! > pid; wait");
    let (http, directory) = adapter(json!({ "health": { "command": hangs } }));
    let probe = http.probe(&[], TIMEOUT).await;
    assert!(probe.has_response && !probe.health.healthy);
    assert_eq!(probe.replication.unwrap().caught_up, Ok(()));
    let pid: u32 = read(&directory, "pid").trim().parse().unwrap();
    wait_until(TIMEOUT, "the child exits", async || {
        proc::start_ticks(pid).is_none()
    })
    .await;
}

#[tokio::test]
async fn only_voters_without_a_daemon_are_probed() {
    let members = json!([
        { "id": "a", "url": "a:1" },
        { "id": "b", "url": "b:1" },
        { "id": "c", "url": "http://c:1" },
        { "id": "hangs", "url": "hangs:1" },
        { "id": "learner", "url": "learner:1", "learner": true },
        { "id": u64::MAX },
    ]);
    let (http, directory) = adapter(json!({
        "members": { "command": ["echo", members.to_string()] },
        "member_pointers": { "id": "/id", "address": "/url", "learner": "/learner" },
        "min_version": { "command": ["echo", "not_decided"] },
        "alarm": { "command": ["echo", "NOSPACE"] },
    }));
    let group = http
        .probe(&[peer("b")], TIMEOUT)
        .await
        .replication
        .unwrap()
        .group;
    assert_eq!(group.alarm.as_deref(), Some("NOSPACE"));
    assert!(matches!(group.min_version, Some(Err(_))));
    let members = group.members.unwrap().unwrap();
    let caught_up: Vec<bool> = members.iter().map(|it| it.is_caught_up).collect();
    assert_eq!(caught_up, [false, false, true, false, false, false]);
    assert_eq!(
        members[5].name,
        "18446744073709551615 (hex ffffffffffffffff)"
    );
    let calls = read(&directory, "calls");
    assert_eq!(calls.lines().count(), 3, "{calls}");
}

#[tokio::test]
async fn failed_transfer_blocks_unless_it_is_optional() {
    for is_optional in [false, true] {
        let (http, _directory) = adapter(json!({
            "transfer_leadership": { "command": ["false"] },
            "transfer_optional": is_optional,
        }));
        assert_eq!(
            http.transfer_leadership(&[peer("b")]).await.is_ok(),
            is_optional
        );
    }
}
