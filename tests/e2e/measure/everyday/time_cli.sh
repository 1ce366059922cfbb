#!/bin/bash
# time_cli.sh FIRST COUNT COMMAND…: runs the command COUNT times, with {run} replaced by FIRST, FIRST + 1 and so on.
# Prints the user and system time of all runs in seconds. GNU time would round them to 10 ms.
first=$1 count=$2
shift 2
TIMEFORMAT='%3U %3S'
exec 3>&2
{
    time for ((run = first; run < first + count; run++)); do
        # Status 3 is a result too, such as a preview that finds an obstacle.
        "${@//\{run\}/$run}" > /dev/null 2>&3 || [ $? = 3 ] || exit 1
    done
} 2>&1
