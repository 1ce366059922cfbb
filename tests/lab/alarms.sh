#!/bin/bash
# The steps of `rounds/alarms`. Needs `operator.sh`, `advice.sh` and `shutdown.sh`.
# The file `acknowledged.PORT` has the records that the node must hold, as `{MODEL: {NAME: VALUE}}`.
: "${PORTS:?}" "${NEW:?}" "${FAST:?}"
REFILL=/opt/aegis/refill

# Hosts

# Aegis forgets its vault at every start, so some units write a secret again.
add_refill() {
    install /dev/stdin $REFILL << 'END'
#!/bin/sh
for port; do
    until curl -fso /dev/null -X PUT --json '{"value": "lab-secret-refilled"}' "127.0.0.1:$port/api/v1/vault/secrets/refilled"; do
        sleep 0.1
    done
done
END
    if uses_pm2; then refill_after_start pm2-aegis "$PORTS"; else each_node refill_after_own_start; fi
    systemctl daemon-reload
    each_node $REFILL
}

refill_after_start() { printf '%s\n' '[Service]' "ExecStartPost=$REFILL $2" >> "/etc/systemd/system/$1.service"; } # UNIT PORTS
refill_after_own_start() { refill_after_start "$(service_of "$1")" "$1"; }

adopt_nodes() { set_up; within 60 status_has ^OK; each_node within 20 has_unit; }

# Clients

# Without the header, the round's queries would use up the rate limit of replicated writes.
sql() { # [HOST:]PORT STATEMENT
    local address=$1
    [[ $1 == *:* ]] || address=localhost:$1
    curl -fsm 10 "$address/api/v1/query" -H "X-Forwarded-For: 192.0.2.$((RANDOM % 250))" --json "{\"sql\": \"$2\"}" |
        jq -ec 'select(.success).data'
}

first_value() { sql "$1" "SELECT n FROM $2" | jq -er '.rows[0][0]'; } # PORT TABLE

edit_acknowledged() { jq -c "$2" "acknowledged.$1" > edited; mv edited "acknowledged.$1"; } # PORT FILTER
is_acknowledged() { jq -e "$2" "acknowledged.$1" > /dev/null; } # PORT PATH

put_secret() { # PORT NAME
    local value=lab-secret-$EPOCHREALTIME
    vault "$1" "secrets/$2" -X PUT --json "{\"value\": \"$value\"}" > /dev/null
    edit_acknowledged "$1" ".vault.$2 = \"$value\""
}

put_key() { # PORT NAME
    local value=key-$EPOCHREALTIME
    api "$1" kv/keys --json "{\"key\": \"$2\", \"value\": \"$value\"}" > /dev/null
    edit_acknowledged "$1" ".keys.$2 = \"$value\""
}

remove_record() { # PORT PATH ROUTE
    is_acknowledged "$1" "$2" || return 0
    api "$1" "$3" -X DELETE > /dev/null
    edit_acknowledged "$1" "del($2)"
}

remove_secret() { remove_record "$1" ".vault.$2" "vault/secrets/$2"; } # PORT NAME
remove_key() { remove_record "$1" ".keys.$2" "kv/keys/$2"; } # PORT NAME

# Each row gets a new table, because a node without a data directory may have lost the earlier ones.
add_row() { # PORT
    local table=t${EPOCHREALTIME/./} port
    sql "$1" "CREATE TABLE $table (n INT)" > /dev/null
    for port in $PORTS; do within 10 sql "$port" "SELECT n FROM $table"; done
    sql "$1" "INSERT INTO $table VALUES (1)" > /dev/null
    for port in $PORTS; do
        within 10 first_value "$port" "$table"
        edit_acknowledged "$port" ".sql.$table = \"[[1]]\""
    done
}

# Steps. A plan leaves out a node without a data directory, because its restart needs consent to a loss.

plan_without_consent() { if [ -e single-node ]; then plan "$@"; else plan_for_stored_nodes "$@"; fi; }
roll_nodes() { plan_without_consent roll "$NEW" --file "/releases/$NEW" --allow-downtime "${FAST[@]}"; }
restart_in_plan() { plan_without_consent restart --allow-downtime "${FAST[@]}"; }
restart_unit() { if uses_pm2; then systemctl restart pm2-aegis; else systemctl restart "$(service_of "$1")"; fi; }

# PM2 has no `ExecStartPost=` for one application, so the operator runs that command.
refill_under_pm2() { if uses_pm2 && [ -e $REFILL ]; then timeout 30 $REFILL "$1"; fi; }
restart_with_pm2() { pm2_restart "$1"; refill_under_pm2 "$1"; }
kill_node() { crash "$1"; refill_under_pm2 "$1"; }

# Observations

# Prints what a node holds, in the format of `acknowledged.PORT`. Fails if a listing fails. The monitor's secret is left out.
read_records() ( # PORT
    set -o pipefail
    secrets=$(vault "$1" secrets | jq -r '.keys - ["monitor"] | .[]') || exit
    tables=$(api "$1" tables | jq -r '.tables[].name') || exit
    {
        for name in $secrets; do vault "$1" "secrets/$name" | jq "{vault: {\"$name\": .value}}" || exit; done
        for name in $tables; do sql "$1" "SELECT n FROM $name" | jq "{sql: {\"$name\": (.rows | tojson)}}" || exit; done
        api "$1" kv/keys | jq '.keys[] | {keys: {(.key): .value}}'
    } | jq -sc 'reduce .[] as $record ({vault: {}, keys: {}, sql: {}}; . * $record)'
)

read_node() { read_records "$1" > "held.$1"; }
expect_held_records() { read_node "$1"; cp "held.$1" "acknowledged.$1"; }

# Writes the models that `status` reports as lost, possibly lost or missing on each node to `alarms.json`.
read_alarms() {
    aegis-updates status -o json > status.json || return
    jq -ec '.nodes | map({(.node): ([(.losses + .remarks.data.pending_losses)[].model] + .remarks.data.missing)}) | add' \
        status.json > alarms.json
}

describe_node() { # PORT
    jq -c --arg port "$1" --arg node "${NAMES[$1],,}" --slurpfile acknowledged "acknowledged.$1" --slurpfile held "held.$1" \
        '{($port): {acknowledged: $acknowledged[0], held: $held[0], alarms: .[$node]}}' alarms.json
}

# Succeeds if each model is intact or has an alarm. It only ends a wait: the checker makes the decision.
is_intact_or_reported() { # PORT
    read_node "$1" && read_alarms &&
        describe_node "$1" | jq -e '.[] | [(.held | keys[]) as $model | select(.held[$model] != .acknowledged[$model]) | $model] -
            (.alarms | map(sub("replicated-writes"; "sql"))) == []'
}

has_no_alarm() { read_alarms && jq -e 'all(. == [])' alarms.json; }

# Prints `status`, and then an `Observation` on one line.
observe_alarms() {
    local port
    within 60 all_up
    within 60 is_settled || true
    within 20 has_no_export || true
    for port in $PORTS; do within 20 is_intact_or_reported "$port" || true; done
    # A false alarm can take a few seconds to reach the status.
    sleep 5
    each_node read_node
    read_alarms
    aegis-updates status
    each_node describe_node | jq -sc "{exit_code: $(< step.code), nodes: add}"
}

print_journal() {
    journalctl --merge --no-pager -o short-precise -u 'aegis-updates*' | grep -vE '"(step ended|acting|action completed)"' | tail -n 60
}

clear_alarms() { acknowledge_losses; has_no_alarm; }

# The operator accepts what the nodes hold now.
start_over() { within 30 clear_alarms; each_node expect_held_records; }
