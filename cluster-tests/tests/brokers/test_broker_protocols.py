"""Tests of the crate notify-targets against real brokers, through its example `send-events`.

The expected formats were observed with MinIO 2025-01 and the same brokers.
"""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import signal
import subprocess
import time

import pytest

from harness import assert_equal, wait_until
from harness.brokers import (
    MESSAGE_BYTES_MAX,
    PASSWORD,
    Kafka,
    Mosquitto,
    Nats,
    NKey,
    Postgres,
    RabbitMq,
    Redis,
)
from harness.certificates import create_ca

PUT, DELETE, MARKER = "s3:ObjectCreated:Put", "s3:ObjectRemoved:Delete", "s3:ObjectRemoved:DeleteMarkerCreated"
TIME = "2027-01-01T20:27:53.365Z"


def event(key, number=0, name=PUT, **fields):
    record = {"eventName": name, "eventTime": TIME, "key": key, "number": number, **fields}
    return {"EventName": name, "Key": f"bucket/{key}", "Records": [record]}


def events(count, keys, start=0):
    return [event(f"key-{number % keys}", number, padding="x" * 1000) for number in range(start, start + count)]


def by_key(records):
    """Returns the numbers of each key's first deliveries, in order."""
    numbers = {}
    for record in records:
        numbers.setdefault(record["key"], {})[record["number"]] = None
    return {key: list(found) for key, found in numbers.items()}


def records(batch):
    return [payload["Records"][0] for payload in batch]


class Target:
    """A `send-events` process."""

    def __init__(self, broker, settings, ca_file=None):
        pairs = [f"{key}={value}" for key, value in settings.items()]
        command = [os.environ["SEND_EVENTS"], broker.subsystem, ca_file or broker.tls / "ca.crt", *pairs]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self.process = subprocess.Popen(command, text=True, **pipes)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        assert_equal(self.process.communicate()[1], "", "standard error")

    def send(self, batch):
        print(json.dumps(batch), file=self.process.stdin, flush=True)
        output = self.process.stdout.readline()
        assert output and PASSWORD not in output, output
        return json.loads(output)

    def check(self):
        return self.send([])[0]

    def deliver(self, batch):
        """Retries as the queue does, until every event is acknowledged."""

        def attempt():
            batch[:] = [payload for payload, result in zip(batch, self.send(batch)) if result != "ok"]
            return not batch

        batch = list(batch)
        wait_until("all events are acknowledged", attempt, 180)


def assert_delivers(broker, name, settings, **options):
    batch = events(10, 10, start=time.time_ns())
    with Target(broker, settings, **options) as target:
        assert_equal(target.check(), "ok")
        target.deliver(batch)
    wait_until("the events arrive", lambda: all(record in broker.records(name) for record in records(batch)), 60)


def assert_refused(broker, settings, reason="", **options):
    """Asserts that the check fails, and that events are kept for a retry."""
    with Target(broker, settings, **options) as target:
        for result in target.check(), *target.send([event("a")]):
            assert result.startswith("unavailable: ") and reason in result, result


@contextlib.contextmanager
def paused(broker):
    children = subprocess.run(["pgrep", "-P", str(broker.process.pid)], capture_output=True).stdout.split()
    pids = [broker.process.pid, *map(int, children)]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        threads = list(pathlib.Path(f"/proc/{broker.process.pid}/task").glob("*/status"))
        wait_until("all threads stop", lambda: all("(stopped)" in thread.read_text() for thread in threads))
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def test_batches_arrive_once_and_in_order_per_key(broker, name):
    batch = events(600, keys=300) + events(30, keys=2, start=600) + [event('a b+c/é&"\\.txt')]
    with Target(broker, broker.settings(name)) as target:
        assert_equal(target.check(), "ok")
        assert_equal(broker.read(name), [], "messages after the check")
        assert_equal(set(target.send(batch)), {"ok"})
    received = broker.records(name)
    assert_equal((len(received), by_key(received)), (len(batch), by_key(records(batch))))


def test_payloads_match_minio(broker, name):
    payload = event("a b+c/é&.txt")
    with Target(broker, broker.settings(name)) as target:
        target.deliver([payload])
    expected = {
        Redis: [{"Event": payload["Records"], "EventTime": TIME}],
        Postgres: {"Records": payload["Records"]},
    }
    assert_equal(broker.read(name), [expected.get(type(broker), payload)])


def test_tls_verifies_the_broker_unless_skipped(broker, name, tmp_path):
    settings, other_ca = broker.secure_settings(name), create_ca(tmp_path / "other")
    assert_delivers(broker, name, settings)
    assert_refused(broker, settings, "certificate", ca_file=other_ca)
    unverified = {key: value.replace("verify-full", "require") for key, value in settings.items()}
    assert_delivers(broker, name, {**unverified, "tls_skip_verify": "on"}, ca_file=other_ca)


