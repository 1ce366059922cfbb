#!/bin/bash
# What an operator and the clients do on a host with Aegis's own layout. `rounds/habits/machine.rs` sources this file on
# that host, after the definitions in `host_setups/host.rs` and `real_aegis/one_host/layout.rs`.
: "${SHARED:?}" "${PORTS:?}" "${OLD:?}" "${NEW:?}" "${AEGIS_HOME:?}"
ECOSYSTEM=/opt/Aegis-DB/ecosystem.config.js
FAST=(--soak 1s --drain-grace 0s --ready-settle 0s)
[ ! -d /opt/Added ] || { NAMES[8001]=Added; PORTS+=' 8001'; }

uses_pm2() { [ -e $ECOSYSTEM ]; }
is_adopted() { compgen -G '/var/lib/aegis-updates*/member.json' > /dev/null; }
has_data() { [ -d "/opt/${NAMES[$1]}/data" ]; }
service_of() { echo "aegis-${NAMES[$1],,}"; }
version_of() { curl -fsm 2 "localhost:$1/health" | grep -oP '"version":"\K[^"]+' || true; }
versions() { local port; for port in $PORTS; do echo "$port $(version_of "$port")"; done; }
each_node() { local port; for port in $PORTS; do "$@" "$port"; done; }
all_up() { local port; for port in $PORTS; do serves healthy "$port" || return; done; }
daemons() { local names=("${NAMES[@],,}"); systemctl --quiet "$@" "${names[@]/#/aegis-updates@}"; }
databases() { local names=("${NAMES[@],,}"); systemctl "$@" "${names[@]/#/aegis-}"; }

# Clients

api() { curl -fsm 10 "localhost:$1/api/v1/$2" "${@:3}"; }

# The text is repetitive, so the newer Aegis stores the document in a form that the older one cannot read.
write_records() { # PORT
    has_data "$1" || return 0
    local id=${EPOCHREALTIME/./} text
    text=$(printf 'a usual order %.0s' {1..40})
    api "$1" documents/collections --json '{"name": "orders"}' || true
    api "$1" documents/collections/orders/documents --json "{\"document\": {\"name\": \"document-$id\", \"text\": \"$text\"}}" || return
    echo "document-$id" >> "written.$1"
    api "$1" kv/keys --json "{\"key\": \"$id\", \"value\": \"key-$id\"}" || return
    echo "key-$id" >> "written.$1"
} > /dev/null

missing_records() { # PORT
    [ -e "written.$1" ] || return 0
    { api "$1" documents/collections/orders/documents || true; api "$1" kv/keys || true; } |
        grep -oE '(document|key)-[0-9]+' | sort | comm -13 - <(sort "written.$1")
}

check_records() { if each_node missing_records | grep .; then echo 'these records are missing'; return 1; fi; }

# Habits

start_from_file() {
    touch changed-by-hand
    if uses_pm2; then as_aegis "pm2 delete all && pm2 start $ECOSYSTEM && pm2 save" > /dev/null; else databases restart; fi
}

restart_from_file() { # PORT
    touch changed-by-hand
    if uses_pm2; then
        as_aegis "pm2 restart $ECOSYSTEM --only $(service_of "$1") --update-env && pm2 save" > /dev/null
    else
        systemctl daemon-reload
        systemctl restart "$(service_of "$1")"
    fi
    within 30 serves healthy "$1"
}

# Swaps a node's peers, and checks that its next process has that argument.
edit_setting() {
    local file=/etc/systemd/system/aegis-axonml.service
    if uses_pm2; then file=$ECOSYSTEM; fi
    sed -Ei 's/(AxonML --peers )([^,]+),([^ ]+)/\1\3,\2/' $file
    restart_from_file 7001
    grep -qzxF "$(grep -oP 'AxonML --peers \K\S+' $file)" "/proc/$(pid_of 7001)/cmdline"
}

