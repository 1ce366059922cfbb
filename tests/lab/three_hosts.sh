#!/bin/bash
# Functions for scripts that drive three lab hosts from outside, with one database under systemd on each. Source this file.
HOSTS="1 2 3"
# shellcheck source=/dev/null
. "$(dirname "${BASH_SOURCE[0]}")/lab.sh"

step() { printf '\n== [%s s] %s\n' "$SECONDS" "$*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }

within() { # SECONDS COMMAND...
    local end=$((SECONDS + $1))
    shift
    until "$@" > /dev/null 2>&1; do
        ((SECONDS < end)) || { "$@"; return; }
        sleep 0.3
    done
}

each_host() { local host; for host in $HOSTS; do "$@" "$host"; done; }
api() { curl -fsSm 20 --noproxy '*' "http://10.91.0.$1:9090/api/v1/$2" "${@:3}"; } # HOST PATH CURL_ARGUMENT...
serves() { [[ $(curl -fsm 2 --noproxy '*' "http://10.91.0.$2:9090/health") = *"$1"* ]]; } # TEXT HOST

start_database() { # HOST BINARY [ARGUMENT...]
    local peers
    peers=$(for peer in $HOSTS; do [ "$peer" = "$1" ] || echo "10.91.0.$peer:9090"; done | paste -sd,)
    on "$1" install -D /dev/stdin /opt/aegis/aegis-server < "$2"
    on "$1" bash -e << END
useradd --create-home aegis
printf '%s\n' '[Service]' User=aegis StateDirectory=aegis Restart=always \
    'Environment=REFERENCE_JOIN_MS=300 REFERENCE_HEARTBEAT_MS=300' \
    'ExecStart=/opt/aegis/aegis-server --port 9090 --node-id db$1 --host 0.0.0.0 --peers $peers ${*:3}' \
    '[Install]' WantedBy=multi-user.target > /etc/systemd/system/aegis.service
echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/lab
# The hosts have no package mirror, and these files only slow apt down.
rm -rf /var/lib/apt/lists/*
systemctl daemon-reload
systemctl enable --quiet --now aegis
END
    within 60 serves version "$1"
}

database_pids() { for i in $HOSTS; do on "$i" systemctl show --value -p MainPID aegis; done | xargs; }
package_versions() { for i in $HOSTS; do on "$i" dpkg-query --show aegis-updates | cut -f 2; done | xargs; }
is_ok() { on 1 aegis-updates status | grep '^OK  3 nodes'; }

expect_ok() { { within 60 is_ok && is_ok; } || fail "the cluster is not OK: $(on 1 aegis-updates status)"; }
expect_packages() { [ "$(package_versions)" = "$*" ] || fail "installed versions: $(package_versions), expected $*"; }
expect_database_pids() { [ "$(database_pids)" = "$1" ] || fail "a database restarted: the PIDs were $1, and are $(database_pids)"; }
expect_database_version() { for i in $HOSTS; do serves "$1" "$i" || fail "db$i does not serve $1"; done; }

expect_installed_daemon() { # HOST
    on "$1" test "/proc/$(on "$1" systemctl show --value -p MainPID aegis-updates)/exe" -ef /usr/bin/aegis-updates ||
        fail "the daemon of db$1 does not run the installed binary"
}
