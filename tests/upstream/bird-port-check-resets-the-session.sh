#!/bin/bash
# BIRD 2.0.12 (Debian 12) drops an Established session when anything on the peer's host connects to its BGP port.
#
# With graceful restart, as Calico configures it, a bare TCP handshake counts as a restart of the peer: no OPEN is
# needed. A port check between two BGP peers without a password therefore resets their session.
#
# Seen: after a port check: reset with graceful restart, kept without
set -euo pipefail
if [[ ${1:-} != inside ]]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    (cd "$work" && apt-get -qq download bird2=2.0.12-7 2>/dev/null && dpkg -x bird2_*.deb .)
    PATH=$work/usr/sbin:$PATH:/usr/sbin unshare --map-root-user --net --pid --kill-child bash "$0" inside "$work"
    exit
fi
cd "$2"
ip link set lo up

# start NAME LOCAL REMOTE PORT_PREFIX GRACEFUL_RESTART
start() {
    echo "log stderr all; router id 192.0.2.$2; protocol device {} protocol bgp peer { multihop; connect delay time 1;
        local 127.0.0.$2 port $4$2 as 6500$2; neighbor 127.0.0.$3 port $4$3 as 6500$3; connect retry time 1;
        graceful restart $5; ipv4 { import all; export none; }; }" >"$1.conf"
    bird -f -c "$1.conf" -s "$1.ctl" 2>/dev/null &
}
connection() { ss -Htn state established "( sport = :${1}1 or sport = :${1}2 )" | awk '{print $3, $4}'; }
# check NAME PORT_PREFIX: a connection on the loopback device comes from 127.0.0.1, the peer's address.
check() {
    birdc -s "$1.ctl" show protocols peer | grep Established >/dev/null || exit 1
    before=$(connection "$2")
    : <"/dev/tcp/127.0.0.2/${2}2"
    sleep 3
    [[ $(connection "$2") == "$before" ]] && echo kept || echo reset
}

start a 1 2 1790 on
start b 2 1 1790 on
start c 1 2 1791 off
start d 2 1 1791 off
sleep 10
seen="$(check b 1790) with graceful restart, $(check d 1791) without"
echo "after a port check: $seen"
[[ $seen == 'reset with graceful restart, kept without' ]]
