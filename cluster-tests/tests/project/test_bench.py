"""`scripts/bench`: its reports, and its suites at sizes that are too small to measure anything."""

import argparse
import json
import os
import shutil
import subprocess
import types
from unittest import mock
from xml.etree import ElementTree

import pytest

from bench import compare, disks
from bench.report import BenchError, Report, publish
from bench.row import Row, summarize
from harness import BINARY, KIB, MIB, ROOT
from harness.minio import find_program

ROWS = {row.label: row for row in compare.ROWS}
ROW = ROWS["GET 4 KiB, 64 clients"]
TINY = ["--objects", "20", "--large-mib", "6", "--huge-mib", "12", "--seconds", "0.02", "--rounds", "1"]


def write_comparison(directory, mode, sarsen_rates, minio_rates, failures=None, command="compare"):
    """Returns the report of one row with these rates per round, and its Markdown."""

    def results(rates, failures):
        return [{"ops_per_s": rate, "cpu_us": 8.192, "errors": len(failures), "failures": failures} for rate in rates]

    by_name = {"Sarsen": results(sarsen_rates, failures or {}), "MinIO": results(minio_rates, {})}
    scenario = {"mode": mode, "topology": "1x4", "rows": {ROW.label: by_name}, "peak_memory_mib": {}}
    report = Report(argparse.Namespace(output=directory, command=command))
    compare.write_report(report, [scenario], [ROW], list(by_name))
    return report, report.save()


@pytest.mark.parametrize(
    ("mode", "rates", "failures", "cell", "is_met"),
    [
        ("defaults", [210, 420, 30], None, "2.10", True),
        ("defaults", [110, 220, 900], None, "**1.10**", False),
        ("defaults", [90, 180, 900], None, "**0.90**", False),
        ("defaults", [0, 0, 0], {"status 500 InternalError": 1}, "**0.00** †", False),
        ("like-for-like", [110, 220, 900], None, "**1.10**", False),
        ("like-for-like", [130, 260, 30], None, "1.30", True),
        ("like-for-like", [130, 260, 30], {"status 503 SlowDown": 1}, "1.30 †", False),
    ],
)
def test_comparison_marks_losses_missed_targets_and_failures(tmp_path, mode, rates, failures, cell, is_met):
    report, text = write_comparison(tmp_path, mode, rates, [100, 200, 300], failures)
    assert f"| {ROW.label} | {cell} |\n" in text
    assert report.is_met == is_met


@pytest.mark.parametrize(
    ("label", "one_node", "four_nodes"),
    [
        ("GET 64 MiB, 4 clients", 1.1, 1.3),
        ("PUT 64 MiB, 4 clients, signed chunks", 2, 2),
        ("PUT 64 MiB, 1 client", 1.3, 1.3),
        ("CopyObject 1 GiB, 1 client", 4, 4),
        ("CopyObject 1 GiB, 1 client, multipart source", 4, 4),
        ("Copy 1 GiB onto itself", 1.2, 1.2),
        ("Copy 1 GiB onto itself, multipart source", 1.2, 1.2),
        ("Restart, until a write", 1.2, 1.2),
        ("Client: cp 512 MiB down", 1.2, 1.2),
        ("Admin: server info", 2, 2),
    ],
)
def test_rows_have_their_targets(label, one_node, four_nodes):
    assert [ROWS[label].targets[topology] for topology in ("1x4", "4x4")] == [one_node, four_nodes]


def test_details_give_the_cpu_time_per_byte(tmp_path):
    _, text = write_comparison(tmp_path, "defaults", [300], [100])
    assert f"| {ROW.label}, op/s | 300 | 100 | 3.00 | 2 | 1 | 0.01 / 0.01 | 2.00 / 2.00 |" in text


def test_failed_check_gives_a_measurement_no_rate():
    def measure(_):
        raise BenchError("the metadata was not replaced")

    result = compare.measure(None, Row("Copy", measure), None, [])
    assert (result["ops_per_s"], result["failures"]) == (0, {"the metadata was not replaced": 1})


