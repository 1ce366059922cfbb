#!/bin/bash
# The steps of `host_setups/shutdown.rs`. Needs `operator.sh` and `advice.sh`.
# The directory `secrets.PORT` has a file for each secret that the node must hold.
: "${SHARED:?}" "${ECOSYSTEM:?}" "${NEW:?}"
CONFIG=/etc/aegis-updates/axonml.toml
DAEMON=aegis-updates@axonml
STATE=/var/lib/aegis-updates-axonml
PASSWORD=Correct-Horse-42
unset 'NAMES[9091]'
export PORTS='7001 9090'
if [ -e single-node ]; then
    unset 'NAMES[9090]'
    PORTS=7001 CONFIG=/etc/aegis-updates/config.toml DAEMON=aegis-updates STATE=/var/lib/aegis-updates
fi

# Hosts

remove_node() { # NAME PORT
    local peer="s/127.0.0.1:$2,|,127.0.0.1:$2//; s/ --peers 127.0.0.1:$2//"
    if uses_pm2; then
        sed -Ei "/aegis-$1/d; $peer" "$ECOSYSTEM"
    else
        systemctl disable --quiet --now "aegis-$1"
        sed -Ei "$peer" /etc/systemd/system/aegis-{axonml,dashboard}.service
    fi
}

shrink_layout() {
    remove_node nexusscribe 9091
    if [ -e single-node ]; then remove_node dashboard 9090; fi
    change_layout
    mkdir -p /var/log/journal
    journalctl --flush
}

start_by_hand_with_login() {
    databases disable --quiet --now
    as_aegis "cd /opt/AxonML; AEGIS_ADMIN_USERNAME=admin AEGIS_ADMIN_PASSWORD=$PASSWORD setsid -f $SHARED \
        --port 7001 --node-name AxonML --data-dir /opt/AxonML/data > by-hand.log 2>&1"
    touch has-login
    within 30 all_up
    exits_with 22 api 7001 vault/secrets
}

# Like a login session's scope, this one sends SIGHUP when it stops.
move_pm2_to_scope() {
    systemctl stop pm2-aegis
    systemd-run --quiet --scope --unit=session-1 --slice=user -p SendSIGHUP=yes -p After=systemd-user-sessions.service \
        runuser -l aegis -c 'pm2 resurrect' > /dev/null 2>&1 < /dev/null
    expect_kept
    grep 'session-.*scope' "/proc/$(pid_of 7001)/cgroup"
}

# These are the commands of the Ansible role.
adopt_without_set_up() {
    aegis-updates adopt --yes
    aegis-updates cluster init
    systemctl enable --quiet --now $DAEMON
    within 60 aegis-updates node arm --all
    expect_ok
}

# Clients

log_in() { api "$1" auth/login --json "{\"username\": \"admin\", \"password\": \"$PASSWORD\"}" | jq -er .token; }

vault() { # PORT PATH CURL_ARGUMENT…
    local token=
    # Aegis limits the rate of logins, so each process gets only one.
    if [ -e has-login ]; then
        token=/run/token.$(pid_of "$1")
        [ -s "$token" ] || log_in "$1" > "$token"
    fi
    api "$1" "vault/$2" ${token:+--oauth2-bearer "$(< "$token")"} "${@:3}"
}

set_secret() { # NAME PORT
    local value=lab-secret-$EPOCHREALTIME
    vault "$2" "secrets/$1" -X PUT --json "{\"value\": \"$value\"}" > /dev/null
    mkdir -p "secrets.$2"
    echo "$value" > "secrets.$2/$1"
}

delete_secret() { vault "$2" "secrets/$1" -X DELETE > /dev/null; rm "secrets.$2/$1"; }

# Checks

has_secrets() { # PORT
    local name value
    for name in first second third; do
        value=$(vault "$1" "secrets/$name" | grep -o 'lab-secret-[0-9.]*' || true)
        [ "$value" = "$(cat "secrets.$1/$name" 2> /dev/null)" ] || { echo "$1 has $name='$value'"; return 1; }
    done
}

