//! Tests what scripts and configuration management rely on: repeatable set-up, one JSON document,
//! contexts, and TLS with the cluster's own CA.

use aegis_updates_testbed::stage;

use super::{allow_uploads, cluster, run_cases};

/// `document EXPRESSION COMMAND…` requires one JSON document `d` that satisfies the expression, and
/// whose `success` agrees with the exit code.
const DOCUMENT: &str = r#"document() {
    local code=0; "$UPDATER" --yes -o json "${@:2}" > out.json || code=$?
    python3 -c "import json; d = json.load(open('out.json')); code = $code; assert d['success'] == (code == 0) and (code == 0 or d['error'] and d['code']) and ($1), d"
}
"#;

async fn run_json_cases(cluster: &aegis_updates_testbed::cluster::Cluster, cases: &[(&str, &str)]) {
    let scripts: Vec<String> = cases
        .iter()
        .map(|(_, script)| format!("{DOCUMENT}{script}"))
        .collect();
    let cases: Vec<(&str, &str)> = cases
        .iter()
        .zip(&scripts)
        .map(|((name, _), script)| (*name, script.as_str()))
        .collect();
    run_cases(cluster, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn every_outcome_is_one_json_document() {
    let cases = [
        (
            "commands that succeed",
            r#"for command in status 'status --check' explain version 'node label n1 a=b' 'cluster transfer n2' 'cluster hold --reason x' \
                'cache set a b --epoch 1' 'release keygen key' 'config example' 'completions bash' 'token create --role viewer' 'journal verify'; do
                document 'code == 0' $command
            done"#,
        ),
        (
            "refusals",
            r#"document 'code == 3 and d["code"] == "unknown_node"' node show nobody
            document 'code == 2 and "--nonsense" in d["error"]' roll --nonsense
            document 'code == 5 and d["remedy"]' --endpoint unix:$PWD/none status
            document 'code == 78' config check --config missing.toml
            document 'code == 3' cache get absent; document 'code == 0' cluster release-hold"#,
        ),
        (
            "doctor",
            r#"document 'any(c["status"] == "warn" for c in d["checks"])' doctor --config $CONFIG"#,
        ),
        (
            "roll that fails",
            r#"mint 1.0.1 bad --fault crash-at-start
            document 'code == 11 and d["plan"]["status"] == "RolledBack"' roll 1.0.1 --file bad --drain-grace 0s --ready-settle 0s"#,
        ),
        (
            "retried job",
            r#"mint 1.1.0 good; job=(roll 1.1.0 --file good --soak 5s --drain-grace 0s --ready-settle 0s)
            document 'code == 6 and d["code"] == "still_running" and d["changed"]' "${job[@]}" --timeout 1500ms
            document 'code == 3' status --check; document 'code == 3' "${job[@]}" --nodes n1
            document 'code == 0 and d["plan"]["id"] == "p-2" and not d["changed"]' "${job[@]}"
            document 'code == 0 and d["plan"] is None and not d["changed"]' "${job[@]}""#,
        ),
    ];
    run_json_cases(&cluster().await, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_setup_changes_nothing() {
    let cases = [
        (
            "init",
            r#"echo saved > admin.token; document 'code == 0 and not d["changed"]' cluster init --config $CONFIG --save-token admin.token
            grep saved admin.token; document 'code == 3' cluster init --config ${CONFIG/\/n1\//\/n2\/}"#,
        ),
        (
            "join",
            r#"au cluster join-token | document 'code == 0 and not d["changed"]' cluster join --config ${CONFIG/\/n1\//\/n2\/} --join-token-file -"#,
        ),
        (
            "arm",
            r#"for nodes in n1 --all; do document 'code == 0 and not d["changed"]' node arm $nodes; done"#,
        ),
        (
            "reusable join token",
            r#"join() {
                printf '[node]\nname = "n%s"\ndata_dir = "%s"\n[listen]\nmembers = "127.0.0.1:%s"\n[database]\naddress = "http://127.0.0.1:1%s"\ninstall_path = "%s"\n' \
                    $1 $PWD/n$1 $1 $1 $PWD/db$1 > n$1.toml
                # The tutorials' tests listen on the default ports.
                sed -i "/^members/a api = '127.0.0.1:1741$1'\nprobes = '127.0.0.1:1742$1'\nagent_check = '127.0.0.1:1743$1'" n$1.toml
                document "$2" cluster join --config n$1.toml --join-token-file token
            }
            au cluster join-token > token; join 4 'd["changed"]'; join 4 'not d["changed"]'; join 5 'code == 3'
            au cluster join-token --reusable > token; join 5 'd["changed"]'; join 6 'd["changed"]'
            within 20 au cluster remove n6; join 6 'd["changed"]'
            au token revoke $(au token list -o name | grep ^reusable); join 7 'code == 3'"#,
        ),
    ];
    run_json_cases(&cluster().await, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn context_connects_over_tls_with_the_cluster_ca() {
    let mut cluster = stage::cluster().await;
    allow_uploads(&cluster).await;
    let host = cluster.host_mut("n1").unwrap();
    let config = std::fs::read_to_string(host.config_path()).unwrap();
    host.stop().await.unwrap();
    std::fs::write(host.config_path(), config + "\n[tls]\n").unwrap();
    cluster.start_daemon("n1").unwrap();
    let script = r#"export XDG_CONFIG_HOME=$PWD/laptop; url=${API/http/https}; cp $(dirname $CONFIG)/updater/tls/ca.pem .
        within 30 au status --check; new_token me viewer; unset AEGIS_UPDATES_CONTROL_SOCKET
        document 'd["code"] == "certificate" and "--ca-file" in d["remedy"]' --endpoint $url --token-file me.token status
        curl -sf --cacert ca.pem -H "Authorization: Bearer $(cat me.token)" $url/metrics -o metrics; grep -q aegis_updates_build_info metrics
        au --endpoint $url --token-file - --ca-file ca.pem status < me.token
        fails au context set prod; au context set prod --endpoint $url --token-file me.token
        sed -i '1i # my note' laptop/aegis-updates/cli.toml; au context set prod --ca-file ca.pem; grep 'my note' laptop/aegis-updates/cli.toml
        (cd /; au status --check)
        au context set other --endpoint unix:$PWD/none; au status; au context use other; fails au status; au --context prod status
        fails au context use missing; au context remove other; document 'len(d["contexts"]) == 1' context list"#;
    run_json_cases(&cluster, &[("from a laptop", script)]).await;
}
