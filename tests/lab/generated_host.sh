#!/bin/bash
# Sets up and operates the host that a seed of `rounds/hosts` or `rounds/late` chose. The round sources this file on that
# host, after the definitions in `host_setups/host.rs`. Units and hooks execute it, with a function and its arguments.
# A node is named n1 or n2, and is the first argument of a function unless a comment says otherwise.
STATE=/opt/host
SELF=$STATE/generated_host.sh
ECOSYSTEM=~aegis/ecosystem.config.js
PASSWORD=Generated-h0st-password
ADMIN=(AEGIS_ADMIN_USERNAME=admin "AEGIS_ADMIN_PASSWORD=$PASSWORD")
# shellcheck source=/dev/null
. $STATE/choices
: "${OLD:?}" "${NEW:?}" "${MANAGER:?}" "${NODES:?}" "${FIREWALL:?}" "${PATHS:?}" "${LOGIN:?}" "${START_SECONDS:?}"
: "${WAIT_READY:=false}" "${LOCAL_CLIENT:=false}" "${CRASHES:=false}" "${KILL_DAEMON:=false}" "${SERVICE:=}"
: "${IN_MEMORY:=}" "${RESTART_MS:=2000}" "${UNIT_STOP_SECONDS:=20}" "${PM2_STOP_SECONDS:=300}"
# shellcheck source=/dev/null
. $STATE/service_files.sh
NAMES=(n1)
((NODES == 1)) || NAMES+=(n2)

each_node() { local node; for node in "${NAMES[@]}"; do "$1" "$node" "${@:2}"; done; }
port_of() { echo "909${1#n}"; }
pid_of() { ss -Hltnp "sport = $(port_of "$1")" | grep -oP 'pid=\K\d+' | head -n 1; }
config_of() { if ((NODES == 1)); then echo /etc/aegis-updates/config.toml; else echo "/etc/aegis-updates/$1.toml"; fi; }
daemon_of() { if ((NODES == 1)); then echo aegis-updates; else echo "aegis-updates@$1"; fi; }
units() { if [ -n "$SERVICE" ]; then cat $STATE/units; else echo "${NAMES[@]/#/aegis-}"; fi; }
has_command() { [ -n "${!1:-}" ]; } # POINT
has_dependent() { has_command DependentStart || has_command DependentStop; }

# Requests

# Sends one request, from 127.0.0.1 or, with AS_CLIENT, the way that the application does.
request() { # NODE PATH [OPTION of curl]…
    local address=127.0.0.1 port prefix=()
    port=$(port_of "$1")
    if [ -n "${AS_CLIENT:-}" ]; then
        $LOCAL_CLIENT || { address=10.92.0.1; prefix=(nsenter --net=/run/netns/application); }
        [ "$FIREWALL" != Redirect ] || port=1$port
    fi
    "${prefix[@]}" curl -fsm "${LIMIT:-30}" -H "Authorization: Bearer ${TOKEN:-none}" "$address:$port/$2" "${@:3}"
}

# Sets TOKEN. The login fails as long as the first administrator has not been added.
log_in() {
    [ "$LOGIN" != None ] || return 0
    TOKEN=$(request "$1" api/v1/auth/login --json "{\"username\": \"admin\", \"password\": \"$PASSWORD\"}" |
        grep -oP '"token":"\K[^"]+') || true
}

write_key() {
    local name=record-${EPOCHREALTIME/./}
    request "$1" api/v1/kv/keys --json "{\"key\": \"$name\", \"value\": 1}" -o /dev/null "${@:2}" &&
        echo "$name" >> "$STATE/written.$1"
}

