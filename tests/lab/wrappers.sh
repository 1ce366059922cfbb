#!/bin/bash
# The steps of `host_setups/wrappers.rs`. Needs the definitions in `host_setups/host.rs`.
: "${ARGS:?}"
LOG=/var/tmp/database.log
DATABASE="/opt/aegis/aegis-server $ARGS"

# Both releases log their last line 2.5 s after the signal, which is later than runuser and PM2 wait.
prepare() {
    for version in 1.0.0 1.1.0; do
        ./reference-node mint --version $version --fault slow-stop=2500 --out /releases/$version
    done
    install /releases/1.0.0 /opt/aegis/aegis-server
    echo one | install -D -o aegis /dev/stdin /var/lib/aegis/documents/items
    chown -R aegis /var/lib/aegis
    install -m 666 /dev/null $LOG
    printf '%s\n' '[Service]' 'ExecStart=/bin/touch /var/tmp/alert' > /etc/systemd/system/alert.service
}

# Writes /opt/aegis/run.sh.
wrapper() { # KIND
    local body
    case $1 in
        pipe) body="$DATABASE 2>&1 | tee -a $LOG" ;;
        exec) body="exec $DATABASE > >(tee -a $LOG) 2>&1" ;;
        forward) body="trap 'kill \$!; wait \$!; exit' TERM; $DATABASE > >(tee -a $LOG) 2>&1 & wait \$!" ;;
        runuser) body="exec /usr/sbin/runuser -u aegis -- $DATABASE >> $LOG 2>&1" ;;
        loop) body="while true; do $DATABASE 2>&1 | tee -a $LOG; done" ;;
        linger) body="$DATABASE 2>&1 | tee -a $LOG; sleep infinity" ;;
        cleanup) body="$DATABASE 2>&1 | tee -a $LOG; sleep 0.5 && touch /var/tmp/cleaned" ;;
    esac
    printf '#!/bin/bash\n%s\n' "$body" | install /dev/stdin /opt/aegis/run.sh
}

under_systemd() { unit aegis StateDirectory= ExecStart=/opt/aegis/run.sh "$@" '[Unit]' OnFailure=alert.service; }
under_pm2() { env -i HOME=/root PATH=/usr/local/bin:/usr/bin pm2 start /opt/aegis/run.sh --name aegis "$@" < /dev/null > /dev/null; }
by_hand() { env -i setsid -f /opt/aegis/run.sh < /dev/null > /dev/null 2>&1; }

configure() { # SED_SCRIPT
    sed -i "$1" /etc/aegis-updates/config.toml
    systemctl restart aegis-updates
    within 20 status_has ^OK
}

count() { grep -c "$1" $LOG || true; }
has_no_drop_in() { ! compgen -G '/run/systemd/system/aegis.service.d/*'; }

# Checks that the database has finished each of its saves, and has started only once after each.
check_stops() { # COUNT
    grep -v 'Permission denied' $LOG
    [ "$(count 'saved, bye')" = "$1" ]
    [ "$(count listens)" = $(($1 + 1)) ]
    [ "$(pgrep -xc aegis-server)" = 1 ]
    [ ! -e alert ]
    within 10 has_no_drop_in
}

# Rolls, and checks which signals the old process has received.
roll_with_signals() { # SIGNALS [FLAG]…
    strace -f -e trace=none -e signal=INT,TERM,QUIT -o signals -p "$(pgrep -x aegis-server)" &
    roll 1.1.0 "${@:2}" 2>&1 | tee said
    serves 1.1.0
    cat signals
    [ "$(grep -oP -- '--- \KSIG\w+' signals | paste -sd' ')" = "$1" ]
}

roll_and_check() { roll_with_signals "$@"; check_stops 1; }
is_warned() { tr -s ' \n' ' ' | grep "can cut the database's save short"; }
