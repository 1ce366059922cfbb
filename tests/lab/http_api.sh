#!/bin/bash
# Runs the HTTP API reference on a test host. `tests/e2e/host_setups/http_api.rs` saves each section's commands in a
# file, and sources this script after the functions in `host.rs`.

# Runs sections in a new shell without `set -e`, as a reader does, and checks the exit status and the output.
expect() { # STATUS PATTERN FILE...
    local status=0
    timeout 240 bash -c "$(cat authenticate.sh "${@:3}")" > output 2>&1 || status=$?
    cat output
    [ "$status" = "$1" ] && grep -Eq "$2" output
}

for i in 1 2 3; do
    unit "db$i" User=aegis Restart=always \
        "ExecStart=/opt/aegis/aegis-server --port 909$i --data-dir /var/lib/aegis/db$i --node-id db$i"
    within 20 serves 1.0.0 "909$i"
done
aegis-updates adopt --set-up --yes
# Use the test database's version, and a shorter soak.
sed -i 's/0\.3\.0/1.1.0/g; s/soak: "1m"/soak: "1s"/' roll.sh
# The page gives this path for a host with several nodes.
sed -i 's|/run/aegis-updates/|/run/aegis-updates-db1/|' socket.sh

expect 0 '"verdict"' socket.sh
expect 0 '^db[123] .*127.0.0.1:74[678]0$' leader.sh

# The first run has a broken file. The second must not replay its failure.
cp /releases/1.6.6 aegis-server-1.1.0
expect 1 '^p-1 RolledBack' roll.sh
cp /releases/1.1.0 aegis-server-1.1.0
expect 0 '^p-2 Completed' roll.sh
for i in 1 2 3; do serves 1.1.0 "909$i"; done
sed -i 's/p-1/p-2/' events.sh
expect 0 '^event: end' events.sh

# These two requests are identical, so a fixed key would return the first plan again.
for plan in p-3 p-4; do
    within 60 status_has ^OK
    expect 0 "^$plan$" drain.sh
    within 60 sh -c "aegis-updates plan show $plan -o json | grep -q Drained"
    aegis-updates --yes node undrain db2
done

# The quorum is lost during the wait.
within 60 status_has ^OK
./reference-node mint --version 1.2.0 --out aegis-server-1.2.0
sed -i 's/1\.1\.0/1.2.0/g' roll.sh
expect 1 'quorum_lost|no_leader' roll.sh &
within 60 grep -q '^p-5 InProgress' output
systemctl stop aegis-updates@db2 aegis-updates@db3
wait $!
grep -q 'outcome is unknown' output
