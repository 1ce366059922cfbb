#!/bin/bash
# Runs one part of `settings.sh` on its host. CASES replaces the part's cases.
set -u
cd "$(mktemp -d)" || exit
# shellcheck source=/dev/null
. /opt/settings_host.sh
: "${OLD:?}" "${NEW:?}" "${PORTS:?}" "${ECOSYSTEM:?}" "${AEGIS_HOME:?}"
# The value of every edited variable contains this word.
SECRET=hushhush
LIBRARY=LD_LIBRARY_PATH=/opt/$SECRET
RELEASE=("$NEW" --file /releases/needs-library)

# Part `release`. Each case continues from the previous one.

release_needs_variable() {
    perl -0777pe 's/libgcc_s\.so/libown_s.so/g' /releases/new | install /dev/stdin /releases/needs-library
    install -D "$(cc -print-file-name=libgcc_s.so.1)" /opt/$SECRET/libown_s.so.1
    refused libown_s roll "${RELEASE[@]}" --nodes axonml
    check is_quarantine_empty
}

old_binary_fails_with_edit() {
    cp -r /opt/$SECRET /opt/$SECRET-new
    echo damaged > /opt/$SECRET-new/libgcc_s.so.1
    set_variables 7001 "$LIBRARY-new"
    run_plan 0 plan preview "${RELEASE[@]}" --nodes axonml --rehearse --allow-drift
    check prints 'with the new settings, the old binary'
}

edit_needs_consent() {
    local port
    for port in $PORTS; do set_variables "$port" "$LIBRARY"; done
    run_plan '0|3' plan preview "${RELEASE[@]}"
    check prints 'now starts the database with a new value for .LD_LIBRARY_PATH'
    check prints --allow-drift
    refused 'LD_LIBRARY_PATH.*--allow-drift' roll "${RELEASE[@]}" --nodes axonml
}

one_restart_brings_release_and_variable() {
    run_plan 0 roll "${RELEASE[@]}" --allow-drift
    each_node check serves "$NEW"
    each_node check has_variable "$LIBRARY"
    each_node check has_started 2
    # Shows that `refused` can detect a drain.
    check test "$(count_permits)" -gt 0
    each_node check write_records
}

later_rollback_keeps_settings() {
    run 0 aegis-updates --yes rollback
    each_node check serves "$OLD"
    each_node check has_variable "$LIBRARY"
}

variable_is_removed() {
    configure 7001 "$(usual 7001) --cluster aegis-cluster"
    run_plan 0 restart --nodes axonml --allow-drift
    check prints 'without .LD_LIBRARY_PATH'
    check not has_variable 'LD_LIBRARY_PATH=.*' 7001
    check has_argument --cluster 7001
    check is_ok
}

pm2_resurrect_keeps_settings() {
    check as_aegis 'pm2 kill && pm2 resurrect'
    check within 30 all_up
    check has_variable "$LIBRARY" 9091
    check not has_variable 'LD_LIBRARY_PATH=.*' 7001
    check has_argument --cluster 7001
}

edit_saved_list() { # FILTER
    jq "$1" "$AEGIS_HOME/.pm2/dump.pm2" > saved-list
    cat saved-list > "$AEGIS_HOME/.pm2/dump.pm2"
}

# `pm2 save` writes this while a plan has stopped the node, which lasts too briefly to time a save.
SAVE_AS_STOPPED='(.[] | select(.name == "aegis-axonml")).status = "stopped"'

doctor_advice_repairs_saved_list() { # FILTER PATTERN
    edit_saved_list "$1"
    run 0 aegis-updates doctor
    check prints "saved list $2"
    run_printed "$(printed_command '(?=[^`]*pm2 save)runuser')"
    run 0 aegis-updates doctor
    check not prints 'saved list'
}

pm2_doctor_warns_of_a_node_that_a_reboot_leaves_down() {
    doctor_advice_repairs_saved_list "$SAVE_AS_STOPPED" 'has the database as stopped'
    doctor_advice_repairs_saved_list 'map(select(.name != "aegis-axonml"))' omits
    chown root "$AEGIS_HOME/.pm2/dump.pm2" && chmod 600 "$AEGIS_HOME/.pm2/dump.pm2"
    run 0 aegis-updates doctor
    check prints 'saved list is unreadable.*dump.pm2'
    chown aegis "$AEGIS_HOME/.pm2/dump.pm2"
}

pm2_node_that_was_saved_as_stopped_starts_at_boot() {
    edit_saved_list "$SAVE_AS_STOPPED"
    run_plan 0 restart --nodes axonml
    check as_aegis 'pm2 kill && pm2 resurrect'
    check within 30 all_up
}

