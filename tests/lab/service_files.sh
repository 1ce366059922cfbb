#!/bin/bash
# Nodes of Aegis with the features of the units and ecosystem files that other projects ship. `generated_host.sh` sources
# this file. Each `model_NAME NODE` sets up one node, where NAME is a variant of `Service` in `rounds/hosts/script.rs`.
# All nodes run one binary, and none preloads the hook library. Aegis cannot notify systemd, so a Type=notify unit becomes
# Type=simple unless it has a launcher.
# shellcheck disable=SC2016 # systemd and the launchers expand the quoted variables.

KERNEL_SANDBOX=(Protect{ControlGroups,KernelModules,KernelTunables}'=yes' Restrict{Namespaces,Realtime}'=yes'
    MemoryDenyWriteExecute=yes NoNewPrivileges=yes PrivateDevices=yes PrivateTmp=yes)
FULL_SANDBOX=("${KERNEL_SANDBOX[@]}" Protect{Clock,Home,Hostname,KernelLogs}'=yes' ProtectSystem=strict ProtectProc=invisible
    LockPersonality=yes PrivateUsers=yes RestrictSUIDSGID=yes CapabilityBoundingSet= 'RestrictAddressFamilies=AF_INET AF_INET6'
    SystemCallFilter=@system-service 'SystemCallFilter=~@privileged @resources' UMask=0077)

set_up_service() {
    each_node "model_$SERVICE"
    if [ "$MANAGER" = Pm2 ]; then
        chown -R aegis: /opt/aegis
        as_aegis "cd /opt/aegis && pm2 start $PM2_ARGUMENTS && pm2 save" > /dev/null
    else
        systemctl daemon-reload
        units | xargs systemctl enable --quiet --now
    fi
}

# PM2 cannot give nodes behind a wrapper their own binaries. This follows the steps in the refusal, where `edit_NAME` makes the edit.
separate_binaries() {
    if aegis-updates adopt --set-up --yes > refusal.log 2>&1; then return 1; fi
    cat refusal.log
    grep -q 'cannot separate them: the database is started through' refusal.log
    "edit_$SERVICE"
    sed -n '/^# The database/,$p' refusal.log | bash -e > /dev/null
}

install_binary() { install -D "/releases/$OLD" "$1"; } # PATH
write_file() { printf '%s\n' "${@:2}" | install -D -m 644 /dev/stdin "$1"; } # PATH LINE…
write_script() { install -D /dev/stdin "$1"; } # PATH

# Writes the unit, or its template if it is an instance.
add_unit() { # UNIT LINE…
    write_file "/lib/systemd/system/${1/@*/@}.service" '[Install]' WantedBy=multi-user.target '[Unit]' After=network.target "${@:2}"
    echo "$1" >> "$STATE/units"
}

# Writes the ecosystem file in /opt/aegis again, with one more app.
add_app() { # FILE APP [OPTION of pm2 start]…
    APPS+=("$2")
    PM2_ARGUMENTS="$1 ${*:3}"
    case $1 in
        *.yaml) write_file "/opt/aegis/$1" apps: "${APPS[@]}" ;;
        *) write_file "/opt/aegis/$1" 'module.exports = {apps: [' "${APPS[@]/%/,}" ']};' ;;
    esac
}

# systemd

# InfluxDB: Type=forking with a PIDFile, and a shell launcher that puts the server in the background and polls its health.
model_Influxdb() {
    install_binary /usr/bin/aegis-server
    write_file "/etc/default/aegis-$1" "AEGIS_OPTS=\"$(arguments "$1" "/var/lib/aegis-$1/data")\""
    write_script "/usr/lib/aegis/start-$1.sh" << EOF
#!/bin/bash -e
/usr/bin/aegis-server \$AEGIS_OPTS &
echo \$! > /var/lib/aegis-$1/aegis.pid
until curl -fso /dev/null http://localhost:$(port_of "$1")/health; do sleep 1; done
EOF
    add_unit "aegis-$1" '[Service]' Type=forking {User,Group}=aegis "EnvironmentFile=-/etc/default/aegis-$1" \
        "ExecStart=/usr/lib/aegis/start-$1.sh" "PIDFile=/var/lib/aegis-$1/aegis.pid" KillMode=control-group Restart=on-failure \
        {State,Logs}"Directory=aegis-$1" {State,Logs}DirectoryMode=0750 UMask=0027 TimeoutStartSec=0 LimitNOFILE=65536 \
        '[Install]' "Alias=aegisd-$1.service"
}