# The text is repetitive, so the newer Aegis stores the documents in a form that the older one cannot read.
write_records() {
    local i text
    text=$(printf 'a usual order %.0s' {1..40})
    log_in "$1"
    request "$1" api/v1/documents/collections --json '{"name": "orders"}'
    for i in 1 2 3; do
        write_key "$1"
        request "$1" api/v1/documents/collections/orders/documents --json "{\"document\": {\"name\": \"record-$i\", \"text\": \"$text\"}}"
        echo "record-$i" >> "$STATE/written.$1"
        request "$1" "api/v1/vault/secrets/secret-$i" -X PUT --json "{\"value\": \"value-of-secret-$i\"}"
        echo "secret-$i" >> "$STATE/secrets.$1"
    done
} > /dev/null

# Allows a minute and never retries. Like Aegis's own clients, it also asks `/health`.
run_client() {
    local AS_CLIENT=1 LIMIT=60 status
    log_in "$1"
    until [ -e step/ended ]; do
        request "$1" health -o /dev/null -w '%{http_code}\n' &
        status=$(write_key "$1" -w '%{http_code}') || true
        echo "$status"
        [ "$status" != 401 ] || log_in "$1"
        wait
        sleep 0.7
    done
}

is_healthy() { LIMIT=2 request "$1" health -o /dev/null; }
is_serving() { is_healthy "$1" && AS_CLIENT=1 is_healthy "$1"; }
all_serving() { local node; for node in "${NAMES[@]}"; do is_serving "$node" || return; done; }

# The commands in a restart

# Runs in the database's process before its `main`, except in a rehearsal.
live_start() { # VERSION
    if $CRASHES && [ "$1" = "$NEW" ]; then return 1; fi
    [ ! -e $STATE/is-set-up ] || sleep "$START_SECONDS"
}

connects() { timeout "$2" bash -c ": < /dev/tcp/127.0.0.1/$(port_of "$1")" 2> /dev/null; } # NODE SECONDS

act() { # NODE POINT
    case ${!2:-} in
        Connect) connects "$1" 30 ;;
        RequireClosedPort) ! connects "$1" 1 ;;
        AskHealth) request "$1" health -o /dev/null ;;
        ReadBinary) test -x "/opt/$1/aegis-server" && cksum "/opt/$1/aegis-server" > /dev/null ;;
        Write)
            echo "$1:$2" >> $STATE/attempted_writes
            log_in "$1"
            write_key "$1" && echo "$1:$2" >> $STATE/acknowledged_writes
            ;;
    esac
}

# systemd runs a start command as soon as the process exists, so that one polls until the unit's start times out.
run_command() { # NODE POINT
    until act "$@"; do
        [[ $2 = ExecStartPost || $2 = DependentStart ]] || return 1
        sleep 0.5
    done
}

# The host

