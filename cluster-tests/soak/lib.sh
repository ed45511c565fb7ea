# Functions for the commands in suites.toml. scripts/soak sets these variables:
#
#     part, parts   the number of this part, from 1, and the number of parts in its suite
#     divisor       20 with --quick, otherwise 1
#     state         a directory that is removed when scripts/soak exits
. scripts/lib.sh

# Builds the programs that the tests run, and copies them so that later builds cannot replace them.
install_server() { # PROFILE
    local binary=${SARSEN_BINARY:-}
    require_build_tools
    if [ -z "$binary" ]; then
        if [ "$1" = release ]; then
            cargo build --release -p sarsen -p cluster-tests
            binary=$target/release/sarsen
        else
            build_dev -p cluster-tests
            binary=$target/debug/sarsen
        fi
    fi
    install -D "$binary" "$state/$1/sarsen"
    install "$(dirname "$binary")"/{crash,load} "$state/$1"
}

use_server() { # PROFILE
    require_full_test_tools
    require_peers
    require_mdbook
    export SARSEN_BINARY=$state/$1/sarsen
}

require_next_release() {
    if [ -n "${NEXT_BINARY:-}" ]; then return; fi
    [ -e "$state/next/sarsen" ] || install -D "$(scripts/next-release)" "$state/next/sarsen"
    export NEXT_BINARY=$state/next/sarsen
}

# Builds the released commit, which needs the Git history. Only its binary is kept.
require_released_binary() {
    local commit=5bcafad9
    local tree=$target/released/tree
    export RELEASED_BINARY=${RELEASED_BINARY:-$target/released/sarsen-$commit}
    if [ -e "$RELEASED_BINARY" ]; then return; fi
    rm -rf "$tree"
    mkdir -p "$tree"
    git archive "$commit" | tar --extract --directory "$tree"
    CARGO_TARGET_DIR=$tree/target CARGO_INCREMENTAL=0 "$tree/scripts/dev" build --locked
    mv "$tree/target/debug/sarsen" "$RELEASED_BINARY"
    rm -rf "$tree"
}

# Installs the last commit as a user would: from a Git URL, outside the checkout.
test_cargo_install() {
    require_build_tools
    require_test_tools
    export INSTALL_URL=file://$PWD
    (cd / && env -u CARGO_TARGET_DIR cargo install --locked --git "$INSTALL_URL" --root "$state/installed" sarsen)
    SARSEN_BINARY=$state/installed/bin/sarsen pytest tests/install
}

# Runs the binary of a release with the oldest C library that it supports.
test_portable_binary() {
    local prefix=$PWD/.tools/glibc binary libraries
    require_test_tools
    binary=$(scripts/portable)
    [ -d "$prefix" ] || install_conda "$prefix" sysroot_linux-64=2.17 || fail "could not install glibc 2.17 with micromamba"
    libraries=$prefix/x86_64-conda-linux-gnu/sysroot/lib64
    printf '#!/bin/sh\nexec %q --inhibit-cache --library-path %q %q "$@"\n' \
        "$libraries/ld-2.17.so" "$libraries" "$binary" | install /dev/stdin "$state/sarsen"
    INSTALL_URL='' SARSEN_BINARY=$state/sarsen pytest tests/install -k 'not cargo_install'
}

require_keycloak() {
    local version=26.7.3 prefix=$PWD/.tools/keycloak
    require_java
    export KEYCLOAK_ARCHIVE=$prefix/keycloak-quarkus-dist-$version.tar.gz
    if [ -e "$KEYCLOAK_ARCHIVE" ]; then return; fi
    log "installing Keycloak into .tools"
    mvn --quiet --batch-mode org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy \
        -Dartifact="org.keycloak:keycloak-quarkus-dist:$version:tar.gz" -DoutputDirectory="$prefix" ||
        fail "could not download Keycloak with Maven"
}

require_kubernetes() {
    local packages=(kubernetes-{server,node,client}=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16 coredns=1.8.4)
    require_server 'command -v containerd && command -v runc' containerd containerd runc
    require 'test -x /usr/lib/cni/bridge && command -v iptables' containernetworking-plugins iptables
    export KUBERNETES_TOOLS=$PWD/.tools/kubernetes
    if [ "$(cat "$KUBERNETES_TOOLS/installed.txt" 2>/dev/null)" = "${packages[*]}" ]; then return; fi
    log "installing Kubernetes into .tools"
    micromamba create --quiet --yes -p "$KUBERNETES_TOOLS" -c conda-forge "${packages[@]}" ||
        fail "could not install Kubernetes with micromamba"
    echo "${packages[*]}" > "$KUBERNETES_TOOLS/installed.txt"
}

# The recipes install their own SDKs.
require_recipe_tools() {
    require_java
    require_node
    command -v go >/dev/null || fail "go not found; install Go 1.27 from https://go.dev"
    require_conda restic restic=0.18.1
    export RUN_RECIPES=1
}

require_minio_java() {
    require_jars minio-java
    export MINIO_JAVA_LIBS=$PWD/.tools/minio-java/libs
}

