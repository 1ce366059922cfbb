#!/bin/bash
# Tests `node backup` and `node restore` with the package and the real Aegis, for `real_aegis/backups.rs`.
#
#   unshare --net --mount backups.sh PACKAGE OLD_BINARY NEW_BINARY CASE [PARAMETER...]
#
#   drill systemd|pm2 users|no-users BACKUPS MEGABYTES [old|new]   Backs up under writes, and restores each archive on a new host
#   drills                           30 such backups, five of them with 300 MB
#   replacement [old-address]        Replaces one of three replicating hosts
#   faults GROUP...                  The groups are backup, restore, slow, access, version and plans
#   busy                             Backs up while clients keep rewriting a large file
#   cost MEGABYTES                   Measures time and memory
#
# PM2 needs TESTED_PM2. With KEEP=DIRECTORY, a failed case leaves its logs there.
set -euo pipefail
SCRIPTS=$(dirname "$(realpath "$0")")
# shellcheck source=/dev/null
. "$SCRIPTS/three_hosts.sh"
: "${LAB:?}"
package=$1 old_binary=$2 new_binary=$3
OLD=0.2.6 NEW=0.3.0
SECRET_MARKER=hush7f3a9c51
QUICK=(--soak 1s --drain-grace 0s --ready-settle 0s --allow-downtime)
STORED=sql,keys,documents,graph
DATA=/var/lib/aegis
BACKUPS=/srv/backups
PM2_DIRECTORY=~root/.pm2
FENCE=/var/lib/aegis-updates/data-checks/writes/fence
# Aegis saves time series every 30 s. The rest is for the save itself.
lag=33
writers=()
unset AEGIS_ADMIN_USERNAME AEGIS_ADMIN_PASSWORD

# Hosts

root_of() { echo "/proc/$(init_of "$1")/root"; }
put() { on "$1" install -D /dev/stdin "$3" < "$2"; } # HOST FILE PATH

# Every host begins with the package, both releases and the keys, and no database.
boot() { # HOST...
    HOSTS=$*
    [ ! -e "$LAB" ] || fail "$LAB exists. Delete it, or set LAB to another directory"
    trap clean_up EXIT
    lab_up
    age-keygen -o "$LAB/key" 2> /dev/null
    age-keygen -o "$LAB/other-key" 2> /dev/null
    recipient=$(age-keygen -y "$LAB/key")
    at_once install_package "$@"
}

clean_up() {
    local status=$? host running
    set +e
    exec 2> /dev/null
    if [ $status != 0 ]; then
        for host in $HOSTS; do
            on "$host" journalctl --quiet -o short-precise > "$LAB/db$host.journal"
            grep -E '"level":"(WARN|ERROR)"' "$LAB/db$host.journal" | tail -n 10
        done
        [ -z "${KEEP:-}" ] || { mkdir -p "$KEEP" && find "$LAB" -maxdepth 1 -type f -size -20M -exec cp -t "$KEEP" {} +; }
    fi
    mapfile -t running <<< "$(jobs -p)"
    kill -9 "${running[@]}"
    lab_down
    exit $status
}

at_once() { # FUNCTION HOST...
    local host job started=()
    for host in "${@:2}"; do "$1" "$host" & started+=($!); done
    for job in "${started[@]}"; do wait "$job"; done
}

install_package() { # HOST
    put "$1" "$old_binary" /releases/$OLD
    put "$1" "$new_binary" /releases/$NEW
    put "$1" "$LAB/key" /var/admin/key
    put "$1" "$LAB/other-key" /var/admin/other-key
    put "$1" "$SCRIPTS/terminal.py" /var/admin/terminal.py
    # A lab host cannot synchronize its clock, and `doctor` skips that check without timedatectl.
    on "$1" sh -ec "cat > /tmp/package.deb; dpkg --force-unsafe-io --no-triggers -i /tmp/package.deb > /dev/null
        rm -f /tmp/package.deb /usr/bin/timedatectl; useradd --create-home aegis; mkdir -p $BACKUPS" < "$package"
    cp -a "$LAB/$1/upper" "$LAB/$1/new"
}

# Returns a host to its state after `boot`.
wipe() { # HOST
    # The shell would report the killed job.
    lab_cut "$1" 2> /dev/null
    reinstall "$1"
}

reinstall() { # STOPPED_HOST
    rm -rf "$LAB/$1/upper" "$LAB/$1/work"
    cp -a "$LAB/$1/new" "$LAB/$1/upper"
    (lab_boot "$1")
    lab_wait "$1"
}

