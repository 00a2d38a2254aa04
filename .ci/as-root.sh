#!/bin/sh
# Run a command as root, through sudo if necessary. Afterwards, the clone's owner gets the files that root created in
# it. Labs and caches are kept in root's home directory.
#
#     .ci/as-root.sh [--if-possible] COMMAND...
#
# With --if-possible, a user who cannot become root runs the command without privileges.
set -eu
clone=$(cd "$(dirname "$0")/.." && pwd -P)
required=true
[ "$1" != --if-possible ] || { required=false && shift; }

# Elsewhere the lab cannot start, and says so itself.
[ "$(uname -s)" = Linux ] || exec "$@"

if [ "$(id -u)" != 0 ]; then
    # Without a terminal, sudo cannot ask for a password.
    if sudo -n true 2>/dev/null || { [ -t 0 ] && command -v sudo >/dev/null && sudo true; }; then
        # sudo would drop proxies, certificates and options. Those that describe the user are not passed on.
        names=$(awk 'BEGIN { for (name in ENVIRON) print name }' | grep -Ex '[A-Za-z][A-Za-z0-9_]*' |
            grep -Evx 'HOME|LOGNAME|MAIL|PATH|SHELL|TMPDIR|USER|(SUDO|XDG)_.*' | paste -sd,)
        exec sudo --set-home --preserve-env="$names" env "PATH=$PATH" sh "$0" "$@"
    fi
    $required || exec "$@"
    cat >&2 <<END
the lab needs root
  observed  $(id -un) cannot use sudo, or has no terminal for its password
  remedy    run this as root; \`meshproof demo\` (in a clone: \`make demo\`) shows the reports without a lab
END
    exit 4
fi

export PATH="$clone/.venv/bin:$PATH:/usr/local/sbin:/usr/sbin:/sbin"
[ "$(stat -c %u "$clone")" != 0 ] || exec "$@"

# In the background, so that signals can be forwarded. The terminal sends SIGINT to the command itself.
exec 3<&0
trap 'kill $!' HUP TERM
trap : INT QUIT
env --default-signal=INT,QUIT "$@" <&3 3<&- &
while true; do
    status=0
    wait $! || status=$?
    kill -0 $! 2>/dev/null || break # a trap interrupts `wait`
done

# The nodes' root file system must keep its owners.
cache=${MESHPROOF_CACHE:+$(realpath -m "$MESHPROOF_CACHE")}
find "$clone" -xdev -path "$cache" -prune -o -user 0 \
    -exec chown --no-dereference --reference="$clone" {} +
exit $status
