#!/bin/bash
# The steps of the tests in `real_aegis/package_upgrade.rs`. Needs `operator.sh`.
: "${SHARED:?}" "${ECOSYSTEM:?}" "${OLD:?}" "${NEW:?}"

expect_version() { all_serve "$1"; check_records; each_node write_records; }
old_drop_ins() { uses_pm2 || cat /etc/systemd/system/aegis-{axonml,dashboard,nexusscribe}.service.d/zz-aegis-updates-binary.conf; }

roll_with_released_package() {
    dpkg --force-unsafe-io --no-triggers --purge aegis-updates > /dev/null
    dpkg --force-unsafe-io --no-triggers -i released.deb > /dev/null
    each_node write_records
    set_up
    roll_all
    expect_version "$NEW"
    # The released build leaves the shared file outdated, and its copies in the data directories.
    exits_with 1 cmp -s "$SHARED" "/releases/$NEW"
    ls -d /opt/{AxonML,Dashboard,NexusScribe}/data/.aegis-updates*
}

edit_ecosystem_file() {
    sed -Ei "s|(name: 'aegis-(\w+)', script: )'[^']+'|\1'/opt/aegis-updates/\2/aegis-server', kill_timeout: 300000|" "$ECOSYSTEM"
    [ "$(grep -c /opt/aegis-updates/ "$ECOSYSTEM")" = 3 ]
}

upgrade_package() {
    local pid
    old_drop_ins > drop-ins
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
    old_drop_ins | diff - drop-ins
}
