# shellcheck shell=bash
# Functions for every distribution. See Remote.call in ../ssh.py for how they are called.
set -euo pipefail
umask 022
export DEBIAN_FRONTEND=noninteractive PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

STATE=/var/lib/meshproof
CNI_PLUGINS=v1.8.0

fail() { echo "error: $*" && exit 1; }
have() { command -v "$1" >/dev/null; }

# write MODE PATH, from stdin, atomically
write() { install -D -m "$1" /dev/stdin "$2.new" && mv "$2.new" "$2"; }

# need PROGRAM:PACKAGE...
need() {
    local each missing=()
    for each; do have "${each%:*}" || missing+=("${each#*:}"); done
    ((${#missing[@]})) || return 0
    local apt=(apt-get -qq -o DPkg::Lock::Timeout=300 -o Acquire::Retries=3 -o DPkg::Options::=--force-confold)
    dpkg --force-confold --configure -a || true # an interrupted run may have left packages half installed
    # DPkg::Lock::Timeout does not cover the lock of the package lists, which apt-daily may hold after a boot.
    local attempts=12
    until "${apt[@]}" update; do ((--attempts)) && sleep 10 || fail "apt-get update failed"; done
    "${apt[@]}" install --no-install-recommends "${missing[@]}"
}

# download URL CHECKSUMS_URL PATH
download() {
    need curl:curl update-ca-certificates:ca-certificates
    local curl=(curl --fail --silent --show-error --location --proto '=https' --retry 5) digest published
    "${curl[@]}" --output "$3.new" "$1"
    published=$("${curl[@]}" "$2")
    digest=$(sha256sum <"$3.new")
    [[ $published == *"${digest%% *}"* ]] || fail "$1 does not have the SHA-256 that $2 lists"
    chmod 755 "$3.new"
    mv "$3.new" "$3"
}

# Changes nothing. Later steps reset half-made nodes, so a node of any other cluster must be refused here.
check() {
    if have cloud-init; then cloud-init status --wait >/dev/null || true; fi
    have dpkg || fail "only Debian and Ubuntu are supported"
    [[ -n $(ip -4 -oneline address show to "$ADDRESS/32") ]] || fail "no interface has the private address $ADDRESS"
    if [[ -e $STATE/identity ]]; then
        [[ $(<"$STATE/identity") == "$IDENTITY" ]] ||
            fail "bootstrapped as '$(<"$STATE/identity")', not '$IDENTITY'; uninstall Kubernetes and remove $STATE to start over"
    else
        local path
        for path in /etc/kubernetes/kubelet.conf /var/lib/{kubelet/pods,etcd/member,rancher,k0s} /var/snap/microk8s; do
            [[ ! -e $path ]] || fail "$path exists: this host belongs to a cluster that meshproof did not create"
        done
        # Debian's etcd package keeps its data in /var/lib/etcd/default.
        [[ -z $(find /var/lib/etcd/ -type f -print -quit 2>/dev/null) ]] ||
            fail "/var/lib/etcd holds data that meshproof did not create, and 'kubeadm reset' would delete it"
    fi
}

prepare() {
    write 644 $STATE/identity <<<"$IDENTITY"
    printf '%s\n' overlay br_netfilter | write 644 /etc/modules-load.d/kubernetes.conf
    grep -qw overlay /proc/filesystems || modprobe overlay
    [[ -d /proc/sys/net/bridge ]] || modprobe br_netfilter
    printf '%s = 1\n' net.ipv4.ip_forward net.bridge.bridge-nf-call-ip{,6}tables | write 644 /etc/sysctl.d/99-kubernetes.conf
    sysctl --quiet --ignore --load /etc/sysctl.d/99-kubernetes.conf
    need iptables:iptables conntrack:conntrack ethtool:ethtool
    if [[ ! -x /opt/cni/bin/ptp || -e $STATE/cni.tgz ]]; then
        local url=https://github.com/containernetworking/plugins/releases/download/$CNI_PLUGINS
        url+=/cni-plugins-linux-$(dpkg --print-architecture)-$CNI_PLUGINS.tgz
        download "$url" "$url.sha256" $STATE/cni.tgz
        mkdir -p /opt/cni/bin
        tar --no-same-owner -xf $STATE/cni.tgz -C /opt/cni/bin
        rm $STATE/cni.tgz
    fi
}

native_routing() {
    need nft:nftables
    write 644 /etc/meshproof/masquerade.nft <<<"$MASQUERADE"
    write 644 /etc/systemd/system/pod-masquerade.service <<END
[Unit]
Description=SNAT for pod traffic that leaves the mesh
After=nftables.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/sbin/nft -f /etc/meshproof/masquerade.nft
[Install]
WantedBy=multi-user.target
END
    systemctl daemon-reload
    systemctl enable pod-masquerade
    systemctl restart pod-masquerade
    write 644 /etc/cni/net.d/10-native.conflist <<<"$CONFLIST"
}
