#!/bin/bash
# Three hosts on one machine: each has an address (10.91.0.1 to 3), a root directory over this machine's, and a systemd of
# its own. Wants root, iproute2 and systemd. For a shell: `. lab.sh`, then `lab_up`, `on 1 COMMAND …`, `lab_reboot 2`,
# `lab_down`. If LAB_SYSTEMD names a directory that fetch_systemd.sh has filled, the hosts run that systemd.
# The addresses allow one lab in each network namespace, so the default directory is named after that.
LAB=${LAB:-/tmp/aegis-lab-$(stat -Lc %i /proc/self/ns/net)}
HOSTS=${HOSTS:-1 2 3}

# Names a host's control group and network namespace, which are visible on the whole machine.
name_of() { echo "lab$(echo "$LAB" | cksum | cut -d' ' -f1)-$1"; }
group_of() { echo "$(findmnt -n -t cgroup2 -o TARGET | head -n 1)/$(name_of "$1")"; }

lab_boot() { # HOST
    local i=$1 at="$LAB/$1"
    mkdir -p "$at/upper" "$at/work" "$at/root"
    # Without a control group of its own, the hosts would share one per unit name.
    local group
    group=$(group_of "$i")
    mkdir -p "$group"
    (echo $BASHPID > "$group/cgroup.procs"; exec ip netns exec "$(name_of "$i")" unshare --mount --pid --fork --uts --ipc --cgroup --kill-child bash -c '
        at=$0 name=$1
        mount --make-rprivate /
        mount -t overlay overlay -o "lowerdir=/,upperdir=$at/upper,workdir=$at/work" "$at/root"
        cd "$at/root"
        rm -f usr/sbin/policy-rc.d # A container image forbids packages to start services.
        rm -f var/lib/man-db/auto-update # Indexing the man pages is the slowest step of an installation.
        mount -t proc proc proc
        mount --rbind /dev dev
        mount -t tmpfs tmpfs run
        mount -t tmpfs tmpfs tmp
        mount -t sysfs sysfs sys
        mount -t cgroup2 cgroup2 sys/fs/cgroup
        hostname "$name"
        pivot_root . mnt
        umount --lazy mnt
        exec env -i container=other PATH="$PATH" chroot . /lib/systemd/systemd --system --unit=multi-user.target
    ' "$at" "db$i") > "$at/console" 2>&1 &
    echo $! > "$at/outer"
}

lab_up() {
    ip link set lo up
    ip link add lab0 type bridge && ip address add 10.91.0.254/24 dev lab0 && ip link set lab0 up
    for i in $HOSTS; do
        mkdir -p "$LAB/$i/upper/etc/systemd/system"
        for unit in systemd-udevd console-getty getty@tty1 haproxy nginx postgresql prometheus{,-alertmanager} etcd \
            e2scrub_reap systemd-{sysctl,binfmt,modules-load,timesyncd}; do
            ln -sf /dev/null "$LAB/$i/upper/etc/systemd/system/$unit.service"
        done
        # apt's daily job would take the dpkg lock.
        ln -sf /dev/null "$LAB/$i/upper/etc/systemd/system/timers.target"
        echo "db$i" > "$LAB/$i/upper/etc/hostname"
        # overlayfs rejects a second lower directory that is inside the first.
        [ -z "${LAB_SYSTEMD:-}" ] || cp -a "$LAB_SYSTEMD/usr" "$LAB/$i/upper" || return
        ip netns add "$(name_of "$i")"
        ip link add "lab$i" type veth peer name eth0 netns "$(name_of "$i")"
        ip link set "lab$i" master lab0 up
        ip -n "$(name_of "$i")" address add "10.91.0.$i/24" dev eth0
        ip -n "$(name_of "$i")" link set eth0 up
        ip -n "$(name_of "$i")" link set lo up
        lab_boot "$i"
    done
    for i in $HOSTS; do lab_wait "$i"; done
}

lab_wait() { # HOST
    for _ in $(seq 300); do
        on "$1" systemctl is-active multi-user.target > /dev/null 2>&1 && return
        sleep 0.1
    done
    echo "host $1 did not start: $(cat "$LAB/$1/console")" >&2
    return 1
}

init_of() { pgrep -P "$(cat "$LAB/$1/outer")" | head -n 1; }

on() { # HOST COMMAND …
    local init
    init=$(init_of "$1") || return
    shift
    nsenter --target "$init" --all --root --wd env HOME=/root "$@"
}

# As when somebody presses the button: nothing is told.
lab_cut() {
    local at="$LAB/$1" init outer
    init=$(init_of "$1") outer=$(cat "$at/outer")
    # The disk stops first, because the host's exit unmounts its root directory, which syncs it.
    if mountpoint -q "$at"; then xfs_io -x -c shutdown "$at" || return; fi
    kill -9 "$init"
    while kill -0 "$outer" 2> /dev/null; do sleep 0.05; done
    if [ -e "$at.disk" ]; then umount "$at" && mount_disk "$1"; fi
}

# Another test's mount namespace may still hold the file system that was shut down. `mount -o loop` would reuse it.
mount_disk() { # HOST
    local device status=0
    device=$(losetup --find --show "$LAB/$1.disk") || return
    mount -o nouuid "$device" "$LAB/$1" || status=$?
    # A device in use is detached at its last unmount.
    losetup --detach "$device" && return $status
}

# Moves a stopped host to its own disk, on which `lab_cut` loses unsynced writes. A reflink would hide a missing sync.
lab_disk() { # HOST
    local at="$LAB/$1"
    truncate -s 16G "$at.disk" && mkfs.xfs -q -m reflink=0 "$at.disk" && mv "$at" "$at.old" && mkdir "$at" &&
        mount_disk "$1" && cp -a "$at.old/upper" "$at" && sync -f "$at" && rm -rf "$at.old"
}

# Save and restore the disk of a stopped host.
lab_save() { copy_disk "$1" "$LAB/$1.disk" "$LAB/$1.image"; }
lab_restore() { copy_disk "$1" "$LAB/$1.image" "$LAB/$1.disk"; }
copy_disk() { umount "$LAB/$1" && cp --sparse=always --remove-destination "$2" "$3" && mount_disk "$1"; }

lab_reboot() { lab_cut "$1"; lab_boot "$1"; lab_wait "$1"; }

lab_down() {
    for i in $HOSTS; do
        kill -9 "$(init_of "$i")" 2> /dev/null
        ip link delete "lab$i" 2> /dev/null; ip netns delete "$(name_of "$i")"
    done
    ip link delete lab0
    for i in $HOSTS; do
        for _ in $(seq 300); do
            grep -qs 'populated 1' "$(group_of "$i")/cgroup.events" || break
            sleep 0.1
        done
        find "$(group_of "$i")" -depth -type d -delete 2> /dev/null
        [ ! -e "$LAB/$i.disk" ] || umount --lazy "$LAB/$i"
    done
    rm -rf "$LAB"
}
