"""The findings of the advisor."""

import time

from harness import wait_until
from harness.admin_api import admin_request


def findings(server, **credentials):
    """Returns the last finding of each check."""
    return {found["check"]: found for found in admin_request(server, "GET", "advisor", **credentials)["findings"]}


def wait_for_findings(server, *checks):
    def are_reported():
        missing = set(checks) - findings(server).keys()
        time.sleep(0.2 if missing else 0)
        return not missing

    wait_until(f"the advisor reports {', '.join(checks)}", are_reported, 90)
