#!/bin/bash
# Rolls real Aegis and rolls it back behind the package's waiting examples for HAProxy and nginx. The three hosts have an
# administrator, so they replicate nothing. Fails if a client cannot read an acknowledged record, if a request fails with
# anything but 401, or if aegis-updates warns of moved clients.
#
#   waiting_balancers.sh [--moving] PACKAGE OLD_AEGIS NEW_AEGIS [haproxy|nginx] [own|node]
#
# By default, both proxies run on a host of their own and on db1, and all four serve the same roll and rollback.
# `--moving` is the control, which uses haproxy.cfg. It passes only if the clients lose records and aegis-updates warns.
#
# Needs root, the requirements of lab.sh, HAProxy, nginx and curl. OLD and NEW name the versions of the two binaries.
# KEEP=1 leaves the hosts running.
set -euo pipefail
[ -n "${HAS_OWN_NETWORK:-}" ] || HAS_OWN_NETWORK=1 exec unshare --net bash "$0" "$@"

here=$(dirname "$(realpath "$0")")
HOSTS="1 2 3"
# shellcheck source=/dev/null
. "$here/lab.sh"
OLD=${OLD:-0.2.6} NEW=${NEW:-0.3.0}
EXAMPLES=/usr/share/doc/aegis-updates/examples
WARNING='stay on the other node'
# The exit code of waiting_clients.py if records are unreadable.
UNREADABLE=3
LOGIN=(AEGIS_ADMIN_USERNAME=admin AEGIS_ADMIN_PASSWORD=Waiting-lab-Passw0rd)

say() { printf '\n== [%s s] %s\n' "$SECONDS" "$*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }
usage() { echo "usage: $0 [--moving] PACKAGE OLD_AEGIS NEW_AEGIS [haproxy|nginx] [own|node]" >&2; exit 2; }

moving='' files=() proxies=(haproxy nginx) places=(own node)
for argument; do
    case $argument in
        --moving) moving=1 ;;
        haproxy | nginx) proxies=("$argument") ;;
        own | node) places=("$argument") ;;
        *) [ -f "$argument" ] || usage; files+=("$argument") ;;
    esac
