"""A network namespace per node, joined by a bridge, with links that can be cut. Requires root and nftables."""

import contextlib
import subprocess
import sys

from harness import FIXTURES

RULES = """
table inet lab {
    set away { type ipv4_addr; }
    chain input { type filter hook input priority 0; ip saddr @away drop; }
}
"""


def ip(command):
    subprocess.run(["ip", *command.split()], check=True, stderr=subprocess.PIPE, text=True)


class Network:
    """The bridge has its own namespace, which isolates it from the host's firewall and settings."""

    def __init__(self, nodes):
        self.count, self.cleanup = nodes, contextlib.ExitStack()

    def __enter__(self):
        with self.cleanup:
            self.number = self.claim()
            self.prefix = f"10.91.{self.number}"
            ip(f"link add {self.name} type veth peer name out netns {self.name}")
            self.cleanup.callback(ip, f"link delete {self.name}")
            ip(f"address add {self.prefix}.254/24 dev {self.name}")
            ip(f"link set {self.name} up")
            ip(f"-n {self.name} link add bridge type bridge")
            for link in ("bridge up", "out master bridge up"):
                ip(f"-n {self.name} link set {link}")
            for node in range(1, self.count + 1):
                self.join(node, node)
            self.cleanup = self.cleanup.pop_all()
        return self

    def __exit__(self, *error):
        return self.cleanup.__exit__(*error)

    @property
    def name(self):
        return f"sarsen{self.number}"

    def claim(self):
        """Reserves the first network number that no other lab on this host uses."""
        for self.number in range(100):
            with contextlib.suppress(subprocess.CalledProcessError):
                self.add(self.name)
                return self.number
        raise AssertionError("no free network number; look for leftovers with `ip netns`")

    def add(self, namespace):
        ip(f"netns add {namespace}")
        self.cleanup.callback(ip, f"netns delete {namespace}")

    def join(self, node, host):
        """Adds a machine whose IP and MAC addresses end in `host`."""
        namespace = self.namespace(node)
        self.add(namespace)
        ip(f"-n {self.name} link add node{node} type veth peer name eth0 netns {namespace}")
        ip(f"-n {self.name} link set node{node} master bridge up")
        ip(f"-n {namespace} address add {self.prefix}.{host}/24 dev eth0")
        ip(f"-n {namespace} link set eth0 address 02:00:00:00:00:{host:02x}")
        for link in ("lo", "eth0"):
            ip(f"-n {namespace} link set {link} up")
        self.rule(node, "-f -", RULES)

    def plug(self, machine, instead_of):
        """Connects `machine` in place of another one with the same address."""
        ip(f"-n {self.name} link set node{instead_of.number} down")
        ip(f"-n {self.name} link set node{machine.number} up")

    def namespace(self, node):
        return f"{self.name}-{node}"

    def rule(self, node, command, rules=None):
        subprocess.run([*self.command_prefix(node), "nft", *command.split()], input=rules, check=True, text=True)

    def command_prefix(self, node):
        """Returns a command prefix that executes in the node's network namespace."""
        return ("nsenter", f"--net=/run/netns/{self.namespace(node)}")

    def addresses(self, port):
        return [(f"{self.prefix}.{node}", port, self.command_prefix(node)) for node in range(1, self.count + 1)]

    def drop_one_way(self, sender, receiver):
        """Drops packets from `sender` to `receiver`, in that direction only."""
        self.rule(receiver.number, f"add element inet lab away {{ {sender.host} }}")

    def cut(self, one, other):
        self.drop_one_way(one, other)
        self.drop_one_way(other, one)

    def partition(self, *groups):
        """Cuts every link between nodes of different groups."""
        for number, group in enumerate(groups):
            for other in groups[number + 1 :]:
                for one in group:
                    for node in other:
                        self.cut(one, node)

    @contextlib.contextmanager
    def dropping(self, node, inbound="", outbound=""):
        """Drops the packets between a node and its peers that match these nftables expressions."""
        chains = [
            f"chain {hook} {{ type filter hook {hook} priority 0; ip {peer} != {self.prefix}.254 {match} drop; }}"
            for hook, peer, match in (("input", "saddr", inbound), ("output", "daddr", outbound))
            if match
        ]
        self.rule(node.number, "-f -", "\n".join(["table inet faults {", *chains, "}"]))
        yield
        self.rule(node.number, "delete table inet faults")

    @contextlib.contextmanager
    def delaying(self, node, seconds):
        """Delays all packets from and to a node."""
        inner, outer, bridge = (f"{name}{node.number}" for name in ("inner", "outer", "bridge"))
        relay = [sys.executable, FIXTURES / "delay_line.py", inner, outer, str(seconds)]
        with subprocess.Popen(["nsenter", f"--net=/run/netns/{self.name}", *relay], stdout=subprocess.PIPE) as process:
            try:
                process.stdout.readline()
                ip(f"-n {self.name} link add {bridge} up type bridge")
                for link, master in ((outer, "bridge"), (inner, bridge), (f"node{node.number}", bridge)):
                    ip(f"-n {self.name} link set {link} master {master} up")
                yield
                ip(f"-n {self.name} link set node{node.number} master bridge")
            finally:
                process.kill()

    def heal(self):
        for node in range(1, self.count + 1):
            self.rule(node, "flush set inet lab away")
