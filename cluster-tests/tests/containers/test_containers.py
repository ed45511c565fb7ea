"""The container image, the deployment recipes of the manual, and the Compose lab."""

import contextlib
import fcntl
import functools
import hashlib
import json
import os
import pathlib
import random
import re
import shutil
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
import yaml

from harness import BINARY, MIB, ROOT, SECRET, body, free_port
from harness.cluster.lab import Endpoint
from harness.logs import ServerLog
from harness.migration import assert_same, inventory, put_multipart, set_versioning
from harness.minio import find_program
from harness.releases import next_binary, version_of

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("images")]

PROJECT = "sarsen-lab-check"
USER, PASSWORD = "somebody", "a-password-for-a-test"
SIGN = [
    "--aws-sigv4",
    "aws:amz:us-east-1:s3",
    "--user",
    f"{USER}:{PASSWORD}",
    "--header",
    "x-amz-content-sha256: UNSIGNED-PAYLOAD",
]
ROOT_CREDENTIAL = ("--env", f"MINIO_ROOT_USER={USER}", "--env", f"MINIO_ROOT_PASSWORD={PASSWORD}")
ENVIRONMENT = {
    **os.environ,
    "SARSEN_BINARY": str(BINARY),
    "COMPOSE_PROJECT_NAME": PROJECT,
    "MINIO_ROOT_USER": USER,
    "MINIO_ROOT_PASSWORD": PASSWORD,
}
# Longer than a failover, and than an SDK retries by default.
RETRY_SECONDS = 20


def run(*command, **options):
    result = subprocess.run(command, cwd=ROOT, env=ENVIRONMENT, capture_output=True, **{"text": True, **options})
    if result.returncode:
        raise AssertionError(
            f"{' '.join(map(str, command))}: exit {result.returncode}\n{result.stdout}{result.stderr}"[-6000:]
        )
    return result.stdout


def lab(*args):
    return run("scripts/lab", *args)


def wait_until(label, condition, within=60):
    """Polls `condition` until it is true. Returns the seconds waited."""
    started = time.monotonic()
    while not condition():
        if time.monotonic() - started > within:
            raise AssertionError(f"not within {within} s: {label}")
        time.sleep(0.2)
    return time.monotonic() - started


def succeeds(*command):
    return subprocess.run(command, env=ENVIRONMENT, capture_output=True).returncode == 0


def read_log(container):
    command = ["docker", "logs", container]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace").stdout


def print_log(container):
    """Prints the end of a container's log, which pytest includes in the failure report."""
    print(f"--- log of {container}", *read_log(container).splitlines()[-40:], sep="\n", flush=True)


class Container:
    """A container of the image. It is ready once its health check passes."""

    def __init__(self, *command, options=(), root=ROOT_CREDENTIAL, image="sarsen"):
        # The image's default interval is too long for a test.
        self.id = run(
            "docker", "run", "--detach", "--health-interval", "500ms", *root, *options, image, *command
        ).strip()
        self.log = ServerLog(f"container-{self.id[:12]}", lambda: read_log(self.id))

    def __enter__(self):
        try:
            self.wait()
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def wait(self):
        wait_until("the container is healthy", lambda: self.state()["Health"]["Status"] == "healthy")

    def __exit__(self, error_type, *_):
        if error_type:
            print_log(self.id)
        self.log.close()
        run("docker", "rm", "--force", "--volumes", self.id)

    def state(self):
        state = json.loads(run("docker", "inspect", self.id))[0]["State"]
        if state["Status"] == "exited":
            raise AssertionError(f"the container ended with {state['ExitCode']}")
        return state

    def curl(self, *args):
        return run("docker", "exec", self.id, "curl", "--silent", "--show-error", "--fail", "--insecure", *SIGN, *args)

    def check_round_trip(self, url):
        """Uses the image's own curl to make a bucket, put a file into it, and get it back."""
        self.curl("--request", "PUT", f"{url}/bucket")
        self.curl("--upload-file", "/etc/os-release", f"{url}/bucket/key")
        self.check_download(url)

    def check_download(self, url):
        assert self.curl(f"{url}/bucket/key") == self.shell("cat /etc/os-release"), "content differs"

    def shell(self, command):
        return run("docker", "exec", self.id, "sh", "-c", command)

    def secrets(self):
        """The files that hold the cluster secret, or a share of it."""
        return sorted(
            self.shell(
                "find /data* /state /tmp /var/lib -name cluster-secret -o -name 'sarsen.share*' 2>/dev/null || true"
            ).split()
        )


