"""Searches and verifies the audit history."""

import json
import urllib.parse
from typing import Any

from harness.admin_api import admin_request
from harness.assertions import wait_until
from harness.server import Server

type Document = dict[str, Any]


def search_page(server: Server, **filters: object) -> Document:
    query = {name.replace("_", "-"): value for name, value in filters.items()}
    encoded = urllib.parse.urlencode(sorted(query.items()), quote_via=urllib.parse.quote)
    page: Document = admin_request(server, "GET", "audit/search", query=encoded)
    return page


def search(server: Server, **filters: object) -> list[Document]:
    """Returns the records of all pages, oldest first."""
    records: list[Document] = []
    marker: Document = {}
    while True:
        page = search_page(server, **{"limit": 1000, **filters, **marker})
        assert page["coverage"]["unreadable"] == [], page["coverage"]
        records += page["records"]
        if not page["nextMarker"]:
            return records[::-1]
        marker = {"marker": page["nextMarker"]}


def find(server: Server, count: int, **filters: object) -> list[Document]:
    """Waits for exactly `count` records: each is made when its response ends, which the client may see first."""
    wait_until(f"{count} records match {filters}", lambda: len(search(server, **filters)) >= count, 60)
    records = search(server, **filters)
    assert len(records) == count, records
    return records


def status(server: Server) -> Document:
    document: Document = admin_request(server, "GET", "audit/status")
    return document


def wait_until_stored(server: Server) -> None:
    wait_until("no record is only in memory", lambda: not any(node["pending"] for node in status(server)["nodes"]), 60)


def assert_intact(server: Server) -> Document:
    result: Document = json.loads(server.signed_request("GET", "/minio/admin/v3/audit/verify")[2])
    assert result["isIntact"], result
    return result
