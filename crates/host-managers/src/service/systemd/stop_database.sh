#!/bin/sh
# Usage: stop_database.sh PID START_TICKS BINARY [WRAPPER]
#
# Stops the database and waits for its exit, before systemd signals its wrapper and the readers of its output.
# aegis-updates runs it as the unit's last ExecStop=, with the unit's own user and sandbox, and removes it after its plan.
pid=$1 start_ticks=$2 binary=$3 wrapper=${4-}

is_running() {
    { read -r stat < "/proc/$pid/stat"; } 2> /dev/null || return 1
    # shellcheck disable=SC2086 # The fields that follow the process's name are separate words.
    set -- ${stat##*) }
    parent=$2
    [ "$1" != Z ] && [ "${20}" = "$start_ticks" ]
}

# A plan locks the binary before its stop. Any other stop is the operator's, and stays as it is.
[ ! -x "$binary" ] && is_running || exit 0
# This wrapper would restart a shared binary, which is never locked. systemd's SIGCONT ends the pause.
if [ "$parent" = "$wrapper" ]; then kill -s STOP "$wrapper"; fi
# An earlier ExecStop= may have sent a signal, and only SIGTERM is safe to repeat.
kill -s TERM "$pid" || exit
while is_running; do command -p sleep 0.01; done
