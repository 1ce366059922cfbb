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
            "token file with a byte order mark",
            r#"new_token marked viewer; sed -i '1s/^/\xef\xbb\xbf/' marked.token; as marked plan list"#,
        ),
        (
            "plan diff shows the data options",
            r#"mint 1.7.0 compared
            create() { au plan create 1.7.0 --file compared "$@" -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["plan"]["id"])'; }
            first=$(create); au plan cancel $first
            second=$(create --accept-loss vault --skip-rehearsal); au plan cancel $second
            says 'accept_loss skip_rehearsal' au plan diff $first $second -o name"#,
        ),
        (
            "full disk during an export",
            r#"status=0; au journal export > /dev/full 2> full.err || status=$?
            test $status = 1; says 'No space left' cat full.err"#,
        ),
        (
            "misspelled hook",
            r#"{ cat $CONFIG; printf '\n[hooks.named.typo]\nbefore = ["no-such-hook"]\n'; } > hook.toml
            says 'hooks.named.typo.before: .no-such-hook' au doctor --config hook.toml"#,
        ),
        (
            "nothing to do",
            r#"cp $INSTALLED same; roll 1.0.0 --file same -o json > out.json; python3 -m json.tool out.json
            grep -q '"plan": null' out.json; grep -q '"changed": false' out.json"#,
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
            "socket path that is too long",
            r#"for key in data_dir control_socket; do
                sed "s|^$key = .*|$key = \"$PWD/$(printf 'd%.0s' {1..100})\"|" $CONFIG > long.toml
                says "node.$key: .*Shorten this key" au config check --config long.toml
            done"#,
        ),
        (
            "OpenAPI patterns allow valid values",
            r#"curl -sf $API/openapi.json > openapi.json; python3 - <<'END'
import json, re
schemas = json.load(open("openapi.json"))["components"]["schemas"]
for name, value in [("Window", "fri-mon 22:00-02:00 Europe/Berlin"), ("Version", "1.3.0-rc.1+fips")]:
    assert re.search(schemas[name].get("pattern", ""), value), (name, value)
END"#,
        ),
        (
            "second daemon on the same control socket",
            r#"printf '[node]\nname = "other"\ndata_dir = "%s"\ncontrol_socket = "%s"\n' $PWD/other $AEGIS_UPDATES_CONTROL_SOCKET > other.toml
            printf '[listen]\napi = "127.0.0.1:0"\nprobes = "127.0.0.2:0"\nagent_check = "127.0.0.3:0"\nmembers = "127.0.0.4:%s"\n' ${API##*:} >> other.toml
            printf '[database]\naddress = "%s"\ninstall_path = "%s"\n' $WEB $PWD/other-db >> other.toml; mint 1.0.0 other-db
            printf '[cluster]\nurl_allow = ["https://"]\n' >> other.toml; says 'any https:// URL' au cluster init --config other.toml
            says 'another daemon is listening on.*node.control_socket' timeout 10 $UPDATER serve --config other.toml
            timeout 10 $UPDATER serve --config other.toml || [ $? = 78 ]; says ' n3 ' au status"#,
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
        says 'check smoke does not pass.*node logs' cat seen; fails grep 'no orders' seen
        for node in n1 n2 n3; do au node logs $node; done > logs 2>&1
        says 'no orders' cat logs; fails grep $'\e' logs"#;
    run_cases(&cluster, &[("failing check", script)]).await;
}
