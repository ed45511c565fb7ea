"""The tarball and the Debian package of `scripts/release`. Run by `scripts/soak packaging`."""

import contextlib
import filecmp
import gzip
import os
import re
import shutil
import subprocess
import tarfile
import textwrap

import pytest

from harness import BINARY, PASSWORD, ROOT, USER, wait_until
from harness.logs import ServerLog, read_file
from harness.releases import Releases
from harness.sandbox import Sandbox

pytestmark = pytest.mark.slow

CONFIGURE = f"""
mkdir -p /mnt/drive{{1,2}} && chown sarsen: /mnt/drive{{1,2}}
sed -i -e 's|^#SARSEN_ROOT_USER=|SARSEN_ROOT_USER={USER}|' \\
    -e 's|^#SARSEN_ROOT_PASSWORD=|SARSEN_ROOT_PASSWORD={PASSWORD}|' \\
    -e 's|^#SARSEN_VOLUMES="/mnt.*|SARSEN_VOLUMES="/mnt/drive{{1...2}}"|' /etc/default/sarsen
"""
CLIENT = f"MC_HOST_store=http://{USER}:{PASSWORD}@127.0.0.1:9000 sarsen"


def run(*command, **options):
    result = subprocess.run(command, capture_output=True, text=True, **options)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result


def build(output, binary=BINARY, umask=0o022, **variables):
    environment = {**os.environ, "SARSEN_BINARY": str(binary), **variables}
    run(ROOT / "scripts/release", "--fast", "--output", output, env=environment, umask=umask)


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    path = tmp_path_factory.mktemp("dist")
    build(path)
    yield path
    shutil.rmtree(path)


@pytest.fixture(scope="module")
def deb(dist):
    return next(dist.glob("*.deb"))


@pytest.fixture(scope="module")
def unpacked(dist, deb):
    run("dpkg-deb", "--extract", deb, dist / "unpacked")
    return dist / "unpacked"


@pytest.fixture
def host(dist):
    """A machine that runs systemd and has the release files in /mnt."""
    with Sandbox(systemd=True) as sandbox:
        for file in filter(os.path.isfile, dist.iterdir()):
            os.link(file, sandbox.mnt / file.name)
        log = "[Service]\nStandardOutput=append:/mnt/server.log\n"
        sandbox.write("/run/systemd/system/sarsen.service.d/log.conf", log)
        # Container images exclude man pages, and updating their index is slow.
        sandbox.shell("rm -f /etc/dpkg/dpkg.cfg.d/* /var/lib/man-db/auto-update")
        with ServerLog("service", lambda: read_file(sandbox.mnt / "server.log")):
            yield sandbox
        print(sandbox.execute("tail -n 30 /mnt/server.log").stdout)


def manual_block(page, language, containing):
    """Returns the one code block of a page in docs/deploy that contains a text."""
    text = (ROOT / "docs/deploy" / page).read_text()
    (block,) = [it for it in re.findall(rf"```{language}\n(.*?) *```", text, re.DOTALL) if containing in it]
    return textwrap.dedent(block)


def service_property(host, name):
    return host.shell(f"systemctl show --value --property {name} sarsen")


def start(host):
    host.shell("timeout 120 systemctl enable --now sarsen")


def store_object(host):
    host.shell(f"head -c 1000000 /dev/urandom > /tmp/object; {CLIENT} mb store/photos")
    host.shell(f"{CLIENT} cp /tmp/object store/photos/")
    check_object(host)


def check_object(host):
    host.shell(f"{CLIENT} cat store/photos/object | cmp - /tmp/object")


def test_checksums_cover_both_packages(dist):
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=dist).stdout.count(": OK") == 2


def test_packages_are_identical_when_built_in_another_environment(dist, tmp_path):
    copy = shutil.copy(BINARY, tmp_path / "copy")
    build(tmp_path / "dist", copy, umask=0o077, TZ="Asia/Tokyo", LC_ALL="C.UTF-8", TMPDIR=str(tmp_path))
    assert (tmp_path / "dist/SHA256SUMS").read_text() == (dist / "SHA256SUMS").read_text()
    shutil.rmtree(tmp_path)


def test_tarball_has_the_files_of_a_prefix_owned_by_root(dist):
    with tarfile.open(next(dist.glob("*.tar.gz"))) as archive:
        members = archive.getmembers()
    assert {(member.uid, member.gid) for member in members} == {(0, 0)}
    modes = {member.name.partition("/")[2]: member.mode for member in members if member.isfile()}
    assert {name: mode for name, mode in modes.items() if "/man1/sarsen-" not in name} == {
        "bin/sarsen": 0o755,
        "lib/systemd/system/sarsen.service": 0o644,
        "share/bash-completion/completions/sarsen": 0o644,
        "share/doc/sarsen/LICENSE": 0o644,
        "share/doc/sarsen/sarsen.env": 0o644,
        "share/sarsen/sarsen-dashboard.json": 0o644,
        "share/sarsen/sarsen-rules.yml": 0o644,
        "share/fish/vendor_completions.d/sarsen.fish": 0o644,
        "share/man/man1/sarsen.1.gz": 0o644,
        "share/zsh/site-functions/_sarsen": 0o644,
    }