# Uses `manager`, and creates a user if AEGIS_ADMIN_PASSWORD is set. An empty DATA omits --data-dir.
start_aegis() { # HOST VERSION [ARGUMENT...]
    local arguments="--host 0.0.0.0 --port 9090 --node-id db$1 ${DATA:+--data-dir $DATA} ${*:3}" unit=aegis
    on "$1" install -D "/releases/$2" /opt/aegis/aegis-server
    if [ "${manager:-systemd}" = systemd ]; then
        [ -z "$DATA" ] || on "$1" sh -ec "mkdir -p $DATA; chown -R aegis: $DATA"
        printf '%s\n' '[Service]' User=aegis WorkingDirectory=/var/tmp Restart=always "ExecStart=/opt/aegis/aegis-server $arguments" \
            "Environment=$(env | grep ^AEGIS_ADMIN_ | xargs)"
    else
        unit=pm2-root
        on "$1" sh -ec "ln -sf ${TESTED_PM2:?} /usr/local/bin/pm2
            pm2 start /opt/aegis/aegis-server --name aegis --interpreter none -- $arguments; pm2 save" > /dev/null
        printf '%s\n' '[Service]' Type=forking "Environment=PM2_HOME=$PM2_DIRECTORY PATH=$PATH" "PIDFile=$PM2_DIRECTORY/pm2.pid" \
            'ExecStart=/usr/local/bin/pm2 resurrect' 'ExecStop=/usr/local/bin/pm2 kill'
    fi > "$LAB/unit$1"
    printf '%s\n' '[Install]' WantedBy=multi-user.target | cat "$LAB/unit$1" - | on "$1" tee /etc/systemd/system/$unit.service > /dev/null
    on "$1" systemctl enable --quiet $unit
    [ $unit != aegis ] || on "$1" systemctl start aegis
    within $((40 + ${megabytes:-0} / 5)) serves "$2" "$1" || fail "db$1 does not serve $2"
}

with_users() { export AEGIS_ADMIN_USERNAME=admin AEGIS_ADMIN_PASSWORD=Correct-Horse-42; }

# The daemon must find the login by itself.
au() { on "$1" env -u AEGIS_ADMIN_USERNAME -u AEGIS_ADMIN_PASSWORD timeout 1200 aegis-updates "${@:2}"; } # HOST ARGUMENT...
quietly() { local output; output=$("$@" 2>&1) || fail "$*: $output"; }
adopt() { quietly au "$1" adopt --set-up --yes; }
new_node() { start_aegis "$@"; adopt "$1"; }

start_peer() { # HOST
    start_aegis "$1" $NEW --peers "$(printf '10.91.0.%s:9090\n' "${members[@]}" | grep -v "\.$1:" | paste -sd,)"
}

form_cluster() { # HOST...
    local host
    members=("$@")
    at_once start_peer "$@"
    adopt 1
    for host in "${@:2}"; do
        au 1 cluster join-token 2> /dev/null | quietly au "$host" adopt --set-up --join --yes
    done
    expect_status_ok 1
}

expect_status_ok() { within 90 au "$1" status --check || fail "the status of db$1 is not OK"; }
main_pid() { on "$1" systemctl show --value -p MainPID "$2"; } # HOST UNIT
database_pid() { on "$1" ss -Hltnp 'sport = 9090' | grep -o 'pid=[0-9]*' | cut -d= -f2; }
kill_daemon() { on "$1" kill -9 "$(main_pid "$1" aegis-updates)"; }

# Clients. Each writes a log in LAB, which is the only source of what a check expects.

client() { python3 "$SCRIPTS/backup_client.py" "$1" "10.91.0.$2:9090" "${@:3}"; } # COMMAND HOST ARGUMENT...
add_ballast() { python3 "$SCRIPTS/backup_client.py" ballast "$(root_of "$1")$DATA" "${@:2}" >> "$LAB/db$1.log"; }
write_some() { client write "$1" --count 5 "${@:2}" >> "$LAB/db$1.log"; }

start_writer() { # HOST [OPTION...]
    python3 "$SCRIPTS/backup_client.py" write "10.91.0.$1:9090" "${@:2}" >> "$LAB/db$1.log" &
    writers+=($!)
}

stop_writers() {
    local writer
    kill "${writers[@]}"
    for writer in "${writers[@]}"; do wait "$writer" || fail 'requests failed'; done
    writers=()
}

