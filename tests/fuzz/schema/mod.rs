//! Runs schemathesis against a live member. It generates valid and invalid requests from the
//! OpenAPI document, and checks each response against that document.
//!
//! In addition, `monitor` compares the member's state before and after each request. No response
//! may be a server error, and a rejected request must change nothing.

mod watch;

use std::path::PathBuf;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::access::principal::Role;
use aegis_updates_core::access::token::Permission;
use aegis_updates_core::plans::strategy::Strategy;
use aegis_updates_server::http::api::Api;
use aegis_updates_server::http::middleware::limiter::Limiter;
use aegis_updates_server::http::openapi;
use aegis_updates_server::http::router::router;
use aegis_updates_server::http::transport::listen::serve_tcp;
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::in_process::scene::{secret_of, spec, token};
use axum::middleware::from_fn_with_state;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use watch::Watch;

use crate::number;

/// The environment variable with the path of the Python interpreter that `cargo xtask setup`
/// installs. schemathesis is in the same directory.
const VARIABLE: &str = "TESTED_PYTHON";
/// The time limit for a run. A run of the default length takes about a tenth of it.
const LIMIT: Duration = Duration::from_secs(500);
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
                      response_headers_conformance,response_schema_conformance,negative_data_rejection,\
                      unsupported_method,ignored_auth";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schema_as_an_administrator() {
    let Some(watch) = run(Role::Admin, "examples,coverage,fuzzing,stateful", 8).await else {
        return;
    };
    assert!(watch.answered(201) > 0 && watch.answered(422) > 0);
    assert!(watch.changed() > 0, "an administrator changed nothing");
}

/// Every write by a viewer must be rejected and leave the state unchanged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schema_as_a_viewer() {
    let Some(watch) = run(Role::Viewer, "coverage,fuzzing", 4).await else {
        return;
    };
    assert!(watch.answered(403) >= 100, "statuses: {}", watch.statuses());
    assert_eq!(watch.changed(), 0, "a viewer changed something");
}

/// Fuzzes a one-member cluster with a token of `role`. Returns `None` if schemathesis is not
/// installed.
async fn run(role: Role, phases: &str, examples: u64) -> Option<Arc<Watch>> {
    let python = std::env::var_os(VARIABLE).map(PathBuf::from);
    let program = python.map(|python| python.with_file_name("schemathesis"));
    let Some(program) = program.filter(|program| program.exists()) else {
        println!(
            "skipped: needs schemathesis, which `cargo xtask setup` installs where there is Python"
        );
        return None;
    };
    let rig = Rig::of(1).await;
    rig.must(
        ME,
        token("spare", "aut_spare", Permission::Role(Role::Viewer)),
    )
    .await;
    let strategy = Strategy {
        allow_downtime: true,
        ..Strategy::default()
    };
    rig.create(spec(None, strategy)).await;
    let watch = Arc::new(Watch::new(rig));
    let stop = CancellationToken::new();
    let address = serve(&watch, &stop).await;
    let fuzzing = fuzz(
        &program,
        &address,
        role,
        phases,
        number("EXAMPLES", examples),
    );
    let output = timeout(LIMIT, fuzzing)
        .await
        .expect("schemathesis finishes in time");
    stop.cancel();
    let wrong = watch.wrong();
    println!(
        "net schema: runs={} violations={} seconds={} faults: {} covered: {role} {phases}",
        watch.requests(),
        wrong.len() + usize::from(!output.status.success()),
        watch.seconds(),
        watch.statuses(),
    );
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(wrong.is_empty(), "{}\n{said}", wrong.join("\n"));
    let failed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}\n{failed}");
    // A run makes about 2,000 requests. Without this many successes and rejections, it has not
    // exercised the API.
    let met = |status, least| watch.answered(status) >= least;
    assert!(
        met(200, 100) && met(400, 100),
        "statuses: {}",
        watch.statuses()
    );
    Some(watch)
}

async fn serve(watch: &Arc<Watch>, stop: &CancellationToken) -> String {
    let api = Api::with_limiter(
        watch.rig().member_service.clone(),
        Limiter::new(1_000_000, 1_000_000),
    );
    let watched = router(&api).layer(from_fn_with_state(watch.clone(), watch::look));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    tokio::spawn(serve_tcp(listener, None, watched, stop.clone()));
    address
}

async fn fuzz(program: &PathBuf, address: &str, role: Role, phases: &str, examples: u64) -> Output {
    let own = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fuzz/schema");
    let bearer = format!("Authorization: Bearer {}", secret_of(role));
    let scratch = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(program);
    command
        .arg("run")
        .arg(format!("http://{address}{}", openapi::PATH))
        .args(["--header", &bearer, "--phases", phases, "--checks", CHECKS])
        .args(["--max-examples", &examples.to_string(), "--no-shrink"])
        .args([
            "--generation-deterministic",
            "--workers=1",
            "--continue-on-failure",
        ])
        .args(["--suppress-health-check=all", "--request-timeout=60"])
        .args(["--warnings=off", "--no-color"])
        .env("SCHEMATHESIS_HOOKS", "hooks")
        .env("PYTHONPATH", own)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(scratch.path())
        .kill_on_drop(true);
    command.output().await.expect("it is started")
}
