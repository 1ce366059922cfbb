#!/bin/bash
# The steps of `rounds/callers`, on one of two hosts. Needs `alarm_cluster.sh`.
: "${NEW:?}" "${PORT:?}" "${SHARED:?}" "${PASSWORD:?}" "${CONFIG:?}" "${STATE:?}"
API=http://127.0.0.1:7460/api/v1/updates
NOTIFICATIONS=/opt/notifications
NO_WAITS=(--drain-grace 0s --ready-settle 0s)
# The values that `put_secret` and `put_key` write.
declare -A MARKS=([Password]=$PASSWORD [Secret]='lab-secret-[0-9]{10}' [Record]='key-[0-9]{10}\.[0-9]{6}')

# Hosts

# Aegis stores the administrator at its first start, so the later ones need no password in their environment.
add_administrator() {
    local pid
    as_aegis "cd /opt/$HOSTNAME; AEGIS_ADMIN_USERNAME=admin AEGIS_ADMIN_PASSWORD=$PASSWORD setsid -f $SHARED \
        --port $PORT --node-name $HOSTNAME --data-dir /opt/$HOSTNAME/data > first-start.log 2>&1"
    within 30 all_up
    exits_with 22 api "$PORT" vault/secrets
    pid=$(pid_of "$PORT")
    kill "$pid"
    within 30 test ! -e "/proc/$pid/exe"
    printf '%s\n' admin "$PASSWORD" | install -D -m 600 /dev/stdin /etc/aegis-updates/database.credentials
    touch has-users
}

init_cluster() {
    aegis-updates cluster init --save-token admin.token
    systemctl enable --quiet --now aegis-updates
    within 30 aegis-updates node arm "$HOSTNAME"
}

add_observers() {
    touch $NOTIFICATIONS
    printf '\n[notify]\ncommand = ["/bin/sh", "-c", "cat >> %s"]\n' $NOTIFICATIONS >> "$CONFIG"
    systemctl restart aegis-updates
    within 30 aegis-updates cluster members --consistency linearizable
    aegis-updates token create --role viewer > viewer.token
    aegis-updates token create --role operator > operator.token
}

control_database() { # stop|start
    if uses_pm2; then as_aegis "pm2 $1 $(service_of "$PORT")" > /dev/null; else databases "$1"; fi
}

# Clients. With users, they log in only on their own host, and once per process.

if [ -e has-users ]; then
    api() { # PORT PATH CURL_ARGUMENT…
        local token curl=(curl -fsm 10 -H "X-Forwarded-For: 192.0.2.$((RANDOM % 250))")
        token=/run/token.$(pid_of "$1")
        [ -s "$token" ] ||
            "${curl[@]}" "localhost:$1/api/v1/auth/login" --json "{\"username\": \"admin\", \"password\": \"$PASSWORD\"}" |
            jq -r '.token // empty' > "$token"
        "${curl[@]}" "localhost:$1/api/v1/$2" --oauth2-bearer "$(< "$token")" "${@:3}"
    }
    sql() { api "$1" query --json "{\"sql\": \"$2\"}" | jq -ec 'select(.success).data'; } # PORT STATEMENT
fi

create_own_orders() { sql "$PORT" 'CREATE TABLE orders (n INT)'; insert_order 1; }

# Callers. Each succeeds only if it is told of a success, and answers no question about a risk.

call() { # roll FILE SOAK_SECONDS | rollback PLAN | drain NODE | undrain NODE
    [ "$1" = undrain ] || within 75 is_calm || cat status.log
    case $(< caller) in
        Script) with_cli run_as_script "$@" ;;
        Terminal) with_cli run_in_terminal "$@" ;;
        Http) with_http "$@" ;;
        Library) with_library "$@" ;;
    esac
}

with_cli() { # RUNNER CALL…
    case $2 in
        roll) "$1" roll "$NEW" --file "$3" --soak "$4s" "${NO_WAITS[@]}" ;;
        rollback) "$1" rollback "$3" ;;
        drain) "$1" node drain "$3" --reason maintenance "${NO_WAITS[@]}" ;;
        undrain) "$1" node undrain "$3" ;;
    esac
}

run_as_script() { timeout 200 aegis-updates --yes "$@" < /dev/null; }

# `terminal.py` also confirms the question of a paused plan, which is the only one that ends in `[y/n]`.
run_in_terminal() {
    timeout 200 /usr/bin/python3 /opt/terminal.py "aegis-updates $*" | tee screen
    ((PIPESTATUS[0] == 0)) && ! grep -qF '[y/n]' screen
}

http() { # PATH CURL_ARGUMENT…
    curl -sS --fail-with-body -m 200 --oauth2-bearer "$(< operator.token)" -H 'X-Reason: maintenance' \
        -o response.json "$API$1" "${@:2}" || { cat response.json; return 1; }
}

