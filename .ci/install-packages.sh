#!/bin/sh
# Install Debian packages without starting or enabling their services, and drop the default cluster that PostgreSQL
# creates. Run as root.
#
#     .ci/install-packages.sh PACKAGE...
set -eu
[ "$(id -u)" = 0 ] || { echo "setup: apt needs root or sudo" >&2 && exit 1; }

GUARD=/usr/sbin/policy-rc.d # exit code 101 forbids starting services
MARKER='made for one installation by meshproof'
BEFORE=$(mktemp)
AFTER=$(mktemp)
DATABASES=$(mktemp)

# List the systemd and System V links that enable services at boot.
enabled() {
    find /etc/systemd/system -type l 2>/dev/null || true
    find /etc/rc[2-5].d -type l -name 'S*' 2>/dev/null || true
}

# List Debian's PostgreSQL clusters as VERSION/NAME.
databases() {
    (cd /etc/postgresql && ls -d [0-9]*/*) 2>/dev/null || true
}

clean_up() {
    if grep -qs "$MARKER" "$GUARD"; then
        rm -f "$GUARD"
    fi
    rm -f "$BEFORE" "$AFTER" "$DATABASES"
}

trap clean_up EXIT
trap 'exit 1' HUP INT TERM

# Keep an existing policy-rc.d.
if [ ! -e "$GUARD" ]; then
    printf '#!/bin/sh\n# %s\nexit 101\n' "$MARKER" >"$GUARD"
    chmod 755 "$GUARD"
fi

enabled | sort >"$BEFORE"
databases >"$DATABASES"
export DEBIAN_FRONTEND=noninteractive
apt_install() {
    apt-get install --yes --quiet --quiet --no-install-recommends "$@" </dev/null >/dev/null
}
# Update the package lists only if the first attempt fails.
apt_install "$@" 2>/dev/null || { apt-get update --quiet --quiet </dev/null >/dev/null && apt_install "$@"; }
enabled | sort >"$AFTER"

comm -13 "$BEFORE" "$AFTER" | while read -r link; do
    case $link in
    /etc/rc*)
        service=${link##*/S[0-9][0-9]}
        update-rc.d "$service" disable >/dev/null 2>&1 || rm -f "$link"
        ;;
    *)
        # Equivalent to "systemctl disable", but works without a running systemd.
        echo "setup: disabling ${link##*/}" >&2
        rm -f "$link"
        ;;
    esac
done

databases | grep -vxFf "$DATABASES" | while IFS=/ read -r version name; do
    pg_dropcluster "$version" "$name"
done
