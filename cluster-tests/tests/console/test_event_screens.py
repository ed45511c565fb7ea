"""Notification targets and event rules in the browser."""

from playwright.sync_api import expect

from harness.browser import run_shell
from harness.events import Receiver, summarize, wait_for_status


def test_target_and_rule_added_in_the_console_deliver_events(server, console):
    s3, bucket = server.client(), server.bucket()
    with Receiver("thumbnails") as receiver:
        console.goto("/settings/events")
        console.click("Add target")
        console.fill("Name", receiver.name)
        console.fill("Endpoint", receiver.url)
        expect(console.field("When the queue is full").locator(":checked")).to_have_text("Default (drop)")
        expect(console.dialog).not_to_contain_text("queue_dir")
        console.audit("event-target")
        console.submit("Save")
        expect(console.row(receiver.arn)).to_contain_text("Online")

        console.goto(f"/bucket/events?bucket={bucket}")
        console.click("Add rule")
        expect(console.field("Target")).to_have_value(receiver.arn)
        console.fill("Key suffix", ".jpg")
        command = console.copy_command()
        console.submit("Add rule")
        expect(console.row(receiver.arn)).to_contain_text("Writes, Deletions")
        console.audit("bucket-events")
        run_shell(server, f"{command} --ignore-existing")
        for key in "a.txt", "a.jpg":
            s3.put_object(Bucket=bucket, Key=key)
        assert summarize(receiver.wait_for(bucket, 1)) == [("Put", "a.jpg")]

        receiver.is_up = False
        s3.put_object(Bucket=bucket, Key="b.jpg")
        console.click(f"Remove the rule for {receiver.arn}")
        console.submit("Remove")
        console.expect_text("No event rules")
        console.goto("/settings/events")
        expect(console.row(receiver.arn)).to_contain_text("Offline")
        console.audit("settings-events")
        console.click(f"Show the undelivered events of {receiver.arn}")
        expect(console.row(f"{bucket}/b.jpg")).to_contain_text("Waiting")
        console.audit("undelivered-events")
        console.fill("Bucket", "another")
        console.expect_text("No matching events")
        console.click("Discard")
        console.fill("Type discard to confirm", "discard")
        console.click("Discard events")
        expect(console.page.get_by_text("Events discarded")).to_be_visible()
        wait_for_status(server, receiver.arn, backlog=1, dropped=0)
        console.click("Close")
        console.click(f"Discard the backlog of {receiver.arn}")
        console.fill("Type discard to confirm", "discard")
        console.submit("Discard events")
        wait_for_status(server, receiver.arn, backlog=0, dropped=1)
