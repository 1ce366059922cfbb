//! Checks that deprecated flags, fields and settings still have their original meaning. The tests
//! run the real binary as a single-node cluster (`Host`).

use serde_json::{Value, json};

use crate::host::Host;
use crate::openapi::elements;

fn start_host() -> Host {
    let mut host = Host::new("db1");
    host.start();
    host
}

fn stdout(host: &Host, arguments: &str) -> String {
    String::from_utf8(host.run(arguments).stdout).unwrap()
}

fn post(host: &Host, path: &str, body: &Value) -> (u16, Value) {
    let (status, body) = host.request("POST", &format!("/api/v1/updates{path}"), &body.to_string());
    (status, serde_json::from_str(&body).unwrap())
}

#[test]
fn journal_list_after_pages_oldest_first() {
    let host = start_host();
    for _ in 0..3 {
        host.json("token create --role viewer");
    }
    let newest_first = stdout(&host, "journal list -o name");
    let cursors: Vec<_> = newest_first.lines().rev().collect();
    let list = format!("journal list --after {} --limit 2", cursors[0]);
    let page = stdout(&host, &format!("{list} -o name"));
    assert_eq!(page.lines().collect::<Vec<_>>(), cursors[1..3]);
    assert_eq!(host.json(&list)["next_cursor"], cursors[2]);
    let hint = String::from_utf8(host.run(&list).stderr).unwrap();
    assert!(hint.contains(&format!("--after {}", cursors[2])), "{hint}");
}

/// `drain_then` is the deprecated form of `in_flight`, which selects what a drain does about open
/// requests.
#[test]
fn drain_then_sets_in_flight() {
    let host = start_host();
    let create = |deadlines: Value| {
        let strategy = json!({ "allow_downtime": true, "deadlines": deadlines });
        post(
            &host,
            "/plan",
            &json!({ "kind": "restart", "strategy": strategy }),
        )
    };
    for (drain_then, in_flight) in [("proceed", "drain"), ("fail", "finish")] {
        let (_, created) = create(json!({ "drain_then": drain_then }));
        let deadlines = &created["plan"]["strategy"]["deadlines"];
        assert_eq!(deadlines["in_flight"], in_flight, "{created}");
    }
    // An unknown value is rejected, as is a conflict between the two fields.
    assert_eq!(create(json!({ "drain_then": "wait" })).0, 400);
    assert_eq!(
        create(json!({ "drain_then": "fail", "in_flight": "abort" })).0,
        400
    );
}

#[test]
fn deprecated_output_matches_its_replacement() {
    let host = start_host();
    // The long observation period (`--soak`) keeps the plan active for the whole test.
    let release = host.release("1.1.0") + " --soak 1h";
    let id = host.json(&format!("plan create {release}"))["plan"]["id"].clone();
    assert_eq!(stdout(&host, "status -o name"), "db1\n");
    assert_eq!(stdout(&host, "explain -o name"), "not_executed\n");
    let wait = &host.json("explain")["waits"][0];
    assert!(wait["commands"][0].is_string(), "{wait}");
    assert_eq!(wait["commands"][0], wait["help"][0]["command"]);

    post(&host, "/execute", &json!({ "plan_id": id }));
    assert_eq!(host.json("cluster show")["live_plan"], id);
    assert_eq!(host.json("status")["plan"]["id"], id);
    assert_eq!(host.json("explain")["plan"], id);
    host.wait_until("a wait has a start time", || {
        let explanation = host.json(&format!("plan explain {}", id.as_str().unwrap()));
        // `since_ms` is measured on the cluster's run-time clock, `run_ms`.
        let now = host.json("cluster show")["run_ms"].as_u64().unwrap();
        elements(&explanation["waits"])
            .any(|wait| wait["since_ms"].as_u64().is_some_and(|since| since <= now))
    });
}

/// `red` is the deprecated name of `blocked`, the list of safety checks (gates) that block a plan.
#[test]
fn red_lists_the_blocking_checks() {
    let host = start_host();
    // This member's daemon never starts, so its database is unknown to the cluster.
    assert_eq!(Host::new("db2").join(&host)["node"], "db2");
    let strategy = json!({ "allow_downtime": true });
    let restart = json!({ "kind": "restart", "nodes": ["db1"], "strategy": strategy });
    let (_, preview) = post(&host, "/plans/preview", &restart);
    assert!(preview["red"][0]["gate"].is_string(), "{preview}");
    assert_eq!(preview["red"], preview["blocked"]);
    let restart = json!({ "kind": "restart", "nodes": ["db2"], "strategy": strategy });
    let (_, created) = post(&host, "/plan", &restart);
    let (_, error) = post(
        &host,
        "/execute",
        &json!({ "plan_id": created["plan"]["id"] }),
    );
    assert_eq!(error["code"], "cluster_not_ready", "{error}");
    assert_eq!(error["details"]["red"], error["details"]["blocked"]);
}

/// Settings that were added later get defaults that are derived from the older settings.
#[test]
fn earlier_configuration_gets_working_defaults() {
    let host = Host::new("db1");
    let show = |variable: &str, value: &str| -> toml::Table {
        let mut show = host.command("config show --config config.toml");
        let output = show
            .env(format!("AEGIS_UPDATES_{variable}"), value)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().parse().unwrap()
    };
    let database = &show("LISTEN__MEMBERS_ADVERTISED", "db1.example:7461")["database"];
    let expected = database["address"]
        .as_str()
        .unwrap()
        .replace("127.0.0.1", "db1.example");
    assert_eq!(database["address_advertised"].as_str(), Some(&*expected));
    let raft = &show("CLUSTER__QUORUM_LOSS_GRACE", "2s")["raft"];
    assert_eq!(raft["election_max"].as_str(), Some("300ms"));
    let raft = &show("CLUSTER__QUORUM_LOSS_GRACE", "10s")["raft"];
    assert_eq!(raft.get("election_max"), None);
}
