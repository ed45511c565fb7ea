"""Cluster bootstrap with late, missing and misconfigured nodes."""

import shutil
import subprocess
import time

import pytest

import census
from harness import Server, assert_equal, wait_until
from harness.cluster.clocks import HOUR
from harness.cluster.lab import bind_mount_prefix, loopback
from harness.cluster.probes import LOG_WAIT_SECONDS, assert_serving, verify_without_node, wait_for_warning
from harness.dataset import fill, verify


def peer_that_logged(lab, outlier, message):
    """Returns a peer that logged `message`. Not all do, because the rejected node exits once a
    majority has responded.
    """
    return next((node for node in lab.others(outlier) if message in node.log.read_text()), None)


def start_with_a_secret(lab):
    for node in lab.nodes:
        node.root["SARSEN_CLUSTER_SECRET"] = "5a" * 32
    lab.start()


@pytest.mark.min_nodes(3)
def test_bootstrap_succeeds_with_staggered_starts_in_any_order(plan):
    rng = plan.rng("order")
    for _ in range(plan.rounds):
        with plan.lab() as lab:
            order = rng.sample(lab.nodes, plan.nodes)
            for number, node in enumerate(order):
                node.spawn()
                time.sleep(rng.uniform(0, plan.seconds / 15))
                if number < plan.nodes // 2:
                    assert_equal(
                        [item.is_ready() for item in lab.alive()],
                        [False] * (number + 1),
                        "readiness of the started nodes without a majority",
                    )
            for node in order:
                node.wait()
            assert_serving(lab, [], f"nodes started in the order {', '.join(map(str, order))}")


@pytest.mark.min_nodes(3)
@pytest.mark.smoke
@pytest.mark.slow
def test_bootstrap_does_not_wait_for_a_missing_node(plan):
    with plan.lab() as lab:
        missing = plan.rng("missing").choice(lab.nodes)
        present, stored = lab.others(missing), []
        lab.start(*present)
        assert_serving(lab, stored, f"{missing} was never started")
        lab.kill()
        lab.start(*present)
        assert_serving(lab, stored, f"{missing} was never started, after a restart")
        missing.start()
        lab.wait_healed()
        verify_without_node(lab, present[0], stored, f"{missing} joined late")


