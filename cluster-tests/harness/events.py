"""A webhook that receives bucket notifications, and helpers for rules and target status."""

import http.server
import json
import threading

from harness import wait_until
from harness.admin_api import admin_request

# How long a loaded machine may take to deliver an event, including a failover and a back-off.
DELIVERY_SECONDS = 180
CHANGES = ("s3:ObjectCreated:*", "s3:ObjectRemoved:*")


class EventHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_HEAD(self):
        self.respond(200)

    def do_POST(self):
        length = int(self.headers["content-length"])
        if len(text := self.rfile.read(length)) < length:
            return
        receiver, message = self.server, json.loads(text)
        receiver.responding.wait(DELIVERY_SECONDS)
        if status := receiver.bucket_errors.get(message["Key"].partition("/")[0]):
            self.respond(status)
            return
        is_accepted = receiver.is_up and message["Key"] not in receiver.failing_keys
        if is_accepted:
            receiver.authorization = self.headers["authorization"]
            receiver.messages.append(message)
        self.respond(200 if is_accepted else 503)

    def respond(self, status):
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Receiver(http.server.ThreadingHTTPServer):
    """A webhook. It returns 503 unless `is_up`, and hangs while `responding` is cleared."""

    request_queue_size = 512

    def __init__(self, name):
        super().__init__(("127.0.0.1", 0), EventHandler)
        self.name, self.arn = name, f"arn:minio:sqs::{name}:webhook"
        self.url = f"http://127.0.0.1:{self.server_port}/events"
        self.is_up, self.responding, self.failing_keys = True, threading.Event(), set()
        self.messages, self.authorization = [], None
        # The status to return for the events of a bucket, by its name.
        self.bucket_errors = {}
        self.responding.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.responding.set()
        self.shutdown()
        self.server_close()

    def handle_error(self, *_):
        """Ignores the connections that a killed node resets."""

    def variables(self, **settings):
        """Returns the variables that make this a target. Keywords are further settings."""
        settings = {"enable": "on", "endpoint": self.url, **settings}
        return {f"MINIO_NOTIFY_WEBHOOK_{key.upper()}_{self.name}": str(value) for key, value in settings.items()}

    def records(self, bucket):
        """Returns the first delivery of each event of a bucket, in order of arrival."""
        first = {}
        for message in list(self.messages):
            (record,) = message["Records"]
            if record["s3"]["bucket"]["name"] == bucket:
                first.setdefault((record["eventName"], record["eventTime"], *identify(record)), record)
        return list(first.values())

    def wait_for(self, bucket, count):
        """Waits until `count` events of a bucket have arrived, and returns all that have."""
        wait_until(f"{count} events of {bucket}", lambda: len(self.records(bucket)) >= count, DELIVERY_SECONDS)
        return self.records(bucket)


def identify(record):
    return record["s3"]["object"]["key"], record["s3"]["object"]["sequencer"]


def summarize(records):
    """Returns the short event name and the key of each record."""
    return [(record["eventName"].rpartition(":")[2], record["s3"]["object"]["key"]) for record in records]


def event_rule(arn, events=CHANGES, **affixes):
    """Returns a rule in boto3's form. The keywords are `prefix` and `suffix`."""
    rules = [{"Name": name, "Value": value} for name, value in affixes.items()]
    return {"QueueArn": arn, "Events": list(events), **({"Filter": {"Key": {"FilterRules": rules}}} if rules else {})}


def put_event_rules(s3, bucket, *rules):
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules})


def target_status(server, arn):
    """Returns a target's entry in `admin event status`, or None."""
    targets = admin_request(server, "GET", "events/status")["targets"]
    return next((target for target in targets if target["arn"].lower() == arn.lower()), None)


def wait_for_status(server, arn, **expected):
    """Waits until a target's status has the expected fields."""
    wait_until(
        f"{arn} has {expected}",
        lambda: expected.items() <= (target_status(server, arn) or {}).items(),
        DELIVERY_SECONDS,
    )
