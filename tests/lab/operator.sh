#!/bin/bash
# What an operator and the clients do on a host with Aegis's own layout. `Layout::boot_with_operator` sources this file on
# that host, after the definitions in `host_setups/host.rs` and `real_aegis/one_host/layout.rs`.
: "${SHARED:?}" "${PORTS:?}" "${OLD:?}" "${NEW:?}" "${AEGIS_HOME:?}"
ECOSYSTEM=/opt/Aegis-DB/ecosystem.config.js
FAST=(--soak 1s --drain-grace 0s --ready-settle 0s)
[ ! -d /opt/Added ] || { NAMES[8001]=Added; PORTS+=' 8001'; }

uses_pm2() { [ -e $ECOSYSTEM ]; }
usual_env() { if grep -qs env_production $ECOSYSTEM; then echo '--env production'; fi; }
with_usual_env() { sed "/--env /!s/ --only / $(usual_env)&/g"; }
pm2_from_file() { as_aegis "cd ${ECOSYSTEM%/*} && pm2 $1 $ECOSYSTEM ${*:2} $(usual_env) && pm2 save" > /dev/null; }
is_adopted() { [ ! -e departure.log ] && compgen -G '/var/lib/aegis-updates*/member.json' > /dev/null; }
has_data() { [ -d "/opt/${NAMES[$1]}/data" ]; }
service_of() { echo "aegis-${NAMES[$1],,}"; }
version_of() { curl -fsm 2 "localhost:$1/health" | grep -oP '"version":"\K[^"]+' || true; }
versions() { local port; for port in $PORTS; do echo "$port $(version_of "$port")"; done; }
has_variable() { grep -qszx "$1" "/proc/$(pid_of "$2")/environ"; }
each_node() { local port; for port in $PORTS; do "$@" "$port"; done; }
all_up() { local port; for port in $PORTS; do serves healthy "$port" || return; done; }
daemons() { local names=("${NAMES[@],,}"); systemctl --quiet "$@" "${names[@]/#/aegis-updates@}"; }
databases() { local names=("${NAMES[@],,}"); systemctl "$@" "${names[@]/#/aegis-}"; }

# Clients

api() { curl -fsm 10 "localhost:$1/api/v1/$2" "${@:3}"; }

# The text is repetitive, so the newer Aegis stores the document in a form that the older one cannot read.
write_records() { # PORT
    # A node in memory gets a key that it may lose, so that its restart needs consent.
    has_data "$1" || { api "$1" kv/keys --json '{"key": "cached", "value": 1}'; return; }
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
    if uses_pm2; then as_aegis 'pm2 delete all' > /dev/null && pm2_from_file start; else databases restart; fi
}

restart_all() {
    touch changed-by-hand
    if uses_pm2; then as_aegis 'pm2 restart all' > /dev/null; else databases restart; fi
}

