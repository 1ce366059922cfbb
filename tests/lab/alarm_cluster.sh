#!/bin/bash
# The steps of `rounds/alarms/cluster`, on a host with one node. Needs `alarms.sh`.
: "${NEW:?}"
PORT=7001
# shellcheck disable=SC2004,SC2034 # `operator.sh` reads this associative array.
NAMES[$PORT]=$HOSTNAME
NUMBER=${HOSTNAME#db}

# Hosts

prepare_host() { # HOST_COUNT
    seq "$1" > hosts
    ip route add default via 10.91.0.254
    ip address add "fd00:91::$NUMBER/64" dev eth0 nodad
    echo 127.0.0.1 localhost > /etc/hosts
    name_hosts 10.91.0.
    install -d -o aegis "/opt/$HOSTNAME"
    mkdir -p /var/log/journal
    journalctl --flush
    # The host's network namespace outlives a reboot, but a real firewall does not.
    unit forget-firewall Type=oneshot "ExecStart=$(command -v nft) flush ruleset" \
        '[Unit]' DefaultDependencies=no Before=sysinit.target '[Install]' WantedBy=sysinit.target
    systemctl enable --quiet forget-firewall
}

name_hosts() { sed "s/.*/$1& db&.lab.test/" hosts >> /etc/hosts; } # ADDRESS_PREFIX
add_ipv6_names() { name_hosts fd00:91::; }
allow_nonlocal_bind() { sysctl -qw net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1; }

# Fails unless new processes and new files show the same lag. This shell still has the real time.
set_clock_back() { # SECONDS
    local time
    cc -shared -fPIC -DLAG="$1" -o /usr/lib/lab-clock.so /opt/clock.c
    echo /usr/lib/lab-clock.so > /etc/ld.so.preload
    touch stamped
    for time in "$(date +%s)" "$(stat -c %Y stamped)"; do ((time + $1 <= EPOCHSECONDS && time + $1 > EPOCHSECONDS - 10)); done
    systemctl daemon-reexec
    within 10 systemctl restart systemd-journald
}

arguments() {
    echo "--host 0.0.0.0 --port $PORT --node-name $HOSTNAME --data-dir /opt/$HOSTNAME/data" \
        "--peers $(grep -vx "$NUMBER" hosts | sed "s/.*/db&.lab.test:$PORT/" | paste -sd,)"
}

# If the first host is ahead of both others, `status` rightly reports that until they have caught up.
CLOCK_AHEAD="^ATTENTION *the cluster's clock is .* ahead"

join_cluster() { # TOKEN
    aegis-updates adopt --set-up --yes --join <<< "$1" > set-up.log 2>&1 || grep "$CLOCK_AHEAD" set-up.log || { cat set-up.log; return 1; }
}

await_cluster() { within 60 status_has "^OK $(wc -l < hosts) nodes\|$CLOCK_AHEAD"; within 20 has_unit $PORT; }

# Clients

# Each statement waits for every node, because Aegis does not replicate in order.
create_orders() { sql $PORT 'CREATE TABLE orders (n INT)'; await_orders '[]'; insert_order 1; await_orders '[[1]]'; }
has_orders() { sql "$1" 'SELECT n FROM orders' | jq -e ".rows == $2"; } # NODE ROWS
await_orders() { local host; while read -r host; do within 10 has_orders "10.91.0.$host:$PORT" "$1"; done < hosts; }

insert_order() { sql $PORT "INSERT INTO orders VALUES ($1)"; }
update_order() { sql $PORT "UPDATE orders SET n = $1 WHERE n = 1"; }
expect_orders() { edit_acknowledged $PORT ".sql.orders = \"$1\""; }

# The first step may leave a gap in `orders`, so the second step writes to a table that is still level.
create_events() {
    local host
    sql $PORT 'CREATE TABLE events (n INT)'
    while read -r host; do within 10 sql "10.91.0.$host:$PORT" 'SELECT n FROM events'; done < hosts
}

insert_event() { sql $PORT 'INSERT INTO events VALUES (1)'; }
expect_event() { edit_acknowledged $PORT '.sql.events = "[[1]]"'; }

# Writes and deletes a test secret on another host, twice a second.
start_monitor() { # HOST
    probe_vault "$1"
    { declare -p PORT; declare -f probe_vault; echo "while sleep 0.5; do probe_vault $1; done"; } > monitor.sh
    systemd-run --quiet --unit=monitor bash "$PWD/monitor.sh"
}

stop_monitor() { systemctl is-active --quiet monitor; systemctl stop monitor; }

probe_vault() { # HOST
    local request=(-fsm 1 "10.91.0.$1:$PORT/api/v1/vault/secrets/monitor")
    curl "${request[@]}" -X PUT --json '{"value": "1"}' --next "${request[@]}" -X DELETE > /dev/null
}

# Steps

run_plan() { # roll|restart OPTION…
    local release=()
    if [ "$1" = roll ]; then release=("$NEW" --file "/releases/$NEW"); fi
    plan "$1" "${release[@]}" --allow-downtime --drain-grace 0s --ready-settle 0s "${@:2}"
}

reach_first_soak() { run_plan "$@" --soak 5s --detach; within 90 is_soaking; }
remember_process() { pid_of $PORT > first.pid; }
kill_database() { kill -9 "$(pid_of $PORT)"; }
kill_first_process() { [ "$(pid_of $PORT)" = "$(< first.pid)" ]; kill_database; }

# Nothing may see the empty file before the power cut.
freeze_and_empty_vault() {
    systemctl kill --signal=STOP aegis-updates
    kill -STOP "$(pid_of $PORT)"
    truncate --no-create -s 0 "/opt/$HOSTNAME/data/vault/vault.dat"
}

# Waits for the plan's end. The operator acknowledges each loss, and resumes the plan if it is paused.
follow_plan() {
    local code
    for _ in 1 2 3 4; do
        code=0
        within 60 aegis-updates plan list
        timeout 150 aegis-updates watch p-1 || code=$?
        ((code == 13)) || break
        # The pause turns pending losses into reported ones.
        sleep 3
        aegis-updates status
        aegis-updates status -o json | jq -c '.nodes[] | {node, model: .losses[].model}' >> dismissed
        acknowledge_losses
        if aegis-updates plan list -o json | jq -e '.plans[0].outcome == "paused"'; then aegis-updates --yes plan resume --detach; fi
    done
    return "$code"
}

# Prints the step's exit code, and the alarms that the operator has acknowledged during the step, by host.
describe_step() {
    touch dismissed
    jq -sc "[$(< step.code), map([(.node[2:] | tonumber), .model])]" dismissed
    rm dismissed
    echo 0 > step.code
}
