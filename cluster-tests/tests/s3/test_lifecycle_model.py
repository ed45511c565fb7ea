"""Random histories with versions, locks and lifecycle rules, compared with an in-memory model.

Each rule is due either after one day of one second, or never. Once a history is older than that,
the rules lead to one final state, however late they run.
"""

import collections
import concurrent.futures
import dataclasses
import datetime

import pytest

from harness import Server, assert_equal, assert_error, wait_until
from harness.cluster.clocks import HOUR
from harness.lifecycle import EXPIRY_SECONDS, PAST, SHORT_DAY, dry_run, put_rules, rule, version_ids
from harness.s3 import list_keys, put, set_versioning

NEVER = 100_000
KEYS = [f"{folder}/{number}" for folder in "ab" for number in range(3)]
MODES = ["Off", "Enabled", "Suspended", "Locked", "Locked"]
TAG = {"Key": "old", "Value": "yes"}


@dataclasses.dataclass
class Version:
    id: str
    is_marker: bool = False
    size: int = 0
    is_tagged: bool = False
    is_retained: bool = False
    is_held: bool = False

    @property
    def is_locked(self):
        return self.is_retained or self.is_held


class Model:
    """A bucket, and the versions that it must have, newest first. Markers that rules add have the ID `new`."""

    def __init__(self, s3, name, mode, rng):
        self.s3, self.name, self.mode, self.rng = s3, name, mode, rng
        self.histories = {key: [] for key in KEYS}
        s3.create_bucket(Bucket=name, **({"ObjectLockEnabledForBucket": True} if mode == "Locked" else {}))
        self.versioning = "Enabled" if mode == "Locked" else "Off"
        for step in range(36):
            # Null versions come before, and in suspended buckets also between, the others.
            if mode in ("Enabled", "Suspended") and step in (4, 18, 26, 30):
                self.versioning = "Enabled" if step in (4, 26) else mode
                set_versioning(s3, name, self.versioning)
            self.change(rng.choice(KEYS))
        self.rules = [random_rule(rng, f"rule{number}") for number in range(rng.randint(2, 4))]

    def add(self, key, version):
        kept = [other for other in self.histories[key] if other.id != "null" or version.id != "null"]
        self.histories[key] = kept if version.is_marker and self.versioning == "Off" else [version, *kept]

    def change(self, key):
        s3, rng, history, target = self.s3, self.rng, self.histories[key], {"Bucket": self.name, "Key": key}
        objects = [version for version in history if not version.is_marker]
        kind = rng.choice(["put"] * 5 + ["delete", "delete", "remove", "tag", "hold"])
        if kind == "delete":
            self.add(key, Version(s3.delete_object(**target).get("VersionId", "null"), is_marker=True))
        elif kind == "remove" and history:
            version = rng.choice(history)
            if version.is_locked:
                assert_error("AccessDenied", s3.delete_object, VersionId=version.id, **target)
            else:
                s3.delete_object(VersionId=version.id, **target)
                history.remove(version)
        elif kind == "tag" and objects:
            version = rng.choice(objects)
            version.is_tagged = not version.is_tagged
            s3.put_object_tagging(VersionId=version.id, Tagging={"TagSet": [TAG] * version.is_tagged}, **target)
        elif kind == "hold" and objects and self.mode == "Locked":
            version = rng.choice(objects)
            self.set_hold(key, version, not version.is_held)
        else:
            version = Version("", size=rng.choice([0, 5, 10]), is_tagged=rng.random() < 0.5)
            options = {"Tagging": "old=yes"} if version.is_tagged else {}
            if self.mode == "Locked" and rng.random() < 0.3:
                version.is_retained = True
                options["ObjectLockMode"] = rng.choice(["GOVERNANCE", "COMPLIANCE"])
                options["ObjectLockRetainUntilDate"] = datetime.datetime.now(datetime.UTC) + datetime.timedelta(2)
            version.id = put(s3, self.name, key, bytes(version.size), **options) or "null"
            self.add(key, version)

    def set_hold(self, key, version, is_held):
        version.is_held, status = is_held, {"Status": "ON" if is_held else "OFF"}
        self.s3.put_object_legal_hold(Bucket=self.name, Key=key, VersionId=version.id, LegalHold=status)

    def actions_for(self, key, version, element):
        """Returns this element of each rule that applies to a version."""
        return [item[element] for item in self.rules if element in item and applies(item, key, version)]

    def due(self, key):
        """Returns the next changes to a key, as pairs of an action and a version."""
        if not self.histories[key]:
            return []
        current, *noncurrent = self.histories[key]
        expirations = self.actions_for(key, current, "Expiration")
        if current.is_marker:
            is_due = any(item.get("Days") == 1 or item.get("ExpiredObjectDeleteMarker") for item in expirations)
            if is_due and not noncurrent:
                return [("remove-delete-marker", current)]
        expires = not current.is_marker and any(item.get("Days") == 1 or "Date" in item for item in expirations)
        replaced = "null" if expires and self.versioning != "Enabled" else None
        changes = []
        for newer, version in enumerate(noncurrent):
            is_due = any(
                item.get("NoncurrentDays") != NEVER and newer >= item.get("NewerNoncurrentVersions", 0)
                for item in self.actions_for(key, version, "NoncurrentVersionExpiration")
            )
            if (is_due or version.id == replaced) and not version.is_locked:
                changes.append(("delete-version", version))
        if expires:
            changes.append(("delete-object" if current.id == replaced else "add-delete-marker", current))
        return changes

    def due_counts(self):
        return dict(collections.Counter(action for key in KEYS for action, _ in self.due(key)))

    def apply_rules(self):
        for key in KEYS:
            while changes := self.due(key):
                for action, version in changes:
                    if action in ("delete-object", "add-delete-marker"):
                        self.add(key, Version("new" if self.versioning == "Enabled" else "null", is_marker=True))
                    else:
                        self.histories[key].remove(version)

    def expected(self):
        return {
            key: tuple([version.id for version in history if version.is_marker == kind] for kind in (False, True))
            for key, history in self.histories.items()
            if history
        }

    def actual(self):
        known = {(key, version.id) for key, history in self.histories.items() for version in history}
        return {
            key: (objects, [marker if (key, marker) in known else "new" for marker in markers])
            for key, (objects, markers) in version_ids(self.s3, self.name).items()
        }


