#!/bin/bash
# The machine outside the cluster, from which `host_setups/patching.rs` runs the manual's patch script.
# Usage: patch_controller.sh DIRECTORY prepare, and then patch_controller.sh DIRECTORY run
set -euo pipefail
GUIDE=$(dirname "$(realpath "$0")")/../../docs/guides/reboot.md
cd "$1"

# Saves the script, and creates the key `id.pub` for the hosts.
prepare() {
    local host
    # shellcheck disable=SC2016 # The backticks are Markdown.
    sed -n '/^## Patch every host/,/^```$/p' "$GUIDE" | sed '1,/^```sh$/d; $d' > patch-hosts.sh
    grep -q 'systemctl reboot' patch-hosts.sh
    ssh-keygen -q -t ed25519 -N '' -f id
    for host in 1 2 3; do printf '%s\n' "Host db$host" "HostName 10.91.0.$host"; done > ssh_config
    printf '%s\n' 'Host *' "IdentityFile $PWD/id" 'IdentitiesOnly yes' "UserKnownHostsFile $PWD/known_hosts" \
        'StrictHostKeyChecking accept-new' >> ssh_config
}

# The script's text is unchanged, but it inherits two functions. One gives `ssh` the lab's names and key. The other
# makes time pass faster between retries, so that a run that never reaches OK ends sooner.
# shellcheck disable=SC2317,SC2329 # The script calls them.
run() {
    ssh() { command ssh -F ssh_config "$@"; }
    sleep() { command sleep 1; SECONDS=$((SECONDS + $1 + 2)); }
    export -f ssh sleep
    timeout 1200 bash patch-hosts.sh db1 db2 db3 2>&1
}

"$2"
