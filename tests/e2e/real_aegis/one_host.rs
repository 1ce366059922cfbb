//! Tests the way from the deployment that Aegis ships to a finished roll, with `adopt --set-up` and
//! with the manual steps that `adopt` prints.

mod later_changes;
pub mod layout;
mod library;

use std::process::Stdio;

use aegis_updates_testbed::support::browser::Browser;
use tokio::process::{Child, Command};

use self::layout::{Layout, Manager, clients};
use super::traffic::{Client, Model, STORED_MODELS, Traffic};
use super::{NEW, OLD, SEEDED_MODELS, assert_nothing_missing, prebuilt_server, seed};
use crate::host_setups::host::Host;
use crate::rounds::data::releases::with_hook;

const FAST: &str = "--soak 1s --drain-grace 0s --ready-settle 0s";

fn assert_starts(layout: &Layout, count: usize) {
    let counts = layout
        .run("for name in ${NAMES[@]}; do grep -c 'Starting Aegis Server' /opt/$name/log; done");
    assert_eq!(counts, format!("{count}\n").repeat(3));
}

/// Installs a release that passes its rehearsal, which has no network interface, and then crashes.
fn install_crashing_release(layout: &Layout) {
    let binary = std::fs::read(prebuilt_server(NEW).path).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, with_hook(&binary, "! grep -q eth0 /proc/net/dev")).unwrap();
    layout.host.copy(file.path(), "/releases/crashes");
}

/// Starts HAProxy with the shipped configuration. Each daemon has its own agent-check port.
fn start_balancer(config_file: &std::path::Path) -> (Child, Client) {
    let address = "10.91.0.254:8080".to_owned();
    let mut config = include_str!("../../../deploy/haproxy/haproxy.cfg")
        .replace(":8080", &address)
        // The test's one client must reach every node.
        .replace("balance source", "balance roundrobin");
    for (index, node) in clients().iter().enumerate() {
        let server = format!("{} agent-port {}", node.address, 7463 + 10 * index);
        config = config.replace(&format!("192.0.2.{}:9090", index + 1), &server);
    }
    std::fs::write(config_file, config).unwrap();
    let mut haproxy = Command::new("haproxy");
    haproxy.args(["-db", "-f"]).arg(config_file);
    let haproxy = haproxy.stderr(Stdio::null()).kill_on_drop(true).spawn();
    (haproxy.unwrap(), Client::new(address))
}