done
[ ${#files[@]} = 3 ] || usage
package=${files[0]} old_aegis=${files[1]} new_aegis=${files[2]}
if [ -n "$moving" ]; then
    [ "${proxies[0]}" = haproxy ] || usage
    proxies=(haproxy)
fi

ours=() routes=()
end() {
    local status=$?
    set +e
    [ "$status" = 0 ] || on 1 aegis-updates status >&2
    kill "${ours[@]}" 2> /dev/null
    [ -n "${KEEP:-}" ] || lab_down
    exit "$status"
}
[ ! -e "$LAB" ] || fail "$LAB exists. Delete it, or set LAB to another directory"
trap end EXIT

within() { # SECONDS COMMAND …
    local deadline=$((SECONDS + $1))
    shift
    until "$@" > /dev/null 2>&1; do
        ((SECONDS < deadline)) || fail "timed out waiting for: $*"
        sleep 0.3
    done
}
serves() { [[ $(curl -fsm 5 --noproxy '*' "http://$1/health") = *"\"$2\""* ]]; } # ADDRESS VERSION
all_serve() { for i in $HOSTS; do within 30 serves "10.91.0.$i:9090" "$1"; done; }
is_ok() { [[ $(on 1 aegis-updates status) = OK* ]]; }

start_database() { # HOST
    local peers
    peers=$(for other in $HOSTS; do [ "$other" = "$1" ] || echo "10.91.0.$other:9090"; done | paste -sd,)
    on "$1" useradd --system aegis
    on "$1" install -D /dev/stdin /opt/aegis/aegis-server < "$old_aegis"
    on "$1" tee /etc/systemd/system/aegis.service > /dev/null << UNIT
[Service]
ExecStart=/opt/aegis/aegis-server --host 10.91.0.$1 --port 9090 --data-dir /var/lib/aegis --node-id db$1 --peers $peers
Environment=${LOGIN[*]}
User=aegis
StateDirectory=aegis
Restart=always
[Install]
WantedBy=multi-user.target
UNIT
    on "$1" systemctl enable --quiet --now aegis
}

form_cluster() {
    for i in $HOSTS; do
        on "$i" tee /tmp/aegis-updates.deb < "$package" > /dev/null
        on "$i" dpkg --install /tmp/aegis-updates.deb > /dev/null
        on "$i" aegis-updates --yes adopt
    done
    on 1 aegis-updates cluster init --save-token /tmp/admin.token
    on 1 systemctl enable --quiet --now aegis-updates
    within 30 on 1 aegis-updates cluster members
    for i in 2 3; do
        on 1 aegis-updates cluster join-token | on "$i" install -m 600 /dev/stdin /tmp/join.token
        on "$i" aegis-updates cluster join --join-token-file /tmp/join.token
        on "$i" systemctl enable --quiet --now aegis-updates
    done
    on 1 aegis-updates cluster set --url-allow upload://
    within 30 on 1 aegis-updates node arm db1 db2 db3
    within 60 is_ok
}

# Prints an installed example. Only its addresses change.
example() { # FILE ADDRESS
    on 1 cat "$EXAMPLES/$1" | sed "s/192\.0\.2\./10.91.0./; s/bind :8080/bind $2/; s/listen 8080/listen $2/"
}

nginx_configuration() { # ADDRESS DIRECTORY
    echo "daemon off; master_process off; pid $2/pid; events {} http { access_log off;"
    for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path $2/$kind;"; done
    example aegis.conf "$1"
    echo '}'
}

# Starts a proxy on the next port. Its own host is the lab's bridge, whose address no node has.
start_proxy() { # haproxy|nginx own|node
    local name=$1-$2 host=254 address configuration command file=haproxy-wait.cfg
    local directory=$LAB/$name
    [ "$2" = own ] || host=1
    [ -z "$moving" ] || file=haproxy.cfg
    address=10.91.0.$host:$((8080 + ${#routes[@]}))
    if [ "$1" = haproxy ]; then
        configuration=$(example "$file" "$address")
        command=(haproxy -db -f "$directory/config")
    else
        configuration=$(nginx_configuration "$address" "$directory")
        command=(nginx -e stderr -c "$directory/config")
    fi
    if [ "$2" = own ]; then
        install -D -m 644 /dev/stdin "$directory/config" <<< "$configuration"
        "${command[@]}" &
        ours+=($!)
    else
        on 1 install -D -m 644 /dev/stdin "$directory/config" <<< "$configuration"
        on 1 systemd-run --quiet --unit "$name" "${command[@]}"
    fi
    within 30 serves "$address" "$OLD"
    routes+=("$name=$address")
}

# The output may be wrapped.
contains() { [[ $(tr -s ' \n' ' ' < "$LAB/$1.log") = *"$2"* ]]; } # LOG TEXT

# The warning must appear behind haproxy.cfg, and nowhere else.
check_warning() { # LOG
    local warns=''
    if contains "$1" "$WARNING"; then warns=1; fi
    [ "$warns" != "$moving" ] || return 0
    cat "$LAB/$1.log"
    if [ -n "$moving" ]; then fail "$1 does not warn of moved clients"; else fail "$1 warns of moved clients"; fi
}

run_plan() { # LOG VERSION ARGUMENT …
    on 1 timeout 900 aegis-updates --yes "${@:3}" 2>&1 | tee "$LAB/$1.log" || fail "the $1 failed"
    all_serve "$2"
    [ -n "$moving" ] || check_warning "$1"
    within 60 is_ok
    # Let the last node's clients write again.
    sleep 3
}

say "three hosts with Aegis $OLD and an administrator"
lab_up
for i in $HOSTS; do start_database "$i"; done
all_serve "$OLD"
form_cluster
on 1 install /dev/stdin /opt/aegis-server-new < "$new_aegis"
roll=(roll "$NEW" --file /opt/aegis-server-new --soak 2s)

say "proxies and clients"
for proxy in "${proxies[@]}"; do
    for place in "${places[@]}"; do start_proxy "$proxy" "$place"; done
done
sources=(10.91.0.{100..199})
for source in "${sources[@]}"; do ip address add "$source/24" dev lab0; done
env "${LOGIN[@]}" python3 -u "$here/waiting_clients.py" --nodes 10.91.0.{1,2,3}:9090 \
    --sources "${sources[@]}" --proxies "${routes[@]}" > "$LAB/clients.log" &
clients=$!
ours+=("$clients")
until grep -qsx ready "$LAB/clients.log"; do
    kill -0 "$clients" 2> /dev/null || fail "the clients did not start"
    sleep 0.3
done

say "the warning in doctor, and before the roll's confirmation"
for i in $HOSTS; do
    # An unrelated check, such as the clock, may fail in the lab.
    on "$i" aegis-updates doctor > "$LAB/doctor-db$i.log" 2>&1 || true
    contains "doctor-db$i" ' checks passed' || fail "doctor did not run its checks: $(cat "$LAB/doctor-db$i.log")"
    check_warning "doctor-db$i"
done
# Without a terminal or `--yes`, the roll prints its question and stops.
on 1 aegis-updates "${roll[@]}" < /dev/null > "$LAB/confirmation.log" 2>&1 || true
contains confirmation 'cannot ask for confirmation' ||
    fail "the roll did not stop at its confirmation: $(cat "$LAB/confirmation.log")"
check_warning confirmation

if [ -n "$moving" ]; then
    say "the roll needs consent"
    if on 1 aegis-updates --yes "${roll[@]}" > "$LAB/refusal.log" 2>&1; then fail "the roll was not refused"; fi
    contains refusal '--accept-loss moved-writes' || fail "the refusal names no consent: $(cat "$LAB/refusal.log")"
    roll+=(--accept-loss moved-writes)
fi

say "roll to $NEW"
run_plan roll "$NEW" "${roll[@]}"
say "roll back to $OLD"
run_plan rollback "$OLD" rollback

say "each client reads its records back"
kill -TERM "$clients"
verdict=0
wait "$clients" || verdict=$?
grep -vx ready "$LAB/clients.log" || true
if [ -n "$moving" ]; then
    [ "$verdict" = "$UNREADABLE" ] || fail "the clients behind haproxy.cfg reported no loss (exit code $verdict)"
    say "passed: behind haproxy.cfg, clients lose records and aegis-updates warns"
else
    [ "$verdict" = 0 ] || fail "records are unreadable, or requests failed (exit code $verdict)"
    say "passed: every acknowledged record is readable, and no request failed"
fi