def test_wrong_password_is_refused(broker, name):
    assert_refused(broker, broker.secure_settings(name, password="wrong"))


def test_nothing_is_acknowledged_while_the_broker_is_paused(broker, name):
    with Target(broker, broker.settings(name)) as target, concurrent.futures.ThreadPoolExecutor() as pool:
        target.deliver([event("a")])
        with paused(broker):
            results = pool.submit(target.send, [event("b")])
            assert not concurrent.futures.wait([results], 2).done, results.result()
        assert_equal(results.result(), ["ok"])


def test_acknowledged_events_survive_a_restart_under_load(broker, name):
    sent = []

    def produce():
        while not is_done:
            batch = events(20, keys=7, start=len(sent))
            target.deliver(batch)
            sent.extend(batch)
            time.sleep(0.05)

    with Target(broker, broker.settings(name)) as target, concurrent.futures.ThreadPoolExecutor() as pool:
        is_done = False
        producer = pool.submit(produce)
        try:
            wait_until("events are delivered", lambda: len(sent) >= 100, 60)
            broker.stop()
            before = len(sent)
            broker.start()
            wait_until("delivery resumes", lambda: len(sent) >= before + 100, 180)
        finally:
            is_done = True
        producer.result()
    assert_equal(by_key(broker.records(name)), by_key(records(sent)))


def test_unresponsive_broker_times_out(brokers, name):
    redis = brokers(Redis)
    with Target(redis, redis.settings(name)) as target:
        target.deliver([event("a")])
        with paused(redis):
            assert_equal(target.send(events(3, keys=1)), ["unavailable: no response within 30 seconds"] * 3)
        assert_equal(target.send([event("b")]), ["ok"])


@pytest.mark.parametrize("kind", [Mosquitto, Postgres, Redis])
def test_idle_connection_is_replaced_without_a_failed_send(brokers, kind, name):
    broker = brokers(kind)
    with Target(broker, broker.settings(name)) as target:
        target.deliver([event("a")])
        broker.stop()
        broker.start()
        assert_equal(target.send([event("b")]), ["ok"])


@pytest.mark.parametrize(
    ("kind", "extra", "content"),
    [
        (Kafka, {}, "x" * MESSAGE_BYTES_MAX),
        (Nats, {}, "x" * MESSAGE_BYTES_MAX),
        (Nats, {"jetstream": "off"}, "x" * MESSAGE_BYTES_MAX),
        (Postgres, {}, "\0"),
    ],
    ids=["kafka", "jetstream", "nats", "postgres"],
)
def test_unacceptable_event_fails_alone(brokers, name, kind, extra, content):
    broker, others = brokers(kind), events(20, keys=20)
    with Target(broker, {**broker.settings(name), **extra}) as target:
        target.deliver(others[:1])
        results = target.send([*others[1:10], event("bad", content=content), *others[10:]])
    failure = "rejected" if kind is Postgres else "refused"
    assert_equal([result.partition(":")[0] for result in results], ["ok"] * 9 + [failure] + ["ok"] * 10)
    wait_until("the others arrive", lambda: by_key(broker.records(name)) == by_key(records(others)))


@pytest.mark.parametrize("kind", [Postgres, Redis])
def test_namespace_keeps_the_last_event_of_each_object(brokers, kind, name):
    broker = brokers(kind)
    kept = [event("a b+é", 2), event("marked", name=MARKER), event("again", 3)]
    batch = [event("a b+é"), event("gone"), event("again"), event("again", name=DELETE), event("gone", name=DELETE)]
    with Target(broker, {**broker.settings(name), "format": "namespace"}) as target:
        assert_equal(set(target.send(batch + kept)), {"ok"})
        assert_equal(target.send([event(key, name="s3:ObjectAccessed:Get") for key in ("gone", "again")]), ["ok"] * 2)
    assert_equal(broker.namespace(name), {payload["Key"]: {"Records": payload["Records"]} for payload in kept})
    assert_refused(broker, {**broker.settings(name), "format": "access"})


def test_postgres_namespace_ignores_a_late_duplicate(brokers, name):
    postgres = brokers(Postgres)
    from_minio, first, second = (
        event("a", s3={"object": {"sequencer": sequencer}}, eventTime=f"2027-01-0{day}T00:00:00.000Z")
        for day, sequencer in enumerate(("18F6", "0009", "000A"), 1)
    )
    with Target(postgres, {**postgres.settings(name), "format": "namespace"}) as target:
        assert_equal(set(target.send([from_minio, first, second, first])), {"ok"})
    assert_equal(postgres.namespace(name), {"bucket/a": {"Records": second["Records"]}})


