#!/bin/bash
# The steps of the tests in `real_aegis/package_upgrade.rs`. Needs `operator.sh`.
: "${SHARED:?}" "${ECOSYSTEM:?}" "${OLD:?}" "${NEW:?}"

expect_version() { all_serve "$1"; check_records; each_node write_records; }

roll_with_previous_package() {
    dpkg --force-unsafe-io --no-triggers --purge aegis-updates > /dev/null
    dpkg --force-unsafe-io --no-triggers -i previous.deb > /dev/null
    each_node write_records
    set_up
    roll_all
    expect_version "$NEW"
}

edit_ecosystem_file() {
    sed -Ei "s|(name: 'aegis-(\w+)', script: )'[^']+'|\1'/opt/aegis-updates/\2/aegis-server', kill_timeout: 300000|" "$ECOSYSTEM"
    [ "$(grep -c /opt/aegis-updates/ "$ECOSYSTEM")" = 3 ]
}

upgrade_package() {
    local pid
    each_node pid_of > pids
    dpkg --force-unsafe-io --no-triggers -i package.deb
    within 60 is_settled
    within 30 cmp "$SHARED" "/releases/$NEW"
    aegis-updates status
    for pid in $(daemons show --value -p MainPID); do [ "/proc/$pid/exe" -ef /usr/bin/aegis-updates ]; done
    each_node pid_of | diff - pids
}

roll_back_and_forward() {
    trap 'versions; aegis-updates status' EXIT
    roll_back
    expect_version "$OLD"
    roll_all
    expect_version "$NEW"
    start_from_file
    expect_version "$NEW"
    exits_with 1 status_has "may have lost"
}