def random_rule(rng, name):
    conditions = {"Prefix": rng.choice(["", "", "a/", "b/", "b/1"])}
    conditions |= rng.choice([{}, {}, {}, {"Tags": [TAG]}, {"ObjectSizeGreaterThan": 5}, {"ObjectSizeLessThan": 5}])
    expirations = [{"Days": 1}, {"Days": NEVER}, {"Date": PAST}]
    expirations += [{"ExpiredObjectDeleteMarker": True}] * (len(conditions) == 1)
    keep = {"NewerNoncurrentVersions": rng.randint(1, 2)}
    noncurrent = [{"NoncurrentDays": 1}, {"NoncurrentDays": 1, **keep}, {"NoncurrentDays": NEVER, **keep}, keep]
    actions = [("Expiration", rng.choice(expirations)), ("NoncurrentVersionExpiration", rng.choice(noncurrent))]
    item = rule(name, {"And": conditions}, **dict(rng.sample(actions, rng.randint(1, 2))))
    return {**item, "Status": "Disabled"} if rng.random() < 0.1 else item


def applies(item, key, version):
    conditions = item["Filter"]["And"]
    return (
        item["Status"] == "Enabled"
        and key.startswith(conditions["Prefix"])
        and (version.is_tagged or "Tags" not in conditions)
        and conditions.get("ObjectSizeGreaterThan", -1) < version.size < conditions.get("ObjectSizeLessThan", 99)
    )


def wait_one_day(s3, bucket):
    """Waits until a new object has expired, so that everything written before is due and was scanned."""
    put(s3, bucket, "timer", b"")
    wait_until("the timer expires", lambda: not list_keys(s3, bucket), EXPIRY_SECONDS)


