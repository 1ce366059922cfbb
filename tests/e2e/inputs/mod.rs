//! Tests ordinary and mistaken input from publishers and operators, and what each role can do. Each
//! case is a shell script that uses the CLI and `curl` against a running cluster.

mod access;
mod authorities;
mod automation;
mod limits;
mod output;
mod releases;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage;
use tokio::process::Command;

/// Shell functions for the cases. The working directory is served at `$WEB`, and `$API` is the
/// first member's API address.
const PRELUDE: &str = r#"
set -eu
exec 2>&1
au() { "$UPDATER" --yes "$@"; }
mint() { mkdir -p "$(dirname "$2")"; "$REFERENCE" mint --version "$1" --out "$2" "${@:3}" > /dev/null; }
sha() { sha256sum "$1" | cut -d' ' -f1; }
roll() { au roll "$@" --soak 0s --drain-grace 0s --ready-settle 0s; }
preview() { au plan create --dry-run "$@" 2>&1; }
says() { local output; output=$("${@:2}" 2>&1) || true; tr -s ' \n' ' ' <<< "$output" | grep -qE -e "$1" || { echo "no '$1' in: $output"; return 1; }; }
fails() { if "$@"; then echo "succeeded: $*"; return 1; fi; }
within() { local end=$((SECONDS + $1)); shift; until "$@" > /dev/null 2>&1; do ((SECONDS < end)) || { "$@"; return 1; }; sleep 0.3; done; }
new_token() { (umask 077; au token create --id "$1" --role "$2" "${@:3}" > "$1.token" 2> /dev/null); }
as() { au --endpoint "$API" --token-file "$1.token" "${@:2}"; }
code() { curl -so /dev/null -m 5 -w '%{http_code}' -H "Authorization: Bearer $(cat "$1.token")" "$API$2" "${@:3}"; }
"#;

/// Runs each named script in turn, and then reports all that failed.
pub async fn run_cases(cluster: &Cluster, cases: &[(&str, &str)]) {
    let (host, origin) = (&cluster.hosts[0], cluster.origin.as_ref().unwrap());
    let mut failed = Vec::new();
    for (name, script) in cases {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("{PRELUDE}{script}")])
            .current_dir(origin.path(""))
            .env("UPDATER", &cluster.tools.updater)
            .env("REFERENCE", &cluster.tools.reference_node)
            .env(
                "AEGIS_UPDATES_CONTROL_SOCKET",
                host.directory.join("control.sock"),
            )
            .env("API", format!("http://{}", host.ports.api.address()))
            .env("WEB", origin.url("").trim_end_matches('/'))
            .env("CONFIG", host.config_path())
            .env("INSTALLED", host.install_path());
        let output = bash.output().await.unwrap();
        if !output.status.success() {
            println!("--- {name}\n{}", String::from_utf8_lossy(&output.stdout));
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "failed cases: {failed:?}");
}

/// Starts a healthy cluster that also accepts uploads.
async fn cluster() -> Cluster {
    let cluster = stage::cluster().await;
    allow_uploads(&cluster).await;
    cluster
}

async fn allow_uploads(cluster: &Cluster) {
    stage::observe(cluster).await;
    run_cases(
        cluster,
        &[(
            "allow uploads",
            "au cluster set --url-allow $WEB/,upload://",
        )],
    )
    .await;
}
