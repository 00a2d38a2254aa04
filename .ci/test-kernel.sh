#!/bin/bash
# make test-kernel: run a command in a copy of this clone, in a virtual machine with Debian and no network card. Run as root.
#
#     .ci/test-kernel.sh COMMAND...
#
# ACCEL is kvm or tcg (software emulation); the default is kvm if it works. The exit code is the command's, or 4 if the
# machine did not run it. debvm and virtme-ng cannot keep the disk in memory, which the emulated clock needs.
set -Eeuo pipefail

# The namespaces remove every mount and process, even if this one is killed. `wait` lets a signal end it at once.
if [[ $$ != 1 ]]; then
    setpriv --pdeathsig KILL unshare --uts --pid --kill-child --mount-proc "$0" "$@" &
    wait $!
    exit
fi

cd "$(dirname "$0")/.."
umask 022
node_image=$(.venv/bin/python -m meshproof.lab.kubeadm.rootfs) || exit 4
python=$(.venv/bin/python -c 'from tests.conda import python_prefix; print(python_prefix())') || exit 4
cache=${node_image%/*/*}/machine
# The machine's memory: a hole for the RAM, then the disk. QEMU maps it copy-on-write, so a run does not change it.
image=$cache/trixie.img ram_gb=8 disk_gb=8
work=$cache/mnt root=$cache/mnt/root clone=/home/tester/meshproof
packages=(systemd-sysv udev dbus libpam-systemd systemd-resolved linux-sysctl-defaults apparmor login passwd procps kmod
    tiny-initramfs linux-image-amd64 ca-certificates sudo git make python3 qemu-system-x86)
# The image's own QEMU: when that of Debian 12 counts instructions, it starves the second CPU, which kubeadm requires.
qemu=(chroot "$root" qemu-system-x86_64 -nodefaults -no-user-config -display none -nic none -no-reboot -smp 2)
# The memory beyond 3 GB is mapped from 4 GB. The kernel finds the disk there only if the machine has PCI.
kernel_options=("memmap=${disk_gb}G!$((ram_gb + 1))G" root=/dev/pmem0 rootfstype=ext4 rw systemd.unit=command.service
    console=ttyS0 quiet panic=-1 oops=panic reboot=triple mitigations=off cryptomgr.notests init_on_alloc=0
    transparent_hugepage=madvise systemd.getty_auto=no)

log() { printf 'test-kernel: %s\n' "$*" >&2; }

fail() { log "$@" && exit 4; }

default_accelerator() {
    if grep -qwE 'vmx|svm' /proc/cpuinfo && "${qemu[@]}" -accel kvm -S -monitor stdio <<<quit &>/dev/null; then
        echo kvm
    else
        echo tcg
    fi
}

use_kvm() { qemu+=(-accel kvm -cpu host); }

# The clock counts instructions and skips idle time, so that slow emulation and a busy host expire no timeout. QEMU
# counts at most 10^9 per second; an overstated TSC frequency makes that eight times as many. The kernel accepts it only
# if there is no PIT to compare with, hence `microvm`. Waiting for a disk would be idle time, hence the disk in memory.
use_tcg() {
    qemu+=(-accel 'tcg,tb-size=1536' -cpu Nehalem-v1 -icount 'shift=0,sleep=off' -rtc clock=vm)
    kernel_options+=(tsc_early_khz=8000000 tsc=reliable nowatchdog)
}

mount_disk() { mount -o "loop,offset=$((ram_gb << 30)),X-mount.mkdir" "$1" "$root"; }

install_debian() {
    log "installing Debian in $image, first run only"
    rm -f "$image.partial"
    truncate --size $((ram_gb + disk_gb))G "$image.partial"
    mke2fs -q -t ext4 -E "offset=$((ram_gb << 30)),lazy_itable_init=0" "$image.partial" "${disk_gb}G"
    mount_disk "$image.partial"
    # shellcheck disable=SC2086 # one word for each mirror
    mmdebstrap --mode=root --variant=apt --dpkgopt=force-unsafe-io --include="${packages[*]}" \
        trixie "$root" ${MESHPROOF_DEBIAN_MIRROR-} &>"$work/log" ||
        { tail "$work/log" >&2; fail "cannot install Debian. MESHPROOF_DEBIAN_MIRROR names a mirror."; }
    chroot "$root" mktirfs -o /boot/initrd -m no -M no --include-modules=nd_e820,nd_pmem,crc32c_generic,ext4 \
        "$(ls "$root/lib/modules")"
    chroot "$root" useradd --create-home --uid 1000 --shell /bin/bash tester
    echo 'tester ALL=(ALL:ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/tester"
    echo debian >"$root/etc/hostname"
    echo '127.0.0.1 localhost debian' >"$root/etc/hosts"
    umount "$root"
    mv "$image.partial" "$image"
}

copy_node_image() {
    local folder=$root/root/.cache/meshproof/kubeadm
    [[ ! -d $folder/${node_image##*/} ]] || return 0
    rm -rf "$folder"
    mkdir -p "$folder"
    cp -a "$node_image" "$folder/partial"
    mv "$folder/partial" "$folder/${node_image##*/}"
}