# Part `failures`

mistyped_flag_is_refused() {
    configure 9090 "$(usual 9090) --clutser shop --api-token $SECRET"
    refused --clutser restart --nodes dashboard --allow-drift
    refused --clutser roll "$NEW" --file /releases/new --nodes dashboard --allow-drift
    check is_quarantine_empty
    revert 9090
}

move_is_refused() {
    configure 9090 "$(usual 9090 | sed 's/--port 9090/--port 9099/')"
    refused 'change --port from 9090 to 9099' restart --nodes dashboard --allow-drift
    configure 9090 "$(usual 9090)-2"
    refused 'change --data-dir from /opt/Dashboard/data to /opt/Dashboard/data-2' restart --nodes dashboard --allow-drift
    check test ! -e /opt/Dashboard/data-2
    revert 9090
}

fails_live() { # PORT NODE ARGUMENT…
    set_variables "$1" FAILS_LIVE=$SECRET
    run_plan '10|11|13' "${@:3}" --nodes "$2" --allow-drift
    check prints 'FAILS_LIVE.*revert the edit'
    check grep -q "cannot use $SECRET" "/opt/${NAMES[$1]}/log"
    if uses_pm2; then
        check not grep -q FAILS_LIVE "$AEGIS_HOME/.pm2/dump.pm2"
        check serves "$OLD" "$1"
        # The file still has the edit.
        refused 'FAILS_LIVE.*--allow-drift' restart --nodes "$2"
    else
        run 0 aegis-updates status
        check prints 'FAILS_LIVE.*revert the edit.*systemctl daemon-reload'
        check not prints 'fixed release'
    fi
    revert "$1"
    check within 30 serves "$OLD" "$1"
    check not has_variable 'FAILS_LIVE=.*' "$1"
    check is_quarantine_empty
    # systemd keeps the edit, so the node was still down after the plan had stopped recording its peers' writes.
    if ! uses_pm2; then
        # The daemon reports the outage again when it ends, which would undo an earlier acknowledgement.
        check within 30 has_watch_ended "$2"
        check within 75 is_serving "$2"
        run 0 aegis-updates status
        check prints "$2 may have lost data: some replicated writes"
        run 0 aegis-updates --yes node acknowledge-loss "$2" --reason expected
    fi
    check is_ok
}

setting_fails_live_in_restart() { fails_live 7001 axonml restart; }
setting_fails_live_in_roll() { fails_live 9091 nexusscribe roll "$NEW" --file /releases/new; }

# Part `edits`. The dashboard starts without a data directory.

data_directory_is_added() {
    local restart=(restart --nodes dashboard --allow-drift)
    check api 9090 kv/keys --json '{"key": "in-memory", "value": "lost"}'
    configure 9090 "$(in_memory 9090) --data-dir /opt/AxonML/data"
    refused 'is not empty' "${restart[@]}" --accept-loss keys,timeseries
    chown root /opt/Dashboard
    revert 9090
    refused 'cannot write to the new --data-dir' "${restart[@]}" --accept-loss keys,timeseries
    run_printed "$(printed_command 'install -d')"
    chown aegis /opt/Dashboard
    refused '--accept-loss keys,timeseries' "${restart[@]}"
    run_plan 0 "${restart[@]}" --accept-loss keys,timeseries
    check has_argument --data-dir 9090
    check write_records 9090
    # The node is now protected like the others.
    run_plan 0 restart --nodes dashboard
}

pm2_unusable_file_is_refused() {
    echo "'$SECRET' }" >> "$ECOSYSTEM"
    refused 'cannot be evaluated.*SyntaxError' restart --nodes axonml --allow-drift
    run_plan 0 restart --nodes axonml
    check prints 'no edit of it is applied'
    echo 'for (;;);' > "$ECOSYSTEM"
    refused 'did not finish within' restart --nodes axonml --allow-drift
    check within 5 not pgrep -u aegis -f "$ECOSYSTEM"
    revert 7001
}

# Part `by_hand`

follow_steps_by_hand() { # NODE
    local step steps=("$(printed_command 'aegis-updates node drain')" "$(printed_command file=)" "$(printed_command 'aegis-updates node undrain')")
    for step in "${steps[@]}"; do
        # There is no terminal in which to confirm.
        run_printed "$(sed "s/^aegis-updates/& --yes/; s/ NODE/ $1/; s|/PATH/TO/FILE|$ECOSYSTEM|" <<< "$step")"
    done
    check is_ok
}

