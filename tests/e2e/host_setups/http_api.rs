//! Runs the commands of the HTTP API reference after `adopt --set-up`. The scenario is in
//! `tests/lab/http_api.sh`.

use super::host::Host;
use crate::http_page;

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn reference_page_runs_as_written() {
    let host = Host::boot();
    for (file, heading) in [
        ("authenticate.sh", "Authentication"),
        ("socket.sh", "Control socket"),
        ("leader.sh", "Find the leader"),
        ("roll.sh", "Roll a release"),
        ("events.sh", "Follow events"),
        ("drain.sh", "Drain a node"),
    ] {
        let commands = http_page::commands(heading);
        host.run(&format!("cat > {file} <<'PAGE'\n{commands}PAGE"));
    }
    let scenario = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/http_api.sh");
    host.copy(scenario.as_ref(), "/var/tmp/http_api.sh");
    host.run(". ./http_api.sh");
}