def check_join_rejected(plan, pattern, peer_message, common_env=None, **overrides):
    """A misconfigured node logs `pattern` and a peer logs `peer_message`. The node joins once it is corrected."""
    with plan.lab() as lab:
        for node in lab.nodes:
            node.root = {**node.root, **(common_env or {})}
        outlier, stored = lab.nodes[1], []
        peer_message = peer_message.format(address=outlier.address)
        original = {name: getattr(outlier, name) for name in overrides}
        vars(outlier).update({name: change(original[name]) for name, change in overrides.items()})
        outlier.spawn()
        lab.start(*lab.others(outlier))
        wait_for_warning(outlier, pattern)
        wait_until(
            f"a peer logs {peer_message}", lambda: peer_that_logged(lab, outlier, peer_message), LOG_WAIT_SECONDS
        )
        assert_equal(outlier.is_alive() and outlier.is_ready(), False, f"{outlier} is ready")
        outlier.kill()
        assert_serving(lab, stored, f"{outlier} is misconfigured")
        vars(outlier).update(original)
        outlier.start()
        assert_serving(lab, stored, f"{outlier} has joined")


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_node_with_a_different_root_credential_cannot_join(plan):
    check_join_rejected(
        plan,
        "credential",
        "rejected caller: wrong root credential",
        root=lambda root: {**root, "SARSEN_ROOT_PASSWORD": "another-secret"},
    )


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_node_without_the_configured_cluster_secret_cannot_join(plan):
    secret = {"SARSEN_CLUSTER_SECRET": "5a" * 32}
    check_join_rejected(
        plan,
        "cluster secret",
        "rejected caller: wrong root credential or cluster secret",
        common_env=secret,
        root=lambda root: dict(root.items() - secret.items()),
    )


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_node_with_different_arguments_cannot_join(plan):
    check_join_rejected(
        plan,
        "was started with",
        'peer="{address}" reason=was started with',
        arguments=lambda urls: [*urls[:-1], f"{urls[-1]}-other"],
    )


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_clock_skew_is_logged_on_both_sides(plan):
    """Skew prevents a new node from joining. A member keeps running; only client signatures fail on it."""
    with plan.lab(clocks=True) as lab:
        outlier, other, stored = lab.nodes[1], lab.nodes[0], []
        outlier.clock.set(3 * HOUR)
        outlier.spawn()
        lab.start(*lab.others(outlier))
        wait_for_warning(outlier, r"this node has a clock skew of 10[78]\d\d s")
        skew = f'peer="{outlier.address}" reason=has a clock skew'
        wait_until("a peer logs the skew", lambda: peer_that_logged(lab, outlier, skew), LOG_WAIT_SECONDS)
        wait_for_warning(peer_that_logged(lab, outlier, skew), rf"peer cannot join: .* {skew} of 10[78]\d\d s")
        outlier.kill()
        outlier.clock.set(0)
        outlier.start()
        assert_serving(lab, stored, "after the clock was corrected")
        outlier.clock.set(-5 * HOUR)
        for moment in ("while it runs", "as it starts"):
            skew = r"its clock is 1[78]\d\d\d s behind cluster time"
            wait_for_warning(outlier, f"this node fails its self-check .*{skew}")
            wait_for_warning(other, f'peer fails its self-check peer="{outlier.address}" .*{skew}')
            for bucket, want in stored:
                verify(other, bucket, want, f"a node has clock skew {moment}")
            outlier.kill()
            outlier.clear_log()
            outlier.start_with_wrong_clock()
        outlier.clock.set(0)
        in_sync = f'peer passes its self-check again peer="{outlier.address}"'
        wait_until("the peer logs the corrected clock", lambda: in_sync in other.log.read_text(), LOG_WAIT_SECONDS)
        assert_serving(lab, stored, "after the clock was corrected again")


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_clock_days_ahead_does_not_expire_uploads(plan):
    with plan.lab(clocks=True) as lab:
        lab.start()
        outlier, other = lab.nodes[1], lab.nodes[0]
        params = {"Bucket": other.bucket(), "Key": "open"}
        params["UploadId"] = other.s3.create_multipart_upload(**params)["UploadId"]
        other.s3.upload_part(**params, PartNumber=1, Body=b"x")
        outlier.kill()
        outlier.clock.set(48 * HOUR)
        outlier.start_with_wrong_clock()
        # A node sweeps stale uploads at startup. There is no event to wait for if it skips them.
        time.sleep(3)
        assert_equal(len(other.s3.list_parts(**params)["Parts"]), 1, "number of parts in the open upload")


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_node_of_another_cluster_is_logged_on_both_sides(plan):
    with plan.lab() as lab:
        lab.start()
        lab.kill()
        outlier, other = lab.nodes[1], lab.nodes[0]
        for node in lab.others(outlier):
            node.wipe()
            node.remove_records()
        lab.start(*lab.others(outlier))
        outlier.spawn()
        for one, two in [(outlier, other), (other, outlier)]:
            wait_for_warning(one, f"has a certificate of another cluster.*{two.address}")
            wait_for_warning(one, "rejected this node's certificate as a certificate of another cluster")
        time.sleep(3)
        assert_equal(
            other.log.read_text().count("has a certificate of another cluster"),
            1,
            "number of log lines about the foreign certificate",
        )
        assert_equal(outlier.is_ready(), False, f"{outlier} is ready")
        outlier.kill()
        assert_serving(lab, [], f"{outlier} belongs to another cluster")


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_restart_with_a_different_secret_is_logged_on_both_sides(plan):
    with plan.lab() as lab:
        start_with_a_secret(lab)
        outlier, other = lab.nodes[1], lab.nodes[0]
        stored = [fill(outlier, 10)]
        outlier.stop()
        outlier.root["SARSEN_CLUSTER_SECRET"] = "a5" * 32
        outlier.spawn()
        wait_for_warning(outlier, "SARSEN_CLUSTER_SECRET does not decrypt the drives")
        wait_for_warning(outlier, "a different root credential or cluster secret")
        wait_until(
            "a peer logs the mismatch",
            lambda: peer_that_logged(lab, outlier, "rejected caller: wrong root credential"),
            LOG_WAIT_SECONDS,
        )
        outlier.kill()
        outlier.root = other.root
        outlier.start()
        assert_serving(lab, stored, f"{outlier} has the correct secret again")


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_bootstrap_uses_the_state_directory_secret_and_keeps_it_off_drives(plan):
    with plan.lab() as lab:
        for node in lab.nodes:
            (node.home / "state").mkdir()
            (node.home / "state/cluster-secret").write_text("5a" * 32)
            node.variables["SARSEN_STATE_DIR"] = str(node.home / "state")
        stored = [fill(lab.start().nodes[0], 10)]
        lab.kill()
        lab.start()
        assert_serving(lab, stored, "after a restart")
        assert_equal(census.find_secret(lab.front.drives, {}), None, "the secret that the drives alone reveal")
        found = census.find_secret(lab.front.drives, lab.nodes[0].root)
        assert_equal(found, bytes.fromhex("5a" * 32), "the secret under the root password")


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_restart_with_different_arguments_is_logged_on_both_sides(plan):
    with plan.lab() as lab:
        lab.start()
        outlier, other, last = lab.nodes[1], lab.nodes[0], lab.nodes[-1]
        outlier.stop()
        outlier.arguments = [url.replace(last.address, f"localhost:{last.port}") for url in outlier.arguments]
        outlier.start()
        for one, two in [(outlier, other), (other, outlier)]:
            wait_for_warning(one, f'started with different addresses or paths .* peer="{two.address}"')
        assert_serving(lab, [], f"{outlier} uses a different host name for {last}")


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_empty_nodes_do_not_bootstrap_beside_a_member_without_the_secret(plan):
    with plan.lab() as lab:
        start_with_a_secret(lab)
        lab.kill()
        for node in lab.nodes:
            del node.root["SARSEN_CLUSTER_SECRET"]
        old, *blank = lab.nodes
        old.spawn()
        wait_for_warning(old, "cluster secret is not available locally")
        for node in blank:
            node.wipe()
            node.remove_records()
            node.spawn()
        for node in blank:
            wait_for_warning(node, f'waiting to join an existing deployment.* peer="{old.address}" deployment=')
        assert_equal(any(node.is_ready() for node in blank), False, "an empty node is ready")
        old.kill()
        for node in blank:
            wait_for_warning(node, "restart this node to create a new one")
        assert_equal(any(node.is_ready() for node in blank), False, "an empty node is ready without the member")
        lab.kill()
        lab.start(*blank)