copy_python() {
    rm -rf "$root/opt/python"
    cp -a "$python" "$root/opt/python"
    chmod -R a+rX "$root/opt/python"
}

# Copy the last commit and the files that Git does not ignore. Only .venv and bytecode remain from the previous run.
copy_clone() {
    mkdir -p "$root$clone"
    rm -rf "$root$clone/.git"
    find "$root$clone" -name .venv -prune -o ! -type d ! -name '*.pyc' -exec rm {} +
    git clone --quiet --depth 1 --no-checkout "file://$PWD" "$work/clone"
    git -C "$work/clone" read-tree HEAD
    mv "$work/clone/.git" "$root$clone"
    git ls-files -z --cached --others --exclude-standard |
        tar --create --null --ignore-failed-read --warning=no-failed-read --files-from - |
        (umask 077 && tar --extract --no-same-permissions --directory "$root$clone")
    chown -R 1000:1000 "$root$clone"
}

# Give the chroot the host's resolver and certificate authorities. They are in /run, so the machine does not get them.
prepare_chroot() {
    for directory in dev proc sys; do mount --rbind "/$directory" "$root/$directory"; done
    mount -t tmpfs -o mode=755 tmpfs "$root/run"
    hostname debian
    install -D /etc/resolv.conf "$root/run/systemd/resolve/stub-resolv.conf"
    install "${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}" "$root/run/ca.crt"
}

# In a chroot, because the machine has no network, and compiling is slow under emulation. pytest compiles the tests
# when it collects them. Errors in the code are left for the command to report.
install_dependencies() {
    mapfile -t network < <(env | grep -iE '^([a-z]+_proxy|(pip|uv)_[a-z_]*index[a-z_]*)=' || true)
    chroot --userspec tester:tester "$root" env --ignore-environment --chdir "$clone" "${network[@]}" \
        HOME=/home/tester PATH=/usr/bin PYTHON=/opt/python/bin/python3 LANG=C.UTF-8 \
        SSL_CERT_FILE=/run/ca.crt PIP_CERT=/run/ca.crt UV_NO_CACHE=1 sh -c '
        umask 077
        .ci/setup.sh --bench || exit
        exec >/dev/null 2>&1
        .venv/bin/python -m compileall -q .
        .venv/bin/python -m pytest --collect-only suites
        .venv/bin/python -m pytest --collect-only tests || true' ||
        fail "cannot install the dependencies. To start afresh, delete $image."
}

# MAKEFLAGS passes on the variables of make's command line.
install_command() {
    local variables=
    [[ ${MAKEFLAGS-} != *' -- '* ]] || variables="-- ${MAKEFLAGS#* -- }"
    echo "umask 077 && cd $clone && LANG=C.UTF-8 MAKEFLAGS=${variables@Q} exec ${*@Q}" >"$root/command"
    cat >"$root/etc/systemd/system/command.service" <<END
[Unit]
Wants=multi-user.target
After=multi-user.target
SuccessAction=reboot-immediate
FailureAction=reboot-immediate
[Service]
ExecStart=$clone/.ci/test-kernel-guest.sh
StandardOutput=append:/dev/console
END
}

# The serial ports carry the kernel's log and the command's output.
run_machine() {
    local size=$((ram_gb + disk_gb))G
    mount -o remount,ro "$root"
    mount --bind "$cache" "$root/mnt"
    mkdir "$root/run/results"
    "${qemu[@]}" -machine microvm,pcie=on,pit=off,pic=off,rtc=on,isa-serial=off,memory-backend=memory -m "$size" \
        -object "memory-backend-file,id=memory,mem-path=/mnt/${image##*/},size=$size,share=off,reserve=off" \
        -kernel /vmlinuz -initrd /boot/initrd -append "${kernel_options[*]}" \
        -chardev file,id=console,path=/mnt/console.log -device isa-serial,chardev=console \
        -chardev stdio,id=output -device isa-serial,chardev=output \
        -fsdev local,id=results,path=/run/results,security_model=none \
        -device virtio-9p-device,fsdev=results,mount_tag=results </dev/null | cat || fail "QEMU failed"
    [[ -s $root/run/results/status ]] ||
        { tail -n 50 "$cache/console.log" >&2; fail "the machine stopped before the command had finished"; }
}

trap 'fail "line $LINENO failed: $BASH_COMMAND"' ERR
[[ ${ACCEL-} =~ ^(kvm|tcg)?$ ]] || fail "ACCEL is $ACCEL; expected kvm or tcg"
install -d -m 700 "$cache" "$work"
exec 9>"$cache/lock"
flock --wait 5 9 || fail "another run is using $image"
mount -t tmpfs tmpfs "$work"

[[ -e $image ]] || install_debian
log "copying the clone and installing its dependencies"
mount_disk "$image"
copy_node_image
copy_python
copy_clone
prepare_chroot
install_dependencies
install_command "$@"
accelerator=${ACCEL:-$(default_accelerator)}
if [[ $accelerator == kvm ]]; then use_kvm; else use_tcg; fi
log "starting Linux $(ls "$root/lib/modules") with $accelerator"
run_machine
cp -R --update "$root/run/results/reports" .
exit "$(<"$root/run/results/status")"