# Returns 1 if no file has the text, and 2 if the search failed. It retries, because a running daemon can
# remove a file during the search.
files_with() (
    shopt -s nullglob
    for _ in 1 2 3; do
        status=0
        found=$(grep -rlIF "$1" /var/lib/aegis-updates* /var/log/aegis-updates* /etc/aegis-updates) || status=$?
        case $status in
            0) echo "$found"; return 0 ;;
            1) return 1 ;;
        esac
        sleep 0.3
    done
    return 2
)
finds_nothing() { local status=0; "$@" || status=$?; [ "$status" = 1 ]; }
has_no_plain_secret() { finds_nothing files_with lab-secret-; }
has_export() { files_with '"ciphertext":'; }
has_no_export() { finds_nothing has_export && has_no_plain_secret; }
# shellcheck disable=SC2317,SC2329 # `files_with` calls this `grep`.
rejects_failed_search() (grep() { return 2; }; ! has_no_export && ! has_no_plain_secret)
has_unit() { systemctl is-active --quiet "aegis-updates-secrets-${NAMES[$1],,}"; }
expect_secrets() { within 60 all_up; each_node within 40 has_secrets; }

# A false alarm can take a few seconds to reach the status.
expect_ok() { within 60 status_has ^OK; sleep 3; status_has ^OK > /dev/null; }
expect_kept() { expect_secrets; within 15 has_no_export; expect_ok; }

# Operators start their applications as soon as the status is OK.
expect_secrets_at_first_ok() {
    local end=$((SECONDS + 60))
    until status_has ^OK > /dev/null 2>&1; do ((SECONDS < end)) || return; done
    has_secrets 7001
}

acknowledge_losses() {
    local node
    for node in $(aegis-updates status | grep -oP 'acknowledge-loss \K\w+'); do
        aegis-updates --yes node acknowledge-loss "$node" --reason expected
    done
}

expect_loss() { # MODEL PORT
    within 60 all_up
    within 30 status_has "^ATTENTION.*${NAMES[$2],,} lost data[^.]*$1"
    aegis-updates status | grep -A 1 'lost data'
    rm -rf "secrets.$2"
    expect_secrets
    within 15 has_no_export
    acknowledge_losses
    expect_ok
}

doctor_lists() { aegis-updates doctor 2>&1 | grep "lost secrets.*$1"; [ "${PIPESTATUS[1]}" = 0 ]; }

# `doctor` names each lost secret until it is entered again.
expect_lost_names() { # PORT
    within 60 all_up
    within 30 doctor_lists '"first".*"second"'
    set_secret first "$1"
    within 20 exits_with 1 doctor_lists '"first"'
    doctor_lists '"second"'
    delete_secret first "$1"
}

# Gives every node two new secrets, under an OK status.
begin_case() {
    within 60 all_up
    within 75 status_has ^OK
    [ -e uncovered ] || each_node within 20 has_unit
    each_node set_secret first
    each_node set_secret second
}

# Describes a failed case, and lets the next one start.
recover_from_failure() {
    set +e
    aegis-updates status
    has_no_export
    journalctl --merge -n 40 -o short-precise -u 'aegis-updates*' | cut -c 8-260
    enable_daemons
    within 30 is_settled
    acknowledge_losses
    each_node delete_secret third 2> /dev/null
    rm -f /var/lib/aegis-updates*/data-checks/replaced-secrets.json
}

# Cases

enable_daemons() { if [ -e single-node ]; then systemctl enable --quiet --now $DAEMON; else daemons enable --now; fi; }
restart_units() { if uses_pm2; then systemctl restart pm2-aegis; else databases restart; fi; }

# The daemon polls a node without a data directory every 5 s.
await_poll() { sleep 8; }
has_new_process() { serves healthy "$2" && [ "$(pid_of "$2")" != "$1" ]; }
pm2_restart() { as_aegis "pm2 restart $(service_of "$1")" > /dev/null; within 30 all_up; }

crash() { # PORT
    local pid
    pid=$(pid_of "$1")
    kill -9 "$pid"
    within 30 has_new_process "$pid" "$1"
}

