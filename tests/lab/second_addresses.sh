#!/bin/bash
# Rolls three hosts behind ufw, under PM2 and without a load balancer. Each database listens on its host's second address,
# and connects to its peers from the first. Fails unless every node ends with the expected rows and the status is OK.
#
#   second_addresses.sh PACKAGE OLD_BINARY NEW_BINARY NEW_VERSION     (`cargo xtask lab setups` runs it)
set -euo pipefail
# shellcheck source=/dev/null
. "$(dirname "$0")/lab.sh"
: "${TESTED_PM2:?}" "${LAB:?}" "${HOSTS:?}"
package=$1 old_binary=$2 new_binary=$3 version=$4
# Aegis accepts 100 statements a minute from both its peers together.
STATEMENT_INTERVAL=1.5

fail() { echo "FAILED: $*" >&2; exit 1; }
within() { local end=$((SECONDS + $1)); until "${@:2}" > /dev/null 2>&1; do ((SECONDS < end)) || return 1; sleep 0.7; done; }
request() { curl -fsSm 60 --noproxy '*' "http://10.91.0.1$1:9090/$2" "${@:3}"; }
sql() { request "$1" api/v1/query -H 'X-Forwarded-For: 10.91.0.254' --json "{\"sql\": \"$2\"}" | jq -e 'select(.success)'; }
rows() { sql "$1" 'SELECT id, revision FROM orders' | jq -c '.data.rows | sort | .[]'; }
is_ok() { [[ $(on 1 aegis-updates status) = OK* ]]; }

on_all() { # FUNCTION
    local host job jobs=()
    for host in $HOSTS; do "$1" "$host" & jobs+=($!); done
    for job in "${jobs[@]}"; do wait "$job"; done
}

set_up_host() { # HOST
    local peers status=0
    peers=$(printf '10.91.0.1%s:9090\n' 1 2 3 | sed "$1d" | paste -sd,)
    on "$1" ip address add "10.91.0.1$1/24" dev eth0
    [[ $(on "$1" ip route get "${peers%%:*}") = *"src 10.91.0.$1 "* ]] || fail "db$1 does not connect from its first address"
    on "$1" sh -ec 'ufw default deny incoming
        ufw allow proto tcp from 10.91.0.0/28 to any port 7461,9090
        ufw allow proto tcp from 10.91.0.254 to any port 9090
        ufw --force enable'
    # Without the firewall, a connection to a closed port would be refused instead of timing out.
    curl -sm 0.5 --noproxy '*' "http://10.91.0.1$1:9091/" || status=$?
    [ $status = 28 ] || fail "ufw is not active on db$1"
    on "$1" install -D /dev/stdin /opt/aegis/aegis-server < "$old_binary"
    on "$1" ln -sf "$TESTED_PM2" /usr/local/bin/pm2
    on "$1" pm2 start /opt/aegis/aegis-server --name aegis --interpreter none --restart-delay 2000 -- \
        --host "10.91.0.1$1" --port 9090 --data-dir /var/lib/aegis --node-id "db$1" --peers "$peers"
    on "$1" pm2 save
    on "$1" sh -ec 'cat > /tmp/package.deb; dpkg --force-unsafe-io --no-triggers -i /tmp/package.deb; rm /tmp/package.deb' < "$package"
    within 30 request "$1" health || fail "db$1 does not serve"
    on "$1" aegis-updates adopt
} > /dev/null

form_cluster() {
    local host
    on 1 sh -ec 'umask 077; aegis-updates cluster init > ~/admin.token; systemctl enable --quiet --now aegis-updates'
    for host in 2 3; do
        on 1 aegis-updates cluster join-token | on $host sh -ec 'umask 077; cat > ~/join.token
            aegis-updates cluster join --join-token-file ~/join.token; systemctl enable --quiet --now aegis-updates'
    done
    on 1 aegis-updates node arm db1 db2 db3
    within 60 is_ok || fail "the cluster did not form: $(on 1 aegis-updates status)"
}

# Each statement changes a row only after the one before it, so a missing, repeated or reordered one shows in the result.
# Every node has its own writer, because a single one would wait for the restarting node and replicate nothing to it.
write_order() { # HOST ID
    local statement
    for statement in "INSERT INTO orders VALUES ($2, 0)" "UPDATE orders SET revision = 1 WHERE id = $2 AND revision = 0"; do
        sql "$1" "$statement" > /dev/null || echo "db$1: $statement" >> "$LAB/failed"
        sleep $STATEMENT_INTERVAL
    done
    echo "[$2,1]" >> "$LAB/expected"
}

write_orders() { # HOST
    local id=$(($1 * 1000))
    while [ -e "$LAB/writing" ]; do write_order "$1" $((id++)); done
    # A firewall rule that outlived the plan would divert these writes.
    write_order "$1" $id
}

compare_rows() {
    local host status=0
    for host in $HOSTS; do
        rows "$host" | diff -U0 --label expected --label "db$host" <(sort "$LAB/expected") - || status=1
    done
    return $status
}

[ ! -e "$LAB" ] || fail "$LAB exists. Delete it, or set LAB to another directory"
trap 'set +e; lab_down' EXIT
lab_up
on_all set_up_host
form_cluster
on 1 install /dev/stdin /var/tmp/release < "$new_binary"
sql 1 'CREATE TABLE orders (id INT, revision INT)' > /dev/null
for host in $HOSTS; do within 10 rows "$host" || fail "Aegis does not replicate to db$host"; done

touch "$LAB/writing"
on_all write_orders &
writers=$!
code=0
on 1 timeout 300 aegis-updates --yes roll "$version" --file /var/tmp/release --soak 1s 2>&1 | tee "$LAB/roll" || code=$?
rm "$LAB/writing"
wait $writers

# A host deletes this file once its listener has exited and any loss is reported.
for host in $HOSTS; do
    within 30 on "$host" test ! -e /var/lib/aegis-updates/data-checks/standby.json || fail "the listener of db$host still runs"
done
on 1 aegis-updates status
[ $code = 0 ] || fail "the roll exited with $code"
[ ! -e "$LAB/failed" ] || sed 's/^/request failed: /' "$LAB/failed"
within 10 compare_rows || compare_rows || fail 'the rows differ'
[ ! -e "$LAB/failed" ] || fail 'requests failed'
grep -qE 'replicated writes? replayed' "$LAB/roll" || fail 'no write was replicated to a restarting node'
for host in $HOSTS; do [ "$(request "$host" health | jq -r .version)" = "$version" ] || fail "db$host does not run $version"; done
within 10 is_ok || fail 'the status is not OK'
echo "every node holds the same $(wc -l < "$LAB/expected") rows, and the status is OK"