restart_from_file() { # PORT
    touch changed-by-hand
    if uses_pm2; then
        pm2_from_file restart --only "$(service_of "$1")" --update-env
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

# Adds a variable to a node's file, and prints it. With `env_production`, it also changes a value there.
add_variable() {
    local name=ADDED_$EPOCHSECONDS
    if ! uses_pm2; then
        sed -i "s/^Environment=/&$name=production /" /etc/systemd/system/aegis-axonml.service
        systemctl daemon-reload
    elif [ -n "$(usual_env)" ]; then
        sed -i "/aegis-axonml/{s/env: {/&$name: 'development', /; s/REVISION: '/$name: 'production', &1/}" $ECOSYSTEM
    else
        sed -i "/aegis-axonml/s/env: {/&$name: 'production', /" $ECOSYSTEM
    fi
    echo "$name=production"
}

edit_variable() {
    local variable
    variable=$(add_variable)
    restart_from_file 7001
    has_variable "$variable" 7001
}

# tar exits with 1 if a file changed while it was read.
archive_data() { as_aegis 'tar -cPf backup.tar /opt/*/data' || [ $? = 1 ]; }
chown_data() { chown -R aegis: /opt/*/data; }
chown_parent() { chown -R aegis: "${NAMES[@]/#//opt/}"; }

runs_file() { cmp "$1" "/proc/$(pid_of "$2")/exe"; }

upgrade_by_hand() { upgrade_and restart_all; }

save_list() { if uses_pm2; then as_aegis 'pm2 save' > /dev/null; fi; }

upgrade_and() { # RESTART
    { cat "/releases/$NEW"; echo "$EPOCHREALTIME"; } > own-build
    install own-build "$SHARED"
    if [ -s departure.log ]; then follow_remaining_steps; fi
    "$1"
    within 30 all_up
    # A failed plan may have moved any one node to its private copy.
    local port
    for port in $PORTS; do
        if ! runs_file own-build "$port" && is_adopted; then within 15 status_has "$SHARED"; fi
    done
    each_node runs_file own-build
}

# Configuration management puts its pinned version back. A node that uses its private copy does not start it.
downgrade_to_pin() {
    local port roll
    cp "$SHARED" moved-pin
    install "/releases/$OLD" "$SHARED"
    start_from_file
    within 30 all_up
    versions
    for port in $PORTS; do
        [ -n "$(missing_records "$port")" ] || continue
        echo unreadable_data >> advice
        within 30 reports_unreadable "$port" || echo "$port" >> unreported-downgrades
    done
    aegis-updates status | tee downgrade.log
    roll=$(grep -A 1 'bring the data back' downgrade.log | grep -m 1 -oP 'aegis-updates \Kroll .*') || true
    # shellcheck disable=SC2086 # The printed command has several words.
    [ -z "$roll" ] || plan $roll "${FAST[@]}"
    install moved-pin "$SHARED"
}

reports_unreadable() { # PORT
    aegis-updates status > status.log
    grep -qE "${NAMES[$1],,} has .* cannot read the documents" status.log && ! grep -q "node accept ${NAMES[$1],,}" status.log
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
        pm2_from_file start --only aegis-added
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

# Layouts

change_layout() { # FUNCTION…
    local change
    for change; do "$change"; done
    systemctl daemon-reload
    start_from_file
    rm changed-by-hand
    within 30 all_up
}

add_env_sections() { sed -i "s/env: {/env_production: {MODE: 'production', REVISION: '1'}, &MODE: 'development', /" $ECOSYSTEM; }

use_relative_paths() {
    if uses_pm2; then
        sed -i "s| cwd: '[^']*',||; s|'${ECOSYSTEM%/*}/|'./|; s|--data-dir /opt|--data-dir ..|" $ECOSYSTEM
    else
        sed -i 's|--data-dir /opt/[^/]*/|--data-dir |' /etc/systemd/system/aegis-*.service
    fi
}

# Gives the units systemd's default restart delay, an alert on failure, and a `chown -R` before each start.
customize_units() {
    printf '%s\n' '[Service]' Type=oneshot 'ExecStart=/bin/sh -c "echo %i >> /var/tmp/alerts"' > /etc/systemd/system/alert@.service
    local name
    for name in "${NAMES[@]}"; do
        printf '%s\n' '[Unit]' OnFailure=alert@%N.service '[Service]' RestartSec=100ms \
            "ExecStartPre=-+/bin/chown -R aegis: /opt/$name/data" >> "/etc/systemd/system/aegis-${name,,}.service"
    done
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
        echo allow_drift >> advice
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

roll_all() {
    local code=0
    plan roll "$NEW" --file "/releases/$NEW" "${FAST[@]}" || code=$?
    if ((code != 0)) && ! has_data 9090; then type_printed_rolls; else return "$code"; fi
}

roll_some() { plan roll "$NEW" --file "/releases/$NEW" "${FAST[@]}" "$(without_dashboard)"; }
roll_bad() { plan_for_stored_nodes roll "$NEW" --file /releases/crashes "${FAST[@]}" --verify-deadline 15s; }
roll_back() { plan rollback; }

# Departures. Each writes what it has printed to `departure.log`.

stop_daemons() { daemons disable --now; touch departure.log; }
uninstall() { dpkg --force-unsafe-io --no-triggers "$1" aegis-updates 2>&1 | tee -a departure.log; return "${PIPESTATUS[0]}"; }
remove_package() { uninstall --remove; }
purge_package() { uninstall --purge; }

leave() {
    local config
    stop_daemons
    for config in /etc/aegis-updates/*.toml; do
        aegis-updates node leave --yes --config "$config" >> departure.log 2>&1 || { cat departure.log; return 1; }
    done
    cat departure.log
    dpkg --force-unsafe-io --no-triggers --purge aegis-updates > /dev/null
}

depart_in_soak() { # PLAN DEPARTURE
    local FAST=(--soak 10m --drain-grace 0s --ready-settle 0s --detach)
    "$1"
    within 120 is_soaking
    "$2"
}

follow_remaining_steps() {
    sed -n "s|ECOSYSTEM_FILE|$ECOSYSTEM|; s/^  \+//p" departure.log | with_usual_env > remaining-steps
    : > departure.log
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

is_soaking() { aegis-updates status | grep -i soaking; }

# A node may be down or restarting. Only the acknowledged writes count.
try_to_write() { write_records "$1" || true; }

reach_soak() { # PLAN
    local FAST=(--soak 10s --drain-grace 0s --ready-settle 0s)
    record plan.code "$1" > soak.log 2>&1 &
    until is_soaking || [ -e plan.code ]; do sleep 0.3; done
    cat soak.log
    [ ! -e plan.code ]
    each_node write_records
}

finish_soak_after() { # HABIT
    record event.code "$1"
    within 30 all_up || true
    versions
    each_node try_to_write
    finish_plan
}

in_soak() { reach_soak "$1"; finish_soak_after "$2"; }

# Observations

# Saves a command's exit code. A condition such as `||` would disable `set -e` inside the command.
record() { # FILE COMMAND…
    set +e
    (set -e; "${@:2}")
    echo $? > "$1"
    set -e
}

as_boolean() { if "$@"; then echo true; else echo false; fi; }
has_needless_consent() { has_data "$1" && grep -qsiwE "all|${NAMES[$1]}" consent; }

runs_own_build() { cmp -s own-build "/proc/$(pid_of "$1")/exe"; }
kill_timeout_of() { grep -soazP '^kill_timeout=\K\d+' "/proc/$(pid_of "$1")/environ" | tr -d '\0'; }

observe_node() {
    local missing is_writable=true
    missing=$(missing_records "$1" | wc -l)
    write_records "$1" || is_writable=false
    echo "\"$1\": {\"version\": \"$(version_of "$1")\", \"pid\": \"$(pid_of "$1")\", \"missing\": $missing, \"is_writable\": $is_writable," \
        "\"has_development_value\": $(as_boolean has_variable '.*=development' "$1")," \
        "\"runs_own_build\": $(as_boolean runs_own_build "$1"), \"kill_timeout\": \"$(kill_timeout_of "$1")\"," \
        "\"has_private_path\": $(as_boolean has_variable 'pm_exec_path=/opt/aegis-updates/.*' "$1")," \
        "\"had_unreported_downgrade\": $(as_boolean grep -qsx "$1" unreported-downgrades)," \
        "\"has_needless_consent\": $(as_boolean has_needless_consent "$1")}"
}

# Prints `status`, and then an `Observation` on one line. Also writes new records to each node.
observe() {
    local files names_shared=false
    within 30 all_up || true
    if is_adopted; then
        within 15 is_settled || true
        cat status.log
        if grep -qF "$SHARED" status.log; then names_shared=true; fi
    elif grep -qsF "$SHARED differs" departure.log; then
        names_shared=true
    fi
    files=$({ databases cat || true; cat "$SHARED" $ECOSYSTEM "$AEGIS_HOME/.pm2/dump.pm2" || true; find /opt/Aegis-DB; } 2> /dev/null | cksum)
    touch alerts advice
    echo "{\"exit_code\": $(< step.code), \"event_exit_code\": $(cat event.code 2> /dev/null || echo null), \"files\": \"$files\"," \
        "\"advice\": $(jq -Rnc '[inputs]' advice)," \
        "\"alerts\": $(wc -l < alerts), \"status_names_shared_file\": $names_shared, \"nodes\": {$(each_node observe_node | paste -sd,)}}"
    rm -f event.code advice consent unreported-downgrades
}
