//! Kills the daemon after it has recorded a stop, and before it has requested it.

use super::host::Host;

/// Each rename returns late, so the record is visible before the daemon continues.
const ROLL_AND_KILL: &str = r"daemon=$(systemctl show aegis-updates --value -p MainPID); database=$(pgrep -x aegis-server)
    strace -fp $daemon -e trace=/^rename -e inject=/^rename:delay_exit=200000 > /dev/null 2>&1 &
    roll 1.1.0 --detach $FLAGS
    timeout 90 sh -c 'until [ -e /var/lib/aegis-updates/ledger/told-to-end.json ]; do sleep 0.01; done'
    kill -KILL $daemon; kill -0 $database
    within 30 serves 1.1.0; within 30 status_has ^OK";

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn next_daemon_repeats_the_request_to_systemd() {
    Host::boot().run(&format!(
        r#"unit aegis Restart=always "ExecStart=/opt/aegis/aegis-server $ARGS"
        form; FLAGS=--back-up-data; {ROLL_AND_KILL}"#
    ));
}

/// With PM2's default `kill_timeout`, the daemon signals the database itself.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn next_daemon_repeats_the_signal() {
    let host = Host::boot();
    host.install_pm2();
    host.run(&format!(
        r#"as_aegis "pm2 start /opt/aegis/aegis-server --name aegis --interpreter none -- $ARGS" > /dev/null
        form; FLAGS=; {ROLL_AND_KILL}"#
    ));
}
