"""Rolling updates, restarts and node drains in the browser, with two real builds."""

import pytest
from playwright.sync_api import expect

from harness import wait_until
from harness.gateway import with_console
from harness.releases import ROLLOUT_SECONDS, UpdatableLab

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(request, releases):
    with UpdatableLab(releases, nodes=getattr(request, "param", 4)) as lab:
        for node in lab.nodes:
            with_console(node)
        yield lab.start()


@pytest.fixture
def console(cluster, open_console):
    console = open_console(cluster.nodes[0].console_url).sign_in()
    console.goto("/cluster/update")
    return console


def expect_rollout(console, title, text):
    progress = console.page.locator(".card", has_text=title).get_by_role("status", name="Rollout")
    expect(progress).to_contain_text(text, timeout=ROLLOUT_SECONDS * 1000)


@pytest.mark.next_release
def test_update_is_paused_resumed_and_rolled_back_without_a_reload(cluster, releases, console):
    console.click("Start update")
    console.field("Release bundle").set_input_files(releases.next)
    console.submit("Update")
    title = f"Update to {releases.new}"
    expect_rollout(console, title, "Running")
    console.click("Pause")
    assert cluster.wait_for_end()["state"] == "paused"
    assert releases.old in cluster.versions()
    expect_rollout(console, title, "Paused")
    console.audit("update-paused")

    console.click("Resume")
    expect_rollout(console, title, "Done")
    assert cluster.versions() == [releases.new] * 4
    console.click("Roll back")
    console.submit("Roll back")
    expect_rollout(console, f"Rollback to {releases.old}", "Rolled back")
    assert cluster.versions() == [releases.old] * 4


@pytest.mark.parametrize("cluster", [1], indirect=True)
@pytest.mark.next_release
def test_single_node_reports_bad_releases_then_updates_and_finalizes(cluster, releases, console):
    console.click("Start update")
    console.field("Release bundle").set_input_files({"name": "a.bundle", "mimeType": "", "buffer": b"not a bundle"})
    console.expect_text("This interrupts service")
    console.click("Update")
    expect(console.dialog.get_by_role("alert")).to_contain_text("bundle")
    console.audit("update-dialog")
    console.field("Release bundle").set_input_files(releases.faulty("exit 1"))
    console.submit("Update")
    expect_rollout(console, "Update to", "Halted")
    console.audit("update-halted")
    assert cluster.versions() == [releases.old]
    console.click("Cancel update")
    console.submit("Cancel update")

    console.click("Start update")
    console.field("Source").select_option("url")
    console.fill("Bundle URL", releases.url(releases.next))
    console.submit("Update")
    expect_rollout(console, "Update to", "Done")
    level = cluster.status()["formatLevel"]
    console.click("Finalize")
    console.fill("Type finalize to confirm", "finalize")
    console.submit("Finalize")
    assert cluster.status()["formatLevel"] > level
    expect(console.page.get_by_role("button", name="Roll back")).to_have_count(0)


def test_node_is_drained_and_all_nodes_restart(cluster, console):
    node = cluster.nodes[0]
    console.click("Nodes", "link")
    console.select_action(node.address, "Start maintenance")
    console.submit("Start maintenance")
    assert cluster.wait_for_end()["state"] == "done"
    expect(console.row(node.address)).to_contain_text("In maintenance")
    assert not node.is_ready()
    console.select_action(node.address, "End maintenance")
    wait_until("the node is ready", node.is_ready, 60)

    console.click("Restart all nodes")
    console.submit("Restart")
    console.click("Update", "link")
    expect_rollout(console, "Restart", "Done")
    assert cluster.starts() == [2] * 4