def test_deb_has_the_binary_the_licence_and_library_dependencies(deb, unpacked):
    assert filecmp.cmp(unpacked / "usr/bin/sarsen", BINARY, shallow=False)
    assert filecmp.cmp(unpacked / "usr/share/doc/sarsen/copyright", ROOT / "LICENSE", shallow=False)
    assert re.search(r"libc6 \(>= [\d.]+\)", run("dpkg-deb", "--field", deb, "Depends").stdout)


def test_environment_file_is_a_private_conffile_that_sets_nothing(deb, unpacked):
    file = unpacked / "etc/default/sarsen"
    assert run("dpkg-deb", "--info", deb, "conffiles").stdout == "/etc/default/sarsen\n"
    assert file.stat().st_mode & 0o777 == 0o640
    assert not re.search(r"^[^#\n]|PASSWORD=.", file.read_text(), re.MULTILINE)


def test_unit_has_a_low_exposure_score(unpacked):
    # The threshold is in tenths: 2.2 on a scale from 0 to 10.
    run(
        "systemd-analyze",
        "security",
        "--offline=true",
        "--threshold=22",
        unpacked / "lib/systemd/system/sarsen.service",
    )


def test_every_command_has_a_man_page_that_renders_without_warnings(unpacked):
    pages = {page.name.removesuffix(".1.gz"): page for page in (unpacked / "usr/share/man/man1").iterdir()}
    # The completion script is a list of the client commands that does not derive from --help.
    script = (unpacked / "usr/share/zsh/vendor-completions/_sarsen").read_text()
    commands = [name.split() for name in re.findall(r"_describe -t commands '(sarsen .*) commands'", script)]
    assert ["sarsen", "admin", "user", "add"] in commands
    for *parent, word in commands:
        if word != "help" and "-".join(parent) in pages and "-".join([*parent, word]) not in pages:
            # Only commands that --help hides have no page.
            assert f"\n  {word} " not in run(BINARY, *parent[1:], "--help").stdout, (parent, word)
    assert set(pages) >= {"sarsen-server", "sarsen-certs-renew", "sarsen-cluster-state-recover"}
    for name, page in pages.items():
        result = run("man", "--warnings", "--local-file", page, env={"PATH": os.environ["PATH"], "LANG": "C.UTF-8"})
        assert result.stderr == "", name
        assert "--help" in result.stdout, name
        for reference in re.findall(r"^\.BR (\S+) \(1\)", gzip.decompress(page.read_bytes()).decode(), re.MULTILINE):
            assert reference.replace("\\", "") in pages, name


def test_shells_load_the_completions(unpacked):
    share = unpacked / "usr/share"
    run("bash", "-ec", f". {share}/bash-completion/completions/sarsen; complete -p sarsen")
    run("zsh", "-n", share / "zsh/vendor-completions/_sarsen")
    script = f"source {share}/fish/vendor_completions.d/sarsen.fish; complete -C 'sarsen adm'"
    assert run("fish", "--no-config", "-c", script).stdout.startswith("admin")


@pytest.mark.root
def test_installation_does_not_start_an_unconfigured_server(host):
    host.shell("dpkg --install /mnt/*.deb")
    assert host.shell("dpkg --verify sarsen; systemd-analyze verify sarsen.service 2>&1") == ""
    assert (service_property(host, "ActiveState"), service_property(host, "UnitFileState")) == ("inactive", "disabled")
    assert host.shell("stat -c '%U %a' /var/lib/sarsen /etc/default/sarsen").splitlines() == ["sarsen 700", "root 640"]
    assert not host.succeeds("timeout 20 systemctl start sarsen")
    assert "no drives" in (host.mnt / "server.log").read_text()


@pytest.mark.root
def test_upgrade_keeps_the_server_running_and_purge_keeps_the_data(host):
    host.shell(f"dpkg --install /mnt/*.deb\n{CONFIGURE}")
    start(host)
    store_object(host)
    pid, settings = service_property(host, "MainPID"), host.shell("cat /etc/default/sarsen")
    assert "Seccomp:\t2" in host.shell(f"cat /proc/{pid}/status")

    output = host.shell("""
        dpkg-deb --raw-extract /mnt/*.deb /mnt/next
        sed -i 's/^Version: .*/&+1/' /mnt/next/DEBIAN/control
        dpkg-deb -Znone --build /mnt/next /mnt/next.package
        dpkg --install /mnt/next.package
    """)
    assert "was not restarted" in output
    assert (service_property(host, "MainPID"), host.shell("cat /etc/default/sarsen")) == (pid, settings)
    assert host.shell(f"readlink /proc/{pid}/exe").endswith("(deleted)")
    host.shell(f"{CLIENT} admin service restart --wait store")
    assert host.shell(f"readlink /proc/{pid}/exe") == "/usr/bin/sarsen"

    host.shell("dpkg --purge sarsen")
    assert not host.succeeds(f"test -e /proc/{pid}")
    assert host.shell("find /etc/default /etc/systemd -name 'sarsen*'") == ""
    assert host.shell("stat -c %U /var/lib/sarsen/cluster-secret") == "sarsen"

    host.shell(f"dpkg --install /mnt/*.deb\n{CONFIGURE}")
    start(host)
    check_object(host)


