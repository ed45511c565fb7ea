"""A disposable copy of this machine, in which tests can install packages and run systemd."""

import contextlib
import pathlib
import subprocess
import tempfile

from harness.assertions import wait_until

ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/tmp", "container": "sarsen-test"}

# Arguments: a directory for the changes, the directory to mount at /mnt, and the command of process 1.
SET_UP = """
cd "$1"
mkdir -p upper work root
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work none root
cd root
for directory in dev run tmp; do mount -t tmpfs none $directory; done
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/pts dev/shm
mount -t devpts -o newinstance none dev/pts
ln -s pts/ptmx dev/ptmx
mount -t proc none proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro none sys
mount --rbind "$2" mnt
: > etc/fstab
ip link set lo up
mkdir -p host
pivot_root . host
umount --lazy /host
shift 2
touch /run/sandbox-ready
exec "$@"
"""

# Starts no unit and runs no generator of the real machine.
BOOT = """
[ -e /booted ] || rm -rf /etc/systemd/system/* /lib/systemd/system/*.wants /lib/systemd/system-generators
touch /booted
mount -t cgroup2 none /sys/fs/cgroup
exec /lib/systemd/systemd --unit=sysinit.target --default-standard-output=null
"""


class Sandbox:
    """Namespaces around a copy-on-write view of the root file system. Requires root.

    Changes are kept in memory, except below /mnt, which is `self.mnt` outside. `network` is a
    command prefix that enters a network namespace.
    """

    def __init__(self, systemd=False, network=("unshare", "--net")):
        self.systemd, self.network = systemd, network

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            self.home = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sarsen-sandbox-")))
            self.mnt = self.home / "mnt"
            self.mnt.mkdir()
            subprocess.run(["mount", "--mkdir", "-t", "tmpfs", "none", self.home / "layers"], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", self.home / "layers"], check=True)
            self.boot()
            stack.callback(lambda: self.running.close())
            self.cleanup = stack.pop_all()
        return self

    def reboot(self):
        """Kills all processes, and starts systemd and the enabled units again."""
        self.running.close()
        self.boot()
        self.shell("systemctl start --no-block multi-user.target")

    def boot(self):
        with contextlib.ExitStack() as stack:
            home = self.home
            command = [*self.network, *"unshare --mount --pid --ipc --uts --cgroup --kill-child sh -ec".split()]
            command += [SET_UP, "sh", home / "layers", self.mnt]
            command += ["sh", "-ec", BOOT] if self.systemd else ["sleep", "infinity"]
            if self.systemd:
                # systemd takes over every process in the cgroup that it starts in.
                procs = stack.enter_context(child_cgroup(home.name)) / "cgroup.procs"
                command = ["sh", "-ec", 'echo $$ > "$0"; exec "$@"', procs, *command]
            process = subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL)
            stack.callback(process.wait)
            stack.callback(process.kill)

            children = pathlib.Path(f"/proc/{process.pid}/task/{process.pid}/children")
            wait_until("the sandbox has a process", children.read_text)
            self.pid = children.read_text().strip()
            self.root = pathlib.Path(f"/proc/{self.pid}/root")
            # No command may enter before the root has been replaced.
            wait_until("the sandbox is set up", (self.root / "run/sandbox-ready").exists)
            if self.systemd:
                wait_until("systemd has started", lambda: self.succeeds("systemctl is-active sysinit.target"), 60)
            self.running = stack.pop_all()

    def __exit__(self, *_):
        self.cleanup.close()

    def command(self, *arguments):
        """Returns a command line that runs the arguments in the sandbox."""
        return ["nsenter", "--target", self.pid, *"--mount --net --pid --ipc --uts --root --wd".split(), *arguments]

    def execute(self, script):
        command = self.command("bash", "-ec", script)
        return subprocess.run(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def succeeds(self, script):
        return self.execute(script).returncode == 0

    def shell(self, script):
        """Runs a script that must succeed, and returns its stripped output."""
        result = self.execute(script)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout.strip()

    def write(self, path, text):
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)


@contextlib.contextmanager
def child_cgroup(name):
    """Creates a cgroup v2 below that of this process, and removes it with its descendants."""
    mount = subprocess.check_output("findmnt -nf -t cgroup2 -o TARGET".split(), text=True).strip()
    own = pathlib.Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    path = pathlib.Path(mount + own, name)
    path.mkdir()
    try:
        yield path
    finally:
        wait_until("the cgroup is empty", lambda: "populated 0" in (path / "cgroup.events").read_text())
        subprocess.run(["find", path, "-depth", "-type", "d", "-delete"], check=True)