@pytest.mark.min_nodes(4)
def test_empty_nodes_do_not_bootstrap_beside_a_member_with_different_arguments(plan):
    with plan.lab() as lab:
        old, *blank = lab.start().nodes
        for node in blank:
            node.kill()
            node.wipe()
            node.remove_records()
            node.arguments = [url.replace(blank[-1].address, f"localhost:{blank[-1].port}") for url in node.arguments]
        for node in blank:
            node.spawn()
        for node in blank:
            wait_for_warning(node, f'waiting to join an existing deployment.* peer="{old.address}" deployment=')
        assert_equal(any(node.is_ready() for node in blank), False, "an empty node is ready")


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_deployments_with_the_same_secret_stay_separate(plan):
    """A majority is reinstalled while the remaining node is down, and bootstraps a new deployment."""
    with plan.lab() as lab:
        start_with_a_secret(lab)
        lab.kill()
        old, *blank = lab.nodes
        for node in blank:
            node.wipe()
            node.remove_records()
        lab.start(*blank)
        old.spawn()
        wait_for_warning(old, "certificate of another cluster")
        assert_equal(old.is_ready(), False, "the node of the old deployment is ready")


def files(drive):
    return {path.relative_to(drive): path.read_bytes() for path in drive.rglob("*") if path.is_file()}


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_drive_of_another_deployment_is_rejected_and_unmodified(plan):
    with plan.lab() as lab, Server() as foreign:
        fill(foreign, 10)
        foreign.stop()
        node = lab.start().nodes[2]
        drive, own = node.drives[0], node.home / "own"
        stored = [fill(node, 20)]
        node.stop()
        drive.rename(own)
        shutil.copytree(foreign.drives[0], drive)
        before = files(drive)
        node.start()
        wait_for_warning(node, f"{drive}.*(deployment|store)")
        wait_for_warning(lab.nodes[0], "remote drive is offline.*another deployment")
        assert_serving(lab, stored, f"{node} has a foreign drive")
        node.stop()
        assert_equal(files(drive) == before, True, "the foreign drive is unmodified")
        shutil.rmtree(drive)
        own.rename(drive)
        node.start()
        lab.wait_healed()


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_cluster_survives_an_address_change(plan):
    with plan.lab() as lab:
        lab.start()
        stored = [fill(lab.nodes[0], 20)]
        for node, (_, port, _) in zip(lab.nodes, loopback(plan.nodes)):
            node.kill()
            node.port = port
        arguments = lab.drive_urls()
        for node in lab.nodes:
            node.arguments = arguments
        lab.start()
        assert_serving(lab, stored, "after the address change")


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_host_pattern_forms_a_cluster_with_identical_drive_paths(plan):
    """All nodes use the same paths, each for its own drives."""
    with plan.lab() as lab:
        ports, paths = (lab.nodes[0].port, lab.nodes[-1].port), lab.front.home
        pattern = f"http://127.0.0.1:{{{ports[0]}...{ports[1]}}}{paths}/drive{{1...{plan.drives}}}"
        for node in lab.nodes:
            node.arguments = [pattern]
            node.command_prefix = bind_mount_prefix(node.home, paths)
        lab.start()
        assert_serving(lab, [], pattern)
        assert_equal(subprocess.run(["ls", paths], capture_output=True).stdout, b"", "files outside the containers")
