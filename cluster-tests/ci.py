"""Selects and runs the end-to-end tests of `scripts/test --more`.

    ci.py core DEADLINE   run the fixed core; of its suites, no test starts after this Unix time
    ci.py fill DEADLINE   run further tests until this Unix time, and print what is left out

See docs/internals/testing.md. CI_BASE names the commit against which changes are determined.
"""

import collections
import hashlib
import itertools
import json
import os
import pathlib
import subprocess
import sys
import time
import typing

ROOT = pathlib.Path(__file__).resolve().parents[1]
OUTPUT = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "ci"
INVENTORY, JOURNAL = OUTPUT / "inventory.json", OUTPUT / "passed.txt"

# The core has the tests marked smoke and those with these prefixes, unless they are slow or timing.
CORE_SUITES = (
    "s3/",
    "iam/",
    "admin/test_openapi.py",
    "admin/test_bulk_jobs.py",
    "project/test_checks.py",
    "project/test_ci.py",
    "project/test_harness.py",
    "project/test_soak.py",
    "security/test_authorization.py",
    "security/test_known_attacks.py",
    "security/test_policy_enforcement.py",
    "docs/test_manual.py::test_commands_that_cannot_run_here_parse",
)
# It also has these tests: the main faults, and one case for each feature outside S3 and IAM.
CORE_CASES = (
    "cluster/test_layout_moves.py::test_only_drive_is_exchanged_under_load",
    "cluster/test_linearizability.py::test_linearizable_under_node_kills",
    "cluster/test_linearizability.py::test_linearizable_under_partitions",
    "cluster/test_node_loss.py::test_keys_stay_available_when_a_node_is_killed_during_writes",
    "cluster/test_partial_failures.py::test_leader_with_a_closed_port_gives_up_its_leases",
    "cluster/test_power_loss.py::test_no_acknowledged_write_is_lost_when_the_power_fails",
    "cluster/test_state_recovery.py::test_backup_of_serving_nodes_is_restored",
    "admin/test_prometheus.py::test_rules_are_valid_and_the_manual_explains_each",
    "cli/test_commands.py::test_cli_manages_buckets_and_objects",
    "cli/test_migrate.py::test_migration_copies_everything_and_keeps_the_targets_own_data",
    "console/test_console_objects.py::test_versions_are_restored_undeleted_and_viewed_as_of_a_date",
    "drives/test_corruption.py::test_flipped_bytes_of_one_drive_are_never_served",
    "drives/test_healing.py::test_replaced_drive_is_rebuilt_and_counts_toward_quorum",
    "drives/test_drive_groups.py::test_group_is_decommissioned_under_load",
    "encryption/test_key_rotation.py::test_rewrap_frees_old_keys_and_changes_nothing_else",
    "encryption/test_sse.py::test_independent_decoder_decrypts_the_drives",
    "replication/test_data_model.py::test_replicas_match_the_model[one-way]",
    "replication/test_data_model.py::test_replicas_match_the_model[two-way]",
    "replication/test_data_model.py::test_standby_matches_the_model_whenever_it_reports_so",
    "replication/test_replication.py::test_versions_changes_and_deletions_reach_the_target",
    "tls/test_certificate_reload.py::test_certificate_reload_applies_to_new_connections_and_keeps_old_ones",
    "update/test_rolling_update.py::test_drained_node_stays_unready_and_blocks_other_maintenance",
)
# Prefixes of changed paths, and the test folders that they affect.
AFFECTED_FOLDERS = {
    "src/storage src/server/node- src/server/server-node src/services/maintenance": "drives cluster",
    "src/cluster src/storage/proto proto src/server/node-": "cluster update",
    "src/common/release src/server/admin/update scripts/next-release": "update",
    "src/api/s3-api src/common/s3-types src/server/server-http": "s3 security clients",
    "src/common/lifecycle src/services/notify": "s3 security clients",
    "src/common/auth src/services/iam": "iam security",
    "src/common/crypto src/services/kms": "encryption",
    "src/server/server-host/certs": "tls",
    "src/api/sts src/common/admin-types src/common/settings src/services/maintenance/runner": "admin",
    "src/server/admin src/server/server-config src/server/server-telemetry": "admin",
    "src/server/console src/common/admin-types": "gateway console",
    "src/client/cli src/client/s3-client": "cli clients",
    "src/services/replication src/client/migrate src/client/s3-client": "replication",
    "src/client/migrate src/client/s3-client src/server/server-import src/services/minio-": "migration",
    "Dockerfile docker scripts/lab": "containers",
    "packaging scripts/release": "packaging",
    "scripts cluster-tests/bench Cargo.lock deny.toml": "project",
}
# Without a base commit, the commits of this period before HEAD count as the change.
RECENT_COMMIT_SECONDS = 4 * 3600