async fn set_up_and_roll(manager: Manager) {
    let layout = Layout::boot(manager, None);
    let nodes = clients();
    let config_file = tempfile::NamedTempFile::new().unwrap();
    let (_haproxy, balancer) = start_balancer(config_file.path());
    let mut written = seed(&nodes, &SEEDED_MODELS).await;
    for id in 0..10 {
        nodes[0].write(Model::Sql, id).await.unwrap();
        written.entry(Model::Sql).or_default().insert(id);
    }
    let list_files = "find /opt/Aegis-DB -type f ! -name '.*' -exec sha256sum {} + | sort";
    let files = layout.run(list_files);

    let screen = layout.run("in_terminal 'aegis-updates adopt --set-up' 1");
    assert_eq!(screen.matches("[y/N]").count(), 1);
    assert!(screen.contains("http://127.0.0.1:7460") && !screen.contains("ecosystem"));
    // The load balancer is on another host.
    layout.run(
        "sed -i '/^agent_check/s/127.0.0.1/0.0.0.0/' /etc/aegis-updates/*.toml
        systemctl restart 'aegis-updates@*'; within 60 status_has '^OK 3 nodes'",
    );
    assert_starts(&layout, 1);

    let traffic = Traffic::start(balancer, &STORED_MODELS, 1000);
    layout.run(&format!(
        "in_terminal 'aegis-updates roll {NEW} --file /releases/{NEW} --soak 2s --accept-loss moved-writes' 2
        status_has '^OK 3 nodes on {NEW}'"
    ));
    traffic.finish(&mut written).await;
    assert_starts(&layout, 2);
    assert_nothing_missing(&nodes, &written, "after the roll").await;
    layout.run(
        r#"for port in $PORTS; do
            process=/proc/$(pid_of $port) name=${NAMES[$port]}
            [ $process/exe -ef /opt/aegis-updates/${name,,}/aegis-server ]
            [ $(readlink $process/cwd):$(stat -c %U $process) = /opt/$name:aegis ]
            grep -qzx RUST_LOG=info $process/environ
        done
        aegis-updates adopt --set-up --yes 2>&1 | grep 'no change'"#,
    );

    layout.run(&format!("aegis-updates rollback --yes; all_serve {OLD}"));
    assert_nothing_missing(&nodes, &written, "after the rollback").await;

    install_crashing_release(&layout);
    layout.run(&format!(
        "exits_with 11 aegis-updates roll {NEW} --file /releases/crashes --yes {FAST} --accept-loss moved-writes; all_serve {OLD}"
    ));
    assert_nothing_missing(&nodes, &written, "after a crashing release").await;
    assert_eq!(layout.run(list_files), files);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask lab setups"]
async fn host_setups_three_nodes_under_systemd() {
    set_up_and_roll(Manager::Systemd).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask lab setups"]
async fn host_setups_three_nodes_under_pm2() {
    set_up_and_roll(Manager::Pm2).await;
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_interrupted_set_up_with_a_node_in_memory() {
    let layout = Layout::boot(Manager::Systemd, Some(9090));
    layout.run(
        r#"exits_with 3 aegis-updates adopt --set-up < /dev/null
        [ ! -e /etc/aegis-updates/axonml.toml -a ! -e /opt/aegis-updates ]
        unit occupant 'ExecStart=/usr/bin/socat TCP-LISTEN:7470 /dev/null'
        exits_with 78 aegis-updates adopt --set-up --yes
        systemctl stop occupant
        for file in /etc/aegis-updates/{admin.token,dashboard.join-token} /var/lib/aegis-updates-nexusscribe/member.json; do
            aegis-updates adopt --set-up --yes > /dev/null 2>&1 &
            until [ -e $file ]; do kill -0 $!; sleep 0.01; done
            kill -KILL $!; exits_with 137 wait $!
        done
        aegis-updates adopt --set-up --yes 2> screen || { cat screen; false; }
        cat screen; status_has '^OK 3 nodes'
        aegis-updates cluster show -o json | jq -e '.settings.url_allow == ["upload://"]'
        aegis-updates adopt --port 9090 2>&1 | grep 'no change'"#,
    );
    assert_starts(&layout, 1);
    layout.run(&format!(
        r#"curl -fs localhost:9090/api/v1/kv/keys --json '{{"key":"a","value":1}}'
        roll='aegis-updates roll {NEW} --file /releases/{NEW} {FAST}'
        exits_with 10 $roll --yes; all_serve {OLD}
        tail -n 1 screen | grep -e '--nodes axonml,nexusscribe'
        aegis-updates doctor | grep 'on dashboard: .* a reboot or any restart erases its data'
        in_terminal "$roll" 1 > refusal || {{ cat refusal; false; }}
        cat refusal; grep -q 'leaves out dashboard' refusal; grep -F 'lose data (keys, timeseries) on dashboard' refusal
        serves {NEW} 7001; serves {NEW} 9091; curl -fs localhost:9090/api/v1/kv/keys/a
        aegis-updates status; within 20 status_has ^OK; exits_with 1 status_has 'aegis-updates roll '
        aegis-updates adopt 2>&1 | grep 'no change'
        exits_with 10 $roll --yes; within 20 status_has ^OK
        eval "$(grep '^ *aegis-updates.*--accept-loss' refusal) --yes"; all_serve {NEW}
        curl -fs localhost:9090/api/v1/kv/keys --json '{{"key":"a","value":1}}'; within 20 status_has ^OK
        exits_with 13 in_terminal 'aegis-updates rollback' 0 > screen; cat screen
        grep -x ' *aegis-updates rollback --accept-loss keys,timeseries' screen; exits_with 1 grep -F '[y/N]' screen
        sed -i s/RUST_LOG=info/RUST_LOG=warn/ /etc/systemd/system/aegis-axonml.service; systemctl daemon-reload; sleep 2
        exits_with 10 in_terminal 'aegis-updates restart' 0 > screen; cat screen
        grep -x ' *aegis-updates restart --allow-drift' screen; exits_with 1 grep -F '[y/N]' screen
        sed -i s/RUST_LOG=warn/RUST_LOG=info/ /etc/systemd/system/aegis-axonml.service; systemctl daemon-reload
        aegis-updates node leave --yes; [ -z "$(pgrep -x aegis-updates)" ]; all_serve {NEW}"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_node_in_memory_is_erased_only_with_consent() {
    Layout::boot(Manager::Systemd, Some(9090)).run(&format!(
        r#"points() {{ curl -fs localhost:9090/api/v1/timeseries/query --json '{{"metric": "temp"}}' | jq '.points_returned // 0'; }}
        curl -fs localhost:9090/api/v1/timeseries/write --json '{{"metric": "temp", "value": 1}}'
        aegis-updates adopt --set-up --yes
        roll='aegis-updates roll {NEW} --file /releases/{NEW} {FAST}'
        exits_with 10 $roll --yes > screen 2>&1; cat screen
        grep -e '--nodes dashboard --accept-loss timeseries' screen
        exits_with 3 in_terminal 'aegis-updates restart --nodes dashboard' 1
        exits_with 10 aegis-updates cluster can-stop dashboard --wait
        exits_with 10 aegis-updates node drain dashboard --reason test --wait --yes
        aegis-updates cluster can-stop axonml
        all_serve {OLD}; [ "$(points)" = 1 ]
        echo erase | script -qec "$roll" /dev/null; all_serve {NEW}
        aegis-updates plan show p-2 -o json | jq -e '.plan.data_policy.accept_loss == []'
        aegis-updates plan show p-3 -o json | jq -e '.plan.data_policy.accept_loss == ["timeseries"]'"#
    ));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask lab setups"]
async fn host_setups_web_page_shows_the_commands_for_a_refused_roll() {
    let layout = Layout::boot(Manager::Systemd, Some(9090));
    layout.run(
        "aegis-updates adopt --set-up --yes
        unit tunnel 'ExecStart=/usr/bin/socat TCP-LISTEN:8460,fork TCP:127.0.0.1:7460'
        within 10 curl -fs localhost:8460/",
    );
    let token = layout.run("cat /etc/aegis-updates/admin.token");
    let browser = Browser::start().await;
    browser.sign_in("10.91.0.1:8460", token.trim()).await;
    browser.wait_for_text("New roll").await;
    browser.evaluate("location.hash = '#roll'").await;
    browser.wait_for_text("Download from a URL").await;
    browser.type_into("roll-version", NEW).await;
    let release = prebuilt_server(NEW).path;
    browser
        .type_into("roll-file", release.to_str().unwrap())
        .await;
    browser.click("Preview").await;
    browser.wait_for_text("This roll cannot start").await;
    let is_hidden = "document.getElementById('roll-start').hidden";
    assert_eq!(browser.evaluate(is_hidden).await, true);

    let read = "[...document.querySelectorAll('#preview .help code')].map((it) => it.textContent)";
    let commands: Vec<String> = serde_json::from_value(browser.evaluate(read).await).unwrap();
    let [checked, erasing] = commands.as_slice() else {
        panic!("expected two commands: {commands:?}");
    };
    assert!(!checked.contains("--accept-loss"), "{checked}");
    assert!(
        erasing.ends_with("--nodes dashboard --accept-loss timeseries"),
        "{erasing}"
    );
    layout.run(&format!(
        "{checked} --yes {FAST}; serves {OLD} 9090
        {erasing} --yes {FAST}; all_serve {NEW}"
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_accepted_loss_of_tables_does_not_pause_the_roll() {
    Layout::boot(Manager::Systemd, Some(9090)).run(&format!(
        r#"sql() {{ curl -fs -o /dev/null localhost:9090/api/v1/query -H "X-Forwarded-For: 10.0.0.$((RANDOM % 250))" --json "{{\"sql\": \"$1\"}}"; }}
        sql 'CREATE TABLE orders (id INT)'; sql 'INSERT INTO orders VALUES (1)'
        for _ in {{1..40}}; do sql 'SELECT * FROM orders'; done
        aegis-updates adopt --set-up --yes
        until [ -e stop ]; do sql 'SELECT * FROM orders' || true; sleep 0.1; done > /dev/null 2>&1 &
        aegis-updates --yes roll {NEW} --file /releases/{NEW} --nodes dashboard --accept-loss sql,timeseries --soak 8s
        touch stop; serves {NEW} 9090; exits_with 22 sql 'SELECT * FROM orders'"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_unknown_peer_keeps_the_cluster_unarmed() {
    Layout::boot(Manager::Systemd, None).run(
        r#"$SHARED --port 9095 --node-id 'old node;1' --peers 127.0.0.1:9090 > /dev/null 2>&1 &
        has_joined() { curl -fs localhost:9090/api/v1/cluster/peers | grep -q 9095; }
        within 60 has_joined; kill -KILL $!; exits_with 137 wait $!
        aegis-updates adopt --set-up --yes 2> screen || { cat screen; false; }
        cat screen; grep -q 9095 screen; status_has Observe-only
        $(grep -o 'aegis-updates node arm[^`]*' screen); exits_with 1 status_has Observe-only"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_single_node_with_a_login() {
    let host = Host::boot();
    host.copy(&prebuilt_server(OLD).path, "/opt/aegis/aegis-server");
    host.copy(&prebuilt_server(NEW).path, &format!("/releases/{NEW}"));
    Layout::on(host).run(&format!(
        r#"unit aegis User=aegis Restart=always "ExecStart=/opt/aegis/aegis-server $ARGS" \
            'Environment=AEGIS_ADMIN_USERNAME=admin AEGIS_ADMIN_PASSWORD=Correct-Horse-42'
        within 60 serves {OLD}
        in_terminal 'aegis-updates adopt --set-up' 1 | tee screen
        grep -qx admin /etc/aegis-updates/database.credentials
        $(tail -n 1 screen | sed 's/VERSION/{NEW}/; s|FILE|/releases/{NEW}|') --yes {FAST}
        serves {NEW}"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_manual_steps_work_when_pasted() {
    for manager in [Manager::Systemd, Manager::Pm2] {
        Layout::boot(manager, None).run(&format!(
            r#"curl -fs localhost:7001/api/v1/vault/secrets/a%2Fb -X PUT --json '{{"value": "hush"}}'
            exits_with 3 in_terminal 'aegis-updates adopt' 0 > screen
            cat screen; grep -q 'adopt --set-up' screen; grep -q secrets screen
            file=/opt/Aegis-DB/ecosystem.config.js
            [ ! -e $file ] || sed -Ei 's|aegis-server(.*--port ([0-9]+))|node-\2/aegis-server\1|' $file
            sed -n "s|ECOSYSTEM_FILE|$file|; /^# The database/,\$p" screen > steps
            . ./steps > /dev/null; all_serve {OLD}
            curl -fs localhost:7001/api/v1/vault/secrets/a%2Fb | grep hush
            in_terminal 'aegis-updates adopt' 0 | tee screen
            $(grep -o 'aegis-updates adopt --set-up' screen) --yes
            within 30 status_has '^OK 3 nodes'"#
        ));
    }
}
