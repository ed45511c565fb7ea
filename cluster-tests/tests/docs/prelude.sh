# Functions for the hidden `test-run` commands of the manual. test_manual.py prepends this file to
# every page, so ports and system paths are mapped here as they are in the page.

# Repeats a command, without its output, until it succeeds. Fails after 90 seconds.
eventually() {
    local deadline=$((SECONDS + 90))
    until "$@" > ~/eventually.log 2>&1; do
        if ((SECONDS > deadline)); then
            echo "timed out: $*" >&2
            return 1
        fi
        sleep 0.3
    done
}

# prints PATTERN COMMAND...: asserts that the command's output matches, whatever its exit status.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    echo "$output"
    grep -qE -- "$1" <<< "$output"
}

# Succeeds if all drives are online and rebuilt, and the last heal scan found nothing to repair.
is_healed() {
    local expected='^(sarsen_drives_rebuilding|minio_cluster_drive_offline_total)\S* 0$'
    expected+='|^sarsen_heal_complete\S* 1$'
    [[ $(sarsen admin prometheus metrics mystore | grep -cE "$expected") == 3 ]]
}

# Creates the bucket `photos` with inline objects and one object that has shard files.
store_samples() {
    mkdir -p ~/samples
    head -c 200000 /dev/urandom > ~/samples/large.jpg
    head -c 8000 /dev/urandom | split -b 2000 -d --additional-suffix=.jpg - ~/samples/small
    eventually sarsen mb --ignore-existing mystore/photos
    eventually sarsen cp --recursive ~/samples/ mystore/photos
}

# Asserts that the sample objects are listed and unchanged, and that the store accepts changes.
check_samples() {
    rm -rf ~/fetched
    eventually sarsen cp --recursive mystore/photos/ ~/fetched/
    diff -r ~/samples ~/fetched
    eventually sarsen mb --ignore-existing mystore/uploads
    eventually sarsen cp ~/samples/large.jpg mystore/uploads/
}

# Simulated hosts
#
# Host nodeN is the address 127.0.0.N and the directory ~/nodeN. The shell's exported variables
# stand for the service's environment file.

# deploy VOLUMES HOST...: starts a deployment with the alias `mystore` and the sample objects.
deploy() {
    export SARSEN_ROOT_USER=operator SARSEN_ROOT_PASSWORD=a-long-secret SARSEN_VOLUMES=$1
    shift
    rmdir ~/mnt ~/var/lib
    define_host_commands
    start_nodes "$@"
    on node1
    sarsen alias set mystore http://node1:9000 "$SARSEN_ROOT_USER" "$SARSEN_ROOT_PASSWORD"
    store_samples
}

# on HOST [COMMAND...]: moves the shell to a host, where it stays, and runs the command there.
on() {
    CURRENT_HOST=$1
    mkdir -p ~/"$1"/{mnt,var/lib}
    ln -sfn ~/"$1"/mnt ~/mnt
    ln -sfn ~/"$1"/var/lib ~/var/lib
    "${@:2}"
}

# Starts the service on several hosts at once and waits until all are ready.
start_nodes() {
    local host
    for host; do on "$host" systemctl start --no-block sarsen; done
    for host; do eventually curl -fsS -m 5 "http://$host:9000/minio/health/ready"; done
}

# stop_nodes SIGNAL HOST...: signals the servers at once and waits until all have exited.
stop_nodes() {
    local host
    for host in "${@:2}"; do
        if is_running "$host"; then kill -s "$1" "${SERVICE_PIDS[$host]}"; fi
    done
    for host in "${@:2}"; do wait "${SERVICE_PIDS[$host]}" 2> /dev/null || true; done
}

# Kills the servers and deletes their drives and state directories.
destroy_nodes() {
    stop_nodes KILL "$@"
    (cd && rm -rf "$@")
}

is_running() {
    kill -0 "${SERVICE_PIDS[$1]-}" 2> /dev/null
}

# Replaces the calling subshell with a command in the service's environment on the current host.
# All nodes must name the same drive paths; /proc/self/cwd resolves them to different directories.
exec_as_service() {
    local volumes=${SARSEN_VOLUMES//"$HOME"//proc/self/cwd}
    cd ~/"$CURRENT_HOST"
    export SARSEN_VOLUMES=${volumes//node/127.0.0.} SARSEN_STATE_DIR=$PWD/var/"lib/sarsen"
    export SARSEN_ADDRESS=${CURRENT_HOST/node/127.0.0.}:9000
    exec "$@"
}

# Runs a program with every `nodeN:` in its arguments replaced by that host's address.
resolve_hosts() {
    local arguments=("$@") number
    for number in {1..9}; do arguments=("${arguments[@]/node$number:/127.0.0.$number:}"); done
    command "${arguments[@]/\/\/node\{///127.0.0.\{}"
}

# Shadows system commands. Pages that do not call `deploy` keep the real ones.
define_host_commands() {
    declare -gA SERVICE_PIDS=()
    sarsen() { resolve_hosts sarsen "$@"; }
    curl() { resolve_hosts curl "$@"; }
    ssh() { on "$@"; }
    chown() { ls -d "${@:2}" > /dev/null; }
    journalctl() { cat ~/"$CURRENT_HOST.log"; }
    runuser() { [[ ${*:1:3} == '-u sarsen --' ]] && (exec_as_service "${@:4}"); }
    systemctl() {
        case $* in
            'stop sarsen') stop_nodes TERM "$CURRENT_HOST" ;;
            'start --no-block sarsen')
                if ! is_running "$CURRENT_HOST"; then
                    cat ~/"$CURRENT_HOST.log" >> ~/"$CURRENT_HOST-earlier.log" 2> /dev/null || true
                    : > ~/"$CURRENT_HOST.log"
                    exec_as_service sarsen server >> ~/"$CURRENT_HOST.log" 2>&1 &
                    SERVICE_PIDS[$CURRENT_HOST]=$!
                fi
                ;;
            'start sarsen')
                systemctl start --no-block sarsen
                # The server logs this line when it notifies systemd.
                eventually prints 'S3 API: ready' journalctl
                ;;
            'restart sarsen')
                systemctl stop sarsen
                systemctl start sarsen
                ;;
            *) return 2 ;;
        esac
    }
}
