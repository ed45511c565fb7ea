# Shared by the scripts in this directory. Source it from bash; it changes to the repository root.
set -euo pipefail
script=$(realpath "$0")
[ -z "${SARSEN_BINARY:-}" ] || SARSEN_BINARY=$(realpath -e "$SARSEN_BINARY")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_NET_RETRY=${CARGO_NET_RETRY:-10} PIP_DISABLE_PIP_VERSION_CHECK=1
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# End-to-end tests spend part of their time waiting.
workers=$(($(nproc) < 7 ? $(nproc) + 1 : 8))
# Development builds omit the broker clients, which are a hundred more crates.
dev_features=(--no-default-features --features sarsen/jemalloc)

log() { echo "==> $*"; }
fail() { echo "error: $*" >&2; exit 1; }

# Prints the comment at the top of the calling script, and exits.
usage() { # [EXIT-CODE]
    sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$script"
    exit "${1:-2}"
}

# Installs the Debian packages unless the probe succeeds.
require() { # PROBE PACKAGE...
    if PATH=$PATH:/usr/sbin:/sbin sh -c "$1" >/dev/null 2>&1; then return; fi
    shift
    local sudo=()
    [ "$(id -u)" = 0 ] || sudo=(sudo)
    log "installing $*"
    "${sudo[@]}" apt-get update -qq &&
        "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive \
            apt-get install -qq -y --no-install-recommends "$@" >/dev/null ||
        fail "could not install missing packages; install them and retry: $*"
}

require_build_tools() {
    command -v cargo >/dev/null || fail "cargo not found; install Rust from https://rustup.rs"
    require 'cc --version && make --version && test -e /usr/include/stdlib.h' gcc make libc6-dev
    require_node
}

# Sets `python` to the interpreter of the version in .python-version.
require_python() {
    local version
    version=$(< .python-version)
    python=python$version
    require_conda "$python" "python=$version"
}

# Puts Node.js 26 or later in PATH. An older one is ignored.
require_node() {
    local major=26 prefix=$PWD/.tools/node
    PATH=$prefix/bin:$PATH
    if node -e "process.exit(parseInt(process.versions.node) < $major ? 1 : 0)" 2>/dev/null; then return; fi
    install_conda "$prefix" "nodejs=$major" || fail "Node.js $major not found; install it from https://nodejs.org"
    hash -r
}

# Creates a Python environment with exactly the pinned packages, unless it is current.
require_venv() { # DIRECTORY PINS
    local venv=$1 pins=$2 python
    if cat .python-version "$pins" | cmp -s - "$venv/installed.txt"; then return; fi
    require_python
    log "installing $pins into $venv"
    "$python" -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --retries 10 --no-deps --no-compile -r "$pins"
    "$venv/bin/pip" check
    cat .python-version "$pins" > "$venv/installed.txt"
}

# Installs pytest, ruff, the S3 clients and Playwright into .venv.
require_test_tools() {
    require 'curl --version' curl ca-certificates
    require 'openssl version' openssl
    require_venv .venv cluster-tests/requirements.txt
}

require_disk_tools() {
    require 'command -v mkfs.xfs && command -v strace && command -v mkfs.ext4 && command -v mkfs.btrfs' \
        xfsprogs strace e2fsprogs btrfs-progs
}

# Installs everything that the complete end-to-end suite needs.
require_full_test_tools() {
    [ "$(id -u)" = 0 ] || fail "loop devices, network namespaces and containers need root"
    require_test_tools
    require_disk_tools
    require 'command -v ip && command -v nft && command -v nsenter && command -v pkill' \
        iproute2 nftables util-linux procps
    require 'command -v fuse-overlayfs' fuse-overlayfs
    require 'command -v slapd && command -v ldapmodify' slapd ldap-utils
    require 'command -v pebble && command -v pebble-challtestsrv' pebble
    require 'command -v chromium && command -v nginx' chromium fonts-liberation nginx-light
    require 'command -v minisign' minisign
    require_server 'command -v prometheus && command -v promtool' prometheus prometheus
}

# Installs the Debian packages of a server unless the probe succeeds. The tests start their own
# server, so the new services are stopped and disabled.
require_server() { # PROBE SERVICES PACKAGE...
    local probe=$1 services=$2 service
    if PATH=$PATH:/usr/sbin:/sbin sh -c "$probe" >/dev/null 2>&1; then return; fi
    require "$probe" "${@:3}"
    for service in $services; do
        PATH=$PATH:/usr/sbin:/sbin sh -c 'service $0 stop; update-rc.d $0 disable; systemctl disable $0' \
            "$service" >/dev/null 2>&1 || true
    done
}