# Waits until a backup must contain the first point of the time series.
await_saved_point() { # HOST
    within 60 grep -q '"timeseries"' "$LAB/db$1.log"
    sleep "$(jq -n "first(inputs | select(.model == \"timeseries\")) | [.acknowledged + $lag + 2 - now, 0] | max" "$LAB/db$1.log")"
}

expect_records() { client check "$1" "$LAB/db$2.log" "${@:3}" || fail "db$1 differs from the log of db$2"; } # HOST WRITTEN_TO [OPTION...]

expect_restored() { # HOST WRITTEN_TO ARCHIVE [OPTION...]
    local began ended
    read -r began ended < "$LAB/$3.times"
    expect_records "$1" "$2" --began "$began" --ended "$ended" --lag $lag "${@:4}"
}

# Commands and their results

# Runs a command with its output in LAB/said.
exits() { # STATUS PATTERN COMMAND...
    local status=0
    "${@:3}" > "$LAB/said" 2>&1 || status=$?
    judge "$1" "$2" $status
}

judge() { # STATUS PATTERN ACTUAL_STATUS
    sed 's/^/  | /' "$LAB/said"
    [ "$3" = "$1" ] || fail "the exit status is $3, expected $1"
    [ -z "$2" ] || said "$2" || fail "the output lacks: $2"
}

said() { [[ $(tr -s ' \n' ' ' < "$LAB/said") =~ $1 ]]; }
try_backup() { au "$1" node backup "${2:-$BACKUPS}" --recipient "$recipient" "${@:3}"; } # HOST [PATH [OPTION...]]
try_restore() { au "$1" node restore "$2" --identity /var/admin/key --yes "${QUICK[@]}" "${@:3}"; } # HOST PATH [OPTION...]
send_archive() { put "$1" "$LAB/$2" "/var/admin/$2"; } # HOST ARCHIVE

# Moves the archive to LAB/ARCHIVE, with the times between which it was made.
back_up() { # HOST ARCHIVE
    local began=$EPOCHREALTIME
    exits 0 "backed up db$1 .*timeseries can be up to 30s behind" try_backup "$1"
    collect "$1" "$2" "$began"
}

collect() { # HOST ARCHIVE BEGAN
    echo "$3 $EPOCHREALTIME" > "$LAB/$2.times"
    mv "$(root_of "$1")$BACKUPS/db$1"-*.tar.age "$LAB/$2"
}

manifest_of() { age -d -i "$LAB/key" "$LAB/$1" | tar -xO manifest.json; }

# Sets `consent` to the option that the refusal asks for.
refuse_without_consent() { # HOST PATH
    exits 3 'nothing was restored.*--accept-loss [a-z,-]+' try_restore "$1" "$2"
    read -ra consent <<< "$(grep -oE -- '--accept-loss [a-z,-]+' <<< "${BASH_REMATCH[0]}" | tail -n 1)"
}

# Runs a command on host 1 in the background. `finish` judges it.
start() { # ARGUMENT...
    on 1 sh -c 'echo $$ > /run/command.pid; exec aegis-updates "$@"' sh "$@" 2> "$LAB/background" > "${output:-$LAB/background.out}" &
    command_job=$!
}

signal_command() { on 1 sh -c "kill -$1 \$(cat /run/command.pid)"; }
has_exited() { ! kill -0 "$command_job"; }

finish() { # STATUS PATTERN
    local status=0
    within 180 has_exited || fail "the command still runs: $(cat "$LAB/background")"
    wait "$command_job" || status=$?
    cp "$LAB/background" "$LAB/said"
    judge "$1" "$2" $status
}

# Unlike `within`, this sees a state that lasts only a moment.
await() { # COMMAND...
    local end=$((SECONDS + 120))
    until "$@" > /dev/null 2>&1; do
        ((SECONDS < end)) || fail "never true: $*. The command said: $(cat "$LAB/background")"
        sleep 0.01
    done
}

copies() { # HOST
    local root
    root=$(root_of "$1")
    { compgen -G "$root${DATA%/*}/.aegis-updates-copies*/*"; compgen -G "$root$DATA/.aegis-updates-copies*/*"; } | sed 's|.*/||' || true
}

has_copy() { grep -q "$1" <<< "$(copies 1)"; }
has_only_copies() { [ "$(copies "$1")" = "$2" ] || { echo "copies: $(copies "$1" | xargs)"; false; }; }

# Prints the host's processes that run Aegis on a copy.
trial_pids() {
    on 1 ps -eo pid=,args= | awk -v live="$(database_pid 1)" '$1 != live && /--data-dir/ && $2 !~ /aegis-updates$|systemd-run$/ { print $1 }'
}

has_no_trial() { [ -z "$(trial_pids)" ]; }

# The loop runs inside the host, because entering a busy host can take longer than a trial.
suspend_trial() {
    local suspend="pgrep -x aegis-server | grep -vx $known_pid | xargs kill -STOP 2> /dev/null"
    on 1 timeout 120 sh -c "until $suspend; do sleep 0.01; done" ||
        fail "no trial has started. The command said: $(cat "$LAB/background")"
}

# Holds a backup while the daemon checks its copy, as a database with a slow start would.
start_backup_until_trial() {
    start node backup $BACKUPS --recipient "$recipient"
    suspend_trial
}

# Holds a backup while the command writes its archive, by not reading the rest of it from `pipe`.
start_backup_until_writing() {
    rm -f "$LAB/pipe"
    mkfifo "$LAB/pipe"
    output=$LAB/pipe start node backup - --recipient "$recipient"
    exec {pipe}< "$LAB/pipe"
    head -c 1000000 <&"$pipe" > "$LAB/first"
    has_copy '^backup$' || fail "the backup has no copy: $(cat "$LAB/background")"
    expect_no_plain_secret 1
}

expect_no_plain_secret() { # HOST
    local root
    root=$(root_of "$1")
    ! grep -rlaFs -D skip $SECRET_MARKER "$LAB/$1/upper" "$root/srv" "$root/tmp" | grep . || fail 'these files hold a secret in plain text'
}

remember() { known_pid=$(database_pid 1) known_copies=$(copies 1); }

# Compares host 1 with what `remember` saw. The arguments are files that may remain in BACKUPS.
expect_no_trace() { # [FILE...]
    [ "$(database_pid 1)" = "$known_pid" ] || fail 'the database has restarted'
    within 30 has_only_copies 1 "$known_copies" || fail 'a copy was left or deleted'
    within 10 has_no_trial || fail 'a trial still runs'
    [ "$(on 1 ls -A $BACKUPS)" = "$*" ] || fail "$BACKUPS holds: $(on 1 ls -A $BACKUPS)"
    expect_no_plain_secret 1
}

# Cases

case_drill() { # MANAGER USERS BACKUPS MEGABYTES [old|new]
    local manager=$1 count=$3 megabytes=$4 version=$NEW number
    [ "$2" = no-users ] || with_users
    [ "${5:-new}" = new ] || version=$OLD
    lag=$((lag + megabytes / 20))
    boot 1 2
    add_ballast 1 "$megabytes"
    start_aegis 1 $version
    client prepare 1
    start_writer 1
    adopt 1
    new_node 2 $version
    remember
    await_saved_point 1
    for number in $(seq "$count"); do
        step "backup $number of $count ($*)"
        back_up 1 "archive$number"
        sleep 2.5
    done
    stop_writers
    expect_no_trace
    expect_records 1 1
    for number in $(seq "$count"); do
        step "restore $number of $count on a new host ($*)"
        if ((number > 1)); then wipe 2; new_node 2 $version; fi
        send_archive 2 "archive$number"
        # A new node with users already has its administrator.
        exits 0 '' try_restore 2 "/var/admin/archive$number" ${AEGIS_ADMIN_PASSWORD:+--accept-loss users}
        expect_restored 2 1 "archive$number"
        expect_status_ok 2
        expect_no_plain_secret 2
        rm "$LAB/archive$number"
        ((number > 1)) || reject_wrong_pairings
    done
}

reject_wrong_pairings() {
    local began ended
    read -r began ended < "$LAB/archive1.times"
    step 'the check rejects a later backup, an earlier one, and other values'
    grep -v '"ballast"' "$LAB/db1.log" > "$LAB/wrong.log"
    exits 1 "$(printf '%s: [0-9]+ records are missing.*' sql keys documents timeseries graph vault shield)" client check 2 "$LAB/wrong.log"
    exits 1 "$(printf '%s: [0-9]+ records are newer.*' ${STORED//,/ })" client check 2 "$LAB/wrong.log" --began $((${began%.*} - 5)) --ended $((${began%.*} - 5))
    sed -Ei 's/"value": ("?)/&1/' "$LAB/wrong.log"
    exits 1 "$(printf '%s: [0-9]+ records are changed.*' sql keys documents timeseries graph vault shield)" client check 2 "$LAB/wrong.log" --began "$began" --lag $lag
}

case_drills() {
    local drill=(unshare --net --mount env -u LAB bash "$0" "$package" "$old_binary" "$new_binary" drill) large status=0
    { "${drill[@]}" systemd no-users 3 300 && "${drill[@]}" pm2 users 2 300; } &
    large=$!
    "${drill[@]}" systemd users 7 0 && "${drill[@]}" pm2 no-users 6 0 &&
        "${drill[@]}" systemd no-users 6 0 old && "${drill[@]}" pm2 users 6 0 old || status=$?
    wait $large || status=$?
    [ $status = 0 ] || fail 'a drill has failed'
}

counted() { echo "db$1: aegis-updates ${*:2}" >> "$LAB/commands"; au "$@"; }

scrape() { curl -fsS --noproxy '*' --oauth2-bearer "$viewer" "http://10.91.0.$1:7462/metrics"; }

shows_last_backup() { # ARCHIVE
    local created metric
    created=$(manifest_of "$1" | jq -r .created)
    au 1 node show db3 | grep -E "last backup.*${created:0:19}" || return
    metric=$(scrape 3 | grep '^aegis_updates_node_last_backup_timestamp_seconds{.*node="db3"') || return
    jq -en "${metric##* } - $(date -d "$created" +%s.%N) | fabs < 1"
}

case_replacement() { # [old-address]
    local new=4 host
    boot 1 2 3 4
    form_cluster 1 2 3
    client prepare 3
    start_writer 3
    await_saved_point 3
    step 'back up db3'
    viewer=$(au 1 token create --role viewer 2> /dev/null)
    within 10 scrape 3 || fail 'db3 serves no metrics'
    ! scrape 3 | grep '^aegis_updates_node_last_backup' || fail 'a backup is reported before the first one'
    stop_writers
    back_up 3 archive

    step 'age and tar open the archive'
    exits 0 '^manifest.json secrets.json shield.json .*data/kv_store.json' sh -c "age -d -i $LAB/key $LAB/archive | tar -t"
    age -d -i "$LAB/key" "$LAB/archive" | tar -xO secrets.json | grep -c $SECRET_MARKER > /dev/null || fail 'the archive lacks the secrets'
    manifest_of archive | jq -e --slurpfile log "$LAB/db3.log" --arg sha256 "$(sha256sum < "$new_binary" | cut -d' ' -f1)" --arg version $NEW '
        . as $it | .version == $version and .sha256 == $sha256 and
        all("sql", "keys", "documents", "graph", "vault"; . as $model | ([$it.counts[$model][]] | add) == ($log | map(select(.model == $model)) | length))
    ' > /dev/null || fail "the manifest is wrong: $(manifest_of archive)"

    step 'the time of the backup is reported, also by a restarted daemon'
    within 20 shows_last_backup archive || fail 'the time of the backup is not reported'
    on 3 systemctl restart aegis-updates
    within 20 shows_last_backup archive || fail 'the restarted daemon does not report the time of the backup'
    expect_status_ok 1
    shows_last_backup archive > /dev/null || fail 'the time of the backup has disappeared'

    step 'db3 dies, and its peers take five more rows'
    lab_cut 3 2> /dev/null
    write_some 1 --models sql
    within 40 client check 2 "$LAB/db1.log" --models sql || fail 'db2 lacks the new rows'
    if [ "${1:-}" = old-address ]; then new=3; reinstall 3; else members=(1 2 4); fi
    start_peer $new
    send_archive $new archive

    step "host $new replaces it"
    exits 0 '' counted 1 cluster remove db3 --yes
    counted 1 cluster join-token 2> /dev/null > "$LAB/token"
    exits 0 '' counted $new adopt --set-up --join --yes < "$LAB/token"
    exits 0 '' counted $new node restore /var/admin/archive --identity /var/admin/key --yes --soak 1s
    for host in 1 2; do
        said "table (default.)?items has 5 fewer rows than on db$host" || fail "the restore does not name the rows that db$host has"
    done
    expect_restored $new 3 archive
    cat "$LAB/commands"
    (($(wc -l < "$LAB/commands") <= 4)) || fail 'the replacement took more than four commands'
    expect_no_plain_secret $new

    step 'a repeated restore names the same rows'
    refuse_without_consent $new /var/admin/archive
    exits 0 'items has 5 fewer rows than on db1' try_restore $new /var/admin/archive "${consent[@]}"
}

case_faults() { # GROUP...
    local group
    boot 1 2
    for group; do
        DATA=/var/lib/aegis
        unset AEGIS_ADMIN_USERNAME AEGIS_ADMIN_PASSWORD
        "faults_$group"
        [ "$group" = "${*: -1}" ] || { rm -f "$LAB"/db?.log; at_once wipe 1 2; }
    done
}

# Starts a node on a disk of its own. The ballast makes each step of a command long enough to interrupt.
node_with_records() { # VERSION
    DATA=/srv/disk/aegis
    on 1 mount --mkdir -t tmpfs -o size=1g,mode=755 tmpfs /srv/disk
    add_ballast 1 20
    new_node 1 "$1"
    client prepare 1
    write_some 1
    remember
}

# Leaves Aegis room for its own saves, but none for a copy.
fill_data_disk() { on 1 mount -o remount,size=$(($(on 1 df --output=used -B1 /srv/disk | tail -n 1) + 30000000)) /srv/disk; }

faults_backup() {
    local hold second
    node_with_records $NEW
    start_writer 1

    step 'a full destination disk keeps the previous archive'
    on 1 mount -t tmpfs -o size=4m tmpfs $BACKUPS
    on 1 sh -c "echo previous > $BACKUPS/latest"
    exits 1 'no archive was written.*No space left on device' try_backup 1 $BACKUPS/latest
    [ "$(on 1 cat $BACKUPS/latest)" = previous ] || fail 'the previous archive has changed'
    expect_no_trace latest
    on 1 umount $BACKUPS
    exits 1 'no archive was written.*No space left on device' on 1 sh -c "aegis-updates node backup - --recipient $recipient > /dev/full"
    expect_no_trace

    step 'a destination in the data directory'
    exits 2 'no archive was written.*part of the data' try_backup 1 $DATA/documents
    ! on 1 ls -A $DATA/documents | grep -E 'unfinished|age$' || fail 'a file was left in the data directory'
    expect_no_trace

    step 'a full data disk'
    fill_data_disk
    exits 3 'no archive was written.*needs [0-9]+ MiB of free space' try_backup 1
    expect_no_trace
    on 1 mount -o remount,size=1g /srv/disk

    for hold in writing trial; do
        step "SIGTERM during the $hold"
        "start_backup_until_$hold"
        signal_command TERM
        finish 1 'the backup was interrupted'
        expect_no_trace

        step "the daemon is killed during the $hold"
        "start_backup_until_$hold"
        kill_daemon 1
        finish 5 'no archive was written.*connection to the daemon'
        expect_no_trace
        expect_status_ok 1

        step "SIGKILL during the $hold"
        "start_backup_until_$hold"
        signal_command KILL
        finish 137 ''
        # Only the next backup to this directory can remove this file.
        expect_no_trace "$([ $hold = writing ] || echo .db1.unfinished)"
        au 1 node show db1 -o json | jq -e '[.. | objects | select(has("last_backup_unix_ms")) | .last_backup_unix_ms] | unique == [null]' > /dev/null ||
            fail 'a failed backup was recorded'
    done

    step 'a second backup waits for the first, and replaces the unfinished file'
    start_backup_until_writing
    exits 5 'did not finish within .--timeout' try_backup 1 $BACKUPS --timeout 1s
    try_backup 1 &
    second=$!
    cat <&"$pipe" >> "$LAB/first"
    finish 0 'backed up db1 to standard output'
    wait $second || fail 'the second backup has failed'
    collect 1 second 0
    quietly manifest_of first
    quietly manifest_of second
    stop_writers
    expect_no_trace
    expect_records 1 1
}

# Feeds half of an archive to a restore, and then stalls.
start_restore_until_unpacking() {
    on 1 sh -c 'rm -f /run/pipe; mkfifo /run/pipe'
    start node restore /run/pipe --identity /var/admin/key --yes "${QUICK[@]}" "${consent[@]}"
    exec {pipe}> "$(root_of 1)/run/pipe"
    head -c 10000000 "$LAB/archive" >&"$pipe"
    await has_copy scratch
    expect_no_plain_secret 1
}

has_stopped() { [ "$(database_pid 1)" != "$known_pid" ]; }

# Returns host 1 to the files that the last restore has replaced.
undo_restore() {
    local copy
    copy=$(au 1 node copies db1 | awk '/replaced files/ { newest = $1 } END { print newest }')
    [ -n "$copy" ] || fail "no copy has the replaced files: $(au 1 node copies db1)"
    exits 0 '' au 1 restart --nodes db1 --restore-copy "$copy" --accept-loss $STORED,timeseries --yes "${QUICK[@]}"
    expect_records 1 1
}

faults_restore() {
    local file before=(--models "$STORED,vault,shield")
    node_with_records $NEW
    back_up 1 archive
    write_some 1
    send_archive 1 archive

    step 'a restore without --accept-loss'
    refuse_without_consent 1 /var/admin/archive
    for file in ${STORED//,/ } timeseries vault; do [[ ,${consent[1]}, = *,$file,* ]] || fail "the refusal does not name $file"; done
    expect_no_trace

    step 'a wrong key, and files that are not intact archives'
    exits 3 'nothing was restored.*not encrypted to this key' au 1 node restore /var/admin/archive --identity /var/admin/other-key --yes "${consent[@]}"
    head -c 10000000 "$LAB/archive" > "$LAB/half"
    head -c -1 "$LAB/archive" > "$LAB/short"
    cp "$LAB/archive" "$LAB/damaged"
    printf damaged | dd of="$LAB/damaged" bs=1 seek=15000000 conv=notrunc status=none
    tar -cC "$SCRIPTS" lab.sh | tee "$LAB/plain" | age -r "$recipient" > "$LAB/unrelated"
    for file in half short damaged plain unrelated; do
        send_archive 1 $file
        exits 3 'nothing was restored' try_restore 1 /var/admin/$file "${consent[@]}"
        case $file in
            plain | unrelated) said 'not an archive' ;;
            *) said 'damaged or truncated' ;;
        esac || fail "the error does not say what is wrong with the $file file"
        expect_no_trace
    done

    step 'an archive of another cluster'
    DATA=/var/lib/aegis new_node 2 $NEW
    back_up 2 foreign
    send_archive 1 foreign
    exits 3 'nothing was restored.*the archive is of node db2' try_restore 1 /var/admin/foreign "${consent[@]}"
    expect_no_trace

    step 'a full data disk'
    fill_data_disk
    exits 1 'nothing was restored.*needs [0-9]+ MiB of free space' try_restore 1 /var/admin/archive "${consent[@]}"
    expect_no_trace
    on 1 mount -o remount,size=1g /srv/disk

    step 'the command is killed while it unpacks'
    start_restore_until_unpacking
    signal_command KILL
    finish 137 ''
    exec {pipe}>&-
    expect_no_trace

    step 'the daemon is killed while the command unpacks'
    start_restore_until_unpacking
    kill_daemon 1
    finish 5 'nothing was restored.*connection to the daemon'
    exec {pipe}>&-
    expect_no_trace
    expect_status_ok 1
    expect_records 1 1

    step 'a suspended command does not block a restart'
    start_restore_until_unpacking
    signal_command STOP
    exits 0 '' au 1 restart --yes --timeout 90s "${QUICK[@]}"
    # nsenter has suspended itself together with the command.
    pkill -CONT -P "$command_job"
    finish 5 'nothing was restored'
    exec {pipe}>&-
    expect_records 1 1

    step 'a restore with --accept-loss keeps the replaced files as a copy'
    exits 0 '' try_restore 1 /var/admin/archive "${consent[@]}"
    expect_restored 1 1 archive "${before[@]}"
    undo_restore

    step 'the restore is repeated, and the command and the daemon are killed during its plan'
    remember
    start node restore /var/admin/archive --identity /var/admin/key --yes "${QUICK[@]}" "${consent[@]}"
    await has_stopped
    signal_command KILL
    kill_daemon 1
    finish 137 ''
    within 30 au 1 status
    exits 0 '' au 1 watch
    expect_restored 1 1 archive "${before[@]}"
    expect_status_ok 1
    expect_no_plain_secret 1

    step 'the second restore has also kept the replaced files'
    undo_restore
}

