//! Tests that output is complete and safe to show, and that configuration mistakes are reported.

use aegis_updates_testbed::stage;

use super::{allow_uploads, cluster, run_cases};

#[tokio::test(flavor = "multi_thread")]
async fn output_is_complete_and_safe() {
    let cases = [
        (
            "failed write",
            r#"for command in 'token create --id ci --role viewer' 'cluster join-token' '-o json status' status; do
                fails au $command > /dev/full
            done"#,
        ),
        (
            "nothing to do",
            r#"cp $INSTALLED same; roll 1.0.0 --file same -o json > out.json; python3 -m json.tool out.json"#,
        ),
        (
            "control characters",
            r#"new_token ops operator
            code ops /api/v1/updates/holds -H $'X-Reason: red\xc2\x9b31m \xe2\x80\xaereversed' -d '{"ttl": "1m"}'
            { au status; au explain; au journal list; } > seen 2>&1; grep -q reversed seen
            LC_ALL=C fails grep -aE $'\e|\xc2\x9b|\xe2\x80\xae' seen"#,
        ),
        (
            "credentials in the release source",
            r#"new_token reader viewer; au cluster set --release-source "$WEB/{version}/db?key=horse"
            for path in cluster 'journal?order=newest'; do
                curl -sf -H "Authorization: Bearer $(cat reader.token)" $API/api/v1/updates/$path > seen
                grep -q '{version}/db' seen; fails grep horse seen
            done"#,
        ),
        (
            "large cache jump on a terminal",
            r#"on_terminal() { script -qec "$UPDATER cache invalidate --all --epoch $1" /dev/null <<< n; }
            on_terminal 12; fails on_terminal 1200000000000; au cache set key value --epoch 13"#,
        ),
        (
            "checks that can never pass",
            r#"check() { { cat $CONFIG; printf "\n[checks.e]\n$1\n"; } > mistaken.toml; au config check --config mistaken.toml; }
            check 'command = ["true"]'
            says checks.e.command check 'command = ["true --flag"]'
            says checks.e.prometheus check 'prometheus = ""\nquery = "up"\nmost = 1'
            says checks.e.least check 'prometheus = "http://localhost"\nquery = "up"\nmost = 1\nleast = 2'
            says checks.e.headers_file check 'prometheus = "http://localhost"\nquery = "up"\nmost = 1\nheaders_file = "/no/such"'"#,
        ),
        (
            "invalid node name",
            r#"for name in DB1 db1.example.com; do
                sed "s/^name = .*/name = \"$name\"/" $CONFIG > named.toml; says lowercase au config check --config named.toml
            done"#,
        ),
        (
            "comment that continues on the next line",
            r#"umask 077; printf '# C:\\aegis\\\nPASSWORD=horse\n' > db.env
            sed "s|^\[database\]|&\nenvironment_file = \"$PWD/db.env\"|" $CONFIG > env.toml
            says 'ends in a backslash' au config check --config env.toml"#,
        ),
    ];
    run_cases(&cluster().await, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn preview_runs_the_checks() {
    let mut cluster = stage::cluster().await;
    let check = r#"[checks.smoke]
command = ["sh", "-c", "printf '\\033[2Jno orders'; exit 1"]
[notify]"#;
    stage::configure(&mut cluster, "[notify]", |_| check.to_owned()).await;
    allow_uploads(&cluster).await;
    let script = r#"mint 1.1.0 db; preview 1.1.0 --url $WEB/db --sha256 $(sha db) > seen || true
        says 'check smoke does not pass.*no orders' cat seen; fails grep $'\e' seen"#;
    run_cases(&cluster, &[("failing check", script)]).await;
}