# PostgreSQL on Debian: a forking template under an umbrella unit, and a Perl program that drops privileges, starts and stops.
model_Postgresql() {
    install_binary /usr/lib/aegis/bin/aegis-server
    install -d -o aegis -m 700 "/var/lib/aegis/$1"
    install -d -o aegis /run/aegis /var/log/aegis
    write_file "/etc/aegis/$1/options" "$(arguments "$1" "/var/lib/aegis/$1")"
    write_script /usr/bin/aegis_ctlcluster << 'EOF'
#!/usr/bin/perl
use strict;
use POSIX qw(setgid setsid setuid);
my ($node, $action) = @ARGV;
my $pid_file = "/run/aegis/$node.pid";
sub words { open my $file, '<', shift or die $!; split ' ', <$file> }

my ($uid, $gid) = (getpwnam 'aegis')[2, 3];
$) = "$gid $gid";
setgid $gid;
setuid $uid;
if ($action eq 'stop') {
    my ($pid) = words $pid_file;
    kill 'INT', $pid;
    select undef, undef, undef, 0.1 while kill 0, $pid;
} elsif ($action eq 'start') {
    my @options = words "/etc/aegis/$node/options";
    my %options = @options;
    my $pid = fork // die $!;
    if (!$pid) {
        setsid;
        chdir $options{'--data-dir'};
        open STDOUT, '>>', "/var/log/aegis/$node.log" or die $!;
        open STDERR, '>&', \*STDOUT;
        exec '/usr/lib/aegis/bin/aegis-server', @options or die $!;
    }
    open my $file, '>', $pid_file or die $!;
    print $file "$pid\n";
    close $file;
    exec qw(curl -fso /dev/null --retry 60 --retry-delay 1 --retry-connrefused), "127.0.0.1:$options{'--port'}/health";
}
EOF
    write_file /lib/systemd/system/aegis.service '[Service]' Type=oneshot Exec{Start,Reload}=/bin/true RemainAfterExit=yes
    add_unit "aegis@$1" AssertPathExists=/etc/aegis/%I/options 'RequiresMountsFor=/etc/aegis/%I /var/lib/aegis/%I' \
        {PartOf,ReloadPropagatedFrom,Before}=aegis.service '[Service]' Type=forking 'ExecStart=-/usr/bin/aegis_ctlcluster %i start' \
        'ExecStop=/usr/bin/aegis_ctlcluster %i stop' 'ExecReload=/usr/bin/aegis_ctlcluster %i reload' PIDFile=/run/aegis/%i.pid \
        TimeoutStartSec=0 TimeoutStopSec=1h SyslogIdentifier=aegis@%i OOMScoreAdjust=-900
    systemctl daemon-reload
    systemctl start aegis
}

# Patroni: a Python launcher that reads a configuration file and stays as the parent, KillMode=process and Restart=no.
model_Patroni() {
    install_binary /usr/lib/aegis/bin/aegis-server
    write_file "/etc/aegis/$1.json" "{\"bin_dir\": \"/usr/lib/aegis/bin\", \"options\": \"$(arguments "$1" "/var/lib/aegis/$1")\"}"
    write_script /usr/bin/aegis-runner << 'EOF'
#!/usr/bin/python3
import json, signal, subprocess, sys

config = json.load(open(sys.argv[1]))
server = subprocess.Popen([config["bin_dir"] + "/aegis-server", *config["options"].split()], start_new_session=True)
signal.signal(signal.SIGTERM, lambda *_: server.send_signal(signal.SIGINT))
sys.exit(server.wait())
EOF
    add_unit "aegis-$1" '[Service]' Type=simple {User,Group}=aegis "ExecStart=/usr/bin/aegis-runner /etc/aegis/$1.json" \
        KillMode=process TimeoutSec=30 Restart=no
}

