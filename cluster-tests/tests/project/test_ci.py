"""The test selection and the step timeouts of `scripts/test --more`."""

import itertools
import subprocess

import pytest

import ci
from ci import Case
from harness import ROOT

SLOW = frozenset({"slow"})


def test_core_has_slow_tests_only_by_name():
    core = [*(Case(name, SLOW) for name in ci.CORE_CASES), *map(Case, ci.CORE_SUITES), Case("a/b.py::c", {"smoke"})]
    assert ci.select_core([*core, Case("s3/b.py::c", SLOW), Case("drives/b.py::c")]) == core


def test_only_the_suites_of_the_core_can_miss_its_deadline():
    timed, fault = Case(ci.CORE_CASES[0], frozenset({"timing"})), Case(ci.CORE_CASES[1])
    browser, suite = Case("console/a.py::t"), Case("s3/a.py::t")
    assert ci.split_core([suite, timed, fault, browser], "commit") == ([timed, browser], [fault], [suite])


@pytest.mark.parametrize("suffix", ["_renamed", "[parameter]"])
def test_renamed_core_test_is_an_error(suffix):
    first, *others = ci.CORE_CASES
    with pytest.raises(SystemExit, match=first):
        ci.select_core(list(map(Case, [first + suffix, *others, *ci.CORE_SUITES])))


def test_changed_files_and_pages_select_their_tests_even_if_slow():
    changed = [Case("s3/a.py::t", SLOW), Case("docs/m.py::t[docs/a.md]")]
    cases = [*changed, Case("s3/b.py::t"), Case("docs/m.py::t[docs/b.md]")]
    assert ci.select_changed(cases, {"cluster-tests/tests/s3/a.py", "docs/a.md"}) == changed
    assert ci.select_changed(cases, set()) == []


def test_changed_source_selects_the_folders_that_it_affects():
    cases = [Case(f"{folder}/a.py::t") for folder in ("cluster", "drives", "console")]
    assert ci.select_affected(cases, {"src/storage/store/commit.rs", "LICENSE"}) == cases[:2]


def test_mapped_paths_and_folders_exist():
    for prefixes, folders in ci.AFFECTED_FOLDERS.items():
        assert all(any(ROOT.glob(f"{prefix}*")) for prefix in prefixes.split()), prefixes
        assert all((ROOT / "cluster-tests/tests" / folder).is_dir() for folder in folders.split()), folders


def test_rotation_reaches_every_file_and_keeps_groups_and_files_together():
    files = ["s3/a.py", "s3/b.py", "console/a.py", "console/b.py", "update/a.py"]
    cases = [Case(f"{file}::{number}") for file in files for number in (1, 2)]
    orders = [ci.shuffle(cases, commit) for commit in range(100)]
    assert {order[0].file for order in orders} == set(files)
    for order in orders:
        assert [case.name[-1] for case in order] == ["1", "2"] * len(files)
        assert [folder for folder, _ in itertools.groupby(case.folder for case in order)].count("console") == 1


@pytest.mark.parametrize(
    ("commands", "minutes", "status"),
    [("true", 1, 0), ("exit 3", 1, 3), ("false; true", 1, 1), ("sleep 600 & sleep 600", 0.01, 1)],
)
def test_step_fails_at_its_first_error_or_its_timeout(commands, minutes, status):
    script = f". scripts/lib.sh; work() {{ {commands}; }}; with_timeout {minutes} work"
    # A child process that survived would keep the pipes open.
    assert subprocess.run(["bash", "-c", script], cwd=ROOT, capture_output=True, timeout=60).returncode == status
