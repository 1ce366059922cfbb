#!/bin/bash
# Databases that systemd or PM2 keeps are adopted under load, as the README says, and rolled, while their hosts have the
# troubles that hosts have. Fails when a request fails, or when a database restarts that no plan restarted.
#
#   kept.sh systemd|pm2 PACKAGE OLD=FILE NEW=FILE [BAD=FILE]     (versions and programs; `cargo xtask lab` runs it)
set -euo pipefail
cd "$(dirname "$0")"
. ./lab.sh
manager=$1 package=$2
declare -A releases
for release in "${@:3}"; do releases[${release%%=*}]=${release#*=}; done
old=${3%%=*} new=${4%%=*} bad=${5:-} bad=${bad%%=*}
ours=()
export LAB

say() { echo; echo "== $*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }
end() {
    if [ $? != 0 ]; then on 1 aegis-updates status >&2 || true; fi
    kill "${ours[@]}" 2> /dev/null || true
    set +e
    [ -n "${KEEP:-}" ] || lab_down
}
[ ! -e "$LAB" ] || fail "$LAB exists. Delete it, or set LAB to another directory"
trap end EXIT

pm2_on() { on "$1" pm2 "${@:2}" > /dev/null; }

database() { # HOST
    local others arguments
    others=$(for i in $HOSTS; do [ "$i" = "$1" ] || echo "10.91.0.$i:9090"; done | paste -sd,)
    arguments="--host 10.91.0.$1 --port 9090 --data-dir /var/lib/aegis --node-id db$1 --peers $others"
    on "$1" install -D /dev/stdin /opt/aegis/aegis-server < "${releases[$old]}"
    # PRELOAD is a library for the database. An empty STOP_SECONDS leaves the manager's default.
    local preload=${PRELOAD:+LD_PRELOAD=/opt/aegis/preload.so} seconds=${STOP_SECONDS-300}
    [ -z "$preload" ] || on "$1" install /dev/stdin /opt/aegis/preload.so < "$PRELOAD"
    if [ "$manager" = systemd ]; then
        on "$1" tee /etc/systemd/system/aegis.service > /dev/null << UNIT
[Service]
ExecStart=/opt/aegis/aegis-server $arguments
StateDirectory=aegis
Restart=always
${seconds:+TimeoutStopSec=$seconds}
Environment=$preload
${UNIT_USER:-User=${ADOPT_ONLY:+nobody}}
[Install]
WantedBy=multi-user.target
UNIT
        on "$1" systemctl enable --quiet --now aegis
    else
        on "$1" ln -sf "$TESTED_PM2" /usr/local/bin/pm2
        # As `pm2 startup` writes it.
        on "$1" tee /etc/systemd/system/pm2-root.service > /dev/null << UNIT
[Service]
Type=forking
Environment=PM2_HOME=%h/.pm2
Environment=PATH=$PATH
PIDFile=%h/.pm2/pm2.pid
Restart=on-failure
ExecStart=/usr/local/bin/pm2 resurrect
ExecStop=/usr/local/bin/pm2 kill
[Install]
WantedBy=multi-user.target
UNIT
        # shellcheck disable=SC2086
        on "$1" env $preload pm2 start /opt/aegis/aegis-server --name aegis ${seconds:+--kill-timeout ${seconds}000} --interpreter none -- $arguments > /dev/null
        pm2_on "$1" save
        on "$1" systemctl enable --quiet pm2-root
    fi
}

# Enables ufw in the host's network namespace, with only the ports that docs/getting-started/first-roll.md lists.
firewall() { # HOST
    on "$1" sh -ec 'ufw --force reset
        ufw default deny incoming
        ufw allow proto tcp from 10.91.0.0/30 to any port 7461,9090
        ufw allow proto tcp from 10.91.0.254 to any port 7463,9090
        ufw --force enable' > /dev/null
    # Without the firewall, a connection to a closed port would be refused instead of timing out.
    exits_with 28 curl -sm 0.5 --noproxy '*' "http://10.91.0.$1:9091/"
}

daemon() { # HOST
    if [ "$manager" = systemd ]; then
        on "$1" systemctl enable --quiet --now aegis-updates
    else
        pm2_on "$1" start /usr/share/doc/aegis-updates/examples/ecosystem.config.js
        pm2_on "$1" save
    fi
}

restart_daemon() { # HOST
    if [ "$manager" = systemd ]; then on "$1" systemctl restart aegis-updates; else pm2_on "$1" restart aegis-updates; fi
}

pids() { for i in $HOSTS; do on "$i" pgrep -xf '/opt/aegis/aegis-server .*' || echo none; done | paste -sd' '; }
until_so() { # SECONDS COMMAND …
    local left=$(($1 * 5))
    shift
    until "$@"; do
        ((left--)) || fail "waited in vain: $*"
        sleep 0.2
    done
}
all_serve() { [ "$(echo 'show stat' | socat - "$LAB/haproxy.sock" | grep -c '^databases,db-.*,UP,')" = 3 ]; }
is_ok() { on 1 aegis-updates status 2> /dev/null | grep -q '^OK'; }
roll() { # VERSION
    on 1 aegis-updates --yes roll "$1" --snapshot --soak 2s --accept-loss moved-writes --url "http://10.91.0.254:8000/$1" --sha256 \
        "$(sha256sum "$LAB/origin/$1")" | tail -n "${2:-3}"
}
exits_with() { # STATUS COMMAND …
    local status=0
    "${@:2}" || status=$?
    [ "$status" = "$1" ] || fail "${*:2} exited with $status, expected $1"
}
same() { [ "$1" = "$2" ] || fail "$3: the databases' processes were $1 and are $2"; }
all_new() { # BEFORE AFTER WHAT
    local before after
    read -ra before <<< "$1"
    read -ra after <<< "$2"
    for i in 0 1 2; do [ "${before[$i]}" != "${after[$i]}" ] || fail "$3: ${before[$i]} runs on"; done
}

say "three hosts, their databases under $manager, HAProxy, and load"
lab_up
[ -z "${UFW:-}" ] || for i in $HOSTS; do firewall "$i"; done
for i in $HOSTS; do database "$i"; done
mkdir "$LAB/origin"
for version in "${!releases[@]}"; do cp "${releases[$version]}" "$LAB/origin/$version"; done
python3 -m http.server --directory "$LAB/origin" --bind 10.91.0.254 8000 > /dev/null 2>&1 &
ours+=($!)
haproxy -db -f haproxy.cfg &
ours+=($!)
until_so 30 all_serve
if [ -z "${ADOPT_ONLY:-}" ]; then
    python3 load.py 10.91.0.254:8080 > "$LAB/load" &
    load=$!
    ours+=("$load")
fi
first=$(pids)

say "adopted, as the README says"
for i in $HOSTS; do
    on "$i" tee /tmp/aegis-updates.deb < "$package" > /dev/null
    on "$i" apt-get install --yes --quiet=2 /tmp/aegis-updates.deb > /dev/null
    on "$i" aegis-updates adopt
done
on 1 bash -c 'umask 077; aegis-updates cluster init > ~/admin.token' && daemon 1
for i in 2 3; do
    on 1 aegis-updates cluster join-token | on "$i" bash -c 'umask 077; cat > ~/join.token'
    on "$i" bash -c 'aegis-updates cluster join --join-token-file ~/join.token' && daemon "$i"
done
on 1 aegis-updates node arm db1 db2 db3
on 1 aegis-updates cluster set --url-allow http://10.91.0.254:8000/
until_so 60 is_ok
on 1 aegis-updates status
same "$first" "$(pids)" "adopted"
if [ -n "${ADOPT_ONLY:-}" ]; then
    # tests/e2e/real_aegis/packaged.rs takes over, and closes our input when it is done.
    echo ready
    cat > /dev/null
    exit
fi

# maintenance_by_hand
say "a person takes db3 from the balancer, and it stays there until the person gives it back"
set_state() { echo "set server databases/db-3 state $1" | socat - "$LAB/haproxy.sock" > /dev/null; }
set_state maint
sleep 5
all_serve && fail "the daemon of db3 gave back what a person had taken"
set_state ready
until_so 30 all_serve

say "everything of ours on a host is ended, ten times"
for turn in 1 2 3 4 5 6 7 8 9 10; do
    # As soon as its manager has started it again.
    until_so 20 on $((turn % 3 + 1)) pkill -KILL -x aegis-updates
    sleep 0.5
done
until_so 60 is_ok
same "$first" "$(pids)" "ended ten times"

say "$old to $new, and a daemon is restarted in the middle"
(sleep 8 && restart_daemon 2) &
roll "$new"
wait $!
second=$(pids)
all_new "$first" "$second" "after the roll"
on 1 aegis-updates journal list --family SnapshotProposed
for i in $HOSTS; do [ -n "$(on "$i" ls /var/lib/aegis/backups)" ] || fail "db$i has made no backup"; done

if [ -n "$bad" ]; then
    say "$bad never gets healthy"
    exits_with 11 roll "$bad" 6
    until_so 60 is_ok
fi
say "and back to $old"
third=$(pids)
on 1 aegis-updates --yes rollback p-1 | tail -n 3
all_new "$third" "$(pids)" "after the way back"

say "no request may have failed"
kill -TERM "$load" && wait "$load" && status=0 || status=$?
cat "$LAB/load"
[ "$status" = 0 ] || fail "requests failed"

say "a hard fork: db2 loses its power after its swap, while the old database of db3 takes long to stop"
roll_as() { # FILE OPTION …
    on 1 aegis-updates --yes roll "$new" "${@:2}" --soak 1s --accept-loss moved-writes \
        --url "http://10.91.0.254:8000/$1" --sha256 "$(sha256sum "$LAB/origin/$1")"
}
for i in $HOSTS; do
    printf '\n[hooks.named.mark]\nbefore = ["touch", "/opt/aegis/marked"]\n' | on "$i" tee -a /etc/aegis-updates/config.toml > /dev/null
done
if [ "$manager" = systemd ]; then
    # It would thaw what it stops.
    on 3 sed -i '/^Restart=/a ExecStop=sh -c "until [ -e /run/go ]; do sleep 0.2; done"' /etc/systemd/system/aegis.service
    on 3 systemctl daemon-reload
else
    # Freeze the database at the swap, after the data checks have counted it. The stop follows within
    # milliseconds, so the loop starts no process.
    on 3 bash -c 'pid=$(pgrep -ox aegis-server); exec 3<> <(:)
        until [ -e /opt/aegis/aegis-server.locked-by-aegis-updates ]; do read -rt 0.001 -u 3; done
        kill -STOP "$pid"' &
fi
# Only the real Aegis has SQL tables, and replicates writes to them.
tables_status=$(curl -sm 20 --noproxy '*' -o /dev/null -w '%{http_code}' http://10.91.0.2:9090/api/v1/tables)
roll_as "$new" --hard-fork --unreachable-after 5m --in-flight abort --hook mark --detach
only_db3() { [[ $(pids) = "none none "[0-9]* ]]; }
until_so 120 only_db3
lab_cut 2 && lab_boot 2 && lab_wait 2
has_tried() { on 2 bash -c 'journalctl -u aegis; cat ~/.pm2/pm2.log; true' 2> /dev/null | grep 'Permission denied\|EACCES' | tail -n 1; }
until_so 20 has_tried
# `pm2 stop` waits for the database, and the stop must outlast the daemon's timeout for that command.
[ "$manager" != pm2 ] || sleep 22
only_db3 || fail "the new release runs beside the old one: $(pids)"
for i in $HOSTS; do on "$i" test -e /opt/aegis/marked || fail "the hook did not run on db$i"; done
on 3 bash -c 'touch /run/go; pkill -CONT -x aegis-server || true'
code=0
on 1 aegis-updates watch | tail -n 3 || code=$?
((code == (tables_status == 200 ? 13 : 0))) || fail "the hard fork exited with $code"
if [ "$tables_status" = 200 ]; then
    # The power cut killed the write listener of db2. The host reports that possible loss once the plan has ended.
    reports_loss() { on 1 aegis-updates status | grep 'node acknowledge-loss db2'; }
    until_so 30 reports_loss
    on 1 aegis-updates --yes node acknowledge-loss db2
    until_so 60 is_ok
fi
on 1 aegis-updates --yes rollback | tail -n 3
[ "$manager" != systemd ] || on 3 sed -i /^ExecStop=/d /etc/systemd/system/aegis.service
until_so 60 is_ok

say "an irreversible release goes back to its backups, and the first restore is cut by a loss of power"
for i in $HOSTS; do
    on "$i" install /dev/stdin /opt/restore << 'END'
#!/bin/sh -e
test -d "/var/lib/aegis/backups/$BACKUP"
echo begun > /opt/aegis/restore
until [ -e /opt/aegis/go ]; do sleep 0.2; done
if pgrep -x aegis-server; then exit 1; fi
echo done > /opt/aegis/restore
END
    on "$i" sed -i '/^\[hooks.named.mark\]/i [hooks]\nrestore = ["/opt/restore"]' /etc/aegis-updates/config.toml
done
# The same binary would be a hard fork again, which cannot be irreversible. Repeating its end changes the digest and
# keeps the reference node's trailer.
{ cat "${releases[$new]}"; tail -c 4096 "${releases[$new]}"; } > "$LAB/origin/rebuilt"
roll_as rebuilt --irreversible --snapshot | tail -n 1
on 1 aegis-updates --yes rollback --restore > /dev/null 2>&1 &
one_restores() { for cut in $HOSTS; do on "$cut" test -e /opt/aegis/restore && return; done; }
until_so 60 one_restores
lab_cut "$cut" && lab_boot "$cut" && lab_wait "$cut"
for i in $HOSTS; do on "$i" touch /opt/aegis/go; done
is_restored() { on "$1" grep -qsx 'done' /opt/aegis/restore; }
for i in $HOSTS; do until_so 90 is_restored "$i"; done
until_so 90 is_ok
on 1 aegis-updates status

say "a package update of the database's file, and all hosts lose their power"
for i in $HOSTS; do
    on "$i" install /dev/stdin /opt/aegis/next < "${releases[$new]}"
    on "$i" mv /opt/aegis/next /opt/aegis/aegis-server
done
for i in $HOSTS; do lab_cut "$i"; done
for i in $HOSTS; do lab_boot "$i"; done
for i in $HOSTS; do lab_wait "$i"; done
until_so 60 all_serve
is_known() { on 1 aegis-updates status | grep -q "node accept db$1"; }
for i in $HOSTS; do until_so 60 is_known "$i"; done
on 1 aegis-updates status
for i in $HOSTS; do on 1 aegis-updates node accept "db$i"; done
until_so 60 is_ok

say "all as it should be, under $manager"
