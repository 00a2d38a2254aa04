#!/bin/sh
# Install missing system tools with apt and Python packages into .venv. Idempotent.
#
#     tools/setup.sh              everything that the suites and the lab need
#     tools/setup.sh --dev        also the tools that check and test this project
#     tools/setup.sh --test       as --dev, and a headless Chromium for the tests of the HTML reports
#     tools/setup.sh --env ENV    only the dependencies of ENV: no apt, sudo or lab package unless it is a lab
#
# PYTHON selects the interpreter for .venv. The system Python is preferred, because the lab's pods run under UIDs that
# cannot read a home directory.
set -eu
cd "$(dirname "$0")/.."

# COMMAND:DEBIAN_PACKAGE
TOOLS='ip:iproute2 nft:nftables bird:bird2 birdc:bird2 ping:iputils-ping dnsmasq:dnsmasq-base pdns_recursor:pdns-recursor
       unshare:util-linux nsenter:util-linux setpriv:util-linux etcd:etcd-server etcdctl:etcd-client postgres:postgresql'
REQUIREMENTS=requirements.txt
MODE=${1-}
case $MODE in --dev | --test)
    REQUIREMENTS="$REQUIREMENTS requirements-dev.txt"
    TOOLS="$TOOLS wg:wireguard-tools wireguard-go:wireguard-go"
    ;;
esac
ENVIRONMENT=lab
[ "${1-}" = --env ] && ENVIRONMENT=$2

# The system tools are in the sbin folders, which an ordinary user's PATH lacks on Debian.
PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"
export PATH

log() { printf 'setup: %s\n' "$*" >&2; }

have() { command -v "$1" >/dev/null 2>&1; }

# Debian installs PostgreSQL in versioned directories outside PATH.
have_tool() {
    have "$1" || [ -x "${KUBEBUILDER_ASSETS-}/$1" ] || ls /usr/lib/postgresql/*/bin/"$1" >/dev/null 2>&1
}

new_enough() {
    "$1" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null
}

find_python() {
    for python in ${PYTHON-} /usr/bin/python3 python3 python3.14 python3.13 python3.12 python3.11; do
        if have "$python" && new_enough "$python"; then
            echo "$python"
            return
        fi
    done
}

can_make_venvs() {
    "$1" -c 'import ensurepip, venv' 2>/dev/null
}

missing_tools() {
    [ "$(uname -s)" = Linux ] || return 0
    for tool in $TOOLS; do
        have_tool "${tool%%:*}" || echo "${tool##*:}"
    done | sort -u
}

# Only lab:kubeadm needs these. It requires root and reports missing tools itself.
missing_for_kubeadm() {
    [ "$(id -u)" = 0 ] || return 0
    have mmdebstrap || echo mmdebstrap debian-archive-keyring gpg
    have ssh || echo openssh-client
}

# Debian packages venv separately.
missing_venv() {
    if ! has_venv && [ -n "$PYTHON_FOUND" ] && ! can_make_venvs "$PYTHON_FOUND"; then
        echo python3-venv
    fi
}

has_venv() {
    [ -x .venv/bin/python ] && .venv/bin/python -c '' 2>/dev/null
}

# Print the command prefix for running as root. Fail if sudo needs a password and there is no terminal.
root_prefix() {
    if [ "$(id -u)" = 0 ]; then
        echo env
    elif have sudo && sudo -n true 2>/dev/null; then
        echo sudo -n
    elif have sudo && [ -t 0 ]; then
        echo sudo
    else
        return 1
    fi
}

install_packages() {
    have apt-get && prefix=$(root_prefix) || return 0
    log "installing $* (apt)"
    # shellcheck disable=SC2086 # the prefix is one or two words
    $prefix sh tools/install-packages.sh "$@" || log "apt could not install them"
}

make_venv() {
    if [ -z "$PYTHON_FOUND" ]; then
        log "no Python 3.11 or newer found. Install one (Debian 12: apt-get install python3 python3-venv),"
        log "or select one: make setup PYTHON=/path/to/python3"
        return 1
    fi
    if ! can_make_venvs "$PYTHON_FOUND"; then
        log "$PYTHON_FOUND cannot create virtual environments. On Debian, as root: apt-get install python3-venv"
        log "Or select another: make setup PYTHON=/path/to/python3"
        return 1
    fi
    log "creating .venv with $("$PYTHON_FOUND" --version)"
    "$PYTHON_FOUND" -m venv --clear .venv
}

pip_install() {
    .venv/bin/python -m pip install --quiet --disable-pip-version-check --no-input --use-pep517 "$@"
}

# .venv keeps a copy of each installed requirements file, to detect changes.
install_requirements() {
    for file in $REQUIREMENTS; do
        if ! cmp -s "$file" ".venv/$file"; then
            log "installing $file (pip)"
            pip_install -r "$file"
            cp "$file" ".venv/$file"
        fi
    done
}

# The locked versions of everything but the extra `lab`.
install_without_lab() {
    if cmp -s requirements.txt .venv/requirements.txt || cmp -s requirements.txt .venv/without-lab.txt; then
        return
    fi
    log "installing requirements.txt without the lab's packages (pip)"
    .venv/bin/python -c 'import tomllib
project = tomllib.load(open("pyproject.toml", "rb"))["project"]
extras = project["optional-dependencies"]
print(*project["dependencies"], *extras["aws"], *extras["capture"], sep="\n")' >.venv/without-lab.in
    pip_install -c requirements.txt -r .venv/without-lab.in
    cp requirements.txt .venv/without-lab.txt
}

# Runs the code of this clone from any directory.
install_command() {
    [ ! -x .venv/bin/meshproof ] || return 0
    cat >.venv/bin/meshproof <<'END'
#!/bin/sh
bin=$(dirname "$(readlink -f "$0")")
exec "$bin/python" -P -c 'import sys; sys.path.insert(0, sys.argv.pop(1)); import meshproof.__main__' "${bin%/*/*}" "$@"
END
    chmod +x .venv/bin/meshproof
}

needs_lab() {
    case $ENVIRONMENT in
    lab | lab:*) ;;
    *) grep -Eqs "^[^#]*kind[\"']?: *[\"']?lab" "$ENVIRONMENT" ;;
    esac
}

PYTHON_FOUND=
has_venv || PYTHON_FOUND=$(find_python)

if ! needs_lab; then
    has_venv || make_venv
    install_without_lab
    install_command
    exit
fi

ok=true

packages="$(missing_tools && missing_for_kubeadm) $(missing_venv)"
# shellcheck disable=SC2086 # one word for each package
[ "$packages" = " " ] || install_packages $packages

# Installed separately: Ubuntu has no such package, and that must not keep the lab's tools from being installed.
if [ "$MODE" = --test ]; then
    have chromium-headless-shell || have chromium || have google-chrome || install_packages chromium-headless-shell
fi

if has_venv || make_venv; then
    install_requirements
    install_command
else
    ok=false
fi

tools=$(missing_tools | tr '\n' ' ')
if [ -n "$tools" ]; then
    ok=false
    log "tools that the lab needs are missing and could not be installed."
    if have apt-get; then
        log "As root: apt-get update && apt-get install --no-install-recommends $tools"
    else
        log "Install the equivalents of these Debian packages: $tools"
    fi
    log "None of them has to run as a service. Verifying existing clusters does not need them:"
    log "  make verify ENV=FILE"
elif [ "$(uname -s)" != Linux ]; then
    log "the lab needs Linux, and this is $(uname -s): run it in a Linux virtual machine or container."
    log "To verify existing clusters from this host: make verify ENV=FILE"
fi
$ok