class Group(typing.NamedTuple):
    """Tests that can share a pytest run. `setup` and `workers` are Bash, using scripts/lib.sh."""

    workers: str = "$workers"
    setup: str = ""
    setup_seconds: int = 0


DEFAULT_GROUP = Group()
FOLDER_GROUPS = {
    # Chromium raises its own priority, which would starve the clusters of other tests.
    "console": Group("2"),
    # All containers share the CPU weight of one cgroup, so any concurrent test can starve them.
    "containers": Group("0", "scripts/lab images", 180),
    "packaging": Group("0", "require_packaging_test_tools", 60),
}


class Case(typing.NamedTuple):
    """An end-to-end test. `name` is its pytest ID without the leading `tests/`."""

    name: str
    markers: frozenset = frozenset()

    @property
    def file(self):
        return self.name.partition("::")[0]

    @property
    def folder(self):
        return self.name.partition("/")[0]

    @property
    def is_in_first_tier(self) -> bool:
        return "smoke" in self.markers and not self.markers & {"root", "slow", "timing", "release"}

    @property
    def group(self):
        group = FOLDER_GROUPS.get(self.folder, DEFAULT_GROUP)
        if "next_release" in self.markers or self.folder == "update":
            group = Group(group.workers, f"{group.setup}\nscripts/next-release", group.setup_seconds + 240)
        return group._replace(workers="0") if "timing" in self.markers else group


def select_core(cases):
    names = {case.name for case in cases}
    unknown = {prefix for prefix in CORE_SUITES if not any(name.startswith(prefix) for name in names)}
    if unknown := unknown | (set(CORE_CASES) - names):
        sys.exit(f"error: the core names tests that do not exist; update cluster-tests/ci.py: {unknown}")

    def is_core(case):
        is_in_suite = "smoke" in case.markers or case.name.startswith(CORE_SUITES)
        return case.name in CORE_CASES or (is_in_suite and not case.markers & {"slow", "timing"})

    return list(filter(is_core, cases))


def select_changed(cases, paths):
    """Returns the tests in changed files, and those of changed manual pages."""
    pages = tuple(f"{start}{path}]" for path in paths for start in "[-")
    return [case for case in cases if f"cluster-tests/tests/{case.file}" in paths or case.name.endswith(pages)]


def select_affected(cases, paths):
    folders = set()
    for prefixes, affected in AFFECTED_FOLDERS.items():
        if any(path.startswith(tuple(prefixes.split())) for path in paths):
            folders.update(affected.split())
    return [case for case in cases if case.folder in folders]


def shuffle(cases, commit):
    """Orders the files by a hash with the commit. The files of a special group stay together."""

    def rank(case):
        unit = case.file if case.group == DEFAULT_GROUP else case.group
        return [hashlib.sha256(f"{commit} {key}".encode()).digest() for key in (unit, case.file)]

    return sorted(cases, key=rank)


def git(*arguments):
    """Returns the output of a Git command, which is empty if the command fails."""
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True).stdout.strip()


def find_changed_paths(head):
    base = git("merge-base", head, os.environ.get("CI_BASE") or "origin/main")
    if base in ("", head):
        committed_at = int(git("log", "-1", "--format=%ct") or 0)
        base = git("rev-list", "-1", "--first-parent", f"--min-age={committed_at - RECENT_COMMIT_SECONDS}", head)
    paths = set(git("diff", "--name-only", "--no-renames", base or head).splitlines())
    print(f"==> {len(paths)} paths changed since {(base or head)[:8]}", flush=True)
    return paths


