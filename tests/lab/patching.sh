#!/bin/bash
# The hosts' side of `host_setups/patching.rs`. Needs `alarm_cluster.sh`.
: "${PORT:?}"

allow_controller() {
    install -D -m 600 /run/controller.pub ~root/.ssh/authorized_keys
    ssh-keygen -A
    systemctl enable --quiet --now ssh
    # The hosts have no package mirror, so the script's `apt-get` finds nothing to upgrade.
    mkdir /etc/apt/no-sources
    printf '%s\n' 'Dir::Etc::SourceList "/dev/null";' 'Dir::Etc::SourceParts "/etc/apt/no-sources";' > /etc/apt/apt.conf.d/lab
    delay_boot
}

# A lab host can reboot between two of a client's writes, and would then miss none.
delay_boot() {
    printf '%s\n' '[Unit]' "Before=aegis-$HOSTNAME.service" '[Service]' Type=oneshot 'ExecStart=/bin/sleep 4' \
        '[Install]' WantedBy=multi-user.target > /etc/systemd/system/slow-boot.service
    systemctl enable --quiet slow-boot
}

# Clients

# Runs a function once a second, from each boot until the shutdown begins. Its argument is a new number.
start_client() { # FUNCTION
    { declare -p PORT; declare -f api sql stored_secret "$1"; echo "while sleep 1; do $1 \$((EPOCHSECONDS % 1000000)); done"; } > "$1.sh"
    unit "$1" "WorkingDirectory=$PWD" "ExecStart=/bin/bash $PWD/$1.sh" \
        '[Unit]' "After=aegis-$HOSTNAME.service aegis-updates-secrets-$HOSTNAME.service" '[Install]' WantedBy=multi-user.target
    systemctl enable --quiet "$1"
}

stop_client() { systemctl is-active --quiet "$1"; systemctl disable --quiet --now "$1"; } # FUNCTION

# The header spreads the requests over several rate limits.
stored_secret() { api "$PORT" "vault/secrets/stored$1" -H "X-Forwarded-For: 192.0.2.$(($1 % 250))" "${@:2}"; } # NUMBER CURL_ARGUMENT…

store_secret() { # NUMBER
    stored_secret "$1" -X PUT --json "{\"value\": \"value$1\"}" > /dev/null && echo "$1" >> stored
}

store_order() { sql "$PORT" "INSERT INTO orders VALUES ($1)" > /dev/null; } # NUMBER

# Checks

has_stored_secrets() {
    local number
    [ -s stored ]
    while read -r number; do
        stored_secret "$number" | grep -q "value$number" || { echo "stored$number is lost"; return 1; }
    done < stored
}

count_orders() { sql "10.91.0.$1:$PORT" 'SELECT n FROM orders' | jq -e '.rows | length'; } # HOST

# Succeeds if the first node lacks rows, and that is the only loss in `status`.
reports_gap_of_first_node() {
    local first second
    first=$(count_orders 1)
    second=$(count_orders 2)
    ((first < second))
    read_alarms
    jq -e 'map_values(unique) == {db1: ["replicated-writes"], db2: [], db3: []}' alarms.json
}
