#!/bin/bash
# Prints the names, paths and ports that `adopt` chooses for each layout, as `CASE: FACT` lines.
# `tests/e2e/adopt_names.rs` runs this on a test host, whose configuration it erases.
set -euo pipefail
shopt -s nullglob
: "${TEST_HOST:?run this only on a test host}"

KEYS='^(node\.(name|data_dir|control_socket|joins_watched)|listen\.(api|members|probes|agent_check)'
KEYS+='|database\.(address|address_advertised|node_id|install_path|shared_path|data_dir|working_dir|log|unit|environment_file)) '

# Starts a database under systemd. Nodes with the same DIRECTORY share a binary.
start() { # DIRECTORY PORT ARGUMENT...
    local binary=/opt/$1/aegis-server port=$2
    [ -e "$binary" ] || install -D /releases/1.0.0 "$binary"
    printf '%s\n' '[Service]' User=aegis Restart=always "StateDirectory=db-$port" "WorkingDirectory=/var/lib/db-$port" \
        "ExecStart=$binary --port $port --data-dir /var/lib/db-$port ${*:3}" > "/etc/systemd/system/db-$port.service"
    systemctl daemon-reload
    systemctl reset-failed
    systemctl start "db-$port"
    wait_for "$port"
}

wait_for() { # PORT
    for _ in {1..200}; do
        curl -fsm 2 -o /dev/null "127.0.0.1:$1/health" && return
        sleep 0.1
    done
    return 1
}

describe() {
    local file
    for file in /etc/aegis-updates/*.toml; do
        aegis-updates config show --config "$file" |
            awk '/^\[/ { gsub(/[][]/, ""); table = $0; next } { print table "." $0 }' |
            grep -E "$KEYS" | sed "s|^|${file##*/} |"
    done
    for file in /etc/aegis-updates/* /opt/aegis-updates/*/* /etc/systemd/system/*.wants/aegis-updates*; do
        echo "creates $file"
    done
}

adopt() { # CASE FLAG...
    aegis-updates adopt --yes "${@:2}" >&2
    describe | sed "s|^|$1: |"
}

doctor() { # CASE FLAG...
    local status=0
    aegis-updates doctor "${@:2}" >&2 || status=$?
    echo "$1: doctor exits with $status"
}

reset() {
    systemctl stop 'db-*'
    rm -rf /etc/aegis-updates/* /etc/systemd/system/aegis-updates*.d
}

# A test host cannot synchronize its clock, and `doctor` skips that check without this program.
rm -f /usr/bin/timedatectl
ip route add default via 10.91.0.254
doctor 'not adopted'

start a 9090
adopt 'one node'
doctor 'one node'
reset

start a 9090 --node-name Dashboard --host 0.0.0.0
adopt '--node-name, on all addresses'
reset

start a 9091 --node-name Dashboard --node-id DB_1.Example
adopt '--node-id'
rm /etc/aegis-updates/config.toml
adopt '--name' --name Chosen
reset

env -i RUST_LOG=info /opt/a/aegis-server --port 9090 --data-dir data >&2 &
wait_for 9090
adopt 'started by hand'
kill $!
wait
reset

start a 9091 --node-name Twin
start b 9092 --node-name Twin
start c 7001 --node-id N_1 --host 0.0.0.0
start d 9090
adopt 'several nodes'
rm /etc/aegis-updates/*.toml
adopt 'one of several' --port 9091 --config /etc/aegis-updates/chosen.toml
reset

start a 9090 --node-name Dashboard --peers 127.0.0.1:7001
start a 7001 --node-name AxonML --peers 127.0.0.1:9090
adopt 'shared binary' --set-up
doctor 'shared binary' --config /etc/aegis-updates/dashboard.toml
