#!/bin/bash
# The steps of `host_setups/power_cuts.rs`. Needs `operator.sh` and `advice.sh`.
: "${SHARED:?}" "${ECOSYSTEM:?}" "${OLD:?}" "${NEW:?}" "${FAST:?}"
unset 'NAMES[9090]'
export PORTS='7001 9091'

remove_third_node() { sed -Ei '/aegis-dashboard/d; s/127.0.0.1:9090,|,127.0.0.1:9090//' "$ECOSYSTEM"; }

# The daemons start only on request, and stay down after a fail point.
prepare_host() {
    change_layout remove_third_node
    mkdir /etc/systemd/system/aegis-updates@.service.d
    printf '%s\n' '[Service]' Environment=AEGIS_UPDATES_FAIL_POINT=/opt/fail-point Restart=no \
        > /etc/systemd/system/aegis-updates@.service.d/test.conf
    install -o aegis -m 644 /dev/null /opt/fail-point
    each_node write_records
    set_up
    daemons disable
}

start_daemons() { within 30 all_up; daemons start; within 60 is_calm; }
roll_first_node() { plan roll "$NEW" --file "${1:-/releases/$NEW}" --nodes axonml "${FAST[@]}"; }

has_reached() { # STEP
    case $1 in
        soaking) is_soaking ;;
        ended) [ -e plan.code ] ;;
        *) [ -e /opt/fail-point.reached ] ;;
    esac
}

# Starts a plan, and freezes the daemons at STEP.
run_until() { # SCENARIO STEP
    local command trigger=/opt/fail-point
    case $1 in
        roll) command=(roll_first_node) ;;
        rollback) command=(roll_back) ;;
        automatic-rollback) command=(roll_first_node /releases/drops-keys) trigger=/opt/AxonML/fail-point ;;
    esac
    if [ "$2" = soaking ]; then FAST=(--soak 10s --drain-grace 0s --ready-settle 0s); fi
    start_daemons
    # A reboot after this roll would move the second node to the release too.
    if [ "$1" = rollback ]; then roll_first_node "/releases/$NEW"; fi
    each_node write_records
    echo "$2" > $trigger
    record plan.code "${command[@]}" > run.log 2>&1 &
    until has_reached "$2" || [ -e plan.code ]; do sleep 0.1; done
    cat run.log
    within 10 has_reached "$2" || { echo "the plan did not reach $2"; return 1; }
    daemons kill --signal=STOP 2> /dev/null || true
    if [[ $2 != *.* ]]; then each_node write_records; fi
    # Aegis does not sync its files, and that loss is not under test.
    find /opt/*/data written.* -type f -exec sync {} +
    sync .
}

check_and_write() {
    within 30 all_up
    versions
    each_node write_records
    if [ -e keys-were-dropped ]; then sed -i /^key-/d written.7001; fi
    check_records
}

copies_are_current() {
    local port
    for port in $PORTS; do runs_file "/opt/aegis-updates/${NAMES[$port],,}/aegis-server" "$port" || return; done
}

recover() { # SCENARIO
    local code=0 remedy
    trap '(($? == 0)) || { versions; aegis-updates status; }' EXIT
    rm -f /opt/fail-point /opt/AxonML/fail-point
    if [ "$1" = automatic-rollback ]; then touch keys-were-dropped; fi
    within 30 serves healthy 9091
    # Without `pm2 save`, the saved list may still name an older private copy.
    as_aegis "pm2 delete all && pm2 start $ECOSYSTEM" > /dev/null
    check_and_write

    daemons start
    finish_plan || code=$?
    echo "the plan's exit code is $code"
    # The plan must not hang, and a requested rollback must complete. Any other may fail or ask for an operator.
    ((code != 124))
    # The power cut leaves a gap in the replicated writes, which is a possible loss.
    if [ "$1" = rollback ]; then ((code == 0)) || has_ended_with_loss; fi
    # The deleted keys can be restored only at the cost of the newer ones. That must not cost a document.
    if [[ $1 == automatic-rollback && $code == 13 ]] && remedy=$(grep -m 1 -oP 'aegis-updates rollback \S+ --accept-loss keys(?= --accept-loss-on|$)' status.log); then
        type_command "$remedy" || has_ended_with_loss
    fi
    check_and_write

    # PM2's saved list and the shared file must both be safe to start. The saved list is not until the daemons have
    # updated the private copies, which docs/reference/hosts.md states as a limit.
    SECONDS=0
    within 15 copies_are_current || true
    echo "waited $SECONDS s for the private copies"
    systemctl restart pm2-aegis
    check_and_write
    start_from_file
    check_and_write
}
