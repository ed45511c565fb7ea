"""Options, markers and fixtures of the end-to-end tests."""

import contextlib
import functools
import os
import random
import re
import select
import signal
import time

import pytest

from harness import BINARY, Server, logs, selection
from harness.cluster.plan import Plan
from harness.isolation import enter_mount_namespace
from harness.releases import Releases
from harness.shared import SharedDeployment

TEST_PASSED_KEY = pytest.StashKey[bool]()
CPU_AT_START = pytest.StashKey[float]()
LONG_TIMEOUT_SECONDS = 900
CLEANUP_TIMEOUT_SECONDS = 30
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
# The tests whose servers keep the audit history and the usage history. Those of `docs` do not use the harness.
WITH_HISTORY = re.compile(
    r"tests/(update|released)/|/test_(audit_|usage_(?!counters)|examples|linearizability|power_loss"
    r"|single_node_growth|state_recovery|secret_rotation|standby|drive_import)|::test_idle_cluster_sends_no"
)
# Here, the tests that use a shared server keep them. test_concurrency.py compares its shard files.
WITH_SHARED_HISTORY = re.compile(r"tests/(s3|iam|console)/(?!test_concurrency)")

worker_pids = []

if "FAKETIME" in os.environ:
    # libfaketime 0.9.10 also shifts the monotonic deadline of `time.sleep`, which then fails with EINVAL.
    time.sleep = functools.partial(select.select, [], [], [])


def pytest_addoption(parser, pluginmanager):
    for plugin in logs, selection:
        pluginmanager.register(plugin)
    group = parser.getgroup("cluster", "cluster tests")
    group.addoption("--seconds", type=float, default=30, help="duration of each workload under faults (default 30)")
    group.addoption("--rounds", type=int, default=1, help="repetitions of tests that run in rounds (default 1)")
    group.addoption("--nodes", type=int, default=4, help="nodes per cluster (default 4)")
    group.addoption("--drives", type=int, default=4, help="drives per node (default 4)")
    group.addoption("--seed", help="seed for fault schedules and workloads (default: random)")


def pytest_configure(config):
    if hasattr(config, "workerinput"):
        config.option.seed = config.workerinput["seed"]
    elif config.option.seed is None:
        config.option.seed = str(random.randrange(1 << 32))
    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)


def interrupt(*_):
    """Aborts the run in this process and its workers. Later signals do not interrupt the cleanup."""
    for number in STOP_SIGNALS:
        # Not SIG_IGN, which child processes would inherit.
        signal.signal(number, lambda *_: None)
    for pid in worker_pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    raise KeyboardInterrupt


def pytest_xdist_setupnodes():
    # Importing the harness removed the variable. The workers need it, and remove it in turn.
    os.environ["SARSEN_BINARY"] = str(BINARY)


def pytest_configure_node(node):
    node.workerinput["seed"] = node.config.option.seed
    worker_pids.append(node.gateway.remote_exec("import os; channel.send(os.getpid())").receive())


def pytest_report_header(config):
    options = (f"--{name}={config.getoption(name)}" for name in ("seed", "nodes", "drives", "seconds", "rounds"))
    return [f"binary: {BINARY}", f"cluster: {' '.join(options)}"]


def pytest_generate_tests(metafunc):
    if metafunc.definition.get_closest_marker("also_on_cluster") and "server" in metafunc.fixturenames:
        targets = ["single_node", pytest.param("through_all_nodes", marks=pytest.mark.slow)]
        metafunc.parametrize("server", targets, indirect=True)


def pytest_collection_modifyitems(config, items):
    option = config.option
    for item in items:
        if item.get_closest_marker("root") and os.geteuid() != 0:
            item.add_marker(pytest.mark.skip(reason="needs root"))
        if (minimum := item.get_closest_marker("min_nodes")) and option.nodes < minimum.args[0]:
            item.add_marker(pytest.mark.skip(reason=f"needs at least {minimum.args[0]} nodes"))
        if option.timeout is None:
            is_long = any(map(item.get_closest_marker, ("slow", "timing"))) or "releases" in item.fixturenames
            seconds = LONG_TIMEOUT_SECONDS if is_long else float(config.getini("timeout"))
            # The timeout grows with the requested duration.
            if "plan" in item.fixturenames:
                seconds = seconds * option.rounds + 3 * option.seconds
            item.add_marker(pytest.mark.timeout(seconds))


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(settings):
    """Repeats a timeout: cleanup can block too, such as on joining threads that never stop."""
    result = yield
    if settings.method == "signal":
        signal.setitimer(signal.ITIMER_REAL, settings.timeout, CLEANUP_TIMEOUT_SECONDS)
    return result


def cpu_seconds():
    """Returns the CPU time of this process and of the children that it has reaped."""
    return sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item):
    item.stash[CPU_AT_START] = cpu_seconds()
    name, is_shared = f"{item.path}::{item.name}", {"server", "lab"} & set(item.fixturenames)
    Server.keeps_history = bool(WITH_HISTORY.search(name) or (is_shared and WITH_SHARED_HISTORY.search(name)))
    if item.get_closest_marker("root") and os.geteuid() == 0:
        enter_mount_namespace()
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    if call.when == "call":
        item.stash[TEST_PASSED_KEY] = call.excinfo is None
    elif call.when == "teardown":
        # A shared server's CPU time counts towards the test after which it stops.
        item.user_properties.append(("cpu_seconds", round(cpu_seconds() - item.stash[CPU_AT_START], 2)))
    return (yield)


@pytest.fixture(scope="session")
def plan(pytestconfig):
    """Cluster size, duration and seed. `plan.lab()` creates a cluster for one test."""
    option = pytestconfig.option
    return Plan(option.nodes, option.drives, option.seconds, option.rounds, option.seed)


@pytest.fixture(scope="session")
def releases():
    """A signing key and its release bundles. The next release is built on first use."""
    with contextlib.closing(Releases()) as releases:
        yield releases


@pytest.fixture(scope="module")
def deployments(plan):
    """The servers and clusters that the tests of one module share within a worker."""
    factories = {
        "server": Server,
        "lab": plan.lab,
        "isolated_lab": functools.partial(plan.lab, network=True, disks=True),
    }
    with contextlib.ExitStack() as stack:
        yield {
            name: stack.enter_context(contextlib.closing(SharedDeployment(create)))
            for name, create in factories.items()
        }


def use_deployment(request, name):
    return request.getfixturevalue("deployments")[name].use(lambda: not request.node.stash.get(TEST_PASSED_KEY, False))


@pytest.fixture
def server(request):
    """A running, shared server with four drives. See also the `also_on_cluster` marker."""
    if getattr(request, "param", None) == "through_all_nodes":
        yield request.getfixturevalue("lab").front
    else:
        with use_deployment(request, "server") as running:
            yield running


@pytest.fixture
def lab(request):
    """A running, shared cluster on loopback with plain directories. Tests must leave it healthy."""
    with use_deployment(request, "lab") as running:
        yield running


@pytest.fixture
def isolated_lab(request):
    """Like `lab`, with a network namespace per node and an XFS image per drive. Requires root."""
    assert request.node.get_closest_marker("root"), "tests that use isolated_lab need the root marker"
    with use_deployment(request, "isolated_lab") as running:
        yield running
