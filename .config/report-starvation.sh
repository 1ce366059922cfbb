#!/bin/bash
# Runs a test for nextest and keeps its exit code. If the test fails on an overloaded machine, adds
# the evidence to its output.
#
# The CPU pressure covers exactly the test's run, but the suite alone can raise it to 100%. The load
# average shows how long the queue was.
set -u

readonly PRESSURE_MIN_PERCENT=50
readonly LOAD_MIN_PER_CORE=8
readonly proc=${STARVATION_PROC:-/proc}

# Sets `waited_us` to the total time in which some task has waited for a CPU, or to 0 if it is unknown.
read_pressure() {
    local line=total=0
    [[ -r $proc/pressure/cpu ]] && read -r line < "$proc/pressure/cpu"
    waited_us=${line##*total=}
    waited_us=${waited_us:-0}
}

# At a timeout, nextest signals the whole process group. Outlive the test, to report on it.
trap : TERM

read_pressure
waited_before_us=$waited_us
started_us=${EPOCHREALTIME//[^0-9]/}
"$@"
status=$?
((status == 0)) && exit 0

read_pressure
elapsed_us=$((${EPOCHREALTIME//[^0-9]/} - started_us))
percent=$((100 * (waited_us - waited_before_us) / (elapsed_us > 0 ? elapsed_us : 1)))
read -r last_minute last_five_minutes _ < "$proc/loadavg"
load=$((${last_minute%.*} > ${last_five_minutes%.*} ? ${last_minute%.*} : ${last_five_minutes%.*}))
cores=$(nproc)
if ((percent >= PRESSURE_MIN_PERCENT && load >= LOAD_MIN_PER_CORE * cores)); then
    echo "STARVED: tasks waited for a CPU during $((percent > 100 ? 100 : percent))% of this test, at a load of $load on $cores cores." \
        "That may have caused the failure. Run the test again on an idle machine." >&2
fi
exit "$status"
