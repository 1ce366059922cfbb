//! Tests what operators see when a host's environment works against the daemon: reboots, clones,
//! mount options, wrong clocks and package changes. `host.rs` defines the shell functions.

use super::host::Host;

const PLAIN_UNIT: &str = r#"unit aegis Restart=always "ExecStart=/opt/aegis/aegis-server $ARGS""#;
const UNMANAGED: &str =
    "env -i setsid -f /opt/aegis/aegis-server $ARGS > /dev/null 2>&1 < /dev/null";

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn pm2_watch_is_not_triggered_and_its_advice_works() {
    for options in ["--watch", "--watch --ignore-watch logs"] {
        let host = Host::boot();
        host.install_pm2();
        host.run(&format!(
            r#"chown -R aegis /opt/aegis
            as_aegis "cd /opt/aegis; pm2 start ./aegis-server --name aegis {options} --interpreter none -- $ARGS" > /dev/null
            within 20 serves 1.0.0; pid=$(pgrep -x aegis-server)
            aegis-updates adopt; aegis-updates cluster init > admin.token; systemctl start aegis-updates
            within 20 aegis-updates node arm db1; sleep 4; [ $pid = $(pgrep -x aegis-server) ]
            advice=$({{ aegis-updates doctor || true; }} | grep '^FAIL process manager' | cut -d'`' -f2)
            [ -n "$advice" ]; eval "$advice" > /dev/null; sleep 4; within 30 status_has ^OK; roll 1.1.0"#
        ));
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn release_directory_is_readable_by_the_database_user() {
    for mode in ["755", "700"] {
        Host::boot().run(&format!(
            r#"install -D /releases/1.0.0 /opt/aegis/1.0.0/bin/aegis-server; ln -s 1.0.0 /opt/aegis/current
            unit aegis Restart=always User=aegis "ExecStart=/opt/aegis/current/bin/aegis-server $ARGS"; form
            install -D /releases/1.1.0 pack/aegis/bin/aegis-server; touch pack/aegis/words; chmod {mode} pack/aegis/bin
            tar -C pack -cf - aegis | gzip -1 > /releases/1.1.0.tar.gz
            aegis-updates --yes roll 1.1.0 --file /releases/1.1.0.tar.gz --allow-downtime --soak 1s --drain-grace 0s --ready-settle 0s
            serves 1.1.0; as_aegis 'cat /opt/aegis/current/words'"#
        ));
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn supervisor_runs_a_replaced_binary_as_the_database_user() {
    Host::boot().run(&format!(
        r#"as_aegis "{UNMANAGED}"; form
        aegis-updates --yes roll 1.1.0 --file /releases/1.1.0 --allow-downtime --soak 60s --drain-grace 0s --ready-settle 0s --detach
        within 30 status_has soaking; pid=$(pgrep -x aegis-server)
        install /releases/1.6.6 /opt/aegis/aegis-server; kill -KILL $pid; within 5 test ! -e /proc/$pid
        within 10 serves 1.1.0"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn supervisor_holds_the_start_while_the_data_disk_is_missing() {
    let host = Host::boot();
    let mount = "mkdir -p /srv/disk; mount --bind /srv/disk /var/lib/aegis";
    host.run(&format!("{mount}; {UNMANAGED}; form; roll 1.1.0; sync"));
    host.cut_power();
    host.power_on();
    host.run(&format!(
        "within 30 status_has 'start is held because the data directory'
        if serves 1; then exit 1; fi
        {mount}; within 60 serves 1.1.0"
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn daemon_that_is_shutting_down_starts_no_database() {
    Host::boot().run(&format!(
        "{UNMANAGED}; form; roll 1.1.0
        # As at shutdown, systemd does not start the daemon again.
        mkdir -p /etc/systemd/system/aegis-updates.service.d
        printf '[Service]\\nRestart=no\\n' > /etc/systemd/system/aegis-updates.service.d/shutdown.conf; systemctl daemon-reload
        for delay in 0.1 0.3 0.5 0.7 0.9 0; do
            # An unfinished request keeps the daemon in its shutdown for a few seconds.
            exec 3<> /dev/tcp/127.0.0.1/7460; printf 'POST /api/v1/updates/holds HTTP/1.1\\r\\nHost: localhost\\r\\nAuthorization: Bearer %s\\r\\nContent-Length: 9\\r\\n\\r\\n' $(cat admin.token) >&3
            sleep $delay; pkill -f '^[^ ]*/aegis-(updates|server) '; sleep 6
            if pgrep -x aegis-server; then exit 1; fi
            systemctl stop aegis-updates; systemctl reset-failed; systemctl start aegis-updates; within 30 serves 1.1.0
        done"
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn noexec_data_directory_is_found_and_its_advice_works() {
    for directory in ["/srv/updates", "/data/updates"] {
        Host::boot().run(&format!(
            r#"{PLAIN_UNIT}; within 20 serves 1.0.0; aegis-updates adopt > /dev/null 2>&1
            mount --bind /var /var; mount -o remount,bind,noexec /var; cd /var/tmp
            {{ aegis-updates doctor || true; }} | grep '^FAIL.*noexec.*node.data_dir'
            sed -i '/^\[node\]/a data_dir = "{directory}"' /etc/aegis-updates/config.toml
            eval "$({{ aegis-updates doctor || true; }} | grep '^FAIL sandbox' | cut -d'`' -f2)" || true
            aegis-updates cluster init > admin.token; systemctl reset-failed; systemctl restart aegis-updates
            within 20 aegis-updates node arm db1; within 20 status_has ^OK; roll 1.1.0"#
        ));
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn database_that_used_up_its_start_limit_gets_a_working_command() {
    Host::boot().run(&format!(
        r#"{PLAIN_UNIT} 'ExecStartPre=/usr/bin/test ! -e /run/late'; form
        touch /run/late; pkill -9 -x aegis-server; within 20 systemctl is-failed aegis; rm /run/late
        within 20 status_has 'systemctl reset-failed'
        eval "$(status_has reset-failed | grep -o 'systemctl reset-failed[^`]*' | head -n 1)"; within 20 serves 1.0.0"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn reinstalled_package_enables_the_daemon_again() {
    Host::boot().run(&format!(
        "{PLAIN_UNIT}; form; dpkg --no-triggers -r aegis-updates; serves 1.0.0
        dpkg --force-unsafe-io --no-triggers -i package.deb
        systemctl is-enabled aegis-updates; within 20 status_has ^OK"
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn join_with_a_wrong_clock_names_the_clock() {
    let hosts = Host::boot_several(2);
    hosts[0].run(r#"unit aegis Restart=always "ExecStart=/opt/aegis/aegis-server $ARGS --host 0.0.0.0 --peers 10.91.0.2:9090"; form"#);
    let token = hosts[0].run("aegis-updates cluster join-token 2> /dev/null");
    hosts[1].run(&format!(
        "unit aegis Restart=always \"ExecStart=/opt/aegis/aegis-server $ARGS --host 0.0.0.0 --peers 10.91.0.1:9090\"
        within 20 serves 1.0.0; aegis-updates adopt > /dev/null 2>&1; umask 077; echo {} > join.token
        library=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)
        LD_PRELOAD=$library FAKETIME=-20y FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1 NO_FAKE_STAT=1 \
            aegis-updates cluster join --join-token-file join.token 2>&1 | grep timedatectl
        aegis-updates cluster join --join-token-file join.token",
        token.trim()
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn copy_of_a_running_member_does_not_take_its_place() {
    Host::boot().run(&format!(
        r#"{PLAIN_UNIT}; form
        systemctl stop aegis-updates; cp -a /var/lib/aegis-updates /var/lib/copy; systemctl start aegis-updates
        {{ printf '%s\n' '[node]' 'name = "db1"' 'data_dir = "/var/lib/copy"' 'control_socket = "/run/copy.sock"' '[listen]' 'members = "127.0.0.1:7471"'
          sed -n '/^\[database\]/,/^$/p' /etc/aegis-updates/config.toml; }} > copy.toml
        within 20 status_has ^OK
        timeout 20 aegis-updates serve --config copy.toml 2>&1 | tee /dev/stderr | grep 'this host is a copy of db1'"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn database_that_outlives_its_port_is_explained() {
    Host::boot().run(&format!(
        "./reference-node mint --version 1.0.0 --fault slow-stop=60000 --out /opt/aegis/aegis-server
        {UNMANAGED}; form
        exec 3<> /dev/tcp/127.0.0.1/9090; printf 'GET /health HTTP/1.1\\r\\n' >&3
        {{ roll 1.1.0 --in-flight abort --stop-timeout 3s --timeout 30s || true; }} | tr -s ' \\n' ' ' | grep 'closed its port.*127.0.0.1'"
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn failed_exec_start_pre_does_not_quarantine_the_release() {
    Host::boot().run(&format!(
        r#"cp /releases/1.0.0 /run/allowed
        {PLAIN_UNIT} RestartSec=30 TimeoutStopSec=300 'ExecStartPre=/usr/bin/cmp /run/allowed /opt/aegis/aegis-server'; form
        if roll 1.1.0 --skip-rehearsal; then exit 1; fi
        status_has 'ExecStartPre=/usr/bin/cmp ended with exit status 1'
        cp /releases/1.1.0 /run/allowed; roll 1.1.0 --skip-rehearsal"#
    ));
}
