#!/bin/bash
# Sets up the host of `settings.sh`, and defines the commands and checks of `settings_cases.sh`.
: "${MANAGER:?}"
export OLD=${OLD:-0.2.6} NEW=${NEW:-0.3.0} SHARED=/opt/Aegis-DB/target/release/aegis-server AEGIS_HOME=/opt/home
declare -A NAMES=([7001]=AxonML [9090]=Dashboard [9091]=NexusScribe) APPS=()
export PORTS='7001 9090 9091'
# shellcheck source=/dev/null
. /opt/operator.sh
: "${ECOSYSTEM:?}"

within() { local end=$((SECONDS + $1)); until "${@:2}" > /dev/null 2>&1; do ((SECONDS < end)) || return 1; sleep 0.3; done; }
serves() { curl -fsm 2 "localhost:$2/health" | grep -q "$1"; }
pid_of() { ss -Hltnp "sport = $1" | grep -oP 'pid=\K\d+' | head -n 1; }
as_aegis() { runuser -u aegis -- env -i HOME=$AEGIS_HOME PATH=/usr/local/bin:/usr/bin:/bin sh -c "cd; $1"; }

# The operator's files

in_memory() { echo "--host 0.0.0.0 --port $1 --node-name ${NAMES[$1]} --peers $(each_node printf '127.0.0.1:%s\n' | grep -v "$1" | paste -sd,)"; }
usual() { echo "$(in_memory "$1") --data-dir /opt/${NAMES[$1]}/data"; }

configure() { # PORT ARGUMENTS [NAME=VALUE…]
    local directory=/opt/${NAMES[$1]} variables=(RUST_LOG=info LD_PRELOAD=/opt/fault.so "${@:3}")
    echo "edit: ${*:2}"
    if [ "$MANAGER" = pm2 ]; then
        APPS[$1]="{name: '$(service_of "$1")', script: '$SHARED', args: '$2', cwd: '$directory', log_file: '$directory/log',"
        APPS[$1]+=" merge_logs: true, max_restarts: 10, restart_delay: 2000, env: {$(printf "%s', " "${variables[@]/=/: \'}")}},"
        printf '%s\n' 'module.exports = {apps: [' "${APPS[@]}" ']};' > "$ECOSYSTEM"
    else
        printf '%s\n' '[Service]' User=aegis Restart=always RestartSec=5 "WorkingDirectory=$directory" "Environment=${variables[*]}" \
            "StandardOutput=append:$directory/log" "ExecStart=$SHARED $2" > "/etc/systemd/system/$(service_of "$1").service"
        systemctl daemon-reload
    fi
}

set_variables() { configure "$1" "$(usual "$1")" "${@:2}"; }
revert() { set_variables "$1"; }

# With FAILS_LIVE, the database logs its value and exits, except in the probe (`--help`) and in a rehearsal (no eth0).
build_fault() {
    cc -shared -fPIC -o /opt/fault.so -x c - << 'END'
#include <net/if.h>
#include <stdio.h>
#include <stdlib.h>
__attribute__((constructor)) static void fail(int count) {
    const char *value = getenv("FAILS_LIVE");
    if (value && count > 2 && if_nametoindex("eth0")) {
        fprintf(stderr, "cannot use %s\n", value);
        exit(1);
    }
}
END
}

start_databases() { # FUNCTION that prints the dashboard's arguments
    dpkg --force-unsafe-io --no-triggers -i /var/tmp/package.deb > /dev/null
    useradd --create-home --home-dir $AEGIS_HOME aegis
    ip route add default via 10.91.0.254
    install -D /releases/old $SHARED
    install -d -o aegis "${NAMES[@]/#//opt/}"
    build_fault
    { each_node revert; configure 9090 "$("$1" 9090)"; } > /dev/null
    if uses_pm2; then
        cp -r "${TESTED_PM2%/.bin/pm2}" /usr/local/lib/
        chmod -R a+rX /usr/local/lib/node_modules
        ln -sf /usr/local/lib/node_modules/pm2/bin/pm2 /usr/local/bin/pm2
        as_aegis "cd ${ECOSYSTEM%/*} && pm2 start ecosystem.config.js && pm2 save" | tail -n 12
    else
        databases start
    fi
    within 60 all_up || { tail /opt/*/log; problem "the databases did not start"; }
    each_node write_records
}

# Commands and checks. A failed check is recorded, and the run continues.

problem() { echo "FAILED: ${CASE:-set-up}: $*" | tee -a problems; return 1; }
check() { "$@" || problem "$*"; }
not() { ! "$@"; }

# CODES is a regular expression for the exit code.
run() { # CODES COMMAND…
    echo "[$SECONDS s] \$ ${*:2}"
    timeout 120 "${@:2}" 2>&1 | tee output | tee -a all-output
    local code=${PIPESTATUS[0]}
    [[ $code =~ ^($1)$ ]] || problem "exit code $code instead of $1: ${*:2}"
}

unwrapped_output() { tr -s ' \n' ' ' < output; }
prints() { unwrapped_output | grep -qEe "$1"; }
printed_command() { unwrapped_output | grep -oP "\`\\K$1[^\`]*" | head -n 1; }

run_printed() { # COMMAND
    if [ -n "$1" ]; then run 0 bash -c "$1"; else problem 'the advice lacks a command'; fi
}

run_plan() { # CODES ARGUMENT…
    within 75 is_calm || cat status.log
    run "$1" aegis-updates --yes "${@:2}" --soak 1s --drain-grace 0s --ready-settle 0s --verify-deadline 15s --start-timeout 15s
}

count_permits() { aegis-updates journal export | grep -ci '"permitted"'; }
node_states() { each_node pid_of; count_permits; }

refused() { # PATTERN ARGUMENT…
    local before
    before=$(node_states)
    run_plan '3|10' "${@:2}"
    check prints "$1"
    [ "$(node_states)" = "$before" ] || problem "a node was drained or restarted: ${*:2}"
}

has_argument() { grep -qzxe "$1" "/proc/$(pid_of "$2")/cmdline"; }
has_started() { [ "$(grep -cE 'Starting Aegis Server|error while loading' "/opt/${NAMES[$2]}/log")" = "$1" ]; }
has_watch_ended() { find "/var/lib/aegis-updates-$1" -name standby.json > records && [ ! -s records ]; }
is_serving() { aegis-updates status | grep -E "^ +$1 +[0-9.]+ +serving"; }
is_quarantine_empty() { aegis-updates release quarantine -o json | jq -e '.releases == []' > /dev/null; }
is_ok() { within 75 aegis-updates status --check || { aegis-updates status; return 1; }; }