def test_postgres_tables_match_minio(brokers, name):
    postgres = brokers(Postgres)
    for format, expected in {
        "namespace": ["key character varying true", "value jsonb false"],
        "access": ["event_time timestamp with time zone true", "event_data jsonb false"],
    }.items():
        table = f"public.{name}_{format}"
        with Target(postgres, {**postgres.settings(table), "format": format}) as target:
            target.deliver([event("a")])
        column = "attname || ' ' || format_type(atttypid, atttypmod) || ' ' || attnotnull"
        columns = f"SELECT {column} FROM pg_attribute WHERE attrelid = '{table}'::regclass AND attnum > 0"
        assert_equal(postgres.query(f"{columns} ORDER BY attnum"), expected)
    assert_equal(postgres.query(f"SELECT event_time FROM {table}"), ["2027-01-01 20:27:53.365+00"])


def test_postgres_verify_ca_ignores_only_the_host_name(brokers, name, tmp_path):
    postgres, other_ca = brokers(Postgres), create_ca(tmp_path / "other")

    def settings(mode, ca_file):
        base = postgres.secure_settings(name)
        url = base["connection_string"].replace("127.0.0.1", "localhost").replace("verify-full", mode)
        return {**base, "connection_string": f"{url}&sslrootcert={ca_file}"}

    assert_delivers(postgres, name, settings("verify-ca", postgres.tls / "ca.crt"), ca_file=other_ca)
    assert_refused(postgres, settings("verify-ca", other_ca), "certificate")
    assert_refused(postgres, settings("verify-full", postgres.tls / "ca.crt"), "not valid for name")


def test_kafka_keys_and_partitions_match_minio(brokers, name):
    kafka, partitions = brokers(Kafka), {"bkt/k0": 0, "bkt/k1": 3, "bkt/k2": 2, "bkt/k3": 1, "bkt/a b+c/é&.txt": 3}
    with Target(kafka, {**kafka.settings(name), "batch_size": 2}) as target:
        target.deliver([{**event("a"), "Key": key} for key in partitions])
    assert_equal({envelope["key"]: envelope["partition"] for envelope in kafka.envelopes(name)}, partitions)


@pytest.mark.parametrize("mechanism", ["sha256", "sha512"])
def test_kafka_authenticates_with_scram(brokers, name, mechanism):
    kafka = brokers(Kafka)
    assert_delivers(kafka, name, {**kafka.secure_settings(name), "sasl_mechanism": mechanism})
    assert_refused(kafka, {**kafka.secure_settings(name, "wrong"), "sasl_mechanism": mechanism}, "SaslAuthentication")


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4", "zstd"])
def test_kafka_compresses(brokers, name, codec):
    kafka, payload = brokers(Kafka), event("a", padding="x" * 2 * MESSAGE_BYTES_MAX)
    with Target(kafka, {**kafka.settings(name), "compression_codec": codec}) as target:
        target.deliver([payload])
    assert_equal(kafka.read(name), [payload])


def test_kafka_delivers_to_live_leaders_while_one_is_down(brokers, authority, name):
    first, batch = brokers(Kafka), events(120, keys=40)
    with Kafka(authority, first) as second:
        addresses = f"127.0.0.1:1,127.0.0.1:{second.port},127.0.0.1:{first.port}"
        with Target(first, {"brokers": addresses, "topic": name, "batch_size": 1}) as target:
            target.deliver(batch[:40])
            second.stop()
            results = target.send(batch[40:80])
            assert_equal({result.partition(":")[0] for result in results}, {"ok", "unavailable"})
            second.start()
            target.deliver([payload for payload, result in zip(batch[40:], results) if result != "ok"] + batch[80:])
        assert_equal(by_key(first.records(name)), by_key(records(batch)))


def test_amqp_messages_are_persistent_and_have_minio_headers(brokers, name):
    rabbit = brokers(RabbitMq)
    for mode, expected in ("0", b"\x02"), ("1", b"\x01"):
        assert_delivers(rabbit, name, {**rabbit.settings(name), "delivery_mode": mode, "no_wait": "on"})
        headers = b"\x0cminio-bucketS\0\0\0\x06bucket\x0bminio-eventS\0\0\0\x14" + PUT.encode()
        assert_equal(rabbit.properties[name], b"\xb0\0\x10application/json\0\0\0\x3d" + headers + expected)


def test_amqp_keeps_events_that_reach_no_queue(brokers, name):
    rabbit = brokers(RabbitMq)
    settings = {**rabbit.settings(name), "mandatory": "off"}
    assert_delivers(rabbit, name, settings)
    with Target(rabbit, {**settings, "routing_key": "unbound"}) as target:
        assert_equal(
            set(target.send(events(50, keys=50))), {"unavailable: the exchange routes the message to no queue"}
        )
    assert_refused(rabbit, {**settings, "exchange": "missing", "exchange_type": ""}, "NOT_FOUND")
    assert_refused(rabbit, {**settings, "durable": "off"}, "PRECONDITION_FAILED")


