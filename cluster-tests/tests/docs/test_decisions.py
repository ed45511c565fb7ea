"""Checks the status lines of the decision records, and their index."""

import re

import pytest

from harness import ROOT

pytestmark = pytest.mark.text

DECISIONS = ROOT / "docs/decisions"
RECORDS = sorted(DECISIONS.glob("[0-9]*.md"))
LINK = r"\[\d{4}\]\(\d{4}-[\w-]+\.md\)"
HEADER = re.compile(rf"# .+\n\nStatus: (accepted|(?:amended|superseded) by {LINK}(?:, {LINK})*)\n")
INDEX_ROW = re.compile(r"^\| \[\d{4}\]\((\S+)\) \| .+ \| (.+) \|$", re.MULTILINE)


def read_status(record):
    """Returns the status below the record's title, or None if it is missing or malformed."""
    header = HEADER.match(record.read_text())
    return header[1] if header else None


def test_every_record_has_a_status_below_its_title():
    assert RECORDS
    assert [record.name for record in RECORDS if read_status(record) is None] == []


def test_index_lists_every_record_once_with_its_status():
    rows = INDEX_ROW.findall((DECISIONS / "README.md").read_text())
    assert sorted(rows) == [(record.name, read_status(record)) for record in RECORDS]
