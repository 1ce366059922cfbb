#!/bin/bash
# The steps of `host_setups/departure.rs`. Needs `operator.sh` and `advice.sh`.
: "${SHARED:?}" "${OLD:?}" "${NEW:?}" "${FAST:?}" "${AEGIS_HOME:?}"

install_package() { dpkg --force-unsafe-io --no-triggers -i "$1" > /dev/null; rm -f departure.log; }
count_links() { find /opt/aegis-updates -type l | wc -l; }

roll_and_roll_back() {
    each_node write_records
    set_up
    roll_some
    roll_back
    all_serve "$OLD"
}

# The node that the roll leaves out still starts the shared file.
stop_daemons_right_after_partial_roll() {
    each_node write_records
    set_up
    within 75 is_calm
    aegis-updates --yes roll "$NEW" --file "/releases/$NEW" "${FAST[@]}" "$(without_dashboard)"
    cp "$AEGIS_HOME/.pm2/dump.pm2" list-at-return
    stop_daemons
    if grep /opt/aegis-updates/dashboard list-at-return; then return 1; fi
}

return_after() { # DEPARTURE
    "$1"
    [ "$(count_links)" = 3 ]
    install_package package.deb
    # A purge keeps the ownership markers, and `adopt` asks for their deletion.
    if [ "$1" = purge_package ]; then rm /opt/aegis-updates/*/.*.aegis-updates-cluster; fi
    if [ "$1" != remove_package ]; then set_up; fi
    within 60 status_has ^OK || { aegis-updates status; return 1; }
    [ "$(count_links)" = 0 ]
}

is_locked() { compgen -G '/opt/aegis-updates/*/*.locked-by-aegis-updates' > /dev/null; }
is_down() { [ -z "$(pid_of "$1")" ]; }

await_locked_restart() {
    within 75 is_calm
    plan roll "$NEW" --file "/releases/$NEW" --nodes "${NAMES[$1],,}" --detach "${FAST[@]}"
    until is_locked && is_down "$1"; do ((SECONDS < 400)); sleep 0.05; done
}

remove_during_restart() {
    each_node write_records
    set_up
    await_locked_restart 7001
    remove_package
    exits_with 1 is_locked
    within 10 serves "$NEW" 7001
    check_records
}

remove_after_interrupted_restart() {
    install_package package.deb
    within 120 is_settled
    await_locked_restart 9091
    daemons kill --signal=KILL
    daemons stop
    remove_package
    [ ! -L /opt/aegis-updates/nexusscribe/aegis-server ]
    grep -F 'chmod +x /opt/aegis-updates/nexusscribe/aegis-server' departure.log
    # The steps require a shared binary that is not older than the node's.
    install "/releases/$NEW" "$SHARED"
    follow_remaining_steps
    # The listener lets clients in once its lease has ended.
    within 90 all_up
    within 60 check_records
}

roll_back_after_restart_in_soak() {
    each_node write_records
    set_up
    depart_in_soak roll_all restart_all
    within 30 all_serve "$NEW"
    each_node write_records
    within 30 status_has 'outside'
    # The operator's restart was an outage without a listener, which is a possible loss.
    exits_with 13 timeout 300 aegis-updates --yes rollback
    all_serve "$OLD"
    check_records
    within 30 cmp "$SHARED" /opt/aegis-updates/axonml/aegis-server
}
