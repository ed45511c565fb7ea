"""Runtime settings with many notification targets."""

from harness import Server
from harness.cli import ALIAS, client
from harness.events import Receiver, event_rule, put_event_rules


def webhooks(receiver, count, token):
    line = f"notify_webhook:hook{{}} endpoint={receiver.url} auth_token={token}\n"
    return "".join(map(line.format, range(count))).encode()


def test_300_webhooks_fit_and_the_history_is_bounded_by_bytes():
    token = "t" * 3000
    with Receiver("unused") as receiver, Server(1) as server:
        mc, bucket, s3 = client(server), server.bucket(), server.client()
        mc("admin", "config", "import", ALIAS, stdin=webhooks(receiver, 300, token))
        put_event_rules(s3, bucket, event_rule("arn:minio:sqs::hook299:webhook"))
        s3.put_object(Bucket=bucket, Key="before")
        receiver.wait_for(bucket, 1)
        assert receiver.authorization == f"Bearer {token}"

        exported = mc.raw("admin", "config", "export", ALIAS)
        mc("admin", "config", "import", ALIAS, stdin=exported)
        mc.assert_fails("the limit is 1MiB", "admin", "config", "import", ALIAS, stdin=webhooks(receiver, 400, token))
        assert mc.raw("admin", "config", "export", ALIAS) == exported

        for count in range(100, 104):
            mc("admin", "config", "set", ALIAS, "api", f"requests_max={count}")
        server.stop()
        server.start()
        history = mc("admin", "config", "history", ALIAS, "--count=20")
        assert (history.count("notify_webhook:hook299 "), history.count("requests_max=")) == (4, 4)
        s3.put_object(Bucket=bucket, Key="after")
        receiver.wait_for(bucket, 2)