# Elasticsearch: Type=notify, an entry point that executes a launcher that stays as the parent, and no SIGKILL or stop timeout.
model_Elasticsearch() {
    install_binary /usr/share/aegis/bin/aegis-server
    write_file "/etc/aegis/$1/options" "$(arguments "$1" "/var/lib/aegis/$1")"
    write_script /usr/share/aegis/bin/entrypoint <<< $'#!/bin/sh\nexec /usr/share/aegis/bin/launcher "$@"'
    write_script /usr/share/aegis/bin/launcher << 'EOF'
#!/bin/bash
options=$(< "$AEGIS_PATH_CONF/options")
port=${options#*--port }
"$AEGIS_HOME/bin/aegis-server" $options &
server=$!
trap 'kill $server; wait $server; exit 143' TERM
echo $server > "$2"
until curl -fso /dev/null "127.0.0.1:${port%% *}/health"; do
    kill -0 $server || exit 1
    sleep 0.2
done
systemd-notify --ready
wait $server
EOF
    add_unit "aegis-$1" '[Service]' Type=notify NotifyAccess=all {User,Group}=aegis "RuntimeDirectory=aegis-$1" PrivateTmp=yes \
        Environment={AEGIS_HOME=/usr/share/aegis,"AEGIS_PATH_CONF=/etc/aegis/$1","PID_DIR=/var/run/aegis-$1"} \
        "EnvironmentFile=-/etc/default/aegis-$1" WorkingDirectory=/usr/share/aegis \
        'ExecStart=/usr/share/aegis/bin/entrypoint -p ${PID_DIR}/aegis.pid' StandardOutput=journal StandardError=inherit \
        LimitNOFILE=65535 LimitNPROC=4096 Limit{AS,FSIZE}=infinity TimeoutStartSec=900 TimeoutStopSec=0 KillSignal=SIGTERM \
        KillMode=process SendSIGKILL=no SuccessExitStatus=143
}

# MySQL: a template with %I, a privileged ExecStartPre=+, no timeouts, and exit codes that prevent or force a restart.
model_Mysql() {
    install_binary /usr/sbin/aegis-server
    write_file "/etc/aegis/$1.conf" "OPTIONS=$(arguments "$1" "/var/lib/aegis-$1")"
    write_script /usr/share/aegis/prepare << 'EOF'
#!/bin/sh -e
[ -d "/var/lib/aegis-$1" ] || install -d -o aegis -g aegis -m 750 "/var/lib/aegis-$1"
test -r "/etc/aegis/$1.conf"
EOF
    add_unit "aegis@$1" '[Service]' {User,Group}=aegis EnvironmentFile=/etc/aegis/%I.conf 'ExecStartPre=+/usr/share/aegis/prepare %I' \
        'ExecStart=/usr/sbin/aegis-server --node-id=%I $OPTIONS' TimeoutSec=0 'LimitNOFILE = 10000' Restart=on-failure \
        RestartPreventExitStatus=1 RestartForceExitStatus=16 Environment=AEGIS_PARENT_PID=1
}

# MariaDB: an optional EnvironmentFile that exists only during the start, options from a drop-in, and SendSIGKILL=no.
model_Mariadb() {
    local run=/run/aegis-$1
    install_binary /usr/sbin/aegis-server
    install -d -o aegis "$run"
    write_file "/etc/systemd/system/aegis-$1.service.d/options.conf" '[Service]' \
        "Environment=\"AEGIS_OPTS=$(arguments "$1" "/var/lib/aegis/$1")\""
    add_unit "aegis-$1" '[Service]' {User,Group}=aegis AmbientCapabilities=CAP_IPC_LOCK ProtectSystem=full ProtectHome=yes \
        Private{Network,Devices,Tmp}=no "EnvironmentFile=-$run/"{bootstrap,position} \
        "ExecStartPre=/bin/sh -c \"umask 222; rm -f $run/position; \\" "    echo _POSITION= > $run/position; touch $run/bootstrap\"" \
        'ExecStart=/usr/sbin/aegis-server $AEGIS_OPTS $_BOOTSTRAP $_POSITION' "ExecStartPost=/bin/rm -f $run/position $run/bootstrap" \
        KillSignal=SIGTERM SendSIGKILL=no Restart=on-abnormal RestartSec=5s UMask=007 Timeout{Start,Stop}Sec=900 TasksMax=99% \
        LimitNOFILE=32768
}

# memcached: a template whose instance is the port, two environment files, and a sandboxed start as root that drops privileges.
model_Memcached() {
    local port options
    port=$(port_of "$1") options=$(arguments "$1" "/var/lib/aegis/$1")
    install_binary /usr/bin/aegis-server
    write_file /etc/sysconfig/aegis 'USER="aegis"' 'ADDRESS="0.0.0.0"' 'OPTIONS=""'
    write_file "/etc/sysconfig/aegis.$port" "OPTIONS=\"${options#*"--port $port "}\""
    add_unit "aegis@$port" '[Service]' EnvironmentFile={/etc/sysconfig/aegis,-/etc/sysconfig/aegis.%i} \
        "ExecStart=/usr/bin/setpriv --reuid \${USER} --regid \${USER} --clear-groups \\" \
        '    /usr/bin/aegis-server -p %i -H ${ADDRESS} $OPTIONS' "${KERNEL_SANDBOX[@]}" ProtectSystem=full \
        'CapabilityBoundingSet=CAP_SETGID CAP_SETUID CAP_SYS_RESOURCE' 'RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX'
}

# NATS: a strict sandbox with ReadWritePaths, an ExecStop that signals without waiting, KillSignal, and no Restart.
model_Nats() {
    install_binary /usr/sbin/aegis-server
    install -d -o aegis -g aegis "/var/lib/aegis/$1"
    add_unit "aegis-$1" '[Service]' Type=simple {User,Group}=aegis \
        "ExecStart=/usr/sbin/aegis-server $(arguments "$1" "/var/lib/aegis/$1")" 'ExecReload=/bin/kill -s HUP $MAINPID' \
        'ExecStop=/bin/kill -s SIGINT $MAINPID' KillSignal=SIGINT LimitNOFILE=800000 "${FULL_SANDBOX[@]}" ProcSubset=pid \
        PrivateIPC=yes ReadOnlyPaths= "ReadWritePaths=/var/lib/aegis/$1"
}

# Meilisearch on NixOS: DynamicUser, a strict sandbox, and a LoadCredential that ExecStartPre copies to the runtime directory.
model_Meilisearch() {
    # systemd needs shared mounts to pass a credential, and a lab host's are private.
    mount --make-rshared /
    install_binary /opt/aegis/aegis-server
    install -D -m 600 /dev/stdin /etc/aegis/master_key <<< generated-host-key
    write_script /opt/aegis/pre-start <<< $'#!/bin/sh -e\ninstall -m 700 "$CREDENTIALS_DIRECTORY/master_key" "$RUNTIME_DIRECTORY/config"'
    add_unit "aegis-$1" '[Service]' Type=simple DynamicUser=yes Restart=always LoadCredential=master_key:/etc/aegis/master_key \
        Environment=MASTER_KEY_PATH=%d/master_key ExecStartPre=/opt/aegis/pre-start \
        "ExecStart=/opt/aegis/aegis-server $(arguments "$1" '${STATE_DIRECTORY}')" {State,Runtime}"Directory=aegis-$1" \
        RuntimeDirectoryMode=0700 "WorkingDirectory=%S/aegis-$1" "ReadWritePaths=/var/lib/aegis-$1" "${FULL_SANDBOX[@]}" \
        {PrivateMounts,RemoveIPC}=yes SystemCallArchitectures=native
}

# ScyllaDB: arguments from environment files that a wildcard matches, root commands around the server, and its own slice.
model_Scylla() {
    local options
    options=$(arguments "$1" "/var/lib/aegis/$1")
    install_binary /usr/bin/aegis-server
    write_file "/etc/sysconfig/aegis-$1" "AEGIS_ARGS=\"${options% --data-dir*}\""
    write_file "/etc/aegis-$1.d/storage.conf" "STORAGE=\"--data-dir${options#*--data-dir}\""
    write_file "/etc/aegis-$1.d/cpuset.conf" '# CPUSET='
    write_file /lib/systemd/system/aegis-server.slice '[Slice]' CPUWeight=1000
    write_file /lib/systemd/system/aegis-housekeeping.service '[Service]' Type=oneshot ExecStart=/bin/true
    add_unit "aegis-$1" Wants=aegis-housekeeping.service '[Service]' User=aegis PermissionsStartOnly=yes \
        EnvironmentFile={"/etc/sysconfig/aegis-$1","/etc/aegis-$1.d/*.conf"} "ExecStartPre=/usr/bin/touch /run/aegis-$1.tuned" \
        'ExecStart=/usr/bin/aegis-server $AEGIS_ARGS $STORAGE $CPUSET' "ExecStopPost=/bin/rm -f /run/aegis-$1.tuned" \
        Limit{CORE,MEMLOCK,AS}=infinity LimitNOFILE=800000 LimitNPROC=8096 TimeoutStartSec=1y TimeoutStopSec=900 KillMode=process \
        Restart=on-abnormal OOMScoreAdjust=-950 Standard{Output,Error}=syslog SyslogLevelPrefix=no Slice=aegis-server.slice
}

# FoundationDB: the PIDFile names a root monitor that daemonizes, runs the server as another user, and restarts it.
model_Foundationdb() {
    install_binary /usr/sbin/aegis-server
    write_file "/etc/aegis/$1.conf" '[server]' 'user = aegis' 'command = /usr/sbin/aegis-server' \
        "options = $(arguments "$1" "/var/lib/aegis/$1")"
    write_script /usr/lib/aegis/monitor << 'EOF'
#!/usr/bin/python3
import configparser, os, signal, subprocess, sys, time

config = configparser.ConfigParser()
config.read(sys.argv[1])
settings = config["server"]
if monitor := os.fork():
    with open(sys.argv[2], "w") as pid_file:
        print(monitor, file=pid_file)
    sys.exit()
os.setsid()
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
while True:
    command = [settings["command"], *settings["options"].split()]
    server = subprocess.Popen(command, user=settings["user"], group=settings["user"], extra_groups=[])
    try:
        server.wait()
    finally:
        server.terminate()
        server.wait()
    time.sleep(1)
EOF
    add_unit "aegis-$1" '[Service]' Type=forking "PIDFile=/var/run/aegis-$1.pid" KillMode=process \
        "ExecStart=/usr/lib/aegis/monitor /etc/aegis/$1.conf /var/run/aegis-$1.pid"
}

# PM2

# Mozilla accounts: a relative shell script that stays as the parent, settings in `env`, and one restart in two minutes.
model_Fxa() {
    install_binary /opt/aegis/aegis-server
    write_script /opt/aegis/scripts/aegis.sh <<< $'#!/bin/bash -ex\n./aegis-server $OPTIONS'
    add_app infrastructure.config.js "{name: 'aegis-$1', script: 'scripts/aegis.sh', env: {OPTIONS: '$(arguments "$1" "data/$1")'},
        max_restarts: '1', min_uptime: '2m', kill_timeout: 20000}"
}

