#!/bin/bash
# An operator who types the commands that aegis-updates prints (R19). Needs `operator.sh`.
# The file `advice` lists the kinds that were typed, and `consent` the nodes that an `--accept-loss` covered.
: "${ECOSYSTEM:?}" "${NEW:?}" "${FAST:?}"

# Prints the first command in backticks that matches PATTERN. It may be wrapped.
quoted_command() { cat "${@:2}" | tr -s ' \n' ' ' | grep -oP '\x60[^\x60]*\x60' | tr -d '`' | grep -m 1 -Ee "$1"; }

# There is no terminal in which to confirm.
type_command() {
    echo "typed: ${1:?the advice lacks a command}"
    timeout 200 bash -c "${1/#aegis-updates/aegis-updates --yes}" < /dev/null
}

# Runs the commands of a refused roll in order, until one fails.
type_printed_rolls() {
    local line lines
    mapfile -t lines < <(sed -n 's/ --yes//; s/^ \+aegis-updates \(roll \)/\1/p' plan.log)
    ((${#lines[@]} > 0)) || return
    echo rolls >> advice
    for line in "${lines[@]}"; do
        echo "typed: aegis-updates $line"
        if [[ $line == *--accept-loss* ]]; then grep -oPe '--nodes[ =]\K\S+' <<< "$line" || echo all; fi >> consent
        eval "plan $line" || return
    done
}

# Without a terminal and `--yes`, the set-up ends at its question.
decline_set_up_without_export() {
    set_up
    sed -i '/^\[database\]/a carry_secrets = false' /etc/aegis-updates/axonml.toml
    exits_with 3 aegis-updates adopt --set-up < /dev/null > declined.log 2>&1
    tr -s ' \n' ' ' < declined.log | grep 'forbids an export'
}

restart_edited_node() { plan restart --nodes axonml "${FAST[@]}"; }

apply_edit() {
    local variable code=0
    touch changed-by-hand
    variable=$(add_variable)
    restart_edited_node || code=$?
    if grep -qF database.ecosystem_env plan.log; then
        echo ecosystem_env >> advice
        sed -i '/^ecosystem_file/a ecosystem_env = "production"' /etc/aegis-updates/axonml.toml
        systemctl restart aegis-updates@axonml
        restart_edited_node
    elif ((code != 0)); then
        return "$code"
    fi
    has_variable "$variable" 7001
}

previews_manual_steps() {
    aegis-updates plan preview "$NEW" --file "/releases/$NEW" --nodes axonml > plan.log 2>&1 || true
    cat plan.log
    grep -q max_restarts plan.log
}

apply_edit_by_hand() {
    local pattern
    touch changed-by-hand
    sed -i '/aegis-axonml/s/max_restarts: 10/max_restarts: 11/' "$ECOSYSTEM"
    within 20 previews_manual_steps
    cat plan.log
    echo manual_steps >> advice
    for pattern in 'node drain' 'pm2 start' 'node undrain'; do
        type_command "$(quoted_command "$pattern" plan.log | sed 's/ NODE\b/ axonml/' | with_usual_env)"
    done
    as_aegis 'pm2 jlist' | jq -e 'any(.pm2_env.max_restarts == 11)'
}

has_ended_with_loss() { aegis-updates plan list -o json | jq -e '.plans[0].outcome | endswith("_with_loss")'; }

# Waits for the latest plan, and returns its exit code. If it pauses, types the first remedy in `status` that accepts no loss.
finish_plan() {
    local code remedy id
    within 60 aegis-updates plan list || return
    # A rollback may add a plan of its own.
    id=$(aegis-updates plan list | grep -oP '\bp-\d+' | sort -V | tail -n 1)
    for _ in 1 2 3; do
        code=0
        timeout 150 aegis-updates watch "$id" || code=$?
        ((code == 13)) || break
        if has_ended_with_loss; then break; fi
        aegis-updates status | tee status.log
        remedy=$(grep -oP 'aegis-updates (plan resume|node retry|rollback)[^`]*$' status.log | grep -m 1 -ve --accept-loss) || break
        echo remedy >> advice
        type_command "$remedy" || true
    done
    return "$code"
}
