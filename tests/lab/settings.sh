#!/bin/bash
# Tests edits of the database's settings (R16) on a host with Aegis's own layout. `settings_cases.sh` has the parts.
# Each run has its own network namespace, so several can run at once. PM2 needs TESTED_PM2.
#
#   settings.sh pm2|systemd release|failures|edits|by_hand PACKAGE OLD_BINARY NEW_BINARY     (`cargo xtask lab setups` runs it)
set -euo pipefail
[ -n "${IS_UNSHARED:-}" ] || IS_UNSHARED=1 exec unshare --net --mount bash "$0" "$@"
manager=$1 part=$2 package=$3 old_binary=$4 new_binary=$5 scripts=$(dirname "$0")
export HOSTS=1 LAB=/tmp/aegis-lab-settings-$$
# shellcheck source=/dev/null
. "$scripts/lab.sh"

copy() { on 1 install -D /dev/stdin "$2" < "$1"; }

trap 'set +e; lab_down' EXIT
lab_up
copy "$package" /var/tmp/package.deb
copy "$old_binary" /releases/old
copy "$new_binary" /releases/new
for name in operator.sh settings_host.sh settings_cases.sh; do copy "$scripts/$name" "/opt/$name"; done
on 1 env MANAGER="$manager" bash /opt/settings_cases.sh "$part" < /dev/null 2>&1
