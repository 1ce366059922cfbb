//! The commands that operators, their scripts and the web page send daily.
//!
//! `{plan}` stands for the newest plan, and `{run}` for a number that increases, so that each write
//! changes something.

/// The arguments of the CLI.
pub const CLI: &[&str] = &[
    "status",
    "status --check",
    "status -o json",
    "explain",
    "version",
    "node list",
    "node show n1",
    "node logs n1 --lines 1",
    "node label n1 run=r{run}",
    "plan list",
    "plan show {plan}",
    "plan preview 2.0.0",
    "journal list",
    "journal list --plan {plan}",
    "journal list --node n1",
    "release list",
    "release show 2.0.0",
    "policy get",
    "policy evaluate 2.0.0",
    "cache get key-1",
    "cache set written value --epoch {run}",
    "cache invalidate invalidated --epoch {run}",
    "token list",
    "snapshot list",
    "cluster show",
    "cluster can-stop n3",
    // This must come last. It takes a state snapshot, which deletes old plans.
    "cluster backup",
];

/// A method, a path and, after it, any body. The paths of `PROBES` are on the probe listener.
pub const HTTP: &[&str] = &[
    "GET /ready",
    "GET /metrics",
    "GET /summary",
    "GET /version",
    "GET /nodes",
    "GET /nodes/n1",
    "GET /nodes/n1/logs?limit=1",
    r#"POST /nodes/n1/labels {"set":["run=r{run}"],"remove":[]}"#,
    "GET /plans",
    "GET /plans?limit=20",
    "GET /plans?status=Pending",
    "GET /plans/{plan}",
    r#"POST /plans/preview {"version":"2.0.0"}"#,
    r#"POST /plans/preview {"kind":"drain","nodes":["n3"],"ttl":"1h"}"#,
    "GET /journal?order=newest&brief=true&limit=50",
    "GET /journal?order=newest&limit=100&plan={plan}",
    "GET /journal?order=oldest&limit=1000&plan={plan}",
    "GET /releases",
    "GET /releases/2.0.0",
    "GET /policies/activation/cluster",
    r#"POST /policies/evaluate {"version":"2.0.0"}"#,
    "GET /cache/key-1",
    r#"PUT /cache/written {"value":"dmFsdWU=","epoch":{run}}"#,
    r#"POST /cache/invalidations {"keys":["invalidated"],"epoch":{run}}"#,
    "GET /tokens",
    "GET /snapshots",
    "GET /cluster",
    "GET /records",
];

pub const PROBES: [&str; 2] = ["/ready", "/metrics"];