arguments() { # NODE [DATA_DIRECTORY]
    local data=${2:-/opt/$1/data} peers=
    [ "$PATHS" != Relative ] || data=data
    ((NODES == 1)) || peers=" --peers 127.0.0.1:$(port_of "n$((3 - ${1#n}))")"
    if [ "$1" = "$IN_MEMORY" ]; then data=; fi
    echo "--host 0.0.0.0 --port $(port_of "$1") --node-name $1${data:+ --data-dir $data}$peers"
}

program() { if [ "$PATHS" = Relative ]; then echo ./aegis-server; else echo "/opt/$1/aegis-server"; fi; }

install_node() {
    install -d -o aegis "/opt/$1" "/opt/$1/data"
    install "/releases/$OLD" "/opt/$1/aegis-server"
    if [ "$PATHS" = Links ]; then
        mv "/opt/$1/aegis-server" "/opt/$1/aegis-server-$OLD"
        ln -s "aegis-server-$OLD" "/opt/$1/aegis-server"
        mv "/opt/$1/data" "/opt/$1/volume"
        ln -s volume "/opt/$1/data"
    fi
}

unit_line() { if has_command "$2"; then echo "${3:-$2}=$SELF run_command $1 $2"; fi; } # NODE POINT [KEY]

write_units() {
    local common=('[Service]' User=aegis TimeoutStartSec=45 "TimeoutStopSec=$UNIT_STOP_SECONDS")
    printf '%s\n' "${common[@]}" Restart=always "RestartSec=${RESTART_MS}ms" "WorkingDirectory=/opt/$1" "Environment=$(xargs < environment)" \
        "ExecStart=/opt/$1/aegis-server $(arguments "$1")" "$(unit_line "$1" ExecStartPre)" "$(unit_line "$1" ExecStartPost)" \
        "$(unit_line "$1" ExecStop)" > "/etc/systemd/system/aegis-$1.service"
    printf '%s\n' '[Unit]' {Requires,After}"=aegis-$1.service" "${common[@]}" 'ExecStart=/bin/sleep infinity' \
        "$(unit_line "$1" DependentStart ExecStartPre)" "$(unit_line "$1" DependentStop ExecStop)" \
        > "/etc/systemd/system/application-$1.service"
}

pm2_app() {
    echo "{name: 'aegis-$1', script: '$(program "$1")', args: '$(arguments "$1")', cwd: '/opt/$1', kill_timeout: ${PM2_STOP_SECONDS}000," \
        "restart_delay: $RESTART_MS, wait_ready: $WAIT_READY, listen_timeout: 15000, env: {$(sed -E "s/=(.*)/: '\1',/" environment)}},"
}

configure_manager() {
    case $MANAGER in
        Systemd) each_node write_units; systemctl daemon-reload ;;
        Pm2) echo "module.exports = {apps: [$(each_node pm2_app)]};" > $ECOSYSTEM ;;
    esac
}

start_unmanaged() { as_aegis "cd /opt/$1; $(xargs < environment) setsid -f $(program "$1") $(arguments "$1") >> log 2>&1"; }

set_up_network() {
    ip route add default via 10.91.0.254
    ip netns add application
    ip link add application type veth peer name uplink netns application
    ip address add 10.92.0.1/24 dev application
    ip link set application up
    ip -n application address add 10.92.0.2/24 dev uplink
    ip -n application link set uplink up

    local ports='tcp dport { 9091, 9092 }' redirect='tcp dport 19091 redirect to 9091; tcp dport 19092 redirect to 9092'
    case $FIREWALL in
        AllowLocalhost) add_chain filter input 0 "$ports ip saddr != { 127.0.0.1, 10.92.0.0/24 } drop" ;;
        AllowLoopback) add_chain filter input 0 "$ports ip saddr != { 127.0.0.0/8, 10.92.0.0/24 } drop" ;;
        Redirect) add_chain nat prerouting -100 "$redirect"; add_chain nat output -100 "$redirect" ;;
        Masquerade) add_chain nat postrouting 100 "oif lo $ports masquerade" ;;
    esac
}

add_chain() { nft -f - <<< "table ip site { chain $2 { type $1 hook $2 priority $3; $4; }; }"; } # TYPE HOOK PRIORITY RULES

set_up_nodes() {
    each_node install_node
    configure_manager
    case $MANAGER in
        Systemd) systemctl start "${NAMES[@]/#/aegis-}" ;;
        Pm2) as_aegis "pm2 start $ECOSYSTEM && pm2 save" > /dev/null ;;
        Supervisor) each_node start_unmanaged ;;
    esac
}

set_up_host() {
    (umask 0; touch $STATE/{written,secrets}.n{1,2} $STATE/{attempted,acknowledged}_writes)
    echo LD_PRELOAD=$STATE/hook.so > environment
    [ "$LOGIN" != Existing ] || printf '%s\n' "${ADMIN[@]}" >> environment
    set_up_network
    if [ -n "$SERVICE" ]; then set_up_service; else set_up_nodes; fi
    if has_dependent; then systemctl start "${NAMES[@]/#/application-}"; fi
    within 30 all_serving
    touch $STATE/is-set-up
}

# The operator

