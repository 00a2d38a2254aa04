#!/bin/bash
# make test-kernel: run pytest on Debian's kernel, in a virtual machine that has no network card and reads the host's files.
#
#     .ci/test-kernel.sh [PYTEST ARGUMENT]...
#
# DEBIAN selects the release. ACCEL is kvm or tcg (software emulation); the default is kvm if it works.
# The exit code is pytest's, or 4 if the machine did not run it. debvm would need a disk image with a second copy of
# every dependency, and virtme-ng is not in Debian 12.
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
release=${DEBIAN:-trixie}
packages=$PWD/.tools/kernel/$release
qemu=(qemu-system-x86_64 -nodefaults -no-user-config -display none -nic none -no-reboot -smp 1 -m 2G)

log() { printf 'test-kernel: %s\n' "$*" >&2; }

fail() { log "$@" && exit 4; }

# The variant `extract` runs no installation script. Unlike the host's apt, mmdebstrap finds Debian's kernel on Ubuntu too.
unpack_kernel() {
    log "unpacking the kernel of Debian $release in $packages"
    # shellcheck disable=SC2086 # one word for each mirror
    mmdebstrap --mode=chrootless --skip=check/chrootless --variant=extract --include=linux-image-amd64,busybox-static \
        "$release" "$work/packages" ${MESHPROOF_DEBIAN_MIRROR-} </dev/null >"$work/log" 2>&1 ||
        { tail "$work/log" >&2; fail "cannot download it. DEBIAN names the release, MESHPROOF_DEBIAN_MIRROR a mirror."; }
    for each in bin lib; do
        [[ -e $work/packages/$each ]] || ln -s "usr/$each" "$work/packages/$each"
    done
    depmod --basedir "$work/packages" "$(ls "$work/packages/lib/modules")"
    mv -T "$work/packages" "$packages"
}

# It has the modules that mount the host's files. The kernel loads the others from there on demand.
build_initramfs() {
    local root=$work/initramfs
    install -D "$packages/bin/busybox" "$root/bin/busybox"
    install .ci/test-kernel-init.sh "$root/init"
    modprobe --config /dev/null --dirname "$packages" --set-version "$version" --show-depends \
        --all virtio_pci 9pnet_virtio 9p overlay | awk '$1 == "insmod" && !seen[$0]++' | while read -r _ module; do
        cp "$module" "$root"
        echo "${module##*/}"
    done >"$root/modules"
    # pytest's arguments can contain any character, so they are not on the kernel's command line.
    cat >"$root/command" <<END
set -e
mkdir -p /lib/modules/$version
mount --bind ${packages@Q}/lib/modules/$version /lib/modules/$version
modprobe --all ipip tun
cd ${PWD@Q}
exec .venv/bin/python -m pytest -p no:cacheprovider -p tests.no_skips -o testpaths=tests/namespaces ${*@Q}
END
    (cd "$root" && find . | bin/busybox cpio -o -H newc) >"$work/initrd" 2>/dev/null
}

default_accelerator() {
    if grep -qwE 'vmx|svm' /proc/cpuinfo && "${qemu[@]}" -accel kvm -S -monitor stdio <<<quit &>/dev/null; then
        echo kvm
    else
        echo tcg
    fi
}

clean_up() {
    jobs -pr | xargs -r kill 2>/dev/null || true
    wait
    rm -rf "$work"
}

[[ $(uname -sm) == 'Linux x86_64' ]] || fail "needs Linux x86_64, because the machine runs the host's programs"
accelerator=${ACCEL:-$(default_accelerator)}
case $accelerator in
kvm) qemu+=(-accel kvm -cpu host) ;;
# The clock counts instructions, so that slow emulation and a busy host do not expire the probes' timeouts.
tcg) qemu+=(-accel tcg -cpu Nehalem -icount shift=0) ;;
*) fail "ACCEL is $accelerator; expected kvm or tcg" ;;
esac

mkdir -p .tools/kernel
work=$(mktemp -d .tools/kernel/run.XXXXXX)
trap clean_up EXIT
trap 'exit 2' HUP INT TERM

[[ -d $packages ]] || unpack_kernel
version=$(ls "$packages/lib/modules")
build_initramfs "$@"
# Collecting writes the bytecode of the tests and their imports, which is slow under emulation. The machine reports errors.
.venv/bin/python -m pytest -p no:cacheprovider --collect-only tests/namespaces &>/dev/null || true
.venv/bin/python -m compileall -q meshproof meshproof/lab/ meshproof/probes/ &>/dev/null || true

log "starting Linux $version with $accelerator"
# The serial ports carry the kernel's log, pytest's output and its exit code.
setpriv --pdeathsig KILL "${qemu[@]}" \
    -kernel "$packages/boot/vmlinuz-$version" -initrd "$work/initrd" \
    -append 'console=ttyS0 quiet panic=-1 oops=panic mitigations=off cryptomgr.notests init_on_alloc=0' \
    -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap \
    -serial "file:$work/console" -serial stdio -serial "file:$work/status" </dev/null &
wait $! || fail "QEMU failed"
status=$(tr -dc 0-9 <"$work/status")
[[ -n $status ]] || { tail -n 50 "$work/console" >&2; fail "the machine stopped before pytest had finished"; }
exit "$status"
