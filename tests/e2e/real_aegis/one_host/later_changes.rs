//! Tests `adopt --set-up` and `doctor` on a host where nodes are added, left out or stopped.

use super::FAST;
use super::layout::Layout;
use crate::host_setups::host::Host;
use crate::real_aegis::{NEW, OLD, prebuilt_server};

/// Runs `script` on a host without nodes. `node PORT` starts one from the shared binary.
fn run(host: Host, script: &str) {
    host.copy(
        &prebuilt_server(OLD).path,
        "/opt/Aegis-DB/target/release/aegis-server",
    );
    host.copy(&prebuilt_server(NEW).path, &format!("/releases/{NEW}"));
    Layout::on(host).run(&format!(
        r#"OLD={OLD} NEW={NEW} FAST='{FAST} --allow-downtime --yes'
        # A test host cannot synchronize its clock, and `doctor` skips that check without this program.
        rm -f /usr/bin/timedatectl; ip route add default via 10.91.0.254
        node() {{
            unit n$1 User=aegis Restart=always "ExecStart=$SHARED --host 0.0.0.0 --port $1 --node-name n$1 --data-dir /var/lib/aegis/$1"
            within 60 serves healthy $1
        }}
        set_up() {{ aegis-updates adopt --set-up --yes "$@"; }}
        trap 'echo "failed: $BASH_COMMAND"' ERR
        {script}"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_nodes_are_added_before_and_after_a_roll() {
    run(
        Host::boot(),
        r#"node 9090; set_up; first=$(pid_of 9090) config=/etc/aegis-updates/config.toml
        echo '# A comment' >> $config
        aegis-updates node drain n9090 --reason test --allow-downtime --yes
        node 9091; exits_with 3 set_up; exits_with 1 grep shared_path $config
        aegis-updates node undrain n9090; within 30 status_has ^OK
        systemctl stop aegis-updates; set_up
        grep shared_path $config; grep 'A comment' $config; [ $(pid_of 9090) = $first ]
        set_up 2>&1 | grep 'no change'
        aegis-updates roll $NEW --file /releases/$NEW $FAST
        within 30 cmp $SHARED /releases/$NEW
        node 7001; set_up; status_has "^OK 3 nodes on $NEW"
        set_up 2>&1 | grep 'no change'; aegis-updates adopt 2>&1 | grep 'no change'
        aegis-updates restart $FAST
        for port in $PORTS; do [ /proc/$(pid_of $port)/exe -ef /opt/aegis-updates/n$port/aegis-server ]; done
        for file in /etc/aegis-updates/*.toml; do aegis-updates doctor --config $file; done"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_set_up_includes_only_the_chosen_nodes() {
    run(
        Host::boot(),
        r#"node 9090; node 9091; node 7001
        install -d -o nobody /srv/test
        (cd /; exec runuser -u nobody -- $SHARED --port 9095 --data-dir /srv/test) > /dev/null 2>&1 &
        within 60 serves healthy 9095
        set_up --port 9091; status_has '^OK 1 node'
        set_up; status_has '^OK 3 nodes'
        chown root /srv/test; set_up --port 9095 2>&1 | grep 'cannot write'
        ss -Hltnp | grep aegis-updates | exits_with 1 grep -v 127.0.0.1:
        aegis-updates doctor > report || { cat report; false; }
        grep -x 'ok   vault: a reboot keeps the secrets' report
        systemctl stop n9090; exits_with 78 aegis-updates doctor > /dev/null"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_manual_stops_a_supervised_database() {
    let guide = include_str!("../../../../docs/guides/reboot.md");
    let section = guide.split_once("## Stop a database").unwrap().1;
    let steps = section
        .split("```")
        .nth(1)
        .unwrap()
        .trim_start_matches("sh");
    run(
        Host::boot(),
        &format!(
            r#"as_aegis "setsid $SHARED $ARGS > /dev/null 2>&1 &"; within 60 serves $OLD; set_up
            {steps}
            within 30 exits_with 1 serves $OLD; sleep 5; exits_with 1 serves $OLD
            systemctl start aegis-updates; within 60 serves $OLD"#
        ),
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_advice_starts_a_pm2_outside_the_path() {
    let host = Host::boot();
    host.install_pm2();
    run(
        host,
        r#"bin=$AEGIS_HOME/.nvm/versions/node/v20/bin; mkdir -p $bin; mv /usr/local/bin/pm2 $bin
        pm2() { as_aegis "PATH=$bin:\$PATH pm2 $1" > /dev/null; }
        pm2 "start $SHARED --name 'My Database' -- $ARGS"; pm2 save; within 60 serves $OLD
        aegis-updates adopt
        for mishap in 'stop 0' kill; do
            pm2 "$mishap"; exits_with 78 aegis-updates doctor > report; grep FAIL report
            eval "$(grep -om 1 'runuser [^`]*' report)" > /dev/null < /dev/null; within 30 serves $OLD
        done"#,
    );
}
