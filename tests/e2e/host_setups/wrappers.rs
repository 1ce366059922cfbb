//! A plan's stop lets a wrapped database finish its save (R25). The scripts are in `tests/lab/wrappers.sh`.

use super::host::Host;

const FLUSH: &str = "'ExecStop=/usr/bin/curl -fso /var/tmp/flushed localhost:9090/health'";

fn run(wrapper: &str, script: &str) {
    let host = Host::boot();
    let steps = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/wrappers.sh");
    host.copy(steps.as_ref(), "/opt/wrappers.sh");
    if script.contains("under_pm2") {
        host.install_pm2();
    }
    host.run(&format!(
        ". /opt/wrappers.sh; prepare; wrapper {wrapper}; {script}"
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn systemd_spares_the_wrapper_and_the_reader() {
    for (wrapper, settings) in [
        ("forward", "Restart=always KillMode=mixed"),
        ("runuser", "Restart=always"),
        ("exec", "Restart=on-failure TimeoutStopSec=300"),
        ("linger", "Restart=no"),
    ] {
        let script = format!(
            "under_systemd {settings}; form; roll_and_check SIGTERM
            if is_warned < said; then exit 1; fi"
        );
        run(wrapper, &script);
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn looping_wrapper_starts_nothing_before_the_copy() {
    for start in [
        "under_systemd Restart=always".to_owned(),
        format!("under_systemd Restart=no {FLUSH}"),
        "under_pm2 --kill-timeout 300000".to_owned(),
    ] {
        let script = format!("{start}; form; roll_and_check SIGTERM --back-up-data");
        run("loop", &script);
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn units_stop_command_runs_first_in_a_roll_and_its_rollback() {
    let script = format!(
        "under_systemd Restart=always {FLUSH}; form > adopted 2>&1
        is_warned < adopted; aegis-updates doctor | is_warned
        roll_and_check SIGTERM; is_warned < said; rm flushed
        aegis-updates --yes rollback; serves 1.0.0; check_stops 2; [ -s flushed ]"
    );
    run("runuser", &script);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn database_that_outlives_a_failed_stop_command_is_signalled() {
    let script = "under_systemd Restart=always KillMode=process ExecStop=/bin/false; form
        roll_with_signals SIGTERM; rm -f alert; check_stops 1";
    run("pipe", script);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn sigint_is_sent_only_once() {
    let interrupt = "'ExecStop=-/usr/bin/pkill -INT -x aegis-server'";
    let configure = r#"configure '/^\[database]/a stop_signal = "SIGINT"'"#;
    for (settings, step, signals) in [
        ("", "true", "SIGINT"),
        (interrupt, "true", "SIGINT SIGTERM"),
        (interrupt, configure, "SIGINT"),
    ] {
        let script = format!(
            "under_systemd Restart=on-failure KillSignal=SIGINT {settings}; form; {step}
            roll_and_check '{signals}'"
        );
        run("pipe", &script);
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn pm2_spares_the_wrapper_and_the_reader() {
    for (wrapper, options, check) in [
        ("cleanup", "", "[ -e cleaned ]"),
        ("runuser", "--kill-timeout 300000", ""),
        ("linger", "--no-autorestart", ""),
    ] {
        let script = format!("under_pm2 {options}; form; roll_and_check SIGTERM; {check}");
        run(wrapper, &script);
    }
}

/// The supervisor starts the next process itself, with its own log.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn supervisor_spares_the_wrapper_and_the_reader() {
    for wrapper in ["pipe", "runuser"] {
        let script = "by_hand; form; roll_with_signals SIGTERM; grep 'saved, bye' $LOG";
        run(wrapper, script);
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn configured_commands_spare_the_wrapper_and_the_reader() {
    let commands = r#"commands = { start = ["systemctl", "start", "aegis"], status = ["systemctl", "is-active", "aegis"] }"#;
    let script = format!(
        r#"under_systemd Restart=no; form
        configure '/^unit =/d; s/^manager = .*/manager = "command"\n{commands}/'
        roll_and_check SIGTERM"#
    );
    run("pipe", &script);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn drop_in_of_an_earlier_release_is_removed() {
    let script = r"under_systemd Restart=always KillMode=mixed; form; systemctl stop aegis-updates
        printf '%s\n' '[Service]' KillMode=control-group TimeoutStopSec=300 |
            install -D -m 644 /dev/stdin /run/systemd/system/aegis.service.d/zz-aegis-updates-stop.conf
        systemctl daemon-reload; systemctl start aegis-updates
        within 20 has_no_drop_in; within 10 sh -c 'systemctl show aegis -p KillMode | grep mixed'";
    run("forward", script);
}
