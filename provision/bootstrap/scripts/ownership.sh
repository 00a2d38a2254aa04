# shellcheck shell=bash
# For the ssh provider: a file takes the place of a cloud's tags, so that `down` resets only what `up` installed.
OWNER_FILE=$STATE/owner

owner() { if [[ -e $OWNER_FILE ]]; then cat "$OWNER_FILE" >&3; fi; }

claim() {
    if [[ -e $OWNER_FILE || -e $STATE/identity ]]; then
        grep -qsxF "$OWNER" "$OWNER_FILE" ||
            fail "this host belongs to another environment; see $STATE" "use another host, or delete that environment"
    fi
    write 644 "$OWNER_FILE" <<<"$OWNER"
}

# Stopping k3s with these in place can disconnect the host (k3s documentation, "Basic Network Options").
remove_cilium_datapath() {
    ip link show cilium_host &>/dev/null || return 0
    local link rules
    rules=$(iptables-save)
    sed /CILIUM/d <<<"$rules" | iptables-restore
    for link in cilium_{vxlan,geneve,host}; do ip link delete $link 2>/dev/null || true; done # cilium_net is a veth peer
}

# Packages and kernel settings stay; with kubeadm, so do the contents of local volumes.
release() {
    grep -qsxF "$OWNER" "$OWNER_FILE" || return 0
    # Without an identity the host never passed `check`, and whatever runs on it is not ours.
    if [[ -e $STATE/identity ]]; then
        local uninstall
        for uninstall in k3s-uninstall.sh k3s-agent-uninstall.sh; do
            if [[ -e $STATE/k3s-install.sh ]] && have $uninstall; then
                remove_cilium_datapath
                $uninstall
            fi
        done
        if [[ -e $STATE/kubeadm.yaml ]]; then kubeadm reset --force; fi
        local unit
        for unit in kubelet pod-masquerade; do
            if [[ -e /etc/systemd/system/$unit.service ]]; then systemctl disable $unit; fi
        done
        nft delete table ip pod-masquerade 2>/dev/null || true
        rm -f /etc/cni/net.d/{10-native,10-calico,05-cilium}.conflist /etc/cni/net.d/calico-kubeconfig
        rmdir /var/lib/rancher 2>/dev/null || true
    fi
    rm -r "$STATE"
}
