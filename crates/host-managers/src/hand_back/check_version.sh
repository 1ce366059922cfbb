#!/bin/bash
# Usage: check-version.sh SHARED OWN
# Fails unless the binary SHARED is known to be at least as new as the binary OWN. An older one can lose the node's data.
# aegis-updates wrote this file when a node left. Delete it together with the private copies.
set -u
shared=$1 own=$2
cmp -s "$shared" "$own" && exit 0

# The binaries run from a copy, because one may be locked, and never as root, because another user may control them.
directory=$(mktemp -d "$(dirname "$(realpath "$0")")/.check.XXXXXX") || exit
trap 'rm -rf "$directory"' EXIT
run=(env -i -C / "$directory/binary")
if [ "$(id -u)" = 0 ]; then
    chgrp 65534 "$directory" && chmod 2750 "$directory" || exit
    run=(setpriv --reuid 65534 --regid 65534 --clear-groups "${run[@]}")
fi

# Aegis has no --version. It reports its version only as a server, which keeps no files without --data-dir.
ask_server() {
    local server port deadline=$((SECONDS + 30))
    "${run[@]}" --host 127.0.0.1 --port 0 < /dev/null > /dev/null 2>&1 &
    server=$!
    while kill -0 "$server" 2> /dev/null && ((SECONDS < deadline)); do
        port=$(ss -Hltnp | sed -n "s/.* 127\.0\.0\.1:\([0-9]*\) .*pid=$server,.*/\1/p" | head -n 1)
        if [ -n "$port" ] && exec 3<> "/dev/tcp/127.0.0.1/$port"; then
            printf 'GET /health HTTP/1.0\r\n\r\n' >&3
            timeout 10 cat <&3 | grep -o '"version": *"[^"]*"'
            break
        fi
        sleep 0.1
    done
    kill -KILL "$server" 2> /dev/null
    wait "$server" 2> /dev/null
}

version_of() { # BINARY
    install -m 750 "$1" "$directory/binary" || return
    { timeout 10 "${run[@]}" --version < /dev/null 2> /dev/null || ask_server; } |
        grep -oE '[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.-]+)?' | sed -n 1p
}

shared_version=$(version_of "$shared")
own_version=$(version_of "$own")
if [ -z "$shared_version" ] || [ -z "$own_version" ]; then
    echo "Cannot compare the versions of $shared (${shared_version:-unknown}) and $own (${own_version:-unknown})." \
        "If you know that the first is not older, run the rest of the command without this check." >&2
    exit 1
fi
# `sort` puts a pre-release before its release only if a tilde introduces it.
if ! printf '%s\n' "$own_version" "$shared_version" | sed 's/-/~/' | sort -C -V; then
    echo "$shared is version $shared_version, but this node runs $own_version. Upgrade the shared binary first," \
        "because an older one can lose data." >&2
    exit 1
fi
