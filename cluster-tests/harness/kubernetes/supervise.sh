# Usage: supervise.sh DIRECTORY COMMAND...
#
# Runs the command in new cgroups. When it exits, removes the cgroups and the directory.
set -eu
home=$1
shift
cgroups=()

clean_up() {
    for cgroup in "${cgroups[@]}"; do
        for _ in $(seq 60); do
            if find "$cgroup" -depth -type d -delete; then break; fi
            sleep 0.5
        done
    done
    rm -rf --one-file-system "$home"
}
trap clean_up EXIT

while IFS=: read -r _ controllers path; do
    name=${controllers#name=}
    parent=/sys/fs/cgroup/${name:-unified}$path
    [ -d "$parent" ] || continue
    cgroup=$parent/${home##*/}
    mkdir "$cgroup"
    cgroups+=("$cgroup")
    [ "$name" != cpuset ] || cp "$parent"/cpuset.{cpus,mems} "$cgroup"
    # Heartbeats time out if other processes starve the pods.
    [ ! -e "$cgroup/cpu.shares" ] || echo 20480 > "$cgroup/cpu.shares"
done < /proc/self/cgroup

(
    for cgroup in "${cgroups[@]}"; do echo 0 > "$cgroup/cgroup.procs"; done
    exec "$@"
)
