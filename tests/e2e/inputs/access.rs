//! Tests that each role has the rights that it needs, and no more.

use aegis_updates_testbed::stage;

use super::{cluster, run_cases};

#[tokio::test(flavor = "multi_thread")]
async fn roles_have_only_their_own_rights() {
    let cases = [
        (
            "cache role",
            r#"new_token app cache
            as app cache set key value --epoch 1; says value as app cache get key; as app cache invalidate key --epoch 2
            curl -sf -H "Authorization: Bearer $(cat app.token)" $API/api/v1/updates/journal > seen; grep -q key seen; fails grep -i 'token.\?created' seen
            timeout 2 $UPDATER --endpoint $API --token-file app.token cache follow || [ $? = 124 ]
            for path in /metrics /api/v1/updates/{summary,journal/events}; do [ $(code app $path) = 403 ]; done
            [ $(code app /api/v1/updates/plans/preview -d '{"version": "1.1.0"}') = 403 ]"#,
        ),
        (
            "case of the scheme",
            r#"new_token reader viewer
            for scheme in bearer BEARER; do curl -sf -H "Authorization: $scheme $(cat reader.token)" $API/api/v1/updates/whoami; done"#,
        ),
        (
            "metrics on the API listener",
            r#"curl -sf -H "Authorization: Bearer $(cat reader.token)" $API/metrics | grep -q aegis_updates_build_info
            echo wrong > nobody.token; [ $(code nobody /metrics) = 401 ]"#,
        ),
        (
            "one viewer cannot hold every event stream",
            r#"new_token greedy viewer; python3 - <<'END'
import http.client, os, time
streams = []
def open_stream(name):
    connection = http.client.HTTPConnection(os.environ["API"].removeprefix("http://"))
    token = open(f"{name}.token").read().strip()
    connection.request("GET", "/api/v1/updates/journal/events", headers={"Authorization": f"Bearer {token}"})
    response = connection.getresponse()
    streams.append((connection, response))
    time.sleep(0.021)  # Stay below the rate limit.
    return response.status
while open_stream("greedy") == 200:
    pass
assert len(streams) > 100 and open_stream("reader") == 200, len(streams)
END"#,
        ),
        (
            "revoked approvers replace the administrator",
            r#"new_token rogue admin; new_token successor admin
            for name in one two; do au release keygen $name; new_token $name approver --key $name.pub; as rogue token revoke $name; done
            fails as one status
            sign() { as $1 admin sign rogue --with successor --key $1 2> /dev/null; }
            as one admin replace rogue --with successor --signature "$(sign one)" --signature "$(sign two)"
            fails as rogue token list"#,
        ),
    ];
    run_cases(&cluster().await, &cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hooks_and_restores_need_approval() {
    let mut cluster = stage::cluster().await;
    let (empty_hooks, marker) = (
        "[hooks]\nafter_drain = []\nafter_undrain = []",
        cluster.origin.as_ref().unwrap().path("ran"),
    );
    let hooks = format!(
        "[hooks]\nrestore = [\"touch\", {marker:?}]\n[hooks.named.migrate]\nbefore = [\"touch\", {marker:?}]"
    );
    stage::configure(&mut cluster, empty_hooks, |_| hooks.clone()).await;
    stage::observe(&cluster).await;
    let cases = [
        (
            "set up",
            r#"mint 1.1.0 db; roll 1.1.0 --url $WEB/db --sha256 $(sha db) --nodes n1 --snapshot
            new_token ops operator; au release keygen key; new_token second approver --key key.pub; au cluster set --approvals 1"#,
        ),
        (
            "restore",
            r#"fails as ops rollback p-1 --restore --timeout 2s; fails test -e ran
            says 'restore the database backups of p-1' as second plan approve p-2 --key key
            as ops rollback p-1 --restore; rm ran"#,
        ),
        (
            "named hook",
            r#"rm -f ran; restart() { as ops restart --nodes n1 --soak 0s --drain-grace 0s --ready-settle 0s "$@"; }
            fails restart --hook migrate --timeout 2s; fails test -e ran
            says 'hooks: migrate' as second plan approve p-3 --key key
            as ops plan execute p-3; within 60 rm ran"#,
        ),
    ];
    run_cases(&cluster, &cases).await;
}
