#!/bin/bash
# Tests the Ansible role, remote rolls over TLS, and removal of the package, on three lab hosts.
#
# Usage: ansible.sh PACKAGE REFERENCE_NODE
#
# Needs root, the requirements of lab.sh, ansible-core, openssh-server and jq. Sourcing this file only defines its functions.

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
# shellcheck source=/dev/null
. "$here/three_hosts.sh"
work=$LAB/controller
SHORT_WAITS=(--soak 1s --drain-grace 0s --ready-settle 0s)

# Runs the CLI outside the hosts, with its own contexts.
cli() { XDG_CONFIG_HOME=$work/config "$work/package/usr/bin/aegis-updates" "$@"; }

# Runs the playbook, and prints the recap and any errors. The full output is in $work/play.log.
play() { # ANSIBLE_ARGUMENT...
    local status=0
    LC_ALL=C.UTF-8 PYTHONUNBUFFERED=1 ANSIBLE_HOME=$work/ansible ANSIBLE_NOCOLOR=1 ansible-playbook -v -i "$work/inventory.yml" \
        "$here/../../deploy/ansible/site.yml" "$@" < /dev/null > "$work/play.log" 2>&1 || status=$?
    grep -E '^(fatal|ERROR|db[0-9] +:)' "$work/play.log" | cut -c 1-600
    if grep -qE 'au[a-z]_[0-9a-f]{32}' "$work/play.log"; then fail "the playbook printed a token"; fi
    return "$status"
}

expect_no_change() { [ "$(grep -cE '^db[0-9] +:.* changed=0 ' "$work/play.log")" = 3 ] || fail "the playbook changed a host"; }
daemon_time() { on "$1" systemctl show --value -p "$2TimestampMonotonic" aegis-updates; } # HOST EVENT

start_sshd() { # HOST
    on "$1" install -D -m 600 /dev/stdin ~root/.ssh/authorized_keys < "$work/ssh_key.pub"
    on "$1" ssh-keygen -A > /dev/null
    on "$1" systemctl enable --quiet --now ssh
    echo "10.91.0.$1 $(on "$1" cat /etc/ssh/ssh_host_ed25519_key.pub)" >> "$work/known_hosts"
}

# Writes an inventory whose package is $work/current.deb.
prepare_controller() {
    mkdir -p "$work"
    ssh-keygen -q -t ed25519 -N '' -f "$work/ssh_key"
    cat > "$work/inventory.yml" << EOF
aegis:
  hosts:
    db1: {ansible_host: 10.91.0.1}
    db2: {ansible_host: 10.91.0.2}
    db3: {ansible_host: 10.91.0.3}
  vars:
    ansible_user: root
    ansible_pipelining: true
    ansible_python_interpreter: /usr/bin/python3
    ansible_ssh_private_key_file: $work/ssh_key
    # A shared SSH connection to the same address in an earlier lab would hang the playbook.
    ansible_control_path_dir: $work/ssh
    ansible_ssh_common_args: -o UserKnownHostsFile=$work/known_hosts -o ServerAliveInterval=10
    aegis_updates_package: $work/current.deb
    aegis_updates_tls: true
    aegis_updates_url_allow: ["https://releases.example.com/", "upload://"]
    # The lab hosts share one clock and do not run NTP.
    aegis_updates_doctor_ignore: [clock]
EOF
}

prepare_lab() { # PACKAGE REFERENCE_NODE
    prepare_controller
    cp "$1" "$work/old.deb"
    dpkg-deb --raw-extract "$1" "$work/package"
    old_version=$(dpkg-deb --field "$1" Version)
    new_version=$old_version+1
    sed -i "s/^Version: .*/Version: $new_version/" "$work/package/DEBIAN/control"
    dpkg-deb -Znone --build "$work/package" "$work/new.deb" > /dev/null
    for version in 1.0.0 1.1.0 1.2.0 1.3.0 1.4.0; do "$2" mint --version "$version" --out "$work/$version"; done
    "$2" mint --version 1.6.6 --fault crash-at-start --out "$work/1.6.6"
    ln -s old.deb "$work/current.deb"
    lab_up
    for i in $HOSTS; do start_database "$i" "$work/1.0.0" --data-dir /var/lib/aegis; done
    each_host start_sshd
}

test_install() {
    local pids
    pids=$(database_pids)
    step "A run on part of the group is rejected"
    if play --limit db2; then fail "the playbook ran on one host"; fi
    grep -q 'excluded by --limit' "$work/play.log" || fail "the playbook failed for another reason"

    step "Install"
    play
    expect_ok
    [ "$(stat -c %a "$work/credentials/admin.token")" = 600 ] || fail "admin.token does not have mode 0600"
    on 1 aegis-updates -o json token list | jq -e '[.tokens[] | select(.grants == "join" and .valid)] == []' > /dev/null ||
        fail "a join token is still valid"

    step "Repeat the installation"
    play
    expect_no_change
    [ "$(database_pids)" = "$pids" ] || fail "the installation restarted a database"
}

