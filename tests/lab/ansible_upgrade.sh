#!/bin/bash
# Upgrades three lab hosts from the previous release with the Ansible role, and interrupts the playbook after each host.
# The hosts run the real Aegis. db2 has no --data-dir, so a restart of its database would erase its data.
#
# Usage: ansible_upgrade.sh PREVIOUS_PACKAGE PACKAGE AEGIS
#
# Needs the same as ansible.sh. The packages must have different cluster versions.
set -euo pipefail
[ $# = 3 ] || { echo "usage: $0 PREVIOUS_PACKAGE PACKAGE AEGIS" >&2; exit 2; }
# shellcheck source=/dev/null
. "$(dirname "$0")/ansible.sh"
: "${work:?}"
previous_package=$(realpath "$1") package=$(realpath "$2") aegis=$3
old=$(dpkg-deb --field "$previous_package" Version) new=$(dpkg-deb --field "$package" Version)

write_records() { # HOST
    api "$1" kv/keys --json '{"key": "order", "value": "kept"}'
    api "$1" vault/secrets/payments -X PUT --json '{"value": "hush"}'
} > /dev/null

expect_records() { # HOST
    [[ $(api "$1" kv/keys/order) = *kept* && $(api "$1" vault/secrets/payments) = *hush* ]] || fail "db$1 lost its records"
}

backups() { find "$work/credentials" -name '*.backup' -exec sha256sum {} +; }

# Runs the playbook, and kills it when apt-get reaches HOOK on the host. That apt-get keeps dpkg's lock until `release_apt`.
interrupt_at() { # HOST HOOK
    local group
    on "$1" tee /etc/apt/apt.conf.d/interrupt > /dev/null << END
DPkg::$2 { "rm /etc/apt/apt.conf.d/interrupt; touch /run/held; while [ -e /run/held ]; do sleep 0.2; done; false"; };
END
    # Job control gives the playbook its own process group.
    set -m
    play &
    group=$!
    set +m
    until on "$1" test -e /run/held; do
        kill -0 "$group" 2> /dev/null || fail "the playbook ended before it reached db$1"
        sleep 0.3
    done
    kill -KILL -- "-$group"
    wait "$group" 2> /dev/null || true
}

release_apt() { on "$1" rm /run/held; }
is_apt_done() { ! on "$1" pgrep -x apt-get; }
is_not_ok() { ! is_ok; }
status_has() { on "$1" aegis-updates status | tr -s ' \n' ' ' | grep -F "$2"; } # HOST TEXT

set_up_previous_release() {
    step "Install $old"
    prepare_controller
    ln -s "$previous_package" "$work/current.deb"
    lab_up
    start_database 1 "$aegis" --data-dir /var/lib/aegis
    start_database 2 "$aegis"
    start_database 3 "$aegis" --data-dir /var/lib/aegis
    each_host start_sshd
    each_host write_records
    pids=$(database_pids)
    play -e aegis_updates_tls=false
    expect_ok
    [ -z "$(backups)" ] || fail "the installation took a backup"
    ln -sf "$package" "$work/current.deb"
}

test_unhealthy_cluster() {
    step "An upgrade does not start in an unhealthy cluster"
    on 3 systemctl kill --kill-whom=main --signal=STOP aegis-updates
    within 60 is_not_ok || fail "the cluster is OK without the daemon of db3"
    if play -e aegis_updates_timeout=2; then fail "the playbook succeeded"; fi
    grep -q 'is not OK' "$work/play.log" || fail "the playbook failed for another reason"
    expect_packages "$old" "$old" "$old"
    on 3 systemctl kill --kill-whom=main --signal=CONT aegis-updates
    expect_ok
}

test_interruption_after_first_host() {
    step "Interrupt the upgrade to $new after db1"
    interrupt_at 2 Pre-Invoke
    release_apt 2
    within 30 is_apt_done 2
    expect_packages "$new" "$old" "$old"
    expect_installed_daemon 1
    within 60 status_has 1 'db2, db3 still run an older aegis-updates' ||
        fail "the status on db1 does not name db2 and db3: $(on 1 aegis-updates status)"

    backup=$(backups)
    [ "$(grep -c . <<< "$backup")" = 1 ] || fail "expected one backup, found: $backup"
    [ "$(stat -c %a "${backup#*  }")" = 600 ] || fail "the backup does not have mode 0600"
    on 1 install -m 600 /dev/stdin /tmp/cluster.backup < "${backup#*  }"
    on 1 aegis-updates journal verify /tmp/cluster.backup
}

test_repeat_without_quorum() {
    step "Repeat it while neither side has a quorum, and interrupt it after db2"
    on 3 systemctl stop aegis-updates
    for host in 1 2; do within 60 status_has "$host" 'NO QUORUM' || fail "db$host has a quorum"; done
    # This is the state in which dpkg leaves a host if it is killed before it restarts the daemon.
    on 2 dpkg --unpack /var/cache/aegis-updates.deb > /dev/null
    interrupt_at 3 Pre-Invoke
    expect_packages "$new" "$new" "$old"
    expect_installed_daemon 2
}

test_repeat_to_the_end() {
    local playbook
    step "Repeat it while the interrupted apt-get still runs on db3"
    : > "$work/play.log"
    play -e aegis_updates_tls=false &
    playbook=$!
    within 300 grep -q 'RETRYING: .db3.: Install the package' "$work/play.log" || fail "the playbook did not wait for the lock"
    release_apt 3
    wait "$playbook" || fail "the playbook failed"
    is_ok || fail "the playbook ended before the cluster was OK"
    expect_packages "$new" "$new" "$new"
    each_host expect_installed_daemon

    step "Repeat the finished upgrade"
    play -e aegis_updates_tls=false
    expect_no_change
    [ "$(backups)" = "$backup" ] || fail "a repeated run changed the backups: $(backups)"
}

test_changed_setting() {
    step "Enable TLS, which restarts one daemon at a time"
    play
    expect_ok
    on 1 aegis-updates -o json cluster members | jq -e 'all(.members[]; .api | startswith("https://"))' > /dev/null ||
        fail "a daemon does not use TLS"
}

[ ! -e "$LAB" ] || fail "$LAB exists. Delete it, or set LAB to another directory"
trap 'set +e; lab_down' EXIT
set_up_previous_release
test_unhealthy_cluster
test_interruption_after_first_host
test_repeat_without_quorum
test_repeat_to_the_end
test_changed_setting
expect_database_pids "$pids"
each_host expect_records
step Passed
