//! A setting that defeats a protection is refused, and the printed command corrects it.

use super::host::Host;

/// Expects a roll to be refused, types the printed command that contains `$1`, and rolls again.
const FOLLOW_ADVICE: &str = r#"follow_advice() {
        if roll 1.1.0 > said 2>&1; then exit 1; fi
        serves 1.0.0
        aegis-updates doctor > doctor 2>&1 || true
        for output in said doctor; do tr -s ' \n' ' ' < $output | grep "will be refused, because .*$1"; done
        eval "$(tr -s ' \n' ' ' < said | grep -o "\`[^\`]*$1[^\`]*\`" | head -n 1 | tr -d '`')"
        within 20 serves 1.0.0; sleep 3; within 30 status_has ^OK; roll 1.1.0
    }"#;

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn short_watchdog_is_refused_until_it_is_raised() {
    Host::boot().run(&format!(
        r#"{FOLLOW_ADVICE}
        unit aegis Restart=always WatchdogSec=290 "ExecStart=/opt/aegis/aegis-server $ARGS"
        form; follow_advice WatchdogSec=300"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn scheduled_restart_is_refused_until_it_is_removed() {
    let host = Host::boot();
    host.install_pm2();
    host.run(&format!(
        r#"{FOLLOW_ADVICE}
        as_aegis "pm2 start /opt/aegis/aegis-server --name aegis --cron-restart '0 0 29 2 *' --interpreter none -- $ARGS" > /dev/null
        form; follow_advice 'cron-restart 0'"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn namesake_is_renamed_without_a_restart_of_the_other_process() {
    let host = Host::boot();
    host.install_pm2();
    host.run(
        r#"as_aegis "pm2 start /bin/sleep --name aegis --interpreter none -- 600" > /dev/null
        as_aegis "pm2 start -f /opt/aegis/aegis-server --name aegis --interpreter none -- $ARGS" > /dev/null
        within 20 serves 1.0.0; other=$(pgrep -u aegis -x sleep)
        if aegis-updates adopt 2> said; then exit 1; fi
        eval "$(grep -o 'runuser .* pm2 save' said)"; kill -0 "$other"
        form; grep aegis-9090 /etc/aegis-updates/config.toml"#,
    );
}
