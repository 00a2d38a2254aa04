#!/bin/bash
# With nftables 1.0.6 (Debian 12), a rule that rewrites a TCP port at the input hook has no effect on a client's socket.
#
# Linux looks the socket up before routing (net.ipv4.ip_early_demux), and TCP does not compare the ports again. The
# same rule breaks the connection at the prerouting hook, or without early demux. A fault injector can thus plant nothing.
#
# Needs root.
# Seen: input: connects, input without early demux: fails, prerouting: fails
set -euo pipefail
if [[ ${1:-} != inside ]]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    cd "$work"
    apt-get -qq download {nftables,libnftables1}=1.0.6-2+deb12u2 libnftnl11 libjansson4 libedit2 2>/dev/null
    for package in *.deb; do dpkg -x "$package" .; done
    cd - >/dev/null
    LD_LIBRARY_PATH=$(echo "$work"/usr/lib/*-linux-gnu) PATH=$work/usr/sbin:$PATH:/usr/sbin \
        unshare --net --pid --mount-proc --kill-child bash "$0" inside
    exit
fi
unshare --net python3 -c 'import socket, time; listener = socket.create_server(("", 8080)); time.sleep(60)' &
server=$!
sleep 2
ip link add client type veth peer name server netns $server
ip address add 192.0.2.1/24 dev client && ip link set client up
nsenter --target $server --net sh -c 'ip address add 192.0.2.2/24 dev server && ip link set server up'

# connect HOOK EARLY_DEMUX
connect() {
    echo "$2" >/proc/sys/net/ipv4/ip_early_demux
    nft "flush ruleset; table ip t { chain c { type filter hook $1 priority 0; tcp sport 8080 tcp sport set 9; }; }"
    timeout 2 bash -c ': </dev/tcp/192.0.2.2/8080' 2>/dev/null && echo connects || echo fails
}

seen="input: $(connect input 1), input without early demux: $(connect input 0), prerouting: $(connect prerouting 1)"
echo "$seen"
[[ $seen == 'input: connects, input without early demux: fails, prerouting: fails' ]]
