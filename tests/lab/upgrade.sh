#!/bin/bash
# Upgrades three lab hosts from the previous release while clients write to the real Aegis, without a load balancer. The
# previous release rolls Aegis. This one rolls it back with the previous release's copies, and then runs the README's roll.
# Fails if a request fails, a record is lost, or the upgrade restarts a database.
#
# Usage: upgrade.sh PREVIOUS_PACKAGE PACKAGE OLD_AEGIS NEW_AEGIS
#
# Needs root, the requirements of lab.sh, curl and jq. OLD and NEW name the versions of the two Aegis binaries.
set -euo pipefail
[ $# = 4 ] || { echo "usage: $0 PREVIOUS_PACKAGE PACKAGE OLD_AEGIS NEW_AEGIS" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
# shellcheck source=/dev/null
. "$here/three_hosts.sh"
previous_package=$1 package=$2 old_aegis=$3 new_aegis=$4
OLD=${OLD:-0.2.6} NEW=${NEW:-0.3.0}
clients=

end() {
    local status=$?
    set +e
    [ "$status" = 0 ] || { on 1 aegis-updates status; cat "$LAB/clients.log"; } >&2
    [ -z "$clients" ] || kill -KILL "$clients" 2> /dev/null
    lab_down
    exit "$status"
}

install_package() { # FILE HOST
    on "$2" install -m 644 /dev/stdin /var/tmp/aegis-updates.deb < "$1"
    on "$2" apt-get install --yes --quiet=2 /var/tmp/aegis-updates.deb > /dev/null
}

set_up() { # HOST
    # A lab host cannot synchronize its clock, and `doctor` skips that check without this program.
    on "$1" rm -f /usr/bin/timedatectl
    if [ "$1" = 1 ]; then
        on 1 aegis-updates adopt --set-up --yes
    else
        on 1 aegis-updates cluster join-token | on "$1" aegis-updates adopt --set-up --join --yes
    fi
}

start_clients() {
    local source sources=(10.91.0.{101..103})
    for source in "${sources[@]}"; do ip address add "$source/24" dev lab0; done
    python3 -u "$here/waiting_clients.py" --nodes 10.91.0.{1,2,3}:9090 --sources "${sources[@]}" > "$LAB/clients.log" &
    clients=$!
    within 60 grep -qx ready "$LAB/clients.log" || fail "the clients did not start"
}

list_rows() { # HOST
    api "$1" query -H 'X-Forwarded-For: 10.91.0.254' --json '{"sql": "SELECT name FROM waiting"}' |
        jq -r '.data.rows[][0]' | sort
}

list_records() { # HOST
    {
        list_rows "$1"
        api "$1" 'kv/keys?limit=1000000' | jq -r '.keys[].value'
        api "$1" documents/collections/waiting/documents | jq -r '.documents[].data.value'
        api "$1" vault/secrets | jq -r '.keys[]'
    } | sed "s/^/db$1 /"
}

# Runs a command and checks the records of every node. The clients read theirs back only at the end, when a later roll
# could have made a hidden record readable again.
keeps_records() { # COMMAND...
    each_host list_records | sort > "$LAB/before"
    "$@"
    expect_ok
    each_host list_records | sort > "$LAB/after"
    if comm -23 "$LAB/before" "$LAB/after" | grep .; then fail "these records are lost"; fi
    echo "records: $(wc -l < "$LAB/before") before, $(wc -l < "$LAB/after") after"
}

run_plan() { # VERSION ARGUMENT...
    on 1 env --chdir=/var/tmp timeout 900 aegis-updates --yes "${@:2}"
    expect_database_version "$1"
}

upgrade_hosts() {
    local host pids version
    pids=$(database_pids) version=$(dpkg-deb --field "$package" Version)
    on 1 aegis-updates status --check
    on 1 aegis-updates cluster backup > "$LAB/cluster.backup"
    for host in 2 1 3; do
        install_package "$package" "$host"
        expect_installed_daemon "$host"
        # The pause outlasts the 10 seconds after which a lost quorum has consequences.
        sleep 15
        on "$host" aegis-updates status
    done
    expect_packages "$version" "$version" "$version"
    expect_ok
    expect_database_pids "$pids"
}

have_equal_rows() { diff <(list_rows 1) <(list_rows 2) && diff <(list_rows 1) <(list_rows 3); }

[ ! -e "$LAB" ] || fail "$LAB exists. Delete it, or set LAB to another directory"
trap end EXIT

step "Set up three hosts with Aegis $OLD and the previous release"
lab_up
for host in $HOSTS; do start_database "$host" "$old_aegis" --data-dir /var/lib/aegis; done
on 1 install /dev/stdin "/var/tmp/aegis-server-$NEW" < "$new_aegis"
start_clients
each_host install_package "$previous_package"
each_host set_up
expect_ok

step "Roll to $NEW with the previous release"
keeps_records run_plan "$NEW" roll "$NEW" --file "./aegis-server-$NEW" --soak 2s

step "Upgrade the package on each host"
keeps_records upgrade_hosts

step "Roll back to $OLD"
keeps_records run_plan "$OLD" rollback

step "Run the README's roll"
keeps_records run_plan "$NEW" roll "$NEW" --file "./aegis-server-$NEW"

step "Each client reads its records back"
kill -TERM "$clients"
wait "$clients" || fail "records are unreadable, or requests failed"
clients=
grep -vx ready "$LAB/clients.log"
[ -n "$(list_rows 1)" ] || fail "db1 has no rows"
# Aegis may still be replicating the last rows.
have_equal_rows || { sleep 32; have_equal_rows; } || fail "the nodes hold different rows"
step Passed
