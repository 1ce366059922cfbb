//! Tests the deployment that Aegis documents: three nodes on one host, from one binary, without
//! `--node-id`, and the first without `--data-dir`. It goes from `adopt` to a finished roll by running the printed commands.

use std::process::Stdio;

use tokio::process::Command;
use tokio::task::block_in_place;

use super::traffic::{Client, STORED_MODELS, Traffic};
use super::{NEW, OLD, assert_nothing_missing, prebuilt_server, seed};
use crate::host_setups::host::Host;

const PORTS: [u16; 3] = [7001, 9090, 9091];

/// Starts the three nodes under systemd, as its own unit files do. `arguments PORT` prints a node's
/// arguments.
const SYSTEMD: &str = r#"
for port in 7001 9090 9091; do
    unit aegis-$port User=aegis Restart=always RestartSec=5 "ExecStart=/opt/aegis/aegis-server $(arguments $port)"
done
follow_advice() { sed -n '/^# The database/,$p' refusal > steps; . ./steps; }
add_data_dir() {
    sed -i 's|--port 7001|& --data-dir /var/lib/aegis/7001|' /etc/systemd/system/aegis-7001.service.d/*
    systemctl daemon-reload; systemctl restart aegis-7001
}
"#;
/// The same under PM2. Its advice includes an edit of the ecosystem file, which `ecosystem` makes.
const PM2: &str = r#"
ecosystem() {
    for port in 7001 9090 9091; do
        printf '{"name":"aegis-%s","script":"%s","args":"%s","interpreter":"none","restart_delay":2000,"max_restarts":10%s}\n' \
            $port "$(printf $1 $port)" "$(arguments $port)" "$2"
    done | paste -sd, | sed 's/.*/{"apps":[&]}/' > $AEGIS_HOME/ecosystem.json
}
ecosystem /opt/aegis/aegis-server%.0s ''; as_aegis 'pm2 start ecosystem.json' > /dev/null
follow_advice() {
    ecosystem /opt/aegis/node-%s/aegis-server ',"kill_timeout":300000'
    eval "$(grep ^install refusal)"
    as_aegis "$(grep ^pm2 refusal | sed s/ECOSYSTEM_FILE/ecosystem.json/)" > /dev/null
}
add_data_dir() {
    ecosystem /opt/aegis/node-%s/aegis-server ',"kill_timeout":300000'
    as_aegis 'pm2 delete aegis-7001 && pm2 start ecosystem.json --only aegis-7001' > /dev/null
}
"#;

async fn adopt_and_roll(start_nodes: &str) {
    let (old, new) = (prebuilt_server(OLD), prebuilt_server(NEW));
    let host = Host::boot();
    let run = |script: &str| block_in_place(|| host.run(script));
    host.install_pm2();
    host.copy(&old.path, "/opt/aegis/aegis-server");
    host.copy(&new.path, &format!("/releases/{NEW}"));
    run(&format!(
        r#"arguments() {{
            peers=$(printf '10.91.0.1:%s\n' 7001 9090 9091 | grep -v $1 | paste -sd,)
            echo --host 10.91.0.1 --port $1 --peers $peers $([ $1 = $in_memory ] || echo --data-dir /var/lib/aegis/$1)
        }}
        in_memory=7001
        all_serve() {{ for port in 7001 9090 9091; do within 30 curl -fs 10.91.0.1:$port/health; done; }}
        {start_nodes}
        all_serve
        if aegis-updates adopt 2> refusal; then exit 1; fi
        cat refusal; follow_advice; all_serve
        aegis-updates adopt 2>&1 | tee adopted
        # The clock check of `doctor` fails on a test host, which has no time server.
        sed -n '/^aegis-updates doctor/,$p' adopted | sed '/doctor/s/$/ | grep -v ^ok/' > steps; . ./steps
        within 20 aegis-updates node arm db1-7001 db1-9090 db1-9091
        within 30 status_has ^OK
        export AEGIS_UPDATES_CONTROL_SOCKET=/run/aegis-updates-db1-7001/control.sock
        curl -fs 10.91.0.1:7001/api/v1/kv/keys -H content-type:application/json -d '{{"key":"a","value":1}}'
        if aegis-updates --yes roll {NEW} --file /releases/{NEW} > refusal 2>&1; then exit 1; fi
        cat refusal; grep -q -e --data-dir refusal
        in_memory=none; add_data_dir; all_serve; sleep 5; within 30 status_has ^OK"#
    ));

    // Put the shipped HAProxy configuration in front. Each daemon has its own agent-check port.
    let shipped = include_str!("../../../deploy/haproxy/haproxy.cfg");
    let mut config = shipped.replace(":8080", "10.91.0.254:8080");
    for (index, port) in PORTS.iter().enumerate() {
        let server = format!("10.91.0.1:{port} agent-port {}", 7463 + 10 * index);
        config = config.replace(&format!("192.0.2.{}:9090", index + 1), &server);
    }
    let config_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config_file, config).unwrap();
    let mut haproxy = Command::new("haproxy");
    haproxy.args(["-db", "-f"]).arg(config_file.path());
    let _haproxy = haproxy
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();

    let client = |address: String| Client {
        address,
        token: None,
        sessions: None,
    };
    let nodes = PORTS.map(|port| client(format!("10.91.0.1:{port}")));
    let mut written = seed(&nodes, &STORED_MODELS).await;
    let traffic = Traffic::start(client("10.91.0.254:8080".to_owned()), &STORED_MODELS, 1000);
    run(&format!(
        "export AEGIS_UPDATES_CONTROL_SOCKET=/run/aegis-updates-db1-7001/control.sock
        aegis-updates --yes roll {NEW} --file /releases/{NEW} --soak 2s --drain-grace 3s --ready-settle 3s
        if aegis-updates --yes roll 1.6.6 --file /releases/1.6.6; then exit 1; fi
        status_has '^OK 3 nodes on {NEW}'"
    ));
    traffic.finish(&mut written).await;
    assert_nothing_missing(&nodes, &written, "after a good and a bad release").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask lab setups"]
async fn host_setups_three_nodes_under_systemd() {
    adopt_and_roll(SYSTEMD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask lab setups"]
async fn host_setups_three_nodes_under_pm2() {
    adopt_and_roll(PM2).await;
}