has_reached() { http "/plans/$1" && jq -e ".plan | ($2) or (.status | IN(\"InProgress\", \"RollingBack\") | not)" response.json; } # PLAN GOAL

# Polls the plan in the last response, until it has reached GOAL or no longer runs.
await_goal() { # GOAL
    within 150 has_reached "$(jq -r .plan.id response.json)" "$1"
    jq -e ".plan | {status, outcome, detail}, ($1)" response.json
}

with_http() {
    # A package without `outcome` has only the status.
    local completed='(.outcome // (.status | ascii_downcase)) == "completed"' no_waits='"drain_grace": "0s", "ready_settle": "0s"'
    case $1 in
        roll)
            http "/artifacts/$(sha256sum < "$2" | cut -c-64)" -T "$2"
            http /plan --json "$(jq "{version: \"$NEW\", binary_url, sha256, strategy: {deadlines: {soak: \"$3s\", $no_waits}}}" response.json)"
            http '/execute?wait=10m' --json "$(jq '{plan_id: .plan.id}' response.json)"
            jq -e '.message, .success' response.json
            ;;
        rollback)
            http "/plans/$2/rollback" --json '{}'
            await_goal "$completed"
            ;;
        drain)
            http "/nodes/$2/drain" --json "{\"ttl\": \"1h\", \"strategy\": {\"deadlines\": {$no_waits}}}"
            await_goal ".node_statuses.$2 == \"Drained\""
            ;;
        undrain)
            http "/nodes/$2/undrain" --json '{}'
            await_goal "$completed"
            ;;
    esac
}

# The library cannot undrain a node, but it can wait for the drain's result.
with_library() {
    if [ "$1" = undrain ]; then
        http "/nodes/$2/undrain" --json '{}'
        set -- wait "$(jq -r .plan.id response.json)"
    fi
    LIBRARY_CALL=$* AEGIS_UPDATES_CONTROL_SOCKET=/run/aegis-updates/control.sock \
        timeout 200 /opt/library --exact rounds::callers::library::child --ignored --nocapture
}

roll_with_crash() {
    remember_process
    call roll "/releases/$NEW" 6 &
    local job=$!
    within 90 is_soaking
    kill_first_process
    sql "10.91.0.2:$PORT" 'INSERT INTO orders VALUES (2)'
    wait $job
}

# Marks

# Saves every frame between the two hosts.
capture_link() {
    cat > capture.py << 'END'
import socket
SO_RCVBUFFORCE, ETH_P_ALL = 33, 3
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
link.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 27)
link.bind(("eth0", 0))
with open("frames", "wb", buffering=0) as frames:
    while True:
        frames.write(link.recv(1 << 17))
END
    systemd-run --quiet --unit=capture --same-dir /usr/bin/python3 capture.py
    within 10 test -e frames
}

view() { curl -sSm 20 --oauth2-bearer "$(< viewer.token)" "$API$1" "${@:2}"; } # PATH CURL_ARGUMENT…

read_as_viewer() {
    local path id
    for path in /summary /cluster /cluster/members /nodes /nodes/db{1,2} /plans /history /releases /quarantine /journal/export; do
        view "$path" --fail
    done
    for id in $(view /plans | jq -r '.plans[].id'); do
        for path in "/plans/$id"{,/nodes,/explain}; do view "$path"; done
    done
    for path in /nodes/db{1,2}/logs; do view "$path"; done
}

find_marks() { # PLACE PATH…
    local mark
    for mark in "${!MARKS[@]}"; do
        LC_ALL=C grep -rlsaE "${MARKS[$mark]}" "${@:2}" | sed "s/^/found $1 $mark $HOSTNAME:/"
    done
}

# Only the first host has the frames and the viewer's token.
search_for_marks() {
    journalctl --merge --no-pager -o cat -u 'aegis-updates*' > daemon.log
    find_marks Disk /var/lib/{,.}aegis-updates* /var/log/aegis-updates* /run/aegis-updates* daemon.log
    [ -e viewer.token ] || return 0
    read_as_viewer > viewed
    find_marks Viewer viewed $NOTIFICATIONS
    find_marks Wire frames
}

# Sends this host's password, secret and record to the first host. A reason is stored in the journal.
leak_marks() {
    local marks
    marks="$PASSWORD $(jq -r '[.vault[], .keys[]] | join(" ")' "acknowledged.$PORT")"
    curl -sSm 10 -o /dev/null -H "X-Marks: $marks" "10.91.0.1:$PORT/health"
    within 30 aegis-updates token create --role cache --reason "$marks"
    sleep 1
}
