#!/bin/bash
# Updates Aegis's own layout under the clients of `clients.py`, for `real_aegis/no_balancer.rs`. Needs `operator.sh`.
# Nothing here may poll `/ready` or the agent check, because the daemons would take that for a load balancer.
#
# PHASES selects some of the phases, and SOAK shortens the default soak.
: "${PORTS:?}" "${OLD:?}" "${NEW:?}"

problem() { echo "FAILED: $*" >> problems; }

restart_by_hand() { as_aegis "pm2 restart $(service_of "$1")" > /dev/null; within 30 serves healthy "$1"; }
roll_file() { timeout 400 aegis-updates --yes roll "$NEW" --file "/releases/$1" ${SOAK:+--soak "$SOAK"}; }

phase_by_hand() { each_node restart_by_hand; }
phase_roll() { roll_file "$NEW"; all_serve "$NEW"; }
phase_rollback() { timeout 400 aegis-updates --yes rollback; all_serve "$OLD"; }
phase_crash() { exits_with 11 roll_file crashes; all_serve "$OLD"; }

list_keys() { api "$1" 'kv/keys?limit=1000000' | jq -r ".keys[] | \"$1 \(.key) \(.value)\""; }

# Runs a phase and records its problems, so that one run has the figures of every phase.
under_clients() { # PHASE [OPTION of clients.py]
    [[ " ${PHASES:-$1} " = *" $1 "* ]] || return 0
    local nodes input clients began=$SECONDS
    mapfile -t nodes < <(each_node printf '127.0.0.1:%s\n')
    if is_adopted; then within 75 is_calm || cat status.log; fi
    each_node list_keys | sort > earlier-keys
    exec {input}> >(exec /opt/clients.py "$@" "${nodes[@]}" > "$1.clients")
    clients=$!
    within 30 grep -qx ready "$1.clients"
    record phase.code "phase_$1" {input}>&-
    exec {input}>&-
    wait "$clients" || problem "$1: requests failed, or acknowledged writes are missing"
    [ "$(< phase.code)" = 0 ] || problem "$1 did not end as expected"
    [ -z "$(each_node list_keys | sort | comm -13 - earlier-keys)" ] || problem "$1 lost keys of an earlier phase"
    sed "s/^ready$/== $1, $((SECONDS - began)) s/" "$1.clients" | tee -a figures
}

update_under_clients() {
    under_clients by_hand
    set_up
    within 30 aegis-updates release upload "$NEW" "/releases/$NEW"
    plan plan preview "$NEW"
    tr -s ' \n' ' ' < plan.log | grep -q 'new requests wait' || problem 'the preview does not say that new requests wait'
    under_clients roll --no-failures
    under_clients rollback --no-failures
    under_clients crash
    aegis-updates status
    grep -v '^ ' figures
    [ ! -e problems ] || { cat problems; return 1; }
}