pm2_other_key_is_applied_by_hand() {
    sed -i '/aegis-axonml/s/max_restarts: 10/max_restarts: 11/' "$ECOSYSTEM"
    run_plan 0 restart --nodes axonml --allow-drift
    check prints 'cannot apply the edit of .max_restarts'
    follow_steps_by_hand axonml
    check jq -e 'any(.max_restarts == 11)' "$AEGIS_HOME/.pm2/dump.pm2"
    run_plan 0 plan preview "$NEW" --file /releases/new --nodes axonml
    check not prints max_restarts
}

pm2_unknown_file_is_applied_by_hand() {
    sed -i /^ecosystem_file/d /etc/aegis-updates/nexusscribe.toml
    systemctl restart aegis-updates@nexusscribe
    set_variables 9091 ADDED=$SECRET
    run_plan 0 restart --nodes nexusscribe --allow-drift
    check prints 'no ecosystem file is known'
    follow_steps_by_hand nexusscribe
    check has_variable ADDED=$SECRET 9091
}

# Follows "Move a node" in docs/reference/settings.md.
node_is_moved_by_hand() {
    local move='s/9091/9099/; s|NexusScribe/data|NexusScribe/moved|'
    run 0 aegis-updates --yes node drain nexusscribe --reason move --accept-loss replicated-writes --drain-grace 0s --ready-settle 0s
    systemctl stop aegis-updates@nexusscribe
    if uses_pm2; then as_aegis 'pm2 stop aegis-nexusscribe'; else systemctl stop aegis-nexusscribe; fi
    mv /opt/NexusScribe/data /opt/NexusScribe/moved
    configure 9091 "$(usual 9091 | sed "$move")"
    sed -i "$move" /etc/aegis-updates/nexusscribe.toml
    if uses_pm2; then as_aegis "pm2 restart $ECOSYSTEM --only aegis-nexusscribe && pm2 save"; else systemctl start aegis-nexusscribe; fi
    check within 30 serves healthy 9099
    PORTS=${PORTS/9091/9099} NAMES[9099]=NexusScribe
    mv written.9091 written.9099
    systemctl start aegis-updates@nexusscribe
    run 0 aegis-updates --yes node undrain nexusscribe
    configure 7001 "$(usual 7001)"
    run_plan 0 restart --nodes axonml --allow-drift
    check is_ok
}

# Every part

no_record_is_lost() { check check_records; }

no_value_is_shown() {
    aegis-updates journal export > journal.json
    aegis-updates plan list -o json > plans.json
    aegis-updates status -o json > status.json
    journalctl --unit 'aegis-updates*' > daemon-log
    check grep -q axonml journal.json
    check grep -q axonml daemon-log
    grep -rsa -oP "[ -~]{0,150}$SECRET" all-output ./*.json daemon-log /var/log/aegis-updates* /var/lib/aegis-updates*/raft > leaks
    check not grep -a . leaks
}

dashboard=usual
case $1 in
    release) cases='release_needs_variable old_binary_fails_with_edit edit_needs_consent one_restart_brings_release_and_variable
        later_rollback_keeps_settings variable_is_removed pm2_resurrect_keeps_settings
        pm2_doctor_warns_of_a_node_that_a_reboot_leaves_down pm2_node_that_was_saved_as_stopped_starts_at_boot' ;;
    failures) cases='mistyped_flag_is_refused move_is_refused setting_fails_live_in_restart setting_fails_live_in_roll' ;;
    edits) dashboard=in_memory cases='data_directory_is_added pm2_unusable_file_is_refused' ;;
    by_hand) cases='pm2_other_key_is_applied_by_hand pm2_unknown_file_is_applied_by_hand node_is_moved_by_hand' ;;
    *) echo "unknown part: $1"; exit 2 ;;
esac

set -e
start_databases $dashboard
run 0 aegis-updates --yes adopt --set-up
set +e
if uses_pm2; then check grep "^ecosystem_file = .$ECOSYSTEM" /etc/aegis-updates/axonml.toml; fi
for CASE in ${CASES:-$cases} no_record_is_lost no_value_is_shown; do
    [[ $CASE != pm2_* ]] || uses_pm2 || continue
    echo "== $CASE"
    "$CASE"
    # A plan that a failed case left active would block the other cases.
    aegis-updates status -o json | jq -e '.progress == null' > /dev/null || problem 'a plan is still active' ||
        timeout 30 aegis-updates --yes plan cancel
done
[ ! -e problems ] || { tail -n 100 daemon-log; cat problems; exit 1; }
echo "passed in $SECONDS s"