# tar exits with 1 if a file changed while it was read.
archive_data() { as_aegis 'tar -cPf backup.tar /opt/*/data' || [ $? = 1 ]; }
chown_data() { chown -R aegis: /opt/*/data; }
chown_parent() { chown -R aegis: "${NAMES[@]/#//opt/}"; }

runs_file() { cmp "$1" "/proc/$(pid_of "$2")/exe"; }

upgrade_by_hand() {
    touch changed-by-hand
    if [ -e leave.log ]; then follow_remaining_steps; fi
    { cat "/releases/$NEW"; echo "$EPOCHREALTIME"; } > own-build
    install own-build "$SHARED"
    if uses_pm2; then as_aegis 'pm2 restart all' > /dev/null; else databases restart; fi
    within 30 all_up
    # A failed plan may have moved any one node to its private copy.
    local port
    for port in $PORTS; do
        if ! runs_file own-build "$port" && is_adopted; then within 15 status_has "$SHARED"; fi
    done
    each_node runs_file own-build
}

shut_down() {
    systemctl stop 'aegis-updates@*'
    if uses_pm2; then systemctl stop pm2-aegis; else databases stop; fi
}

add_node() {
    local arguments='--host 0.0.0.0 --port 8001 --node-name Added --data-dir /opt/Added/data'
    install -d -o aegis /opt/Added
    if uses_pm2; then
        sed -i "\$i {name: 'aegis-added', script: '$SHARED', args: '$arguments', cwd: '/opt/Added', env: {LD_PRELOAD: '/opt/aegis/hook.so'}}," $ECOSYSTEM
        as_aegis "pm2 start $ECOSYSTEM --only aegis-added && pm2 save" > /dev/null
    else
        unit aegis-added User=aegis Restart=always RestartSec=5 WorkingDirectory=/opt/Added Environment=LD_PRELOAD=/opt/aegis/hook.so \
            "ExecStart=$SHARED $arguments" '[Install]' WantedBy=multi-user.target
        systemctl enable --quiet aegis-added
    fi
    within 30 serves healthy 8001
    is_adopted || return 0
    # The set-up ends with the cluster's status, which reports an earlier change by hand until it is accepted.
    set_up || { [ -e changed-by-hand ] && grep -q 'is set up, but its status is not OK' set-up.log; }
    within 20 status_has ' added [0-9.]* serving'
}

# Gives the units systemd's default restart delay, an alert on failure, and a `chown -R` before each start.
customize_units() {
    printf '%s\n' '[Service]' Type=oneshot 'ExecStart=/bin/sh -c "echo %i >> /var/tmp/alerts"' > /etc/systemd/system/alert@.service
    local name
    for name in "${NAMES[@]}"; do
        printf '%s\n' '[Unit]' OnFailure=alert@%N.service '[Service]' RestartSec=100ms \
            "ExecStartPre=-+/bin/chown -R aegis: /opt/$name/data" >> "/etc/systemd/system/aegis-${name,,}.service"
    done
    systemctl daemon-reload
}

# The commands of aegis-updates

set_up() { aegis-updates adopt --set-up --yes > set-up.log 2>&1 || { cat set-up.log; return 1; }; }

sees_node() { grep -qE "^\W*${NAMES[$1],,} .*$(version_of "$1")" status.log; }

# Succeeds if no plan is active, and `status` lists each node with the version that it runs.
is_settled() {
    local port
    aegis-updates status > status.log || return
    for port in $PORTS; do sees_node "$port" || return; done
    ! grep -qE 'NO QUORUM|unreachable' status.log && aegis-updates status -o json | jq -e '.progress == null'
}

# A node counts as unhealthy for a minute after two restarts in quick succession.
is_calm() { is_settled && ! grep -q unhealthy status.log; }

# Runs a plan to its end. The operator adds `--allow-drift` only if asked to, and only after a change by hand.
plan() {
    within 75 is_calm || cat status.log
    timeout 200 aegis-updates --yes "$@" 2>&1 | tee plan.log
    local code=${PIPESTATUS[0]}
    if ((code != 0 && code != 11)) && [[ -e changed-by-hand && $* != *--allow-drift* ]] && grep -qe --allow-drift plan.log; then
        plan "$@" --allow-drift
    else
        return "$code"
    fi
}

without_dashboard() { echo "--nodes=$(printf '%s\n' "${NAMES[@],,}" | grep -vx dashboard | sort | paste -sd,)"; }
plan_for_stored_nodes() { if has_data 9090; then plan "$@"; else plan "$@" "$(without_dashboard)"; fi; }

preview() {
    within 30 aegis-updates release upload "$NEW" "/releases/$NEW"
    plan_for_stored_nodes plan preview "$NEW" --rehearse
}

roll_all() { plan roll "$NEW" --file "/releases/$NEW" "${FAST[@]}"; }
roll_some() { plan roll "$NEW" --file "/releases/$NEW" "${FAST[@]}" "$(without_dashboard)"; }
roll_bad() { plan_for_stored_nodes roll "$NEW" --file /releases/crashes "${FAST[@]}" --verify-deadline 15s; }
roll_back() { plan rollback; }

leave() {
    local config
    daemons disable --now
    for config in /etc/aegis-updates/*.toml; do
        aegis-updates node leave --yes --config "$config" >> leave.log 2>&1 || { cat leave.log; return 1; }
    done
    cat leave.log
    dpkg --force-unsafe-io --no-triggers --purge aegis-updates > /dev/null
}

follow_remaining_steps() {
    sed -n "s|ECOSYSTEM_FILE|$ECOSYSTEM|; s/^  \+//p" leave.log > remaining-steps
    rm leave.log
    local line
    while read -r line; do echo "$line"; bash -c "$line" < /dev/null > /dev/null; done < remaining-steps
}

# Events during a plan

kill_daemon() { systemctl kill --kill-whom=main --signal=KILL "aegis-updates@${NAMES[$(tail -n 1 stopped)],,}"; }
restart_updated_node() { restart_from_file "$(head -n 1 stopped)"; }

# Runs EVENT when PLAN has stopped COUNT nodes, whose ports are then in the file `stopped`.
during() { # PLAN COUNT EVENT
    local port job pids=()
    for port in $PORTS; do pids[port]=$(pid_of "$port"); done
    : > stopped
    "$1" &
    job=$!
    while kill -0 $job 2> /dev/null; do
        for port in "${!pids[@]}"; do
            [ -e "/proc/${pids[port]}" ] || { echo "$port" >> stopped; unset 'pids[port]'; }
        done
        if ((${#NAMES[@]} - ${#pids[@]} >= $2)); then echo "now: $3"; record event.code "$3"; break; fi
        sleep 0.1
    done
    wait $job
}

# Observations

# Saves a command's exit code. A condition such as `||` would disable `set -e` inside the command.
record() { # FILE COMMAND…
    set +e
    (set -e; "${@:2}")
    echo $? > "$1"
    set -e
}

observe_node() {
    local missing is_writable=true
    missing=$(missing_records "$1" | wc -l)
    write_records "$1" || is_writable=false
    echo "\"$1\": {\"version\": \"$(version_of "$1")\", \"pid\": \"$(pid_of "$1")\", \"missing\": $missing, \"is_writable\": $is_writable}"
}

# Prints `status`, and then an `Observation` on one line. Also writes new records to each node.
observe() {
    local files names_shared=false
    within 30 all_up || true
    if is_adopted; then
        within 15 is_settled || true
        cat status.log
        if grep -qF "$SHARED" status.log; then names_shared=true; fi
    elif grep -qsF "$SHARED differs" leave.log; then
        names_shared=true
    fi
    files=$({ databases cat || true; cat "$SHARED" $ECOSYSTEM "$AEGIS_HOME/.pm2/dump.pm2" || true; find /opt/Aegis-DB; } 2> /dev/null | cksum)
    touch alerts
    echo "{\"exit_code\": $(< step.code), \"event_exit_code\": $(cat event.code 2> /dev/null || echo null), \"files\": \"$files\"," \
        "\"alerts\": $(wc -l < alerts), \"status_names_shared_file\": $names_shared, \"nodes\": {$(each_node observe_node | paste -sd,)}}"
    rm -f event.code
}