has_new_process() { [[ $(main_pid 1 aegis) != @(0|$known_pid) ]]; }

# Suspends Aegis in the trial and after the restart, as a large archive would delay it in both.
faults_slow() {
    node_with_records $NEW
    back_up 1 archive
    send_archive 1 archive
    refuse_without_consent 1 /var/admin/archive

    step 'a node that needs over two minutes to load the archive is restored'
    start node restore /var/admin/archive --identity /var/admin/key --yes "${QUICK[@]}" "${consent[@]}"
    suspend_trial
    sleep 15
    on 1 pkill -CONT -x aegis-server
    await has_new_process
    on 1 systemctl kill --kill-whom=main -s STOP aegis
    sleep 150
    on 1 systemctl kill --kill-whom=main -s CONT aegis
    finish 0 'not healthy yet.*plan p-1 completed'
    expect_restored 1 1 archive --models "$STORED,vault,shield"
}

faults_access() {
    local credentials=/etc/aegis-updates/database.credentials
    with_users
    node_with_records $NEW

    step 'a refused login, and then a corrected one'
    client send 1 PUT admin/users/admin '{"password": "Another-Horse-43"}'
    AEGIS_ADMIN_PASSWORD=Another-Horse-43
    # This ends the daemon's session.
    on 1 systemctl restart aegis-updates
    within 30 au 1 status
    exits 3 'no archive was written.*refused the login' try_backup 1
    expect_no_trace
    on 1 sed -i "2c $AEGIS_ADMIN_PASSWORD" $credentials
    back_up 1 archive
    expect_records 1 1

    step 'a database that stalls for longer than a request waits'
    on 1 kill -STOP "$known_pid"
    start node backup $BACKUPS --recipient "$recipient"
    sleep 25
    on 1 kill -CONT "$known_pid"
    finish 0 'backed up db1'
    collect 1 late 0

    step 'a sealed vault'
    client send 1 POST vault/seal '{}'
    exits 3 'no archive was written.*vault is sealed' try_backup 1
    expect_no_trace
    expect_records 1 1 --models $STORED,timeseries,shield

    step 'no --data-dir'
    wipe 1
    rm "$LAB/db1.log"
    DATA='' new_node 1 $NEW
    client prepare 1
    write_some 1
    remember
    send_archive 1 archive
    exits 3 'no archive was written.*without --data-dir' try_backup 1
    exits 3 'nothing was restored.*without --data-dir' try_restore 1 /var/admin/archive
    expect_no_trace
    expect_records 1 1
}

