//! Adopts and updates a database in the setups that operators have: wrapper scripts, symbolic
//! links, dependent units, and PM2 under another user. Each test boots a host with a real systemd
//! and installs the Debian package.
//!
//! In the scripts, `form` adopts the database and creates a one-node cluster, `unit` writes and
//! starts a service, and `within N` repeats a command for up to N seconds. `host.rs` defines them.

mod advice;
mod dead_host;
mod departure;
pub mod host;
mod http_api;
mod interrupted_stop;
mod mishaps;
mod patching;
mod power_cuts;
mod privileges;
mod settings;
mod shared_binary;
pub mod shutdown;
mod stop_guard;
mod unusual;
mod wrappers;

use self::host::Host;

const WRAPPER: &str = r#"printf '#!/bin/bash\n/opt/aegis/aegis-server %s\n' "$ARGS" | install /dev/stdin /opt/aegis/run.sh"#;

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn wrapped_database_stays_in_its_unit() {
    for settings in [
        r#"Restart=always "ExecStart=/bin/sh -c '/opt/aegis/run.sh >> /var/log/aegis.log'""#,
        r#"Restart=always StateDirectoryMode=0777 "ExecStart=/usr/sbin/runuser -u aegis -- /opt/aegis/run.sh""#,
        r#"Type=oneshot RemainAfterExit=yes TimeoutStopSec=300 "ExecStart=/bin/sh -c 'nohup /opt/aegis/run.sh &'""#,
    ] {
        Host::boot().run(&format!(
            "{WRAPPER}; unit aegis {settings}; form; roll 1.1.0; serves 1.1.0
            grep aegis.service /proc/$(pgrep -x aegis-server)/cgroup
            journalctl -u aegis -o cat | cat - /var/log/aegis.log 2> /dev/null | grep '1.1.0 listens.* start 2,'"
        ));
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn edited_wrapper_or_environment_file_is_drift() {
    for (settings, file) in [
        ("ExecStart=/opt/aegis/run.sh", "/opt/aegis/run.sh"),
        (
            "EnvironmentFile=/etc/aegis.env 'ExecStart=/opt/aegis/aegis-server $OPTS'",
            "/etc/aegis.env",
        ),
    ] {
        Host::boot().run(&format!(
            "{WRAPPER}; echo OPTS=$ARGS > /etc/aegis.env; unit aegis Restart=always {settings}; form
            cp {file} original; echo X=1 >> {file}
            {{ aegis-updates doctor || true; }} | grep 'FAIL process manager: {file} changed'
            if roll 1.1.0; then exit 1; fi
            cp original {file}; roll 1.1.0"
        ));
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn dependent_units_run_after_a_roll_and_a_failed_roll() {
    Host::boot().run(
        r#"unit aegis Restart=always TimeoutStopSec=300 "ExecStart=/opt/aegis/aegis-server $ARGS"
        for pair in bound:BindsTo=aegis chained:Requires=bound idle:PartOf=aegis; do
            unit ${pair%:*} 'ExecStart=/bin/sleep infinity' '[Unit]' ${pair#*:}.service
        done
        systemctl stop idle; form
        states() { [ "$(echo $(systemctl is-active bound chained idle))" = 'active active inactive' ]; }
        roll 1.1.0 --back-up-data; within 10 states
        if roll 1.6.6; then exit 1; fi
        within 10 states; serves 1.1.0"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn doctor_finds_what_the_sandbox_blocks_and_its_advice_works() {
    Host::boot().run(
        r#"install -D /releases/1.0.0 $AEGIS_HOME/bin/aegis-server
        unit aegis Restart=always User=aegis "ExecStart=$AEGIS_HOME/bin/aegis-server $ARGS"; form
        rm -r /etc/systemd/system/aegis-updates.service.d; systemctl daemon-reload; systemctl restart aegis-updates || true
        advice=$(aegis-updates doctor | grep '^FAIL sandbox' | cut -d'`' -f2)
        eval "$advice"; within 20 status_has ^OK; roll 1.1.0; serves 1.1.0"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn versioned_link_is_moved_and_the_old_file_is_kept() {
    for (old_file, link, program) in [
        ("db-1.0.0", "db-1.0.0 current", "current"),
        ("1.0.0/db", "1.0.0 current", "current/db"),
    ] {
        Host::boot().run(&format!(
            r#"install -D /releases/1.0.0 /opt/aegis/{old_file}; (cd /opt/aegis; ln -s {link})
            unit aegis Restart=always User=aegis "ExecStart=/opt/aegis/{program} $ARGS"; form
            roll 1.1.0; serves 1.1.0; test -L /opt/aegis/current; cmp /releases/1.0.0 /opt/aegis/{old_file}
            aegis-updates --yes rollback; serves 1.0.0; cmp /opt/aegis/{program} /releases/1.0.0"#
        ));
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn pm2_of_another_user_starts_the_release_exactly_once() {
    for delay in [
        "--restart-delay 2000",
        "--restart-delay 10000",
        "--exp-backoff-restart-delay 4000",
    ] {
        let host = Host::boot();
        host.install_pm2();
        // The wait outlasts a restart timer that was not cancelled.
        let log = host.run(&format!(
            r#"as_aegis "pm2 start /opt/aegis/aegis-server --name aegis --interpreter none {delay} -- $ARGS" > /dev/null
            form; {{ aegis-updates doctor -o json || true; }} | jq -r '.checks[] | [.status, .name] | @tsv' | grep '^ok.process manager'
            roll 1.1.0; sleep 10; cat $AEGIS_HOME/.pm2/logs/*"#
        ));
        assert_eq!(log.matches("1.1.0 listens").count(), 1, "{delay}");
    }
}

/// Node.js cuts the PM2 daemon's process title short, and with it the home that the title names.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn long_pm2_home_is_read_in_full() {
    let host = Host::boot();
    host.install_pm2();
    host.run(
        r#"home=/var/lib/$(printf 'p%.0s' {1..80})
        env -i PM2_HOME=$home HOME=/var/tmp PATH=/usr/local/bin:/usr/bin pm2 start /opt/aegis/aegis-server \
            --name aegis --interpreter none -- $ARGS > /dev/null < /dev/null
        form; grep -F "$home" /etc/aegis-updates/config.toml; roll 1.1.0; serves 1.1.0"#,
    );
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn crash_shows_its_cause_under_every_manager() {
    for start in [
        r#"unit aegis Restart=always "ExecStart=/opt/aegis/aegis-server $ARGS""#,
        r#"as_aegis "pm2 start /opt/aegis/aegis-server --name aegis --interpreter none -- $ARGS""#,
        "env -i setsid -f /opt/aegis/aegis-server $ARGS > /dev/null 2>&1 < /dev/null",
    ] {
        let host = Host::boot();
        host.install_pm2();
        host.run(&format!(
            "{start}; form
            if roll 1.6.6 > rolled 2>&1; then exit 1; fi
            grep 'injected fault: crashing at start' rolled
            status_has 'node logs'
            if status_has 'injected fault'; then exit 1; fi
            aegis-updates node logs db1 | grep 'injected fault'"
        ));
    }
}