# Installs the brokers and clients that cluster-tests/harness/brokers.py runs.
require_brokers() {
    require_server 'command -v nats-server' nats-server nats-server
    require_server 'command -v rabbitmq-server' 'rabbitmq-server epmd.socket epmd' rabbitmq-server
    require_server 'command -v mosquitto' mosquitto mosquitto
    require_server 'command -v redis-server' redis-server redis-server
    require_server 'ls /usr/lib/postgresql/*/bin/initdb' postgresql postgresql
    require 'command -v mosquitto_sub && command -v kcat' mosquitto-clients kcat
    require_jars kafka
}

require_java() {
    javac --release 25 --version >/dev/null 2>&1 && command -v mvn >/dev/null ||
        fail "JDK 25 or Maven not found; install JDK 25 and Maven 3.10, and retry"
}

# Downloads the libraries of cluster-tests/fixtures/NAME-pom.xml into .tools/NAME/libs.
require_jars() { # NAME
    require_java
    local pom=cluster-tests/fixtures/$1-pom.xml prefix=$PWD/.tools/$1
    if cmp -s "$pom" "$prefix/pom.xml"; then return; fi
    log "installing $1 into .tools"
    rm -rf "$prefix"
    mvn --quiet --batch-mode --file "$pom" -DoutputDirectory="$prefix/libs" \
        org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies ||
        fail "could not download $1 with Maven"
    cp "$pom" "$prefix/pom.xml"
}

require_release_tools() {
    require 'command -v dpkg-shlibdeps && command -v objdump && command -v help2man' \
        dpkg-dev binutils help2man
    require 'command -v rpmbuild' rpm
    require_mdbook
}

install_conda() { # PREFIX PACKAGE
    command -v micromamba >/dev/null || return
    log "installing $2 into .tools"
    micromamba create --quiet --yes -p "$1" -c conda-forge "$2"
}

# Installs a conda-forge package into .tools, unless its program is in PATH.
require_conda() { # PROGRAM PACKAGE
    local prefix=$PWD/.tools/$1
    PATH=$PATH:$prefix/bin
    if command -v "$1" >/dev/null; then return; fi
    install_conda "$prefix" "$2" || fail "could not install $1 with micromamba; put it in PATH and retry"
}

# Installs a Cargo subcommand into .tools, unless it is in PATH.
require_cargo_tool() { # NAME VERSION
    local prefix=$PWD/.tools/$1
    # conda-forge has a prebuilt binary; compiling it takes several minutes.
    (require_conda "$1" "$1=$2") || cargo install --locked --debug --root "$prefix" "$1@$2"
    PATH=$PATH:$prefix/bin
}

require_mdbook() { require_cargo_tool mdbook 0.5.2; }

# Installs the other S3 servers and clients that some slow tests run.
require_peers() {
    require_conda mc minio-client
    require_conda minio minio-server
    require_conda weed seaweedfs
}

# Installs what the tests in cluster-tests/tests/packaging need.
require_packaging_test_tools() {
    require_release_tools
    require 'command -v systemd-analyze && command -v man && command -v zsh && command -v fish' \
        systemd man-db zsh fish
    require_conda mc minio-client
    require_conda helm kubernetes-helm=4.2.0
}

# Builds binaries in the dev profile, sharing every library with `cargo test --workspace`.
# `--examples` builds nothing here, but makes Cargo resolve the dev-dependencies of dev-features.
build_dev() { # [CARGO-ARGUMENT...]
    cargo build -p dev-features -p sarsen --bins --examples "${dev_features[@]}" "$@"
}

# For the README's two commands, which mostly run on a fresh clone: omits jemalloc, and the
# compiler's incremental cache, which only pays after an edit.
prefer_quick_first_build() {
    dev_features=(--no-default-features)
    export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
}

# Runs `cargo test`, and fails if a name filter matched no test.
run_cargo_test() {
    cargo test "$@" | awk '{ print; fflush() } /^test result: .* [1-9][0-9]* passed/ { found = 1 }
        END { if (!found) { print "error: no test passed"; exit 1 } }'
}

# Runs pytest. Paths may be relative to the repository root or to cluster-tests.
pytest() (
    cd cluster-tests
    CARGO_TARGET_DIR=$target exec ../.venv/bin/pytest "${@#cluster-tests/}"
)

# Starts a background job in its own process group, which is terminated when the script exits.
start_job() { # COMMAND...
    trap 'for job in $(jobs -p); do kill -- "-$job" 2>/dev/null || true; done' EXIT
    set -m
    "$@" < /dev/null &
    set +m
}

# Runs a command or function, and terminates its process group if it takes too long.
with_timeout() ( # MINUTES COMMAND...
    start_job "${@:2}"
    job=$!
    # Not `wait -n` with a timer, which misses a job that has already exited.
    start_job timeout "$1m" tail --pid "$job" --sleep-interval 0.2 --follow /dev/null
    wait $! || fail "timed out after $1 minutes: ${*:2}"
    wait "$job"
)