def run(cases, group, *options):
    """Runs tests in the given order, and exits if one fails."""
    number = len(list(OUTPUT.glob("[0-9]*.xml"))) + 1
    selection = OUTPUT / f"{number}.txt"
    selection.write_text("".join(f"tests/{case.name}\n" for case in cases))
    files = dict.fromkeys(f"tests/{case.file}" for case in cases)
    script = f'. scripts/lib.sh\n{group.setup}\npytest -n {group.workers} --maxfail=3 "$@"'
    reports = f"--journal={JOURNAL}", f"--junitxml={OUTPUT}/{number}.xml"
    if subprocess.call(["bash", "-c", script, "ci", f"--select={selection}", *reports, *options, *files], cwd=ROOT):
        sys.exit(1)


def without_passed(cases):
    """Omits the tests that this run has passed, and those that a plain `scripts/test` runs."""
    passed = set(JOURNAL.read_text().splitlines())
    return [case for case in cases if f"tests/{case.name}" not in passed and not case.is_in_first_tier]


def split_core(core: list[Case], commit: str) -> tuple[list[Case], list[Case], list[Case]]:
    """Returns the tests that must run alone, the other named ones, and the suites in this commit's order."""
    alone = [case for case in core if case.folder == "console" or "timing" in case.markers]
    named = [case for case in core if case.name in CORE_CASES and case not in alone]
    return alone, named, shuffle([case for case in core if case not in alone and case not in named], commit)


def run_core(cases: list[Case], deadline: float) -> None:
    alone, named, suites = split_core(without_passed(select_core(cases)), git("rev-parse", "HEAD"))
    # The core's update test needs no set-up. Whole files go to a worker, to share their server.
    by_file = "--dist=loadfile", "--no-loadscope-reorder"
    run(named, DEFAULT_GROUP, *by_file)
    run(alone, Group("0"))
    run(suites, DEFAULT_GROUP, *by_file, f"--deadline={deadline}")


def fill(cases, deadline):
    head = git("rev-parse", "HEAD")
    paths = find_changed_paths(head)
    candidates = shuffle([case for case in cases if "release" not in case.markers], head)
    finished_setups = set()
    # Each tier may use a share of the remaining time, so that a large change still leaves a rotation.
    for title, tier, share in (
        ("changed tests", select_changed(candidates, paths), 2 / 3),
        ("suites of changed paths", select_affected(candidates, paths), 1 / 2),
        ("rotation", candidates, 1),
    ):
        seconds = max(0, share * (deadline - time.time()))
        tier, until = without_passed(tier), time.time() + seconds
        print(f"==> {title}: {len(tier)} tests, for at most {seconds:.0f} s", flush=True)
        for group, batch in itertools.groupby(tier, lambda case: case.group):
            # A group's set-up must fit in the budget, but does not count towards the tier's share.
            setup_seconds = 0 if group.setup in finished_setups else group.setup_seconds
            if time.time() < min(until, deadline - setup_seconds):
                until = min(until + setup_seconds, deadline)
                finished_setups.add(group.setup)
                run(list(batch), group, f"--deadline={until}")
    print_left_out(cases, paths)


def print_left_out(cases, paths):
    left_out, listing = without_passed(cases), OUTPUT / "left-out.txt"
    listing.write_text("".join(f"tests/{case.name}\n" for case in left_out))
    totals = collections.Counter(case.file for case in cases)
    changed = {case.file for case in select_changed(left_out, paths)}
    others = f"{len(left_out)} of {len(cases)} other end-to-end tests"
    print(
        f"==> left out: tests/recipes, tests/brokers, tests/java, "
        f"tests/keycloak, tests/keyservers, tests/kubernetes, tests/install, tests/released, and {others}; see {listing}"
    )
    for file, count in collections.Counter(case.file for case in left_out).items():
        print(f"{count:5} of {totals[file]:3}  {file}{' (changed)' if file in changed else ''}")


def main():
    inventory = json.loads(INVENTORY.read_text())
    cases = [Case(name.removeprefix("tests/"), frozenset(markers)) for name, markers in inventory.items()]
    match sys.argv[1:]:
        case ["core", deadline]:
            run_core(cases, float(deadline))
        case ["fill", deadline]:
            fill(cases, float(deadline))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