def test_mqtt_delivers_with_qos_2(brokers, name):
    mosquitto, batch = brokers(Mosquitto), events(300, keys=300)
    with Target(mosquitto, {**mosquitto.settings(name), "qos": 2}) as target:
        assert_equal(set(target.send(batch)), {"ok"})
    assert_equal(mosquitto.read(name), batch)


def test_mqtt_waits_for_the_reconnect_interval(brokers, name):
    mosquitto = brokers(Mosquitto)
    with Target(mosquitto, {**mosquitto.settings(name), "reconnect_interval": "1h"}) as target:
        mosquitto.stop()
        refused = target.send([event("a")])
        mosquitto.start()
        assert "refused" in refused[0], refused
        assert_equal(target.send([event("a")]), refused)


def test_core_nats_waits_for_the_server(brokers, name):
    nats = brokers(Nats)
    settings = {**nats.settings(name), "jetstream": "off"}
    assert_delivers(nats, name, settings)
    with Target(nats, settings) as target, concurrent.futures.ThreadPoolExecutor() as pool:
        target.deliver([event("a")])
        with paused(nats):
            results = pool.submit(target.send, [event("b")])
            assert not concurrent.futures.wait([results], 2).done, results.result()
        assert_equal(results.result(), ["ok"])
        nats.stop()
        refused = target.send([event("c")])
        nats.start()
        assert refused[0].startswith("unavailable"), refused


def test_core_nats_reports_denied_subjects(brokers):
    nats = brokers(Nats)
    settings = {**nats.settings("allowed"), "jetstream": "off", "username": "publisher", "password": PASSWORD}
    with Target(nats, settings) as allowed, Target(nats, {**settings, "subject": "denied"}) as denied:
        for count in (1, 200, 1, 200):
            assert_equal(set(allowed.send(events(count, keys=count))), {"ok"})
            assert all("Permissions Violation" in result for result in denied.send(events(count, keys=count)))
    wait_until("the events arrive", lambda: len(nats.read("allowed")) == 402)


def test_jetstream_requires_a_stream(brokers, name):
    nats = brokers(Nats)
    assert_refused(nats, {**nats.settings(name), "subject": "other"}, "no JetStream stream")


def test_nats_trusts_its_own_ca_file(brokers, name, tmp_path):
    nats = brokers(Nats)
    settings = {**nats.secure_settings(name), "cert_authority": nats.tls / "ca.crt"}
    assert_delivers(nats, name, settings, ca_file=create_ca(tmp_path / "other"))


def test_nats_authenticates_with_an_nkey(brokers, name):
    nats = brokers(Nats)
    assert_delivers(nats, name, {**nats.settings(name), "nkey_seed": nats.write("seed", nats.nkey.seed)})
    wrong = nats.write("wrong", NKey("U").seed)
    assert_refused(nats, {**nats.settings(name), "nkey_seed": wrong}, "authorization violation")


@pytest.mark.parametrize("key", ["token", "user_credentials"])
def test_nats_authenticates_with_a_token_or_a_jwt(authority, tmp_path, key):
    operator, account, user = NKey("O"), NKey("A"), NKey("U")
    unlimited = dict.fromkeys(("subs", "data", "payload"), -1)

    def credentials_file(issuer):
        jwt = issuer.issue_jwt(user, type="user", **unlimited)
        blocks = {"NATS USER JWT": jwt, "USER NKEY SEED": user.seed}
        path = tmp_path / issuer.public
        path.write_text(
            "".join(f"-----BEGIN {it}-----\n{text}\n------END {it}------\n\n" for it, text in blocks.items())
        )
        return path

    authorization, right, wrong = f'authorization {{ token: "{PASSWORD}" }}', PASSWORD, "wrong"
    if key == "user_credentials":
        account_jwt = operator.issue_jwt(account, type="account", limits={"conn": -1, **unlimited})
        authorization = f"""operator: "{operator.issue_jwt(operator, type="operator")}"
resolver: MEMORY
resolver_preload {{ {account.public}: "{account_jwt}" }}"""
        right, wrong = credentials_file(account), credentials_file(NKey("A"))
    with Nats(authority, authorization) as nats:
        settings = {"address": f"127.0.0.1:{nats.port}", "subject": "events"}
        with Target(nats, {**settings, key: right}) as target:
            assert_equal(target.send([event("a")]), ["ok"])
        assert_refused(nats, {**settings, key: wrong}, "authorization violation")