@pytest.fixture(scope="module")
def images():
    """Starts the Docker engine if necessary and builds the images."""
    # Image tags and the engine are global, so concurrent test runs take turns.
    with open(ROOT / "scripts/lab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        ENVIRONMENT["LAB_ADDRESS"] = f"127.0.0.1:{free_port()}"
        ENVIRONMENT["LAB_CONSOLE_ADDRESS"] = f"127.0.0.1:{free_port()}"
        try:
            lab("images")
            yield
        finally:
            lab("down")


@pytest.fixture(scope="module")
def started_lab(images):
    """Starts four nodes and a load balancer. The teardown of `images` removes them."""
    with ServerLog("compose-lab", lambda: lab("logs") if succeeds("docker", "info") else ""):
        lab("up")
        yield


@pytest.fixture
def compose_lab(started_lab, request):
    """The shared lab. If the test fails, prints the load and the logs of the nodes and the balancer."""
    failures = request.session.testsfailed
    yield
    if request.session.testsfailed == failures or not succeeds("docker", "info"):
        return
    print(f"load average: {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores", flush=True)
    label = f"label=com.docker.compose.project={PROJECT}"
    names = sorted(run("docker", "ps", "--all", "--filter", label, "--format", "{{.Names}}").split())
    subprocess.run(["docker", "stats", "--no-stream", "--format", "{{.Name}}: {{.CPUPerc}} CPU, {{.MemUsage}}", *names])
    for name in names:
        print_log(name)


def test_images_are_built():
    run("docker", "image", "inspect", "sarsen", "sarsen-lab")


def test_compose_builds_each_image_once():
    services = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"].values()
    assert sorted(service["image"] for service in services if "build" in service) == ["sarsen", "sarsen-lab"]


def test_default_command_serves_and_stops_on_sigterm():
    with Container() as container:
        container.check_round_trip("http://127.0.0.1:9000")
        run("docker", "stop", "--time", "20", container.id)
        code = run("docker", "inspect", "--format", "{{.State.ExitCode}}", container.id).strip()
        assert code == "0", f"exit {code} after SIGTERM"


def test_mc_ready_works_without_configuration():
    for options in [], ["--user", "54321"]:
        with Container(options=options, root=()) as container:
            output = run("docker", "exec", container.id, "timeout", "20", "mc", "ready", "local")
            assert "is ready" in output, output


def test_minio_command_runs_as_any_user_on_a_custom_port():
    with Container("minio", "server", "/data", "--address", ":9100", options=["--user", "54321:54321"]) as container:
        container.check_round_trip("http://127.0.0.1:9100")


def test_server_starts_from_a_shell():
    command = "mkdir -p /data/drives && minio server --address ':9200' --console-address ':9300' /data/drives/{1...4}"
    with Container("sh", "-c", command, options=["--user", "54321:0"]) as container:
        container.check_round_trip("http://127.0.0.1:9200")
        page = run("docker", "exec", container.id, "curl", "--fail", "--silent", "http://127.0.0.1:9300/")
        assert "<script" in page, "the image does not serve the console"


def test_precreated_directories_become_buckets():
    with Container("sh", "-c", "mkdir -p /data/photos && minio server /data", options=["--user", "54321"]) as container:
        assert "<Name>photos</Name>" in container.curl("http://127.0.0.1:9000/"), "the bucket is missing"


def test_drives_are_read_from_the_environment():
    with Container(options=["--env", "MINIO_VOLUMES=/data/drive{1...4}", "--env", "MINIO_ADDRESS=:9400"]) as container:
        container.check_round_trip("http://127.0.0.1:9400")


def test_certificates_are_found_where_minio_has_them():
    with tempfile.TemporaryDirectory() as directory:
        run(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=lab",
            "-keyout",
            f"{directory}/private.key",
            "-out",
            f"{directory}/public.crt",
        )
        run("chmod", "-R", "a+rX", directory)
        for home, options in [
            ("/root", []),
            ("/root", ["--user", "54321"]),
            ("/home/me", ["--user", "54321", "--env", "HOME=/home/me"]),
        ]:
            with Container(
                "server", "/data", options=[*options, "--volume", f"{directory}:{home}/.minio/certs:ro"]
            ) as container:
                container.check_round_trip("https://127.0.0.1:9000")


def test_docker_secrets_set_root_and_any_user_can_save_aliases():
    with tempfile.TemporaryDirectory() as directory:
        pathlib.Path(directory, "access_key").write_text(USER)
        pathlib.Path(directory, "secret_key").write_text(PASSWORD + "\n")
        run("chmod", "-R", "a+rX", directory)
        with Container(options=["--user", "54321", "--volume", f"{directory}:/run/secrets:ro"], root=()) as container:
            container.shell(f"mc alias set mine http://localhost:9000 {USER} {PASSWORD} && mc mb mine/bucket")


def test_server_runs_on_tmpfs_and_logs_the_api_line():
    with Container(options=["--tmpfs", "/data", "--env", "MINIO_CI_CD=on"]) as container:
        wait_until(
            "the banner is logged",
            lambda: b"API:" in subprocess.run(["docker", "logs", container.id], capture_output=True).stderr,
            5,
        )
        container.check_round_trip("http://127.0.0.1:9000")


def test_slow_downloads_stay_within_the_memory_of_the_container():
    with Container(options=["--memory", "256m", "--memory-swap", "256m", "--publish", "127.0.0.1::9000"]) as container:
        url = "http://" + run("docker", "port", container.id, "9000").strip()
        run("curl", "--fail", *SIGN, "--request", "PUT", f"{url}/bucket")
        run(
            "curl",
            "--fail",
            *SIGN,
            "--request",
            "PUT",
            "--data-binary",
            "@-",
            f"{url}/bucket/large",
            input=os.urandom(40 << 20),
            text=False,
        )
        slow_download = [
            "curl",
            "--silent",
            *SIGN,
            "--limit-rate",
            "500k",
            "--max-time",
            "6",
            "--output",
            os.devnull,
            f"{url}/bucket/large",
        ]
        for reader in [subprocess.Popen(slow_download) for _ in range(200)]:
            reader.wait()
        container.state()
        assert len(run("curl", "--fail", *SIGN, f"{url}/bucket/large", text=False)) == 40 << 20


def test_entrypoint_accepts_every_subcommand():
    for word in ("server", "cluster-state", "certs"):
        run("docker", "run", "--rm", "sarsen", word, "--help")


def test_health_check_fails_without_a_server():
    container = run("docker", "run", "--detach", "sarsen", "sleep", "60").strip()
    try:
        assert not succeeds("docker", "exec", container, "sarsen-health"), "healthy without a server"
    finally:
        run("docker", "rm", "--force", "--volumes", container)


def recipe(page, pattern):
    """Returns the only match of `pattern` in a page of the manual, ignoring indentation."""
    text = re.sub(r"(?m)^ +", "", (ROOT / "docs" / page).read_text())
    (found,) = re.findall(pattern, text, re.MULTILINE)
    return found


@contextlib.contextmanager
def docker_resource(kind, name):
    """Creates a temporary volume or network."""
    name = f"{PROJECT}-{name}"
    run("docker", kind, "create", "--label", f"com.docker.compose.project={PROJECT}", name)
    try:
        yield name
    finally:
        run("docker", kind, "rm", name)


def test_drives_need_the_state_volume_or_the_root_password():
    for user in "0", "54321":
        with docker_resource("volume", "data") as data, docker_resource("volume", "state") as state:
            drives = ["--user", user, "--volume", f"{data}:/data"]
            options = [
                *drives,
                *recipe("deploy/containers.md", r"`(-v state:[^`]*)`").replace("state:", f"{state}:").split(),
            ]
            with Container(options=options) as container:
                container.check_round_trip("http://127.0.0.1:9000")
                assert container.secrets() == ["/state/cluster-secret"], container.secrets()
            thief = subprocess.run(
                [
                    "docker",
                    "run",
                    "--rm",
                    *("--env", "SARSEN_ROOT_USER=thief", "--env", "SARSEN_ROOT_PASSWORD=a-wrong-password"),
                    *drives,
                    "sarsen",
                    "timeout",
                    "20",
                    "sarsen",
                    "server",
                    "/data",
                ],
                capture_output=True,
                text=True,
            )
            assert "the cluster secret of this deployment is not in" in thief.stderr, thief
            for variant in options, drives:
                with Container(options=variant) as container:
                    container.check_download("http://127.0.0.1:9000")


def test_three_nodes_start_on_one_host():
    lines = recipe("getting-started/test-cluster.md", r"^drives=[^`]*").splitlines()
    # The image's health check finds --address only in a command of one line.
    with Container("sh", "-c", "; ".join(["cd /tmp", *lines, "wait"]), options=["--user", "54321"]) as container:
        container.check_round_trip("http://127.0.0.1:9001")
        wait_until(
            "the last node is ready",
            lambda: succeeds(
                "docker", "exec", container.id, "curl", "--fail", "http://127.0.0.1:9003/minio/health/ready"
            ),
        )
        container.check_download("http://127.0.0.1:9003")
        assert container.secrets() == [f"/tmp/state{number}/cluster-secret" for number in "123"], container.secrets()


@pytest.mark.slow
def test_four_hosts_start_with_the_same_two_lines():
    lines = (
        recipe("deploy/cluster.md", r"^export MINIO_ROOT_USER=.*\nsarsen server .*")
        .replace("operator", USER)
        .replace("a-long-secret", PASSWORD)
    )
    with docker_resource("network", "hosts") as network, contextlib.ExitStack() as cleanup:
        hosts = []
        for name in "node1", "node2", "node3", "node4":
            command = f"sarsen certs ca /ca && sarsen certs node --ca /ca ~/.sarsen/certs {name} && {lines}"
            hosts.append(
                Container(
                    "sh",
                    "-c",
                    command,
                    root=(),
                    options=["--network", network, "--hostname", name, "--network-alias", name],
                )
            )
            cleanup.push(hosts[-1].__exit__)
        for host in hosts:
            host.wait()
        hosts[0].check_round_trip("https://node1:9000")
        for host in hosts:
            host.check_download("https://127.0.0.1:9000")
            assert host.secrets() == ["/var/lib/sarsen/cluster-secret"], host.secrets()


# A host on which MinIO's package was set up, as far as that matters here.
HOST = f"""FROM sarsen
RUN apt-get update -q && apt-get install -q -y --no-install-recommends systemd && useradd --system minio-user && cp /usr/bin/sarsen /usr/local/bin
RUN printf '%s\\n' MINIO_ROOT_USER={USER} MINIO_ROOT_PASSWORD={PASSWORD} 'MINIO_VOLUMES="/data/drive{{1...4}}"' \
    'MINIO_OPTS="--console-address :9001"' > /etc/default/minio
RUN printf '%s\\n' [Service] Type=notify User=minio-user WorkingDirectory=/usr/local EnvironmentFile=-/etc/default/minio Restart=always \
    'ExecStart=/usr/local/bin/minio server $MINIO_OPTS $MINIO_VOLUMES' TimeoutSec=infinity SendSIGKILL=no > /lib/systemd/system/minio.service
HEALTHCHECK CMD systemctl is-active basic.target
"""


@pytest.mark.slow
def test_minio_systemd_unit_starts_the_server_and_restarts_it_after_a_kill():
    run("docker", "build", "--network", "host", "--tag", "sarsen-host", "-", input=HOST)
    boot = "umount --recursive /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec /lib/systemd/systemd"
    options = [
        "--cap-add",
        "SYS_ADMIN",
        "--security-opt",
        "apparmor=unconfined",
        "--cgroupns",
        "private",
        "--tmpfs",
        "/run",
        "--env",
        "container=docker",
    ]
    with Container("sh", "-c", boot, root=(), options=options, image="sarsen-host") as host:

        def is_ready():
            return succeeds("docker", "exec", host.id, "sarsen-health")

        edit = "cd /etc/systemd/system && mkdir minio.service.d && cat > minio.service.d/override.conf && systemctl daemon-reload"
        run(
            "docker",
            "exec",
            "--interactive",
            host.id,
            "sh",
            "-c",
            edit,
            input=recipe("deploy/install.md", r"^```ini\n([^`]*)"),
        )
        host.shell("timeout 20 systemctl start minio")
        assert is_ready(), "the server is not ready after systemctl start returned"
        host.check_round_trip("http://127.0.0.1:9000")
        assert host.secrets() == ["/var/lib/sarsen/cluster-secret"], host.secrets()
        host.shell("systemctl kill --signal KILL minio")
        wait_until(
            "systemd restarts the service",
            lambda: host.shell("systemctl show --value -p NRestarts minio") == "1\n" and is_ready(),
        )
        host.check_download("http://127.0.0.1:9000")
        result = host.shell("timeout 20 systemctl stop minio && systemctl show --value -p Result minio")
        assert result == "success\n", result


# Stand-ins for the public images, which the tests do not pull.
MINIO_IMAGE = """FROM sarsen-base
COPY minio mc /usr/bin/
ENV MINIO_UPDATE=off MINIO_CI_CD=on
ENTRYPOINT ["minio"]
"""
NGINX_IMAGE = """FROM sarsen-base
RUN apt-get update -q && apt-get install -q -y --no-install-recommends nginx-light
CMD ["nginx", "-g", "daemon off;"]
"""


class MinioCompose:
    """The services of minio-compose.yml. `proxy` leads to them."""

    def __init__(self):
        self.proxy, self.console = Endpoint("127.0.0.1", free_port()), f"127.0.0.1:{free_port()}"
        self.proxy.client = functools.partial(self.proxy.client, secret=PASSWORD, user=USER)
        self.image = "sarsen-test-minio"
        self.log = ServerLog("minio-compose", lambda: self("logs", "--no-color"))

    def __call__(self, *args):
        program = ["docker", "compose"] if succeeds("docker", "compose", "version") else ["docker-compose"]
        variables = [f"IMAGE={self.image}", f"S3_ADDRESS={self.proxy.address}", f"CONSOLE_ADDRESS={self.console}"]
        file = pathlib.Path(__file__).with_name("minio-compose.yml")
        return run("env", *variables, *program, "--project-name", f"{PROJECT}-minio", "--file", file, *args)

    def up(self, image):
        """Starts the services with `image`, or replaces them, and waits until all nodes are healthy."""
        self.image = image
        self("up", "--detach")
        nodes = self("ps", "--quiet", *(f"minio{number}" for number in "1234")).split()
        inspect = [
            "docker",
            "inspect",
            "--format",
            "{{.RestartCount}} {{.Config.Image}} {{.State.Health.Status}}",
            *nodes,
        ]

        def is_healthy():
            states = [line.split() for line in run(*inspect).splitlines()]
            # A node of MinIO sometimes exits in its first start.
            assert image != "sarsen" or all(it[0] == "0" for it in states), self("logs", "--no-color", "--tail", "10")
            return [it[1:] for it in states] == [[image, "healthy"]] * 4

        wait_until(f"{image} is healthy", is_healthy, within=300)

    def close(self):
        self.log.close()
        self("down", "--volumes", "--timeout", "0")
        self.proxy.remove_home()


@pytest.mark.slow
@pytest.mark.skipif(not (find_program("minio") and find_program("mc")), reason="needs minio and mc in PATH")
def test_compose_file_of_minio_works_after_a_change_of_image(tmp_path):
    for name in "minio", "mc":
        shutil.copy(find_program(name), tmp_path / name)
    run("docker", "build", "--tag", "sarsen-test-minio", "--file", "-", tmp_path, input=MINIO_IMAGE)
    run("docker", "build", "--network", "host", "--tag", "sarsen-test-nginx", "-", input=NGINX_IMAGE)
    with contextlib.closing(MinioCompose()) as compose:
        compose.up("sarsen-test-minio")
        proxy, s3 = compose.proxy, compose.proxy.client()
        s3.create_bucket(Bucket="photos")
        set_versioning(s3, "photos", "Enabled")
        for number, size in enumerate([0, 1000, 300_000, 3 * MIB] * 2):
            s3.put_object(Bucket="photos", Key=f"k{number % 3}", Body=body(number, size), Tagging=f"n={number}")
        s3.delete_object(Bucket="photos", Key="k0")
        put_multipart(s3, "photos", "parts")
        commands = (
            f"mc alias set own http://localhost:9000 {USER} {PASSWORD}"
            f" && mc admin user add own ann {SECRET} && mc admin policy attach own readwrite --user ann"
        )
        compose("exec", "-T", "minio1", "sh", "-c", commands)
        on_minio = inventory(proxy)

        compose.up("sarsen")
        assert_same(inventory(proxy), on_minio)
        proxy.client(secret=SECRET, user="ann").put_object(Bucket="photos", Key="new", Body=body(9, MIB))
        assert "<script" in run("curl", "--fail", "--silent", f"http://{compose.console}/")
        on_sarsen = inventory(proxy)
        # New containers have only the volumes.
        compose("down")
        compose.up("sarsen")
        assert_same(inventory(proxy), on_sarsen)

        compose.up("sarsen-test-minio")
        assert_same(inventory(proxy), on_minio)


class Client:
    """Uses the lab through its load balancer, and retries as SDKs do."""

    def __init__(self):
        self.objects, self.slowest = {}, 0.0

    def curl(self, path, *args, **options):
        """Retries one request until it succeeds."""
        started = time.monotonic()
        command = [
            "curl",
            "--silent",
            "--show-error",
            "--fail",
            "--max-time",
            "10",
            "--config",
            f"target/{PROJECT}/curl.conf",
        ]
        while True:
            try:
                return run(*command, *args, f"https://{ENVIRONMENT['LAB_ADDRESS']}/{path}", text=False, **options)
            except AssertionError:
                if time.monotonic() - started > RETRY_SECONDS:
                    raise
                time.sleep(0.1)
            finally:
                self.slowest = max(self.slowest, time.monotonic() - started)

    def put(self, prefix, sizes):
        for number, size in enumerate(sizes):
            data = random.randbytes(size)
            # Upload from a file, because S3 requires a Content-Length.
            with tempfile.NamedTemporaryFile() as file:
                file.write(data)
                file.flush()
                self.curl(f"bucket/{prefix}/{number}", "--upload-file", file.name)
            self.objects[f"{prefix}/{number}"] = hashlib.sha256(data).digest()

    def get_all(self):
        for key, digest in self.objects.items():
            assert hashlib.sha256(self.curl(f"bucket/{key}")).digest() == digest, f"content of {key} differs"


def exec_prefix(number):
    """Returns the command prefix for a node's container."""
    service = f"label=com.docker.compose.service=node{number}"
    return (
        "docker",
        "exec",
        run(
            "docker", "ps", "--quiet", "--filter", f"label=com.docker.compose.project={PROJECT}", "--filter", service
        ).strip(),
    )


def node_can_fetch(number, url):
    """Returns whether the node can fetch `url`."""
    return succeeds(*exec_prefix(number), "curl", "--silent", "--fail", "--insecure", "--max-time", "2", url)


def shards(number):
    """Returns the node's shard file paths without their extensions."""
    found = run(*exec_prefix(number), "sh", "-c", "find /data?/shards -type f").split()
    return {path.partition(".")[0] for path in found}


@pytest.mark.usefixtures("compose_lab")
def test_setup_file_creates_its_bucket():
    Client().curl("demo", "--head")


@pytest.mark.usefixtures("compose_lab")
def test_console_shows_the_published_s3_address():
    config = run(
        "curl",
        "--fail",
        "--header",
        "X-Sarsen-Console: 1",
        "--insecure",
        "--retry",
        "5",
        f"https://{ENVIRONMENT['LAB_CONSOLE_ADDRESS']}/api/config",
    )
    assert json.loads(config)["serverUrl"] == f"https://{ENVIRONMENT['LAB_ADDRESS']}"


@pytest.mark.usefixtures("compose_lab")
def test_node_is_restarted_after_it_exits():
    *_, container = prefix = exec_prefix(4)
    run(*prefix, "sh", "-c", "kill 1")
    inspect = ["docker", "inspect", "--format", "{{.RestartCount}} {{.State.Health.Status}}", container]
    wait_until("node 4 is healthy again", lambda: run(*inspect) == "1 healthy\n", within=120)
    url = "https://127.0.0.1:9000/minio/health/cluster?maintenance=true"
    wait_until("another node is safe to stop", lambda: node_can_fetch(1, url), within=120)


@pytest.mark.usefixtures("compose_lab")
def test_four_nodes_serve_while_one_is_dead():
    sizes = [1, 4096, 200_000, 1 << 20, 20 << 20] + [1000] * 20
    client = Client()
    client.curl("bucket", "--request", "PUT")
    client.put("all", sizes)
    client.get_all()
    for dead, next_one in (1, 2), (2, 3):
        client.slowest = 0.0
        lab("kill", str(dead))
        client.put(f"without-{dead}", sizes)
        client.get_all()
        print(
            f"       node {dead} killed: the slowest of {len(sizes) + len(client.objects)} requests took {client.slowest:.1f} s",
            flush=True,
        )
        lab("heal")
        wait_until(f"node {dead} has the shards that it missed", lambda: shards(dead) >= shards(4), within=120)
        # Kill the next node only when the erasure set tolerates it.
        url = "https://127.0.0.1:9000/minio/health/cluster?maintenance=true"
        took = wait_until(f"node {next_one} is safe to stop", lambda: node_can_fetch(next_one, url), within=120)
        print(f"       node {dead} is back: another was safe to stop {took:.1f} s after it was ready", flush=True)
        client.get_all()


@pytest.mark.usefixtures("compose_lab")
def test_cluster_secret_is_off_the_drives():
    secrets = {run(*exec_prefix(number), "cat", "/state/cluster-secret") for number in "1234"}
    assert len(secrets) == 1, "the nodes keep different secrets"
    for number in "1234":
        shares = run(*exec_prefix(number), "sh", "-c", "find /data? -name 'sarsen.share*'")
        assert not shares, f"node {number} has {shares}"


@pytest.mark.usefixtures("compose_lab")
def test_lab_cut_blocks_a_link_until_lab_heal():
    def can_reach(one, other):
        return node_can_fetch(one, f"https://node{other}:9000/minio/health/live")

    lab("cut", "3", "4")
    reachable = [can_reach(3, 4), can_reach(4, 3), can_reach(3, 1), can_reach(1, 4)]
    assert reachable == [False, False, True, True], f"while 3 and 4 are cut off from each other: {reachable}"
    lab("heal")
    assert can_reach(3, 4) and can_reach(4, 3), "nodes 3 and 4 cannot reach each other after the link was restored"


@pytest.mark.usefixtures("compose_lab")
def test_lab_logs_shows_all_nodes_or_one():
    def starts(*number):
        """Returns the readiness lines of the log."""
        return [line for line in lab("logs", *number).splitlines() if "S3 API " in line]

    sources = [line.partition("|")[0] for line in starts()]
    for number in "1234":
        alone, among_all = len(starts(number)), sum(f"node{number}" in source for source in sources)
        assert alone == among_all > 0, f"starts of node {number}: {alone} in its own log, {among_all} in that of all"


@pytest.mark.slow
@pytest.mark.usefixtures("compose_lab")
@pytest.mark.next_release
def test_lab_upgrade_replaces_every_container_while_the_cluster_serves():
    client = Client()
    run("curl", "-s", "-K", f"target/{PROJECT}/curl.conf", "-XPUT", f"https://{ENVIRONMENT['LAB_ADDRESS']}/bucket")
    with ThreadPoolExecutor(1) as pool:
        upgrade = pool.submit(lab, "upgrade", next_binary())
        while not wait([upgrade], 1).done:
            client.put(f"upgrade-{len(client.objects)}", [200_000])
    print(f"{upgrade.result()}the slowest of {len(client.objects)} uploads took {client.slowest:.1f} s")
    assert upgrade.result().count("is waiting for image") == 4
    for number in "1234":
        assert version_of(next_binary()) in run(*exec_prefix(number), "sarsen", "--version")
    client.get_all()


@pytest.mark.usefixtures("compose_lab")
def test_lab_down_removes_everything():
    """Must be the last test of this module, because it stops the lab and the engine."""
    lab("down")
    if succeeds("docker", "info"):
        for kind in ["ps", "--all"], ["volume", "ls"], ["network", "ls"]:
            left = run("docker", *kind, "--quiet", "--filter", f"label=com.docker.compose.project={PROJECT}")
            assert not left, f"{kind[0]}: {left}"
