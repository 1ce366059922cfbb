#!/bin/bash
# The steps of `package_lifecycle.rs`. Needs `operator.sh` and `shutdown.sh`.
: "${NEW:?}"

# Checks the version, the data and the status, and then writes more records for the next check.
expect_serving() { # VERSION
    all_serve "$1"
    expect_secrets
    check_records
    within 60 status_has ^OK
    each_node write_records
}

set_up_and_roll() {
    each_node write_records
    set_up
    begin_case
    roll_all
    expect_serving "$NEW"
}

purge_without_restart() {
    each_node pid_of > pids
    within 15 has_no_export
    purge_package
    each_node pid_of | diff - pids
    expect_secrets
    # The purge must recognize every file that the set-up, the plans and the reboot have created.
    exits_with 1 grep 'did not create' departure.log
    exits_with 1 compgen -G '/var/lib/aegis-updates*'
    test -s /var/lib/.aegis-updates-keys/aegis-updates-axonml.key
    exits_with 3 systemctl is-active 'aegis-updates*.service'
    [ -z "$(nft list tables)" ]
}