add_hooks() {
    local hook
    for hook in after_drain:AfterDrain after_start:AfterStart after_undrain:AfterUndrain; do
        has_command "${hook#*:}" || continue
        grep -qx '\[hooks]' "$(config_of "$1")" || printf '\n[hooks]\n' >> "$(config_of "$1")"
        sed -i "/^\[hooks]/a ${hook%:*} = ['$SELF', 'run_command', '$1', '${hook#*:}']" "$(config_of "$1")"
    done
    systemctl reload "$(daemon_of "$1")"
}

adopt() {
    each_node write_records
    if ((NODES == 2)) && declare -F "edit_$SERVICE" > /dev/null; then separate_binaries; fi
    aegis-updates adopt --set-up --yes > set-up.log 2>&1 || { cat set-up.log; return 1; }
    each_node add_hooks
    touch is-adopted
}

add_admin_to_supervisor() { printf '%s\n' "${ADMIN[@]}" >> "$(grep -oP '^environment_file = "\K[^"]+' "$(config_of "$1")")"; }

add_first_admin() {
    printf '%s\n' "${ADMIN[@]}" >> environment
    if [ "$MANAGER" = Supervisor ]; then each_node add_admin_to_supervisor; else configure_manager; fi
    touch has-drift
}

# After the adoption, the built-in supervisor starts the process again.
restart_unmanaged() {
    local pid
    pid=$(pid_of "$1")
    kill "$pid"
    within 30 test ! -e "/proc/$pid/exe"
    [ -e is-adopted ] || start_unmanaged "$1"
}

restart_by_hand() {
    each_node run_command AfterDrain
    case $MANAGER in
        Systemd) units | xargs systemctl restart ;;
        Pm2)
            # PM2 rejects a restart while it still waits for the last start to report that it is ready.
            [ "$SERVICE" != Colyseus ] || sleep 3
            as_aegis 'pm2 restart all' > /dev/null
            ;;
        Supervisor) each_node restart_unmanaged ;;
    esac
    within 45 all_serving
    each_node run_command AfterStart
    each_node run_command AfterUndrain
}

ask_manager() { # NODE start|stop
    case $MANAGER in
        Systemd) systemctl "$2" "aegis-$1" ;;
        Pm2) runuser -u aegis -- env -i HOME=~aegis PATH=/usr/local/bin:/usr/bin:/bin pm2 "$2" "aegis-$1" ;;
        Supervisor) return 1 ;;
    esac
}

start_daemon() { systemctl start "$(daemon_of "$1")"; }

# Keeps the host's own disk full, and then frees it. The daemon exits at its next write, which may not come
# in time, so it is killed.
fill_disk() { # NODE SECONDS
    local filler=/var/log/filler free end=$((SECONDS + $2))
    # Any larger disk is the one that the host shares with this machine.
    (($(df --output=size -B1 / | tail -n 1) <= 16 << 30))
    free=$(df --output=avail -B1 / | tail -n 1)
    # This only saves time. It fails if XFS or another writer takes more than the margin.
    fallocate -l $((free - (64 << 20))) $filler || true
    cat /dev/zero >> $filler || true
    systemctl kill --kill-whom=main --signal=KILL "$(daemon_of "$1")" || true
    while ((SECONDS < end)); do cat /dev/zero >> $filler || sleep 0.2; done
    # XFS would release a deleted file's blocks only in the background.
    truncate -s 0 $filler
}

# A node counts as unhealthy for a minute after two restarts in quick succession.
is_calm() { aegis-updates status > status.log && ! grep -qE 'unhealthy|unreachable|NO QUORUM' status.log; }

plan() { # ARGUMENT…
    local flags=(--timeout "$((80 + NODES * (20 + START_SECONDS)))s") limit=$((20 + START_SECONDS))s
    if [ "$1" != rollback ]; then
        flags+=(--allow-downtime --soak 1s --drain-grace 0s --ready-settle 0s --start-timeout "$limit" --verify-deadline "$limit")
        [ ! -e has-drift ] || flags+=(--allow-drift)
    fi
    within 75 is_calm || cat status.log
    aegis-updates --yes "$@" "${flags[@]}"
    rm -f has-drift
}

