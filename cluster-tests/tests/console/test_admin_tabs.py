"""Every tab of the administration screens loads, is accessible and fits a phone."""

import pytest
from playwright.sync_api import expect

from harness import SECRET
from harness.browser import VIEWPORTS, run_shell

SAMPLE_DATA = f"""
sarsen mb mystore/photos
sarsen anonymous set download mystore/photos/public/
sarsen admin user add mystore alice {SECRET}
sarsen admin user add mystore backup-operator {SECRET}
sarsen admin group add mystore engineering alice
sarsen admin policy attach mystore readwrite --group engineering
sarsen admin policy attach mystore readonly diagnostics --user backup-operator
sarsen admin accesskey create mystore alice --name photo-app
sarsen admin config set mystore api requests_max=256
sarsen admin config set mystore logger_webhook:central enable=off endpoint=https://logs.example.com/sarsen
sarsen admin kms rewrap mystore
"""


@pytest.fixture(scope="module")
def server(server):
    run_shell(server, SAMPLE_DATA)
    server.client().create_multipart_upload(Bucket="photos", Key="videos/launch.mp4")
    return server


@pytest.mark.slow
@pytest.mark.parametrize("section", ["identity", "bucket", "cluster", "activity", "settings"])
def test_tabs_load_and_are_accessible(console, section):
    page = console.page
    console.goto(f"/{section}?bucket=photos")
    tabs = page.locator("nav.tabs a")
    expect(tabs.first).to_be_visible()
    for tab in tabs.all():
        name = f"{section}-{tab.inner_text().lower().replace(' ', '-')}"
        tab.click()
        expect(tab).to_have_attribute("aria-current", "page")
        console.audit(name)
        assert page.get_by_role("alert").all_inner_texts() == [], name
        page.set_viewport_size(VIEWPORTS["phone"])
        overflows = "(elements) => elements.some((element) => element.scrollWidth > element.clientWidth)"
        assert not page.locator("html, main").evaluate_all(overflows), f"{name} is wider than a phone"
        page.set_viewport_size(VIEWPORTS["desktop"])
