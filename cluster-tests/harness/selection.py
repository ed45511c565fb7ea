"""A pytest plugin that controls which tests run, and treats any other skip as a failure."""

import json
import pathlib
import time

import pytest

IS_PAST_DEADLINE = pytest.StashKey[bool]()


def pytest_addoption(parser):
    add = parser.getgroup("selection", "test selection").addoption
    add("--shard", default="1/1", metavar="N/TOTAL", help="run only shard N of the selected tests")
    add("--allow-skips", action="store_true", help="do not fail a test that is skipped, such as for a missing tool")
    add("--inventory", type=pathlib.Path, metavar="FILE", help="write the ID and markers of each test to FILE, as JSON")
    add("--select", type=pathlib.Path, metavar="FILE", help="run only the test IDs in FILE, in that order")
    add("--deadline", type=float, default=float("inf"), help="start no test after this Unix time")
    add("--journal", type=pathlib.Path, metavar="FILE", help="append the ID of each test that passes to FILE")


@pytest.hookimpl(trylast=True)  # After -k and -m have been applied.
def pytest_collection_modifyitems(config, items):
    option = config.option
    if option.select:
        by_id = {item.nodeid: item for item in items}
        items[:] = [by_id[test_id] for test_id in option.select.read_text().splitlines()]
    shard, total = map(int, option.shard.split("/"))
    items[:] = items[shard - 1 :: total]
    if option.inventory:
        markers = {item.nodeid: [marker.name for marker in item.iter_markers()] for item in items}
        option.inventory.write_text(json.dumps(markers))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    if time.time() > item.config.option.deadline:
        item.stash[IS_PAST_DEADLINE] = True
        pytest.skip("the time budget is spent")


def fail_if_skipped(report, config):
    if report.skipped and not config.option.allow_skips:
        report.outcome, report.longrepr = "failed", f"unexpected skip (see --allow-skips): {report.longrepr}"
        # pytest does not count a failure that has this attribute.
        vars(report).pop("wasxfail", None)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    fail_if_skipped(report, collector.config)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if IS_PAST_DEADLINE not in item.stash:
        fail_if_skipped(report, item.config)
    if call.when == "call" and report.passed and item.config.option.journal:
        with open(item.config.option.journal, "a") as journal:
            journal.write(f"{item.nodeid}\n")
    return report