def check_random_histories(server, plan, buckets):
    s3, timer = server.client(), server.bucket()
    put_rules(s3, timer, rule("timer", Expiration={"Days": 1}))

    def build(number):
        return Model(s3, f"model-{number}", MODES[number % len(MODES)], plan.rng(number))

    def compare(when):
        for model in models:
            assert_equal(model.actual(), model.expected(), f"{model.name} {when}, with {model.rules}")

    def converge(when):
        for model in models:
            model.apply_rules()
        try:
            wait_until(
                "all rules are applied", lambda: all(it.actual() == it.expected() for it in models), EXPIRY_SECONDS
            )
            wait_one_day(s3, timer)
        finally:
            compare(when)

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        models = list(pool.map(build, range(buckets)))
    wait_one_day(s3, timer)
    for model in models:
        # In a cluster, the node that responds may have an earlier time than the one that removed the timer.
        wait_until(
            f"the dry run of {model.rules} in {model.name} reports {model.due_counts()}",
            lambda model=model: dry_run(server, model.name, *model.rules)[0] == model.due_counts(),
        )
    compare("before the rules")
    for model in models:
        put_rules(s3, model.name, *model.rules)
    converge("after the rules")

    # Oldest first, because removing a version lowers the position of the older ones.
    for model in models:
        for key, history in model.histories.items():
            for version in [version for version in reversed(history) if version.is_held]:
                model.set_hold(key, version, False)
    converge("after the legal holds were lifted")


def test_random_histories_match_the_model(plan):
    with Server(variables=SHORT_DAY) as server:
        check_random_histories(server, plan, buckets=10)


@pytest.mark.slow
def test_random_histories_match_the_model_on_a_cluster(plan):
    with plan.lab() as lab:
        for node in lab.nodes:
            node.variables |= SHORT_DAY
        lab.start()
        check_random_histories(lab.front, plan, buckets=20)


def test_version_expires_only_after_its_retention():
    with Server(variables=SHORT_DAY) as server:
        s3, bucket = server.client(), "retained"
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        now = datetime.datetime.now(datetime.UTC)
        lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": now + datetime.timedelta(1)}
        _, retained, _, current = (put(s3, bucket, "k", b"", **options) for options in ({}, lock, {}, {}))
        put_rules(s3, bucket, rule("noncurrent", NoncurrentVersionExpiration={"NoncurrentDays": 1}))

        def wait_for(*versions):
            wait_until(
                f"{versions} remain", lambda: version_ids(s3, bucket) == {"k": ([*versions], [])}, EXPIRY_SECONDS
            )

        wait_for(current, retained)
        s3.put_object_retention(
            Bucket=bucket, Key="k", VersionId=retained, Retention={}, BypassGovernanceRetention=True
        )
        wait_for(current)


@pytest.mark.slow
def test_wrong_clock_expires_nothing_early_and_scanning_survives_the_loss_of_any_node(plan):
    with plan.lab(clocks=True) as lab:
        lab.start()
        s3 = lab.nodes[0].s3
        bucket, keys = lab.nodes[0].bucket(), sorted(f"kept/{number}" for number in range(40))
        for key in keys:
            put(s3, bucket, key, b"1")

        def expire_others(s3, name):
            """Starts a scan with new rules. It passes `kept/` before it reaches the keys that are due."""
            for number in range(20):
                put(s3, bucket, f"tmp/{number}", b"1")
            put_rules(
                s3,
                bucket,
                rule(name, Expiration={"Days": 1}),
                rule("tmp", {"Prefix": "tmp/"}, Expiration={"Date": PAST}),
            )
            wait_until("tmp/ expires", lambda: "tmp/" not in "".join(list_keys(s3, bucket)), EXPIRY_SECONDS)
            assert_equal(list_keys(s3, bucket), keys, name)

        for node in lab.nodes:
            other = lab.others(node)[0].s3
            node.clock.set(30 * 24 * HOUR)
            expire_others(other, f"{node} is ahead")
            node.clock.set(0)
            lab.wait_safe_to_stop(node)
            node.stop()
            expire_others(other, f"{node} is down")
            lab.start(node)