faults_version() {
    local roll
    start_aegis 2 $NEW
    client prepare 2
    write_some 2 --count 20
    adopt 2
    back_up 2 archive
    [ "$(age -d -i "$LAB/key" "$LAB/archive" | tar -xO data/documents/items.json | grep -ac ^NCZL)" = 1 ] || fail 'the documents are not compressed'
    new_node 1 $OLD
    remember
    send_archive 1 archive

    step "$OLD refuses an archive of $NEW"
    exits 3 "nothing was restored.*documents.*aegis-updates roll $NEW" try_restore 1 /var/admin/archive
    roll=$(grep -o 'aegis-updates roll .*' "$LAB/said")
    expect_no_trace

    step 'the printed roll works, and then the restore'
    exits 0 '' on 1 python3 /var/admin/terminal.py "${roll/BINARY//releases/$NEW}"
    serves $NEW 1 || fail "db1 does not serve $NEW"
    exits 0 '' try_restore 1 /var/admin/archive
    expect_restored 1 2 archive --models $STORED,vault,shield
}

faults_plans() {
    local began
    node_with_records $OLD
    quietly au 1 release upload $NEW /releases/$NEW
    start_writer 1

    step 'a backup gives way to a roll, and then succeeds'
    began=$EPOCHREALTIME
    start_backup_until_trial
    exits 0 '' au 1 roll $NEW --yes "${QUICK[@]}"
    finish 0 "backed up db1.*Aegis $NEW"
    collect 1 archive "$began"
    ! has_copy '^backup$' || fail 'the copy of the backup was left'

    step 'a rollback cancels a backup'
    start_backup_until_trial
    exits 0 '' au 1 rollback --yes
    finish 5 'no archive was written.*a rollback needs the node'
    serves $OLD 1 || fail "db1 does not serve $OLD"
    ! has_copy '^backup$\|^scratch$' || fail 'the copy of the backup was left'
    remember
    expect_no_trace

    step 'a paused plan does not block a backup'
    exits 0 '' au 1 restart --yes --detach "${QUICK[@]}" --window "$(LC_ALL=C date -ud '+3 days' +%a | tr '[:upper:]' '[:lower:]') 02:00-04:00"
    exits 0 '' au 1 plan pause --yes
    exits 0 'backed up db1' try_backup 1 $BACKUPS/latest --timeout 20s
    exits 0 '[Pp]aused' au 1 plan show p-3
    expect_no_trace latest
    stop_writers
    expect_records 1 1

    step 'the archive from after the roll is complete'
    DATA=/var/lib/aegis new_node 2 $NEW
    send_archive 2 archive
    exits 0 '' try_restore 2 /var/admin/archive
    expect_restored 2 1 archive --models $STORED,vault,shield
}