def test_spare_time_goes_to_the_rows_nearest_to_their_targets(monkeypatch):
    measured = []
    # Each measurement takes one second.
    monkeypatch.setattr(compare, "time", types.SimpleNamespace(monotonic=lambda: len(measured)))

    def create_row(ratio):
        def measure(trial):
            measured.append(ratio)
            return summarize(ratio if trial.server.name == "Sarsen" else 1, 1, 1)

        return Row(str(ratio), measure)

    servers = [mock.Mock(lacks=()), mock.Mock(lacks=())]
    servers[0].name, servers[1].name = "Sarsen", "MinIO"
    scenario = {"mode": "defaults", "topology": "1x4", "rows": {}}
    compare.run_scenario(argparse.Namespace(rounds=3), list(map(create_row, (20, 1, 2))), servers, scenario, 12)
    assert {label: len(by_name["MinIO"]) for label, by_name in scenario["rows"].items()} == {"20": 1, "1": 2, "2": 3}


def test_publishing_a_suite_without_a_section_leaves_the_manual_alone(tmp_path):
    page, original = tmp_path / "docs/bench.md", (ROOT / "docs/bench.md").read_text()
    page.parent.mkdir()
    page.write_text(original)
    _, text = write_comparison(tmp_path / "results", "defaults", [777], [1], command="peers")
    publish("peers", tmp_path / "results", page)
    reports = tmp_path / "cluster-tests/bench/reports"
    assert page.read_text() == original
    assert (reports / "peers.md").read_text().endswith(text) and (reports / "peers.svg").exists()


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
    assert "CPU ns per byte" not in text and "888" in (tmp_path / "cluster-tests/bench/reports/compare.md").read_text()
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


def list_outcomes(raw):
    """Returns the servers that ran each row, after requiring that every measurement succeeded."""
    [scenario] = raw["scenarios"]
    for label, by_name in scenario["rows"].items():
        for name, [result] in by_name.items():
            assert (result["ops"] > 0, result["failures"]) == (True, {}), f"{label}, {name}"
    return {label: list(by_name) for label, by_name in scenario["rows"].items()}


@pytest.mark.slow
@pytest.mark.skipif(not (find_program("minio") and find_program("mc")), reason="needs minio and mc in PATH")
def test_every_row_succeeds_on_sarsen_and_minio(tmp_path):
    raw = run_bench(tmp_path, "compare", "--mode", "defaults", "--topology", "1x4", "--idle-seconds", "0.1", *TINY)
    assert list(list_outcomes(raw).values()) == [["Sarsen", "MinIO"]] * len(ROWS)
    assert list(raw["scenarios"][0]["idle_percent"]) == ["Sarsen", "MinIO"]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "program", "has_tags"), [("SeaweedFS", "weed", True), ("Garage", "garage", False)])
def test_peer_runs_only_the_rows_that_it_supports(tmp_path, name, program, has_tags):
    if not (shutil.which(program) or shutil.which("micromamba")):
        pytest.skip(f"needs {program} in PATH, or micromamba to install it")
    rows = "^put 64 MiB, 4 clients$|^getobjecttagging|^admin: server"
    outcomes = list_outcomes(run_bench(tmp_path, "peers", "--peers", name.lower(), "--rows", rows, *TINY))
    labels = ["PUT 6 MiB, 4 clients", *["GetObjectTagging, 16 clients"] * has_tags]
    assert outcomes == dict.fromkeys(labels, ["Sarsen", name])


@pytest.mark.slow
def test_console_suite_transfers_a_file_and_a_folder(tmp_path):
    raw = run_bench(tmp_path, "console", "--keys", "0", "--upload-mib", "1", "--files", "3", "--rounds", "1")
    labels = {label.partition(":")[0] for label, _, _ in raw["checks"]}
    assert {"Download 1 MiB", "Upload a folder of 3 files", "Delete a folder of 3 objects"} <= labels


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
