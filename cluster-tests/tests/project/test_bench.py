"""`scripts/bench`: its reports, and its suites at sizes that are too small to measure anything."""

import argparse
import json
import os
import subprocess
from xml.etree import ElementTree

import pytest

from bench import compare, disks
from bench.report import Report, publish
from harness import BINARY, KIB, MIB, ROOT
from harness.minio import find_program

ROW = next(row for row in compare.ROWS if row.label == "GET 4 KiB, 64 clients")


def write_comparison(directory, mode, sarsen_rates, minio_rates, failures=None):
    """Returns the report of one row with these rates per round, and its Markdown."""

    def results(rates, failures):
        return [
            {"ops_per_s": rate, "server_cpu_us": 1, "errors": len(failures), "failures": failures} for rate in rates
        ]

    by_name = {"Sarsen": results(sarsen_rates, failures or {}), "MinIO": results(minio_rates, {})}
    scenario = {"mode": mode, "topology": "1x4", "rows": {ROW.label: by_name}, "peak_memory_mib": {}}
    report = Report(argparse.Namespace(output=directory, command="compare"))
    compare.write_report(report, [scenario], [ROW], list(by_name))
    return report, report.save()


@pytest.mark.parametrize(
    ("mode", "rates", "failures", "cell", "is_met"),
    [
        ("defaults", [110, 220, 900], None, "1.10", True),
        ("defaults", [90, 180, 900], None, "**0.90**", True),
        ("like-for-like", [110, 220, 900], None, "**1.10**", False),
        ("like-for-like", [130, 260, 30], None, "1.30", True),
        ("like-for-like", [130, 260, 30], {"status 503 SlowDown": 1}, "1.30 †", False),
    ],
)
def test_comparison_marks_losses_missed_targets_and_failures(tmp_path, mode, rates, failures, cell, is_met):
    report, text = write_comparison(tmp_path, mode, rates, [100, 200, 300], failures)
    assert f"| {ROW.label} | {cell} |\n" in text
    assert report.is_met == is_met


def test_publishing_replaces_only_the_generated_section(tmp_path):
    page, original = tmp_path / "docs/bench.md", (ROOT / "docs/bench.md").read_text()
    page.parent.mkdir()
    page.write_text(original)
    for rate in (777, 888):
        write_comparison(tmp_path / "results", "defaults", [rate], [1])
        publish("compare", tmp_path / "results", page)
    text = page.read_text()
    assert f"| {ROW.label} | 888 |" in text and f"| {ROW.label} | 777 |" not in text
    assert text.startswith(original.partition("<!-- generated")[0])
    assert text.endswith(original.partition("<!-- end of generated")[2])
    assert "](images/bench-compare.svg)" in text
    assert "<details>" not in text and "888" in (tmp_path / "cluster-tests/bench/reports/compare.md").read_text()
    assert "888.00" in ElementTree.parse(tmp_path / "docs/images/bench-compare.svg").getroot().itertext()


def run_bench(directory, suite, *arguments):
    """Returns the raw results. The exit code depends on timing, so only completion is checked."""
    command = [ROOT / "scripts/bench", suite, "--dir", directory / "data", "--output", directory, *arguments]
    result = subprocess.run(command, env={**os.environ, "SARSEN_BINARY": str(BINARY)}, capture_output=True, text=True)
    assert result.stdout and "did not finish" not in result.stdout, result.stderr
    assert not list((directory / "data").iterdir())
    return json.loads((directory / f"{suite}.json").read_text())


def test_comparison_with_a_baseline_verifies_requests_over_tls(tmp_path):
    selection = ["--topology", "1x4", "--mode", "like-for-like", "--rows", "^put 4 KiB, 1 |^get 256", "--quick"]
    raw = run_bench(tmp_path, "compare", "--no-minio", "--baseline", BINARY, "--objects", "4", *selection)
    rows = raw["scenarios"][0]["rows"].values()
    results = [result for row in rows for name in ("Sarsen", "Baseline") for result in row[name]]
    assert [(result["ops"] > 0, result["failures"]) for result in results] == [(True, {})] * 4


@pytest.mark.parametrize(
    ("rate", "busiest_seconds", "cells", "is_met"),
    [(40, 1, "4.00 | 4.00", True), (20, 1, "**2.00** | 4.00", False), (40, 2, "4.00 | **2.00**", False)],
)
def test_disk_report_checks_both_the_rate_and_the_disk_limit(tmp_path, rate, busiest_seconds, cells, is_met):
    minio = {"ops": 50, "rate": 10, "utilization": 0.8, "busiest_seconds": 4}
    minio |= {"seeks": 800, "flushes": 0, "bytes_read": 51200, "bytes_written": 0}
    by_name = {"Sarsen": minio | {"rate": rate, "busiest_seconds": busiest_seconds, "seeks": 100}, "MinIO": minio}
    report = Report(argparse.Namespace(output=tmp_path, command="disks"))
    disks.write_report(report, {"LIST": by_name, "GET 4 KiB": {"MinIO": minio}}, list(by_name), 16)
    text = report.save()
    assert f"| {cells} | ≥ 3 |" in text and report.is_met == is_met
    assert "| LIST | 2.00 / 16.0 | 0 / 0 | 1.00 / 1.00 | 0 / 0 |" in text
    assert "| GET 4 KiB | – / 10.0 |" in text


@pytest.mark.root
@pytest.mark.slow
def test_disk_suite_reads_each_object_from_disk_and_rebuilds_a_drive(tmp_path):
    selection = ["--servers", "sarsen", "--drives", "4", "--scale", "0.05", "--rows", "^(get 1 MiB|rebuild 4 KiB)$"]
    rows = run_bench(tmp_path, "disks", *selection)["rows"]
    get, rebuild = rows["GET 1 MiB"]["Sarsen"], rows["Rebuild 4 KiB"]["Sarsen"]
    assert get["bytes_read"] >= get["ops"] * MIB > 0
    assert rebuild["bytes_written"] >= rebuild["ops"] * 2 * KIB > 0


@pytest.mark.slow
def test_layout_suite_samples_an_added_node_and_a_change_of_width(tmp_path):
    sizes = ["--objects", "500", "--large", "2", "--rounds", "1", "--seconds", "0.05", "--clients", "2"]
    raw = run_bench(tmp_path, "layout", *sizes)
    assert [bool(raw[change]["during"]) for change in ("Fifth node", "Width 8 to 10")] == [True, True]


@pytest.mark.slow
@pytest.mark.skipif(not (find_program("minio") and find_program("mc")), reason="needs minio and mc in PATH")
def test_import_suite_copies_both_sizes_with_both_methods(tmp_path):
    raw = run_bench(tmp_path, "import", "--small", "50", "--large", "1", "--rounds", "1")
    for label in ("50 objects of 4 KiB", "1 objects of 65,536 KiB"):
        assert [len(runs) for runs in raw[label].values()] == [1, 1]