test_upgrade() {
    local pids ready stopped
    pids=$(database_pids)
    ln -sf new.deb "$work/current.deb"
    step "Upgrade from $old_version to $new_version"
    # The package cannot restart this daemon, so the role must.
    on 2 install /dev/stdin /usr/sbin/policy-rc.d <<< $'#!/bin/sh\nexit 101'
    ready=$(daemon_time 3 ActiveEnter)
    play
    expect_ok
    expect_packages "$new_version" "$new_version" "$new_version"
    # The hosts share the monotonic clock.
    for i in $HOSTS; do
        stopped=$(daemon_time "$i" ActiveExit)
        ((stopped > ready)) || fail "the daemon of db$i did not restart after the previous host was ready"
        ready=$(daemon_time "$i" ActiveEnter)
        echo "db$i: daemon stopped at $((stopped / 1000)) ms, ready at $((ready / 1000)) ms"
    done
    [ "$(database_pids)" = "$pids" ] || fail "the upgrade restarted a database"
    echo "database PIDs unchanged: $pids"
}

create_context() {
    cli context set lab --endpoint https://10.91.0.1:7460 --endpoint https://10.91.0.2:7460 --endpoint https://10.91.0.3:7460 \
        --token-file "$work/credentials/admin.token" --ca-file "$work/credentials/ca.pem"
}

test_upgrade_during_roll() { # VERSION [OPTION]
    step "An upgrade does not start during: roll $*"
    cli --yes roll "$@" --file "$work/$1" --soak 10m --drain-grace 0s --ready-settle 0s --detach
    if play -e "aegis_updates_package=$work/new.deb" -e aegis_updates_timeout=2; then fail "the playbook succeeded"; fi
    grep -q 'is not OK.*updating' "$work/play.log" || fail "the playbook failed for another reason"
    expect_packages "$old_version" "$old_version" "$old_version"
    cli --yes rollback
    expect_ok
}

# Rolls a release as a script would, and reads only the exit code and the JSON document.
roll_with_json() { # VERSION EXIT_CODE JQ_CONDITION
    local status=0
    cli -o json --yes roll "$1" --file "$work/$1" "${SHORT_WAITS[@]}" > "$work/roll.json" 2> /dev/null || status=$?
    echo "exit code $status: $(jq -c '{success, code, error}' "$work/roll.json")"
    [ "$status" = "$2" ] || fail "the roll to $1 exited with $status, expected $2"
    jq -es "length == 1 and (.[0] | $3)" "$work/roll.json" > /dev/null || fail "unexpected output: $(cat "$work/roll.json")"
}

test_remote_rolls() {
    step "Roll with the CLI over TLS"
    cli --yes roll 1.1.0 --file "$work/1.1.0" "${SHORT_WAITS[@]}"
    expect_database_version 1.1.0

    step "Roll a good release from a script"
    roll_with_json 1.2.0 0 '.success == true'
    expect_database_version 1.2.0

    step "Roll a crashing release from a script"
    roll_with_json 1.6.6 11 '.success == false and .code == "rolled_back"'
    expect_database_version 1.2.0
}

# Uses db1, because the role must not create a second cluster on the first host.
test_removal() {
    local pids cluster path
    pids=$(database_pids)
    cluster=$(cli -o json cluster show | jq -r .cluster)

    step "Remove and reinstall the package on db1"
    on 1 apt-get remove --yes -qq aegis-updates > /dev/null
    if on 1 systemctl is-active --quiet aegis-updates; then fail "the daemon runs after the removal"; fi
    play
    on 1 aegis-updates status | head -n 1

    step "Purge the package on db1"
    on 2 aegis-updates cluster remove db1 --yes
    on 1 systemctl disable --quiet --now aegis-updates
    on 1 aegis-updates node leave --yes
    # The files of a template unit. The second directory has no configuration, so it must survive.
    on 1 touch /etc/aegis-updates/extra.toml
    on 1 mkdir -p /var/lib/aegis-updates-extra/raft /var/log/aegis-updates-extra /var/lib/aegis-updates-unrelated
    on 1 apt-get purge --yes -qq aegis-updates > /dev/null
    for path in /etc/aegis-updates /var/{lib,log}/aegis-updates{,-extra}; do
        on 1 test ! -e "$path" || fail "the purge left $path"
    done
    on 1 test -d /var/lib/aegis-updates-unrelated || fail "the purge deleted an unrelated directory"

    step "Reinstall the package on db1"
    play
    expect_ok
    [ "$(on 1 aegis-updates -o json cluster show | jq -r .cluster)" = "$cluster" ] || fail "db1 is in another cluster"
    [ "$(database_pids)" = "$pids" ] || fail "the removal restarted a database"
    roll_with_json 1.3.0 0 '.success == true'
    expect_database_version 1.3.0
}

main() {
    set -euo pipefail
    [ $# = 2 ] || { echo "usage: $0 PACKAGE REFERENCE_NODE" >&2; exit 2; }
    [ ! -e "$LAB" ] || fail "$LAB exists. Delete it, or set LAB to another directory"
    trap 'set +e; lab_down' EXIT
    prepare_lab "$1" "$(realpath "$2")"
    test_install
    create_context
    test_upgrade_during_roll 1.2.0
    test_upgrade_during_roll 1.4.0 --hard-fork
    test_upgrade
    test_remote_rolls
    test_removal
    step "Passed"
}

if [ "${BASH_SOURCE[0]}" = "$0" ]; then main "$@"; fi