@pytest.mark.root
@pytest.mark.next_release
def test_update_waits_for_the_package_until_the_manual_makes_the_binary_writable(host):
    with contextlib.closing(Releases()) as releases:
        shutil.copy(releases.next, host.mnt / "next.bundle")
    key = f"echo SARSEN_UPDATE_MINISIGN_PUBKEY={releases.public_key} >> /etc/default/sarsen"
    host.shell(f"dpkg --install /mnt/*.deb\n{CONFIGURE}\n{key}")
    start(host)
    store_object(host)
    update = f"{CLIENT} admin update"
    host.shell(f"{update} store /mnt/next.bundle --yes --no-wait")
    wait_until("the turn begins", lambda: "waiting for image" in host.shell(f"{update} status store"), 60)
    host.shell(f"{update} cancel store")

    host.shell(manual_block("../operate/update.md", "shell", "ExecStart"))
    pid = service_property(host, "MainPID")
    host.shell(f"{update} store /mnt/next.bundle --yes")
    assert (service_property(host, "MainPID"), service_property(host, "NRestarts")) == (pid, "0")
    host.shell("systemctl stop sarsen")
    assert service_property(host, "Result") == "success"
    assert "stopping immediately" not in (host.mnt / "server.log").read_text()
    start(host)
    assert f"Version: {releases.new}" in host.shell(f"{CLIENT} admin info store")
    check_object(host)


@pytest.mark.root
def test_purge_keeps_an_environment_file_that_contains_the_cluster_secret(host):
    line = f"SARSEN_CLUSTER_SECRET={'ab' * 32}"
    host.shell(f"dpkg --install /mnt/*.deb; echo {line} >> /etc/default/sarsen; dpkg --purge sarsen")
    assert line in host.shell("cat /etc/default/sarsen.saved")
    assert host.shell("stat -c %a /etc/default/sarsen.saved") == "600"


@pytest.mark.root
def test_hardening_permits_drives_at_unusual_paths_and_generated_certificates(host):
    drives = "/home/drive /usr/local/share/drive /var/tmp/drive /srv/drive"
    # Drive URLs make the node look up its interfaces.
    urls = " ".join(f"https://192.0.2.1:443{drive}" for drive in drives.split())
    host.shell(f"dpkg --install /mnt/*.deb\n{CONFIGURE}\ninstall -d -o sarsen {drives} /etc/sarsen/certs")
    host.shell(f"""
        ip address add 192.0.2.1/32 dev lo
        printf '%s\\n' 'SARSEN_VOLUMES="{urls}"' SARSEN_ADDRESS=:443 SARSEN_CERTS_DIR=/etc/sarsen/certs \\
            >> /etc/default/sarsen
    """)
    drop_in = manual_block("systemd.md", "systemd", "CAP_NET_BIND_SERVICE")
    drop_in += "ExecStart=\nExecStart=/usr/bin/sarsen server --tls auto\n"
    host.write("/etc/systemd/system/sarsen.service.d/override.conf", drop_in)
    start(host)
    host.shell("curl --fail --insecure https://192.0.2.1/minio/health/cluster")
    host.shell(f"systemctl stop sarsen; for drive in {drives}; do test -s $drive/sarsen.json; done")
    assert service_property(host, "Result") == "success"


@pytest.mark.root
def test_tarball_installs_as_the_manual_describes_and_restarts_after_a_kill(host):
    host.shell("cd /mnt\n" + manual_block("packages.md", "shell", "tar --extract"))
    host.shell(CONFIGURE)
    start(host)
    store_object(host)
    host.shell("systemctl kill --signal KILL sarsen")
    wait_until(
        "systemd restarts the service",
        lambda: (service_property(host, "NRestarts"), service_property(host, "SubState")) == ("1", "running"),
        60,
    )
    check_object(host)


@pytest.mark.root
def test_unit_installs_from_the_source_tree_as_the_manual_describes(host):
    shutil.copytree(ROOT / "packaging", host.mnt / "packaging")
    shutil.copy(BINARY, host.root / "usr/local/bin/sarsen")
    host.shell("cd /mnt\n" + manual_block("systemd.md", "shell", "useradd") + CONFIGURE)
    host.write("/etc/systemd/system/sarsen.service.d/override.conf", manual_block("systemd.md", "systemd", "Requires"))
    start(host)
    store_object(host)