stop_and_start_later() {
    databases stop
    # This outlasts the time after which the daemon discards the export of a process that did not stop.
    sleep 18
    has_export | xargs stat -c '%a %U' | sort -u | diff - <(echo 600 root)
    has_no_plain_secret
    stat -c '%a %U' /var/lib/.aegis-updates-keys/* | sort -u | diff - <(echo 600 root)
    databases start
    expect_kept
}

restart_daemons() {
    daemons stop
    has_no_export
    daemons start
    has_no_export
    expect_kept
}

check_stop_delay() {
    journalctl --merge -o short-unix -u aegis-updates-secrets-axonml | awk '
        / Stopping / { began = $1 }
        / Stopped / { delay = $1 - began }
        END { print "the unit delayed the shutdown by " delay " s"; exit !(delay > 0 && delay <= 30) }'
}

set_other_value_before_import() {
    local earlier file
    earlier=$(< secrets.7001/first)
    within 60 all_up
    set_secret first 7001
    enable_daemons
    expect_secrets
    within 30 status_has '^ATTENTION.*replaced-secrets.json'
    file=$(aegis-updates status | grep -o -m 1 '/\S*replaced-secrets.json')
    has_no_plain_secret
    python3 /usr/share/doc/aegis-updates/docs/runbooks/read_export.py "$file" | grep -F "$earlier"
    rm "$file"
    expect_kept
}

# Like an application that revokes its credentials as it stops, and stores new ones at its next start.
delete_secret_during_stop() { # SECONDS
    unit application Type=oneshot RemainAfterExit=yes ExecStart=/bin/true "ExecStop=/bin/sleep $1" \
        'ExecStop=/usr/bin/curl -fsX DELETE localhost:7001/api/v1/vault/secrets/second' '[Unit]' After=aegis-axonml.service
    rm secrets.7001/second
    await_poll
}

expect_kept_or_reported() {
    within 60 is_settled
    within 30 has_no_export
    if has_secrets 7001; then expect_kept; return; fi
    within 20 status_has '^ATTENTION.*axonml .*lost data'
    aegis-updates status | grep -A 1 'lost data'
    acknowledge_losses
}

# The first node is the only voter, and its daemon is disabled.
import_without_quorum() {
    within 60 all_up
    within 40 has_secrets 9090
    within 15 exits_with 1 grep -rlI -e lab-secret- -e '"ciphertext":' /var/lib/aegis-updates-dashboard
    within 30 status_has "NO QUORUM"
    enable_daemons
    expect_kept
}

change_secrets_in_soak() {
    plan roll "$NEW" --file "/releases/$NEW" --nodes axonml --soak 20s --drain-grace 0s --ready-settle 0s > /dev/null 2>&1 &
    within 90 is_soaking || { cat plan.log; return 1; }
    delete_secret first 7001
    set_secret second 7001
}

# The plan may count the reboot against the release and roll back.
finish_interrupted_plan() {
    expect_secrets
    finish_plan || echo "the plan's exit code is $?"
    within 30 is_settled
    expect_secrets
    within 15 has_no_export
    exits_with 1 status_has 'lost data[^.]*vault'
}

use_small_disk() {
    if mountpoint -q "$STATE"; then return; fi
    systemctl stop $DAEMON
    truncate -s 320M /state.disk
    mkfs.xfs -q /state.disk
    mv "$STATE" state
    mkdir "$STATE"
    echo "/state.disk $STATE xfs loop" >> /etc/fstab
    systemctl daemon-reload
    mount "$STATE"
    cp -a state/. "$STATE"
    systemctl start $DAEMON
    expect_ok
}

# The daemon is stopped first, so that it frees no space afterwards.
fill_disk() {
    systemctl stop $DAEMON
    exits_with 1 dd if=/dev/zero of="$STATE/filler" bs=4k status=none
}

free_disk() {
    within 60 all_up
    sleep 8
    aegis-updates status || true
    has_secrets 7001 || exits_with 1 status_has ^OK
    rm "$STATE/filler"
}

turn_off() { # KEY
    sed -i "/^\[database\]/a $1 = false" $CONFIG
    systemctl restart $DAEMON
    touch uncovered
    expect_ok
}

# The daemon must be disabled, so that it cannot have imported and deleted an export.
expect_no_export() { has_no_export; enable_daemons; expect_loss vault 7001; }

restore_default() {
    aegis-updates doctor 2>&1 | grep 'export_at_shutdown'
    sed -i /^export_at_shutdown/d $CONFIG
    systemctl restart $DAEMON
    within 20 has_unit 7001
    rm uncovered
}

empty_vaults() { each_node delete_secret first; each_node delete_secret second; await_poll; }
write_key_in_memory() { write_records 9090; await_poll; }

restart_twice_and_crash_twice() {
    empty_vaults
    for _ in 1 2; do each_node pm2_restart; sleep 3; within 10 status_has ^OK; done
    crash 7001
    within 15 status_has ^OK
    expect_ok
    # Nothing shows that the node without a data directory was still empty.
    crash 9090
    within 30 status_has 'may have lost data: a restart may have lost records that the host could not count'
    acknowledge_losses
    within 15 status_has ^OK
    crash 7001
    within 15 status_has 'restarted unexpectedly twice'
    exits_with 1 status_has 'lost data'
}

leave_and_check() {
    systemctl disable --quiet --now $DAEMON
    has_unit 7001
    aegis-updates node leave --yes --config $CONFIG
    [ "$(systemctl show --value -p LoadState aegis-updates-secrets-axonml)" = not-found ]
    has_no_export
    has_secrets 7001
}
