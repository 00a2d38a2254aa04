#!/bin/bash
# Boot a lab node. Run in its network namespace: machine.sh DIRECTORY ROOTFS IMAGES CGROUP...
#
# DIRECTORY is the node's disk. The node stays powered off while DIRECTORY/off exists; any other exit is an error.
set -euo pipefail
shopt -s nullglob
export DISK=$1 ROOTFS=$2 IMAGES=$3
shift 3

# A new cgroup for each boot: in v2, one that has delegated its controllers accepts no process.
enter_cgroups() {
    local parent own boot=$EPOCHREALTIME
    for parent; do
        own=$parent/${DISK##*/}.$boot
        mkdir "$own"
        echo $BASHPID >"$own/cgroup.procs"
        [[ ! -e $own/freezer.state ]] || echo "$own" >"$DISK/freezer"
    done
}

# Like systemd's system.slice: the daemons share one CPU weight instead of competing with the pods per thread.
enter_system_cgroup() {
    mkdir "$1/system"
    echo 1 >"$1/system/cgroup.procs"
}

# Mounted inside the node's cgroup namespace, so that each kubelet has a `kubepods` of its own.
mount_cgroups() {
    local controllers each
    if [[ -e /sys/fs/cgroup/cgroup.controllers ]]; then
        mount -t cgroup2 cgroup2 sys/fs/cgroup
        enter_system_cgroup sys/fs/cgroup
        for each in $(<sys/fs/cgroup/cgroup.controllers); do echo "+$each" >sys/fs/cgroup/cgroup.subtree_control; done
        return
    fi
    mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
    for controllers in $(cut -d: -f2 proc/self/cgroup); do
        [[ -d /sys/fs/cgroup/${controllers#name=} ]] || continue
        mkdir "sys/fs/cgroup/${controllers#name=}"
        mount -t cgroup -o "${controllers/name=/none,name=}" cgroup "sys/fs/cgroup/${controllers#name=}"
        enter_system_cgroup "sys/fs/cgroup/${controllers#name=}"
        [[ $controllers != *,* ]] || for each in ${controllers//,/ }; do ln -s "$controllers" "sys/fs/cgroup/$each"; done
    done
}

mount_devices() {
    mount -t tmpfs -o mode=755 tmpfs dev
    mkdir dev/{net,pts} && mkdir -m 1777 dev/shm
    cp -a /dev/{null,zero,full,random,urandom,tty} dev/
    mknod dev/net/tun c 10 200
    mkfifo dev/kmsg # the kubelet reads it; the real one is the host's
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx && ln -s /proc/self/fd dev/fd && ln -s fd/0 dev/stdin && ln -s fd/1 dev/stdout && ln -s fd/2 dev/stderr
}

# Most sysctls are not namespaced, so all are read-only except the network's and the host name. They come from a procfs
# that is itself read-only, because the flag of a bind mount can be cleared for a hostPath volume.
protect_host() {
    local key paths=
    mkdir run/{proc,sysctls}
    mount -t proc -o ro proc run/proc
    for key in proc/sys/* proc/sysrq-trigger; do
        [[ -e $key && $key != proc/sys/net ]] || continue
        mount --bind "run/$key" "$key"
        paths+=${paths:+,}\"/$key\"
    done
    echo "$paths" >run/readonly-paths # for usr/local/sbin/oci-runtime
    mount -t proc proc run/proc
    mount --bind {run/,}proc/sys/kernel/hostname
    umount run/proc run/proc
    # The kubelet and Cilium's agent expect to write these. They get plain files.
    for key in vm/{overcommit_memory,panic_on_oom} \
        kernel/{panic,panic_on_oops,keys/root_max{keys,bytes},timer_migration,unprivileged_bpf_disabled}; do
        [[ -e proc/sys/$key ]] || continue
        echo "$(<"proc/sys/$key")" >"run/sysctls/${key##*/}"
        mount --bind "run/sysctls/${key##*/}" "proc/sys/$key"
    done
}

# The simulated CNI's agents run outside the node, and share sockets and files with its pods through DIRECTORY/var.
share_directories() {
    local source target
    for source in ../var/{run,lib,log}/*; do
        [[ -d $source ]] || continue
        target=${source#../}
        target=${target/#var\/run/run} # /var/run is an absolute link
        mkdir -p "$target"
        mount --bind "$source" "$target"
    done
}

boot() {
    local pid volume
    read -r pid _ </proc/self/stat # /proc is still the lab's
    cd "$DISK"
    mkdir -p lower work root
    mount --bind -o ro "$ROOTFS" lower
    mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work root
    cd root
    for volume in containerd kubelet; do # an overlay cannot be the upper layer of another
        mkdir -p ../$volume var/lib/$volume
        mount --bind ../$volume var/lib/$volume
    done
    mkdir -p mnt/{rootfs,images,host} usr/lib/modules var/log/services
    mount --bind ../logs var/log/services
    mount --bind ../lower mnt/rootfs
    [[ -z $IMAGES ]] || mount --bind -o ro "$IMAGES" mnt/images
    mount -t proc proc proc
    mount -t sysfs sysfs sys
    mount -t tmpfs -o mode=755 tmpfs run
    share_directories
    mount_cgroups
    mount_devices
    protect_host
    echo "${DISK##*/}" >proc/sys/kernel/hostname
    exec 8>../pid
    pivot_root . mnt/host
    export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin
    cd /
    umount --lazy /mnt/host
    mount --make-rshared /
    echo "$pid" >&8
    exec env -i PATH=$PATH bash /usr/local/sbin/init 8>&- 9<>/dev/kmsg
}

# The node's network namespace outlives it. So do those of its pods, for as long as closed sockets retransmit, and the
# routes to them would shadow new pods with the same addresses.
reset_network() {
    local link
    nft flush ruleset
    ip route flush proto bird
    for link in $(ip -brief link show type veth | cut -d@ -f1); do
        [[ $link == eth0 ]] || ip link delete "$link" 2>/dev/null || true
    done
}

if [[ $$ == 1 ]]; then
    enter_cgroups "$@"
    exec unshare --cgroup bash -euc "$(declare -f); boot"
fi
while true; do
    unshare --mount --uts --ipc --pid --fork bash "$0" "$DISK" "$ROOTFS" "$IMAGES" "$@" || [[ -e $DISK/off ]]
    : >"$DISK/pid"
    reset_network
    while [[ -e $DISK/off ]]; do sleep 0.1; done
done
