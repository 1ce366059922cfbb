#!/bin/bash
# The two halves of each test in `real_aegis/relocation.rs`. Needs `operator.sh`.
: "${SHARED:?}" "${PORTS:?}" "${OLD:?}" "${NEW:?}"

is_swapped() {
    local file
    for file in /opt/aegis-updates/*/aegis-server; do cmp -s "$file" "/releases/$NEW" && return; done
}

has_reached() { # STEP
    case $1 in
        swapped) is_swapped ;;
        serving) compgen -G 'served.*' > /dev/null ;;
        *) [ -e /opt/fail-point.reached ] ;;
    esac
}

write_if_updated() { if [ ! -e "served.$1" ] && serves "$NEW" "$1" && write_records "$1"; then touch "served.$1"; fi; }

# Starts a roll, and freezes the daemons at STEP. They do not start at the next boot.
roll_until() { # STEP
    local pids job
    mkdir /etc/systemd/system/aegis-updates@.service.d
    printf '%s\n' '[Service]' Environment=AEGIS_UPDATES_FAIL_POINT=/opt/fail-point > /etc/systemd/system/aegis-updates@.service.d/test.conf
    cp "$SHARED" "/releases/$OLD"
    stat -c '%U %a' "$SHARED" > attributes
    each_node write_records
    sync -f .
    set_up
    daemons disable
    sync /etc/systemd/system/multi-user.target.wants
    echo "$1" > /opt/fail-point
    mapfile -t pids < <(daemons show --value -p MainPID | grep '^[1-9]')
    roll_all > roll.log 2>&1 &
    job=$!
    until has_reached "$1"; do
        kill -0 $job || { cat roll.log; echo "the roll did not reach $1"; return 1; }
        if [ "$1" = serving ]; then each_node write_if_updated; sleep 0.1; fi
        sleep 0.02
    done
    kill -STOP "${pids[@]}" || true
    cat roll.log
    each_node write_if_updated
    # Under PM2, the shared file is replaced before the release's first start. Under systemd, after its soak.
    if [[ $1 == shared.* ]]; then
        if uses_pm2; then exits_with 1 has_reached serving; else has_reached serving; fi
    fi
    # Aegis does not sync its files, and that loss is not under test.
    find /opt/*/data written.* -type f -exec sync {} +
    sync .
}

check_node() { # PORT
    local own=/opt/aegis-updates/${NAMES[$1],,}/aegis-server
    if [ -e "served.$1" ]; then
        within 60 serves "$NEW" "$1"
    elif [ -e "$own.locked-by-aegis-updates" ] && [ ! -x "$own" ]; then
        # The start lock keeps the node down until its daemon has copied the data.
        [ -z "$(version_of "$1")" ]
        return
    else
        within 60 serves healthy "$1"
    fi
    [ -z "$(missing_records "$1")" ]
}

check_shared_file() {
    cmp -s "$SHARED" "/releases/$OLD" || cmp "$SHARED" "/releases/$NEW"
    stat -c '%U %a' "$SHARED" | diff - attributes
}

recover() {
    trap 'versions; aegis-updates status' EXIT
    rm -f /opt/fail-point
    # Without the daemons, only the manager's saved configuration decides what starts.
    check_shared_file
    each_node check_node
    versions

    # The plan continues, or rolls back if the outage counted as a quorum loss.
    daemons enable --now
    within 150 is_settled
    cat status.log
    all_up
    check_shared_file
    check_records
    if versions | grep -qF "$OLD"; then roll_all; fi
    within 30 cmp "$SHARED" "/releases/$NEW"
    check_shared_file
    [ "$(find "${SHARED%/*}" -type f -size +1M)" = "$SHARED" ]
    each_node write_records
    start_from_file
    all_serve "$NEW"
    check_records
}
