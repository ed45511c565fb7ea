"""IAM across nodes, during leader failures and in partitions."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from minio.crypto import encrypt

from harness import PASSWORD, SECRET, assert_equal, wait_until
from harness.cli import client
from harness.cluster.lab import Lab
from harness.cluster.probes import leader_of
from harness.iam import admin, new_user
from harness.mc_replay import RECORDINGS, replay
from harness.monitoring import StreamingCommand
from harness.scenarios.admin import (
    access_keys_are_listed_in_bulk,
    account_info_lists_only_accessible_buckets,
    legacy_profiling_and_network_diagnostics_respond,
    manage_ldap_provider,
    manage_oidc_providers,
    minio_py_sets_resets_and_restores_config,
    quota_commands_accept_mc_syntax,
    trace_shows_requests_without_secrets,
)
from harness.scenarios.cli import (
    accesskey_list_shows_permitted_keys,
    accesskey_list_shows_sts_sessions,
    admin_commands_print_mc_json_fields,
    bucket_commands_print_mc_json_fields,
    check_command_effects,
    cli_manages_buckets_and_objects,
    cli_manages_policies_and_service_accounts,
    cli_sets_anonymous_access_and_presigns_urls,
    common_mc_user_commands_work_unchanged,
    copy_commands_apply_mc_flags,
    folders_are_copied_and_mirrored,
    ping_each_node,
    ready_and_ping_report_server_state,
    restart,
    run_maintenance_commands,
    user_commands_read_stdin_and_are_idempotent,
)
from harness.scenarios.iam import (
    attached_policy_can_be_updated_but_not_removed,
    bucket_policy_allows_and_denies_users,
    group_grants_access_until_member_is_removed,
    minio_example_policies_work_as_documented,
    service_account_is_limited_by_parent_policy,
    session_ends_on_user_removal_or_revocation,
    session_is_limited_by_user_and_session_policy,
    sessions_are_listed_and_revoked_by_type,
    user_access_follows_policy_and_status,
)

KILLS_IN_A_ROUND = 20
UNAVAILABLE_SECONDS = 3


def list_status(node, name):
    """Returns the status of ListBuckets as this user."""
    return node.signed_request("GET", "/", user=name, secret=SECRET)[0]


def change(node, path, query, payload=b""):
    """Retries an admin request until it is acknowledged."""

    def is_applied():
        try:
            status, _, text = node.signed_request("PUT", f"/minio/admin/v3/{path}", payload, query=query)
        except TimeoutError:
            return False
        assert_equal(status in (200, 503), True, f"{path} through {node}: {text}")
        return status == 200

    wait_until(f"{path}?{query} is acknowledged", is_applied, 60)


def add_user(node, name, document):
    change(node, "add-user", f"accessKey={name}", document)
    change(node, "set-user-or-group-policy", f"policyName=readwrite&userOrGroup={name}")


@pytest.mark.min_nodes(3)
@pytest.mark.slow
def test_no_user_is_lost_while_leaders_are_killed(plan):
    """Kills the leader while a user is being added, and measures the time until the next acknowledged change."""
    rng, names, waits = plan.rng("leaders"), ["first"], []
    document = encrypt(json.dumps({"secretKey": SECRET, "status": "enabled"}).encode(), PASSWORD)
    with Lab(plan.nodes, drives=1) as lab, ThreadPoolExecutor(1) as pool:
        lab.start()
        started = time.monotonic()
        add_user(lab.nodes[0], names[0], document)
        typical_seconds = time.monotonic() - started
        for number in range(KILLS_IN_A_ROUND * plan.rounds):
            leader, name = leader_of(lab), f"user-{number}"
            adding = pool.submit(add_user, rng.choice(lab.others(leader)), name, document)
            time.sleep(rng.uniform(0, typical_seconds))
            leader.kill()
            killed = time.monotonic()
            change(rng.choice(lab.others(leader)), "set-user-status", "accessKey=first&status=enabled")
            waits.append(time.monotonic() - killed)
            adding.result()
            for node in lab.others(leader):
                assert_equal(
                    list_status(node, name),
                    200,
                    f"status of ListBuckets as {name} on {node} right after the user was created",
                )
            names.append(name)
            leader.start()
        for node in lab.nodes:
            assert_equal([name for name in names if list_status(node, name) != 200], [], f"users that {node} has lost")
    p50, p99 = (sorted(waits)[len(waits) * percentile // 100] for percentile in (50, 99))
    print(
        f"       until users can be changed again, {len(waits)} kills: {p50:.2f} s (p50), {p99:.2f} s (p99)", flush=True
    )
    # With few kills, p99 is the maximum, which mostly reflects machine load.
    if len(waits) > 100:
        assert_equal(
            p99 <= UNAVAILABLE_SECONDS, True, f"p99 unavailability of {p99:.2f} s is at most {UNAVAILABLE_SECONDS} s"
        )


@pytest.mark.slow
def test_mc_replay_succeeds_across_nodes(plan):
    with Lab(plan.nodes, drives=1) as lab:
        replay(max(RECORDINGS.glob("recorded-*")), lab.start().nodes)


@pytest.mark.slow
def test_iam_commands_work_across_nodes(plan):
    with Lab(plan.nodes, drives=1) as lab:
        lab.start()
        common_mc_user_commands_work_unchanged(lab.front)
        cli_manages_policies_and_service_accounts(lab.front)
        session_ends_on_user_removal_or_revocation(lab.front)
        sessions_are_listed_and_revoked_by_type(lab.front)


@pytest.mark.slow
def test_sdk_scenarios_work_across_nodes(plan):
    with Lab(plan.nodes, drives=1) as lab:
        lab.start()
        for function in (
            user_access_follows_policy_and_status,
            minio_example_policies_work_as_documented,
            attached_policy_can_be_updated_but_not_removed,
            group_grants_access_until_member_is_removed,
            service_account_is_limited_by_parent_policy,
            bucket_policy_allows_and_denies_users,
            account_info_lists_only_accessible_buckets,
            access_keys_are_listed_in_bulk,
            minio_py_sets_resets_and_restores_config,
            session_is_limited_by_user_and_session_policy,
            legacy_profiling_and_network_diagnostics_respond,
        ):
            function(lab.front)


def follow_logs_and_rotate_root(front):
    first, *others = front.nodes
    mc = client(first)
    with StreamingCommand(mc, "admin", "logs", "--json", "--last", "1000", "mycluster1") as logs:
        wait_until(
            "logs arrive from all nodes",
            lambda: len({json.loads(line)["node"] for line in list(logs.lines)}) == len(front.nodes),
        )
    mc("admin", "root", "rotate", "mycluster1")
    mc("mb", "mycluster1/made-by-the-new-root")
    assert_equal(
        [node for node in others if node.signed_request("GET", "/")[0] != 403],
        [],
        "nodes that still accept the old root credential",
    )


@pytest.mark.slow
def test_cli_scenarios_work_across_nodes(plan):
    with Lab(plan.nodes, drives=1) as lab:
        lab.start()
        for function in (
            cli_manages_buckets_and_objects,
            folders_are_copied_and_mirrored,
            cli_sets_anonymous_access_and_presigns_urls,
            ready_and_ping_report_server_state,
            run_maintenance_commands,
            user_commands_read_stdin_and_are_idempotent,
            accesskey_list_shows_permitted_keys,
            accesskey_list_shows_sts_sessions,
            bucket_commands_print_mc_json_fields,
            admin_commands_print_mc_json_fields,
            copy_commands_apply_mc_flags,
            restart,
            quota_commands_accept_mc_syntax,
            trace_shows_requests_without_secrets,
            manage_oidc_providers,
            manage_ldap_provider,
            follow_logs_and_rotate_root,
        ):
            function(lab.front)


@pytest.mark.slow
def test_commands_take_effect_immediately_on_all_nodes(plan):
    with Lab(plan.nodes, drives=1) as lab:
        check_command_effects(lab.start().front)


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_client_pings_each_node(plan):
    with Lab(plan.nodes, drives=1) as lab:
        ping_each_node(lab.start().front)


@pytest.mark.root
@pytest.mark.min_nodes(3)
def test_stale_iam_state_is_not_used(plan):
    with Lab(plan.nodes, drives=1, network=True) as lab:
        first, *_, isolated = lab.nodes
        isolated.variables["SARSEN_IDENTITY_MAX_STALENESS"] = "10s"
        lab.start()
        name, _ = new_user(first, "readwrite")
        wait_until("the node accepts the new user", lambda: list_status(isolated, name) == 200)
        lab.network.partition([isolated], lab.others(isolated))
        wait_until(
            "the node reports stale state", lambda: isolated.metric("sarsen_cluster_state_staleness_seconds") > 10, 60
        )
        assert_equal(list_status(isolated, name), 503, "status on a node whose IAM state exceeds the staleness limit")
        admin(first).user_disable(name)
        lab.network.heal()

        def is_refused():
            status = list_status(isolated, name)
            assert_equal(
                status in (403, 503), True, f"status {status} for a user disabled during the partition is 403 or 503"
            )
            return status == 403

        wait_until("the node rejects the disabled user with 403", is_refused, 60)


@pytest.mark.min_nodes(3)
def test_iam_change_during_a_pause_applies_on_resume(plan):
    with Lab(plan.nodes, drives=1) as lab, ThreadPoolExecutor(8) as pool:
        lab.start()
        for paused in lab.nodes[:3]:
            other = lab.others(paused)[0]
            name, _ = new_user(other, "readwrite")
            assert_equal(list_status(paused, name), 200, "status before the user is disabled")
            paused.pause()
            admin(other).user_disable(name)
            waiting = [pool.submit(list_status, paused, name) for _ in range(8)]
            time.sleep(0.2)
            paused.resume()
            assert_equal(
                [one.result() for one in waiting], [403] * 8, "statuses of requests sent while the node was paused"
            )


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_isolated_node_uses_cached_iam_state_and_reports_it(plan):
    with Lab(plan.nodes, drives=1, network=True) as lab:
        first, *_, isolated = lab.start().nodes
        (name, _), mc = new_user(first, "readwrite"), client(isolated)
        wait_until("the node accepts the new user", lambda: list_status(isolated, name) == 200)
        lab.network.partition([isolated], lab.others(isolated))
        wait_until(
            "admin info reports stale state",
            lambda: b"Users and policies: out of date" in mc.run("admin", "info", "mycluster1")[1],
            90,
        )
        assert_equal(list_status(isolated, name), 200, "status for a cached user on the isolated node")