case_busy() {
    local host root
    boot 1 2
    add_ballast 1 20 --keys
    form_cluster 1 2
    client prepare 1
    write_some 1
    start_writer 1 --rewrite "$(root_of 1)$DATA/kv_store.json"
    start_writer 2 --models sql
    remember
    sleep 3

    step 'the backup makes clients wait'
    back_up 1 archive
    said 'clients waited' || fail 'the file was copied whole, so no client waited'
    expect_no_trace

    step 'the daemon is killed while clients wait'
    root=$(root_of 1)
    await test ! -e "$root$FENCE"
    start node backup $BACKUPS --recipient "$recipient"
    await test -e "$root$FENCE"
    kill_daemon 1
    finish 5 'no archive was written.*connection to the daemon'
    within 20 serves $NEW 1 || fail 'clients are still shut out'
    sleep 2
    stop_writers
    expect_no_trace
    expect_records 1 1
    grep -h '"sql"' "$LAB"/db[12].log > "$LAB/rows.log"
    for host in 1 2; do
        within 20 client check $host "$LAB/rows.log" --models sql || fail "db$host lacks replicated rows"
    done
    expect_status_ok 1

    step 'the archive is complete'
    send_archive 1 archive
    refuse_without_consent 1 /var/admin/archive
    exits 0 '' try_restore 1 /var/admin/archive "${consent[@]}"
    expect_restored 1 1 archive --models $STORED,vault,shield
}

