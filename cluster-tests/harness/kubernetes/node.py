"""Starts Kubernetes in a sandbox, and checks that the host does not change."""

import contextlib
import ctypes
import json
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import time

from harness.logs import ServerLog, read_file
from harness.sandbox import ENVIRONMENT, SET_UP, Sandbox

SCRIPTS = pathlib.Path(__file__).parent
CGROUPS = pathlib.Path("/sys/fs/cgroup")
CLONE_NEWNET = 0x40000000
DAEMONS = "containerd etcd kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy coredns".split()
VOLUME_COUNT = 24

# The writable sysctls, except for a counter and an action; mounts, network, firewall and cgroups.
DESCRIBE_HOST = r"""
find /proc/sys -type f -perm -600 ! -name ns_last_pid ! -name stat_refresh -exec grep -s '' {} +
grep -s '' /sys/module/nf_conntrack/parameters/* /sys/fs/cgroup/*/release_agent /etc/resolv.conf
cat /proc/self/mounts
ip -brief address
ip route
nft --stateless list ruleset
iptables-legacy-save | sed '/^#/d; s/ \[.*\]$//'
find /sys/fs/cgroup -type d -regextype egrep -regex '.*(kube|k8s).*'
ls -d /var/lib/{cni,kubelet} /var/log/{containers,pods} /etc/cni/net.d/* "${TMPDIR:-/tmp}"/sarsen-kubernetes-*
"""


def describe_host():
    """Returns the state of the host that Kubernetes would change outside a sandbox, as a set of lines."""
    environment = {**os.environ, **ENVIRONMENT}
    result = subprocess.run(["bash", "-c", DESCRIBE_HOST], env=environment, capture_output=True, text=True)
    assert "vm/overcommit_memory" in result.stdout and "not found" not in result.stderr, result.stderr
    return set(result.stdout.splitlines())


def assert_host_unchanged(before):
    after = describe_host()
    changes = [f"{'+' if line in after else '-'} {line}" for line in sorted(before ^ after)]
    assert not changes, "\n".join(["the host has changed:", *changes])


def poll(label, condition, seconds=300):
    """Like `wait_until`, for a condition that is expensive to check. Returns its value."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out after {seconds} s waiting for: {label}"
        time.sleep(2)
    return value


class Node(Sandbox):
    """A control plane and a kubelet. `kubectl` and `helm` use the namespace `storage`.

    A supervisor in its own session removes everything once its standard input is closed, which also
    happens if this process is killed.
    """

    def __enter__(self):
        assert (CGROUPS / "cpu/cpu.shares").exists(), "the sandbox needs a host with cgroup v1"
        with contextlib.ExitStack() as stack:
            self.start_sandbox(stack)
            poll("the kubelet is ready", lambda: self.succeeds("kubectl wait node/node --for condition=Ready"))
            self.shell("""kubectl create namespace storage
                kubectl label namespace storage pod-security.kubernetes.io/enforce=restricted""")
            self.create_volumes()
            self.cleanup = stack.pop_all()
        return self

    def start_sandbox(self, stack):
        home = pathlib.Path(tempfile.mkdtemp(prefix="sarsen-kubernetes-"))
        self.mnt = home / "mnt"
        for directory in home / "layers", self.mnt:
            directory.mkdir()
        shutil.copy(SCRIPTS / "boot.sh", self.mnt)
        # The sandbox sees only the root file system, and the tools may be on another.
        script = 'mount --mkdir --bind -o ro "$0/bin" "$2/tools"; mount -t tmpfs none "$1"' + SET_UP
        command = ["bash", SCRIPTS / "supervise.sh", home]
        command += "unshare --mount --net --pid --ipc --uts --cgroup --kill-child sh -ec".split()
        command += [script, os.environ["KUBERNETES_TOOLS"], home / "layers", self.mnt, "bash", "/mnt/boot.sh"]
        supervisor = subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.PIPE, start_new_session=True)
        stack.callback(supervisor.communicate)
        for name in DAEMONS:
            stack.enter_context(ServerLog(name, lambda name=name: read_file(self.mnt / f"var/log/{name}.log")))

        def has_booted():
            assert supervisor.poll() is None, "the sandbox did not start; see its output"
            return (self.mnt / "var/log/kubelet.log").exists()

        poll("the API server is ready", has_booted)
        self.pid = find_only_child(find_only_child(supervisor.pid))
        self.root = pathlib.Path(f"/proc/{self.pid}/root")

    def command(self, *arguments):
        """Runs commands with the CPU weight of the sandbox."""
        return super().command("sh", "-ec", 'echo 0 > /sys/fs/cgroup/cpu/cgroup.procs; exec "$@"', "sh", *arguments)

    def create_volumes(self):
        any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        volumes = []
        for name in (f"volume{number}" for number in range(VOLUME_COUNT)):
            (self.mnt / name).mkdir()
            spec = {
                "capacity": {"storage": "1Ti"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": f"/mnt/{name}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
            }
            volumes.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
        self.write("/tmp/volumes.json", "\n".join(map(json.dumps, volumes)))
        self.shell("kubectl create --validate=false --filename /tmp/volumes.json")

    def get(self, resource):
        return json.loads(self.shell(f"kubectl get {resource} --output json"))

    def enter_network(self):
        """Moves the calling thread into the network namespace of the node."""
        with open(f"/proc/{self.pid}/ns/net") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "cannot enter the network namespace")

    def keep_pod_logs(self):
        """Links the logs of the current pods, because the kubelet deletes them with the pod."""
        for log in self.mnt.glob("var/log/pods/*/*/*.log"):
            with contextlib.suppress(FileExistsError, FileNotFoundError):
                (self.mnt / f"{log.parts[-3]}_{log.name}").hardlink_to(log)

    def read_pod_logs(self):
        """Returns the lines of all kept logs in the order of time, each with the name of its pod."""
        self.keep_pod_logs()
        lines = []
        for log in self.mnt.glob("storage_*.log"):
            lines += re.sub(r" std(out|err) F ", f" {log.name.split('_')[1]} ", read_file(log)).splitlines()
        return "\n".join(sorted(lines))


def find_only_child(pid):
    (child,) = pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return child
