//! A plan keeps a unit down without a failed start, and systemd kills no database that is saving.

use super::WRAPPER;
use super::host::Host;

const ALERT: &str = r"printf '%s\n' '[Service]' 'ExecStart=/bin/touch /var/tmp/alert' > /etc/systemd/system/alert.service
    has_no_drop_in() { ! systemctl cat aegis | grep zz-aegis-updates; }";

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn stop_may_outlast_the_units_timeout() {
    for policy in ["always", "on-failure"] {
        Host::boot().run(&format!(
            r#"{ALERT}
            unit aegis Restart={policy} TimeoutStopSec=1 'ExecStop=/bin/sh -c "sleep 2; touch /var/tmp/saved"' \
                "ExecStart=/opt/aegis/aegis-server $ARGS" '[Unit]' OnFailure=alert.service
            form; echo >> /etc/systemd/system/aegis.service
            if roll 1.1.0 > said 2>&1; then exit 1; fi
            grep daemon-reload said; systemctl daemon-reload
            roll 1.1.0 --back-up-data; [ -e saved ]; [ ! -e alert ]
            within 10 has_no_drop_in; [ "$(systemctl show aegis --value -p TimeoutStopUSec)" = 1s ]"#
        ));
    }
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn unit_that_spares_its_database_is_stopped_without_a_failed_start() {
    Host::boot().run(&format!(
        r#"{ALERT}; {WRAPPER}; echo one | install -D /dev/stdin /var/lib/aegis/documents/items
        unit aegis Restart=always RestartSec=1ms KillMode=process ExecStart=/opt/aegis/run.sh '[Unit]' OnFailure=alert.service
        form; roll 1.1.0; serves 1.1.0; [ ! -e alert ]; [ "$(pgrep -xc aegis-server)" = 1 ]
        within 10 has_no_drop_in; [ "$(systemctl show aegis --value -p KillMode)" = process ]"#
    ));
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn start_lock_fails_no_start_of_a_unit_that_our_signal_stops() {
    Host::boot().run(&format!(
        r#"{ALERT}; echo one | install -D /dev/stdin /var/lib/aegis/documents/items
        unit aegis Restart=always RestartSec=1ms "ExecStart=/opt/aegis/aegis-server $ARGS" '[Unit]' OnFailure=alert.service
        form; sed -i '/^\[database]/a stop_signal = "SIGINT"' /etc/aegis-updates/config.toml
        systemctl restart aegis-updates; within 20 status_has ^OK
        roll 1.1.0; serves 1.1.0; [ ! -e alert ]
        if journalctl -u aegis | grep "Permission denied"; then exit 1; fi
        within 10 has_no_drop_in"#
    ));
}
