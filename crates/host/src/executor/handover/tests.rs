//! Tests the handover of a database's primary role before a restart, and the hand-back after the
//! plan.
//!
//! The simulated database has the members `a`, `b` and `c`. The host under test runs `a`, which
//! leads at first. Each member is a file of `key:value` lines, in which a later line overrides an
//! earlier one. Shell scripts stand in for the database's client: they read and append to those
//! files, with the member in `$1` and the successor in `$2`.

use std::fs;

use aegis_updates_host_database::http::Connection;
use aegis_updates_model::base::ids::PlanId;
use serde_json::json;
use tempfile::TempDir;

use super::*;

/// The half of a transfer in which the leader gives up its role.
const STEP_DOWN: &str = "echo role:follower >> $1";

/// The simulated database, and an adapter that is configured with its scripts.
struct Lab {
    directory: TempDir,
    http: Http,
}

impl Lab {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let script = |text: &str| {
            let text = format!("cd {}; {text}", directory.path().display());
            json!(["sh", "-c", text, "sh", "{host}", "{successor_host}"])
        };
        let status = script("cat $1");
        let settings = json!({
            "health": { "command": status },
            "caught_up": { "command": status, "condition": { "pointer": "/lag", "equals": 0 } },
            "leader": { "command": status, "condition": { "pointer": "/role", "equals": "leader" } },
            "promotable": { "command": status, "condition": { "pointer": "/priority", "at_least": 1 } },
            "capacity": { "limit_pointer": "/limit", "used_pointer": "/used" },
            "cluster_id_pointer": "/cluster",
            "learner_pointer": "/learner",
            "transfer_leadership": { "command": script(". ./transfer") },
            "abort_transfer": { "command": script("echo role:leader >> $1") },
            "follow_leader": { "command": script("echo $1 follows $2 >> log") },
            "save_role": { "command": script("test ! -e $1.read-only && echo $1 saves >> log") },
            "hand_back": true,
        });
        let connection = Connection {
            address: "a:1".to_owned(),
            timeout: Duration::from_secs(60),
            ..Connection::default()
        };
        let http = Http::new(serde_json::from_value(settings).unwrap(), connection).unwrap();
        let lab = Self { directory, http };
        lab.set("a", "role:leader");
        lab.set("b", "");
        lab.set("c", "");
        lab.on_transfer(&format!("{STEP_DOWN}; echo role:leader >> $2"));
        lab
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Resets `member` to a follower that is fit to lead, apart from what `line` overrides.
    fn set(&self, member: &str, line: &str) {
        let status =
            format!("cluster:1\nrole:follower\nlag:0\npriority:1\nlimit:9\nused:9\n{line}\n");
        fs::write(self.path(member), status).unwrap();
    }

    /// Sets the script that runs when a transfer is requested.
    fn on_transfer(&self, script: &str) {
        fs::write(self.path("transfer"), script).unwrap();
    }

    /// Returns the tracker of a daemon that has just started.
    fn tracker(&self) -> Tracker {
        Tracker::load(self.path("record"))
    }

    /// Returns the cluster as `a` sees it while `plan` is active.
    fn context(&self, plan: Option<PlanId>) -> Context<'_> {
        let peer = |name: &str| Peer {
            name: name.to_owned(),
            address: format!("{name}:1"),
        };
        Context {
            http: &self.http,
            peers: vec![peer("b"), peer("c")],
            facts: HandoverFacts {
                address: "a:1".to_owned(),
                active_plans: Vec::from_iter(plan),
                plan,
                ..HandoverFacts::default()
            },
        }
    }

    /// Hands over during a plan, with no time to wait for a transfer that hangs.
    async fn hand_over(&self) -> anyhow::Result<()> {
        self.tracker()
            .hand_over(&self.context(PLAN), Duration::ZERO)
            .await
    }

    /// Handles one health sample as if the time for a hand-back were up, and returns the stored
    /// standing, which is `a`'s claim to the role.
    async fn maintain(&self, context: Context<'_>, is_serving: bool) -> Standing {
        let observed = Observed {
            name: "a".to_owned(),
            is_leader: self.http.leads(None).await.ok(),
            is_serving,
        };
        let mut tracker = self.tracker();
        tracker.hand_back_deadline = Some(Instant::now());
        tracker.maintain(&context, &observed).await;
        self.tracker().record.standing
    }

    /// Returns the names of the members that report that they lead.
    async fn leaders(&self) -> String {
        let mut leaders = String::new();
        for name in ["a", "b", "c"] {
            if self.http.is_known_leader(Some(&format!("{name}:1"))).await {
                leaders += name;
            }
        }
        leaders
    }
}

const PLAN: Option<PlanId> = Some(PlanId(1));

