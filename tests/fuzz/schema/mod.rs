//! Runs schemathesis, an API fuzzer, against an in-process cluster of one member (`Rig`). It
//! generates valid and invalid requests from the OpenAPI document, and checks each response against
//! that document.
//!
//! In addition, `monitor` compares the member's state before and after each request. No response
//! may be a server error, and a rejected request must change nothing.

mod monitor;

use std::path::PathBuf;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_server::testing::{ApiState, Limiter, OPENAPI_PATH, api_router, serve_tcp};
use aegis_updates_testbed::in_process::fixtures::{secret_of, spec, token};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::variables::env_number;
use axum::middleware::from_fn_with_state;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::monitor::Monitor;

/// The environment variable with the path of the Python interpreter that `cargo xtask test --real`
/// installs. schemathesis is in the same directory.
const PYTHON_VARIABLE: &str = "TESTED_PYTHON";
/// The time limit for a run is `RUN_TIMEOUT`, plus `EXAMPLE_TIMEOUT` for each of `--max-examples`.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);
const EXAMPLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The schemathesis checks to run on each response.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
                      response_headers_conformance,response_schema_conformance,negative_data_rejection,\
                      unsupported_method,ignored_auth";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs schemathesis: cargo xtask test --release schema"]
async fn schema_as_an_administrator() {
    let monitor = run(Role::Admin, "examples,coverage,fuzzing,stateful", 8).await;
    assert!(monitor.status_count(201) > 0 && monitor.status_count(422) > 0);
    assert!(
        monitor.change_count() > 0,
        "an administrator changed nothing"
    );
}

/// Every write by a viewer must be rejected and leave the state unchanged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs schemathesis: cargo xtask test --release schema"]
async fn schema_as_a_viewer() {
    let monitor = run(Role::Viewer, "coverage,fuzzing", 4).await;
    assert!(
        monitor.status_count(403) >= 100,
        "statuses: {}",
        monitor.statuses()
    );
    assert_eq!(monitor.change_count(), 0, "a viewer changed something");
}

/// Fuzzes a one-member cluster with a token of `role`. `phases` and `examples` are the values for
/// schemathesis's `--phases` and `--max-examples`. Panics if schemathesis is not installed.
async fn run(role: Role, phases: &str, examples: u64) -> Arc<Monitor> {
    let python = std::env::var_os(PYTHON_VARIABLE).map(PathBuf::from);
    let program = python.map(|python| python.with_file_name("schemathesis"));
    let program = program
        .filter(|program| program.exists())
        .expect("this test needs schemathesis, which `cargo xtask test --real` installs");
    // Create a token and a plan, so that requests have existing objects to refer to. `ME` is the
    // local member.
    let rig = Rig::with_nodes(1).await;
    rig.must_apply(
        ME,
        token("spare", "aut_spare", Permission::Role(Role::Viewer)),
    )
    .await;
    let strategy = Strategy {
        allow_downtime: true,
        ..Strategy::default()
    };
    rig.create_plan(spec(None, strategy)).await;
    let monitor = Arc::new(Monitor::new(rig));
    // Serve the API and run the fuzzer against it.
    let stop = CancellationToken::new();
    let address = serve(&monitor, &stop).await;
    let examples = env_number("EXAMPLES").unwrap_or(examples);
    let fuzzing = fuzz(&program, &address, role, phases, examples);
    let time_limit = RUN_TIMEOUT + EXAMPLE_TIMEOUT * u32::try_from(examples).unwrap();
    let output = timeout(time_limit, fuzzing)
        .await
        .expect("schemathesis finishes in time");
    stop.cancel();
    let violations = monitor.violations();
    println!(
        "net schema: runs={} violations={} seconds={} faults: {} covered: {role} {phases}",
        monitor.requests(),
        violations.len() + usize::from(!output.status.success()),
        monitor.seconds(),
        monitor.statuses(),
    );
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(violations.is_empty(), "{}\n{stdout}", violations.join("\n"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}\n{stderr}");
    // A run makes about 2,000 requests. Without this many successes and rejections, it has not
    // exercised the API.
    let saw_at_least = |status, minimum| monitor.status_count(status) >= minimum;
    assert!(
        saw_at_least(200, 100) && saw_at_least(400, 100),
        "statuses: {}",
        monitor.statuses()
    );
    monitor
}

/// Serves the API behind the monitor, with a rate limit that is never reached. Returns the address.
async fn serve(monitor: &Arc<Monitor>, stop: &CancellationToken) -> String {
    let api = ApiState::with_limiter(
        monitor.rig().member_service.clone(),
        Limiter::new(1_000_000, 1_000_000),
    );
    let monitored_router =
        api_router(&api).layer(from_fn_with_state(monitor.clone(), monitor::check_request));
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("failed to bind a port");
    let address = listener
        .local_addr()
        .expect("the listener has no address")
        .to_string();
    tokio::spawn(serve_tcp(listener, None, monitored_router, stop.clone()));
    address
}

/// Runs schemathesis to completion, with the hooks and the configuration in this directory.
async fn fuzz(program: &PathBuf, address: &str, role: Role, phases: &str, examples: u64) -> Output {
    let hooks_dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fuzz/schema");
    let bearer = format!("Authorization: Bearer {}", secret_of(role));
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut command = Command::new(program);
    command
        .args(["--config-file", &format!("{hooks_dir}/schemathesis.toml")])
        .arg("run")
        .arg(format!("http://{address}{}", OPENAPI_PATH))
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
        .env("PYTHONPATH", hooks_dir)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(scratch.path())
        .kill_on_drop(true);
    command.output().await.expect("failed to run schemathesis")
}