edit_Fxa() { sed -i 's|^./aegis-server|./node-909${name#aegis-n}/aegis-server|' /opt/aegis/scripts/aegis.sh; }

# V2Board: YAML, a whole command in `script` that is found on PATH, a name with a space, and a relative log file.
model_V2board() {
    install_binary /usr/local/bin/aegis-server
    add_app pm2.yaml "  - name: 'Aegis $1'
    script: 'aegis-server $(arguments "$1" "storage/$1")'
    instances: 1
    out_file: './storage/logs/$1.log'"
}

# Uptime Kuma: `interpreter: 'none'` and `cwd: __dirname`. Node runs a script of package.json in a shell and stays as the parent.
model_UptimeKuma() {
    install_binary /opt/aegis/aegis-server
    PACKAGE_SCRIPTS+=${PACKAGE_SCRIPTS:+, }"\"start-$1\": \"./aegis-server $(arguments "$1" "data/$1")\""
    write_file /opt/aegis/package.json "{\"scripts\": {$PACKAGE_SCRIPTS}}"
    add_app ecosystem.config.js "{name: 'aegis-$1', script: 'node', args: '--run start-$1', interpreter: 'none', cwd: __dirname}"
}

edit_UptimeKuma() { sed -Ei 's|(start-n(.)": "\./)|\1node-909\2/|g' /opt/aegis/package.json; }

# Colyseus: a relative script without `cwd`, `env_production`, `wait_ready`, and timestamps in the log.
model_Colyseus() {
    install_binary /opt/aegis/build/aegis-server
    add_app ecosystem.config.js "{name: 'aegis-$1', script: 'build/aegis-server', args: '$(arguments "$1" "data/$1")', time: true,
        watch: false, instances: 1, exec_mode: 'fork', wait_ready: true, env_production: {NODE_ENV: 'production'}}" --env production
}
