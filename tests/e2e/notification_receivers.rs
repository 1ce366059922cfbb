//! Tests that notification receivers are independent, the Slack and Alertmanager formats, and the
//! notification of a dead host.

use std::fs;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::ports::lease;
use aegis_updates_testbed::support::wait::wait_for;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use tokio::net::TcpListener;
use tokio::process::Command;

use crate::inputs::run_cases;

const FAILED_ROLL: (&str, &str) = (
    "failed roll",
    "mint 1.1.0 bad --fault crash-at-start; fails roll 1.1.0 --url $WEB/bad --sha256 $(sha bad)",
);

#[tokio::test(flavor = "multi_thread")]
async fn failing_receivers_do_not_delay_the_others() {
    let mut cluster = stage::cluster().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let slack = Arc::new(Mutex::new(String::new()));
    let received = slack.clone();
    let routes = Router::new()
        .route("/rejects", post(async || StatusCode::BAD_REQUEST))
        .route(
            "/slack",
            post(async move |body: String| received.lock().unwrap().push_str(&body)),
        );
    tokio::spawn(axum::serve(listener, routes).into_future());
    // The receivers' host name does not exist, so they are reachable only through the proxy.
    let [webhook, slack_url] = ["rejects", "slack"].map(|path| {
        let file = cluster.directory().join(path);
        fs::write(&file, format!("http://receiver.invalid/{path}")).unwrap();
        file
    });
    let notify = format!(
        "[notify]\nurl_file = {webhook:?}\nslack_url_file = {slack_url:?}\ncommand = [\"false\"]"
    );
    for host in &cluster.hosts {
        let with_proxy = format!("[origins]\nproxy = \"http://{address}\"");
        host.edit_config("[origins]", &with_proxy);
    }
    stage::configure(&mut cluster, "[notify]\ncommand = []", |_| notify.clone()).await;
    stage::observe(&cluster).await;
    let status = (
        "status",
        "within 30 says 'webhook receiver are failing: through the proxy: it returned 400' au status",
    );
    run_cases(&cluster, &[FAILED_ROLL, status]).await;
    let text = wait_for(WAIT_TIMEOUT, "Slack has the outcome", async || {
        Some(slack.lock().unwrap().clone()).filter(|text| text.contains("aegis-updates status"))
    })
    .await;
    assert!(
        text.starts_with(r#"{"text":"#) && text.contains("(p-1)"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Alertmanager: cargo xtask test --real"]
async fn alertmanager_accepts_the_alerts() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(
        directory.path().join("config"),
        "route: { receiver: none }\nreceivers: [ { name: none } ]",
    )
    .unwrap();
    let port = lease();
    let address = port.address();
    let mut command = Command::new("prometheus-alertmanager");
    command.args([
        "--config.file=config",
        "--storage.path=.",
        "--cluster.listen-address=",
        "--web.listen-address",
        &address,
    ]);
    let _alertmanager = command
        .current_dir(&directory)
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("this test needs prometheus-alertmanager");
    let mut cluster = stage::cluster().await;
    let url_file = directory.path().join("url");
    fs::write(&url_file, format!("http://{address}")).unwrap();
    stage::configure(&mut cluster, "[notify]", |_| {
        format!("[notify]\nalertmanager_url_file = {url_file:?}")
    })
    .await;
    stage::observe(&cluster).await;
    run_cases(&cluster, &[FAILED_ROLL]).await;
    let alert = wait_for(WAIT_TIMEOUT, "Alertmanager lists the failure", async || {
        let response = request(
            "GET",
            &address,
            "/api/v2/alerts?filter=severity%3Dpage",
            None,
        )
        .await
        .ok()?;
        response.json().get(0).cloned()
    })
    .await;
    println!("{alert}");
    assert_eq!(alert["labels"]["plan"], "p-1");
    assert_eq!(alert["status"]["state"], "active");
    for value in [
        &alert["labels"]["cluster"],
        &alert["annotations"]["cause"],
        &alert["annotations"]["next_command"],
    ] {
        assert!(!value.as_str().unwrap().is_empty(), "{alert}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn host_that_dies_during_a_roll_is_reported() {
    let mut cluster = stage::cluster().await;
    let received = cluster.origin.as_ref().unwrap().path("received");
    let notify = format!("[notify]\ncommand = [\"tee\", \"-a\", {received:?}]");
    stage::configure(&mut cluster, "[notify]\ncommand = []", |_| notify.clone()).await;
    stage::observe(&cluster).await;
    let start = r#"mint 1.1.0 db; au roll 1.1.0 --url $WEB/db --sha256 $(sha db) --nodes n3 --drain-grace 0s --soak 10m --detach
        within 30 cmp db ${INSTALLED/\/n1\//\/n3\/}"#;
    run_cases(&cluster, &[("start", start)]).await;
    cluster.kill_daemon("n3").await;
    run_cases(
        &cluster,
        &[(
            "notification",
            "within 60 grep 'host_unreachable.*n3' received",
        )],
    )
    .await;
}
