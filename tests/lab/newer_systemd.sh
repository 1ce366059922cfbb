#!/bin/bash
# The steps of `newer_systemd.rs`. Needs the definitions in `host_setups/host.rs` and wrappers.sh.
: "${ARGS:?}" "${DATABASE:?}"

roll_and_roll_back() {
    roll 1.1.0
    serves 1.1.0
    aegis-updates --yes rollback
    serves 1.0.0
    journalctl -u aegis -o cat > journal
    if grep 'Permission denied' journal "$LOG"; then return 1; fi
    [ ! -e alert ]
    within 10 has_no_drop_in
}

# The configured signal leaves the unit running, so systemd restarts it during the start lock.
own_signal() {
    unit aegis Restart=always RestartSec=1ms "ExecStart=$DATABASE" '[Unit]' OnFailure=alert.service
    form
    configure '/^\[database]/a stop_signal = "SIGINT"'
    roll_and_roll_back
}

wrapped() {
    wrapper pipe
    under_systemd Restart=always RestartSec=1ms
    form
    roll_and_roll_back
    check_stops 2
}

# The start script would make the locked private copy executable.
private_copy() {
    local copy=/opt/aegis-updates/a/aegis-server node
    for node in a:9090 b:9091; do
        unit "${node%:*}" Restart=always 'ExecStartPre=/bin/chmod +x /opt/aegis/aegis-server' \
            "ExecStart=/opt/aegis/aegis-server --port ${node#*:} --data-dir /var/lib/aegis/${node%:*} --node-id ${node%:*}"
        within 20 serves healthy "${node#*:}"
    done
    aegis-updates --yes adopt --set-up > /dev/null
    roll 1.1.0 --nodes a
    systemctl stop aegis-updates@a
    touch $copy.locked-by-aegis-updates
    chmod -x $copy
    systemctl kill a
    within 10 sh -c 'systemctl show a -p SubState | grep =condition'
    sleep 1
    [ ! -x $copy ]
    chmod +x $copy
    within 10 serves 1.1.0
}

# A new daemon has no cached status of the unit.
restart_daemon() { systemctl restart aegis-updates; within 20 status_has "$1"; }

other_unit_enabled() {
    unit other ExecStart=/bin/true '[Install]' WantedBy=multi-user.target
    unit aegis Restart=always "ExecStart=$DATABASE"
    form
    systemctl enable --no-reload other
    [ "$(systemctl show aegis --value -p NeedDaemonReload)" = yes ]
    restart_daemon ^OK
    sleep 3
    if status_has daemon-reload; then return 1; fi

    echo Environment=A=1 >> /etc/systemd/system/aegis.service
    systemd-analyze verify aegis.service
    restart_daemon daemon-reload

    sed -i '$d' /etc/systemd/system/aegis.service
    systemctl daemon-reload
    systemctl disable --no-reload other
    restart_daemon ^OK
    roll 1.1.0 --back-up-data
}