require_key_server_peers() {
    require_venv .tools/keyservers cluster-tests/fixtures/keyservers-requirements.txt
    export KEY_SERVER_PEERS=$PWD/.tools/keyservers/bin
    require_conda vault vault
    HASHICORP_VAULT=$(command -v vault)
    export HASHICORP_VAULT
}

# Prints COUNT, or a twentieth of it with --quick.
scale() { echo $((($1 + divisor - 1) / divisor)); } # COUNT
shard() { pytest -n "$workers" --shard "$part/$((parts * divisor))" "$@"; }
repeat() { pytest -s tests/cluster -k "$1" --rounds "$(scale "$2")" "${@:3}"; } # NAME ROUNDS
release_test() { run_cargo_test --release -p dev-features -p "$@"; }
# A release build, with the invariant checks of the dev profile.
sim_test() {
    release_test maintenance --config=profile.release.package.{cluster-state,store,erasure}.debug-assertions=true \
        --test sim -- --nocapture "$@"
}
simulate() { # SEEDS TEST
    SARSEN_SIM_FROM=$(($(date +%s) << 24)) SARSEN_SIM_RUNS=$(scale "$1") sim_test "$2"
}

shard_common_tests() { # MARKERS
    shard -m "$1 and not next_release" --ignore=tests/{console,containers,migration,packaging,update}
}

crash_at_steps() { scripts/power syncs "steps:$((divisor == 1 ? 1 : 97))"; }
test_cluster() { shard -n 2 -m 'not timing' tests/cluster; }

# Each part takes one of conda-forge's releases of MinIO. Only the newest also runs as a cluster.
test_import() {
    local releases=(2025.01.20.14.49.07 2024.12.18.13.15.44 2024.02.06.21.36.22 2023.08.23.10.07.06)
    local release=${releases[part - 1]} selection=()
    local prefix=$PWD/.tools/minio-releases/${release:0:7}
    [ -x "$prefix/bin/minio" ] || install_conda "$prefix" "minio-server=$release" ||
        fail "could not install MinIO $release with micromamba"
    [ "$part" = 1 ] || selection=(-k 'not on_a_cluster')
    MINIO=$prefix/bin/minio pytest tests/migration/test_{import_model,key_expiry}.py "${selection[@]}"
}

test_clients() {
    require_next_release
    [ "$part" -gt 2 ] || export LOG_LEVEL=trace
    part=$((2 - part % 2)) parts=2 shard -n 2 -m 'not timing' -k 'not through_all_nodes' \
        --ignore=tests/{cluster,containers,docs,packaging,update}
}

check_nonces() {
    local build=$target/soak/recorder
    local record=$build/nonces.txt
    use_server release
    # Cargo applies the feature only to a selected package or to its direct dependencies.
    NONCE_RECORD=$record cargo build --release -p sarsen -p cluster-tests -p crypto \
        --features crypto/recorder --target-dir "$build"
    export SARSEN_BINARY=$build/release/sarsen
    : > "$record"
    case $part in
        1 | 2) test_clients ;;
        3 | 4 | 5) part=$((part - 2)) parts=3 test_cluster ;;
        6) part=1 parts=1 shard -n 0 -m timing --ignore=tests/update ;;
        7) crash_at_steps; scripts/power "kills:$(scale 100)" "cuts:$(scale 30)" ;;
    esac
    [ -s "$record" ] || fail "no nonce was recorded: the tests ran a different binary"
    mv "$record" "$build/nonces-$part.txt"
    LC_ALL=C sort "$build"/nonces-*.txt | uniq -d > "$build/repeated-nonces"
    [ ! -s "$build/repeated-nonces" ] || fail "nonces were reused: see $build/repeated-nonces"
}

# Go programs (MinIO, mc, s5cmd, Pebble) ignore libfaketime, so their tests are not included.
test_five_years_ahead() {
    require 'command -v faketime' faketime
    local crates=(admin admin-types auth cli http-client iam kms lifecycle migrate rpc s3-api
        s3-client s3-types node-drives node-join server-node server-config server-http sts)
    local clock=(LD_PRELOAD="$(echo /usr/lib/*/faketime/libfaketime.so.1)" FAKETIME=+5y
        FAKETIME_DONT_FAKE_MONOTONIC=1)
    (($(env "${clock[@]}" date +%s) - EPOCHSECONDS > 4 * 365 * 86400)) || fail "libfaketime has no effect"
    # Cargo keeps the real clock, which it compares with modification times.
    run_cargo_test --quiet --lib -p dev-features "${crates[@]/#/-p}" \
        --config "target.'cfg(unix)'.runner = 'env ${clock[*]}'"
    export "${clock[@]}"
    shard -m 'not slow' -k 'not test_tools_copy' \
        tests/admin/test_deployment.py \
        tests/cli/test_lock_commands.py \
        tests/clients/test_mc_replay.py \
        tests/cluster/test_{node_ca,object_lock_durability,tls}.py \
        tests/drives/test_stored_formats.py \
        tests/iam/test_{bucket_policies,sts,users_and_policies}.py \
        tests/s3/test_{authentication,copy_object,foreign_versions,lifecycle,notifications}.py \
        tests/s3/test_{object_lock,objects,post_object,request_fields,upload_part_copy}.py \
        tests/security/test_stolen_drives.py \
        tests/tls/test_{certificate_reload,certificates}.py
}