run_step() { # STEP
    case $1 in
        Roll)
            [ "$LOGIN" != Added ] || add_first_admin
            plan roll "$NEW" --file "/releases/$NEW"
            ;;
        Rollback) plan rollback ;;
        Restart) plan restart ;;
        RestartByHand) restart_by_hand ;;
    esac
}

# Observations. Each field of an `Observation` is collected in a file of the directory `step`.

# Records the step's first stop of a node, and kills that node's daemon if the seed chose so.
watch_for_stop() { # NODE PID STEP
    while [ -e "/proc/$2/exe" ]; do
        [ ! -e step/ended ] || return 0
        sleep 0.2
    done
    if $KILL_DAEMON && [[ $3 = Roll && ! -s step/was_node_stopped ]]; then
        systemctl kill --kill-whom=main --signal=KILL "$(daemon_of "$1")"
        echo "$1" > step/was_daemon_killed
    fi
    echo "$1" > step/was_node_stopped
}

start_observers() { # NODE STEP
    local pid
    pid=$(pid_of "$1")
    watch_for_stop "$1" "$pid" "$2" &
    if [ "$2" != RestartByHand ]; then (exec >> step/responses 2>&1; run_client "$1") & fi
}

observe_node() {
    local name written
    log_in "$1"
    if ! is_serving "$1" || ! AS_CLIENT=1 write_key "$1"; then
        echo "$1" >> step/not_serving
        return
    fi
    if has_dependent; then within 15 systemctl -q is-active "application-$1" || echo "$1" >> step/stopped_dependents; fi
    request "$1" health | jq -r .version >> step/versions
    written=$(sort -u "$STATE/written.$1")
    { request "$1" api/v1/documents/collections/orders/documents || true; request "$1" 'api/v1/kv/keys?limit=100000'; } |
        grep -oE 'record-[0-9]+' | sort -u | comm -13 - <(echo "$written") | sed "s/^/$1:/" >> step/missing_records
    while read -r name; do
        request "$1" "api/v1/vault/secrets/$name" | grep -q "value-of-$name" || echo "$1:$name" >> step/missing_secrets
    done < "$STATE/secrets.$1"
}

# Runs a step, and then prints an `Observation` on the last line.
observe() { # STEP
    local field files=()
    rm -rf step
    mkdir step
    for field in exit_code output was_{node_stopped,daemon_killed} not_serving versions quarantined missing_{records,secrets} \
        {attempted,acknowledged}_writes stopped_dependents responses; do
        : > "step/$field"
        files+=(--rawfile "$field" "step/$field")
    done
    truncate -s 0 $STATE/*_writes
    each_node start_observers "$1"
    # A condition such as `||` would disable `set -e` inside the step.
    set +e
    (set -e; run_step "$1") > step/output 2>&1
    echo $? > step/exit_code
    set -e
    touch step/ended
    if within 15 all_serving; then wait; fi
    LIMIT=10 each_node observe_node
    cp $STATE/*_writes step
    if [ "$1" != RestartByHand ]; then
        aegis-updates status >> step/output 2>&1 || true
        aegis-updates release quarantine -o json | jq -r '.releases[].version' > step/quarantined
    fi
    cat step/output
    jq -nc "${files[@]}" '$ARGS.named | map_values(split("\n") - [""]) | .exit_code |= (.[0] | tonumber) | .responses[] |= tonumber
        | (.was_node_stopped, .was_daemon_killed) |= length > 0 | .output |= (join(" ") | split(" ") - [""] | join(" "))'
}

print_logs() {
    journalctl --no-pager -u 'aegis-*' -u 'aegis@*' -u 'application-*' | grep -v ' aegis-server\[' | tail -n 150 | cut -c-400
    nft list ruleset
}

if [ "${BASH_SOURCE[0]}" = "$0" ]; then "$@"; fi