timed() { # NAME COMMAND...
    local began=$EPOCHREALTIME
    "${@:2}"
    jq -n "$EPOCHREALTIME - $began" >> "$LAB/$1.seconds"
}

# Records the peak memory of the host's processes during a command.
sampled() { # NAME HOST COMMAND...
    on "$2" sh -c "echo 5 > /proc/$(main_pid "$2" aegis-updates)/clear_refs"
    python3 "$SCRIPTS/backup_client.py" memory "$(root_of "$2")/proc" >> "$LAB/$1.memory" &
    local sampler=$!
    "${@:3}"
    kill $sampler
    wait $sampler
}

# tar exits with 1 if a file changes meanwhile.
tar_and_age() { on 1 bash -o pipefail -c "{ tar -cC $DATA --exclude=./backups . 2> /dev/null || [ \$? = 1 ]; } | age -r $recipient > /srv/reference"; }

start_on_copy() {
    on 1 systemd-run --quiet --unit reference /releases/$NEW --host 10.91.0.1 --port 9091 --data-dir /srv/data
    until curl -fso /dev/null --noproxy '*' http://10.91.0.1:9091/health; do sleep 0.05; done
}

case_cost() { # MEGABYTES
    local megabytes=$1 round name
    boot 1 2
    add_ballast 1 "$1"
    new_node 1 $NEW
    client prepare 1
    write_some 1
    # The first save compresses the ballast.
    within 900 test -e "$(root_of 1)$DATA/timeseries/timeseries.bin"
    for round in 1 2 3; do
        step "round $round"
        sampled backup 1 timed backup exits 0 'backed up' try_backup 1 $BACKUPS/latest
        timed tar tar_and_age
        on 1 bash -o pipefail -c "rm /srv/reference; age -d -i /var/admin/key $BACKUPS/latest | tar -xC /srv data"
        timed start start_on_copy
        on 1 sh -c 'systemctl kill -s KILL reference; systemctl stop reference; systemctl reset-failed reference; rm -r /srv/data' 2> /dev/null
    done

    step 'restore on a new host'
    mv "$(root_of 1)$BACKUPS/latest" "$(root_of 2)/var/admin/archive"
    lab_cut 1 2> /dev/null
    new_node 2 $NEW
    sampled restore 2 timed restore exits 0 '' try_restore 2 /var/admin/archive
    expect_records 2 1 --models $STORED,vault,shield

    step "$1 MB"
    for name in backup tar start restore; do echo "$name: $(xargs printf '%.1f s  ' < "$LAB/$name.seconds")"; done
    paste "$LAB"/{backup,tar,start}.seconds | awk '{ printf "backup / (tar | age + start): %.2f\n", $1 / ($2 + $3) }'
    for name in backup restore; do sed "s/^/peak MB of $name: /" "$LAB/$name.memory"; done
    cat "$LAB"/*.memory | jq -es 'all(.[] | .daemon, .command; . > 0 and . < 150)' > /dev/null || fail 'the memory is not flat'
}

"case_$4" "${@:5}"
step "passed: ${*:4}"
