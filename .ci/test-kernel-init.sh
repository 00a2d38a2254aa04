#!/bin/busybox sh
# The first process in the virtual machine of test-kernel.sh. Writes to the host's files stay in the machine's memory.
set -e
[ $$ = 1 ]
/bin/busybox --install -s /bin
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8 TERM=dumb
mkdir -p /proc /host /memory /merged
mount -t proc proc /proc
while read -r module; do insmod "/$module"; done </modules
mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 host /host
mount -t tmpfs tmpfs /memory
mkdir /memory/upper /memory/work
mount -t overlay -o lowerdir=/host,upperdir=/memory/upper,workdir=/memory/work overlay /merged
cd /merged
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 -o nsdelegate cgroup2 sys/fs/cgroup # as systemd mounts it
mount -t devtmpfs devtmpfs dev
mkdir dev/shm
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin
mount -t tmpfs tmpfs run
ip link set lo up
cp /bin/busybox /command run/
# stty waits until a port has sent everything.
exec switch_root . /bin/bash -c '
    stty -F /dev/ttyS1 -opost
    TMPDIR=/dev/shm bash /run/command </dev/null &>/dev/ttyS1
    echo $? >/dev/ttyS2
    stty -F /dev/ttyS1 -opost
    /run/busybox poweroff -f'
