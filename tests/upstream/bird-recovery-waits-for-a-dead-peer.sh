#!/bin/bash
# BIRD 2.0.12 (Debian 12), started with -R, exports no route to a healthy peer while an unrelated peer is down.
#
# It withholds them until `graceful restart wait` expires: 240 s by default, 20 s here. calico-node 3.31 always starts
# its BIRD with -R, even after a reboot. A region that returns while another is still down stays unreachable that long.
#
# Seen: routes at the healthy peer after 15 s: 1 without a dead peer, 0 with one; after the wait: 1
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

# session LOCAL REMOTE: both are the last byte of a loopback address, and number the AS and the port.
session() {
    echo "protocol bgp { local 127.0.0.$1 port 1790$1 as 6500$1; neighbor 127.0.0.$2 port 1790$2 as 6500$2; multihop;
        connect delay time 1; connect retry time 1; graceful restart on;
        ipv4 { import all; export where source = RTS_STATIC; next hop address 192.0.2.$1; }; }"
}
# start NUMBER OPTION CONFIGURATION
start() {
    echo "log stderr all; router id 192.0.2.$1; graceful restart wait 20; protocol device {} $3" >"$1.conf"
    bird -f "$2" -c "$1.conf" -s "$1.ctl" 2>/dev/null &
}
routes() { birdc -s "$1.ctl" show route | grep -c 198.51.100.0/24 || true; }

prefix='protocol static { ipv4; route 198.51.100.0/24 blackhole; }'
start 2 -f "$(session 2 1)"
start 4 -f "$(session 4 3)"
start 1 -R "$prefix $(session 1 2)"
start 3 -R "$prefix $(session 3 4) $(session 3 9)"
sleep 15
seen="$(routes 2) without a dead peer, $(routes 4) with one"
sleep 14
seen+="; after the wait: $(routes 4)"
echo "routes at the healthy peer after 15 s: $seen"
[[ $seen == '1 without a dead peer, 0 with one; after the wait: 1' ]]