#[tokio::test]
async fn handover_skips_members_that_must_not_lead() {
    // Each case makes `b` unfit, so `c` must become the leader. `b` is then told to follow it,
    // unless `b` is a learner or belongs to another cluster.
    let follows = "b follows c\nb saves\n";
    for (line, rest) in [
        ("learner:true", ""),
        ("cluster:2", ""),
        ("priority:0", follows),
        ("limit:8", follows),
        ("limit:unknown", follows),
        ("lag:9", follows),
        ("drained", follows),
    ] {
        let lab = Lab::new();
        lab.set("b", line);
        let mut context = lab.context(PLAN);
        context
            .facts
            .unavailable
            .extend((line == "drained").then(|| "b".to_owned()));
        lab.tracker()
            .hand_over(&context, Duration::ZERO)
            .await
            .unwrap();
        let log = fs::read_to_string(lab.path("log")).unwrap();
        assert_eq!(log, format!("c saves\na saves\n{rest}"), "{line}");
    }
}

#[tokio::test]
async fn unknown_role_fails_unless_a_peer_leads() {
    let lab = Lab::new();
    // `a` does not respond.
    fs::remove_file(lab.path("a")).unwrap();
    lab.hand_over().await.unwrap_err();
    lab.set("b", "role:leader\ncluster:2");
    lab.hand_over().await.unwrap_err();
    lab.set("b", "role:leader");
    lab.hand_over().await.unwrap();
}

#[tokio::test]
async fn hanging_transfer_is_aborted_only_while_the_successor_follows() {
    let lab = Lab::new();
    // The successor stops responding. It may have become the leader, so an abort would be unsafe.
    lab.on_transfer(&format!("{STEP_DOWN}; rm $2"));
    lab.hand_over().await.unwrap_err();
    // `a` now reports that it follows, but it still must not stop.
    lab.hand_over().await.unwrap_err();
    assert_eq!(lab.leaders().await, "");
    lab.set("b", "");
    lab.on_transfer(STEP_DOWN);
    assert!(
        lab.hand_over()
            .await
            .unwrap_err()
            .to_string()
            .contains("was aborted")
    );
    assert_eq!(lab.leaders().await, "a");
}

#[tokio::test]
async fn leadership_returns_only_after_the_plan() {
    let lab = Lab::new();
    lab.hand_over().await.unwrap();
    for (plan, leader) in [(PLAN, "b"), (None, "a")] {
        lab.maintain(lab.context(plan), true).await;
        assert_eq!(lab.leaders().await, leader);
    }
}

#[tokio::test]
async fn successor_does_not_claim_the_leadership() {
    let lab = Lab::new();
    lab.set("a", "");
    lab.maintain(lab.context(None), true).await;
    lab.set("a", "role:leader");
    lab.hand_over().await.unwrap();
    assert_eq!(
        lab.maintain(lab.context(None), true).await,
        Standing::Follower
    );
}

#[tokio::test]
async fn failed_hand_back_keeps_the_current_leader_and_is_not_repeated() {
    for fault in [
        "lag:9",
        "priority:0",
        "cluster:2",
        "unverified",
        "drained",
        "rejected",
    ] {
        let lab = Lab::new();
        lab.hand_over().await.unwrap();
        lab.set("a", fault);
        if fault == "rejected" {
            lab.on_transfer("false");
        }
        let mut context = lab.context(None);
        context.facts.obstacle = (fault == "unverified").then_some(fault);
        lab.maintain(context, fault != "drained").await;
        // The fault is gone, but no second attempt follows.
        lab.set("a", "");
        let standing = lab.maintain(lab.context(None), true).await;
        assert!(matches!(standing, Standing::Displaced { .. }), "{fault}");
        assert_eq!(lab.leaders().await, "b");
    }
}

#[tokio::test]
async fn former_leader_stops_only_while_a_peer_leads() {
    let lab = Lab::new();
    lab.hand_over().await.unwrap();
    lab.set("b", "");
    lab.hand_over().await.unwrap_err();
    lab.maintain(lab.context(None), true).await;
    lab.hand_over().await.unwrap_err();
    lab.set("c", "role:leader");
    lab.hand_over().await.unwrap();
}

#[tokio::test]
async fn handover_fails_until_the_successor_saves_its_role() {
    let lab = Lab::new();
    fs::write(lab.path("b.read-only"), "").unwrap();
    let result = lab
        .tracker()
        .hand_over(&lab.context(PLAN), ABORT_AFTER)
        .await;
    assert!(result.unwrap_err().to_string().contains("save_role"));
    assert_eq!(lab.leaders().await, "b");
    assert!(!lab.path("log").exists());
    fs::remove_file(lab.path("b.read-only")).unwrap();
    lab.hand_over().await.unwrap();
    assert!(lab.path("log").exists());
}
