"""Helpers for master key rotation and rewrap jobs."""

import base64
import json

from harness import assert_equal, body, wait_until


def finish_rewrap(server, name=None):
    """Waits for a rewrap job (default: a new one) and returns its counts."""
    return job_counts(wait_for_job(server, name or json_request(server, "POST", "admin/v3/kms/rewrap")["id"]))


ALIAS = "mycluster1"


def static_keys(*versions):
    """Returns the environment for versions of the static key `mine`, newest first."""
    return {
        "SARSEN_KMS_SECRET_KEY": ",".join(
            f"mine:{base64.b64encode(body(version, 32)).decode()}" for version in versions
        )
    }


def restart(server, variables):
    server.stop()
    server.variables = variables
    server.start()


def job_counts(metric):
    return tuple(metric["rotation"][name] for name in ("objects", "objectsFailed", "keysInUse"))


def json_request(server, method, path, query="", **kwargs):
    status, _, result = server.signed_request(method, f"/minio/{path}", query=query, **kwargs)
    assert_equal(status, 200, result)
    return json.loads(result or "null")


def job_status(server, name, **kwargs):
    return json_request(server, "GET", "admin/v3/status-job", f"jobId={name}", **kwargs)["LastMetric"]


def wait_for_job(server, name, seconds=20, **kwargs):
    """Waits until a job completes or fails, and returns its status."""
    wait_until(
        "the rewrap job ends", lambda: any(map(job_status(server, name, **kwargs).get, ("complete", "failed"))), seconds
    )
    return job_status(server, name, **kwargs)


def keyrotate(bucket, key, context="", **filters):
    """Returns a keyrotate job definition as JSON, which is valid YAML."""
    encryption = {"type": "sse-kms", "key": key, "context": context}
    return json.dumps(
        {"keyrotate": {"apiVersion": "v1", "bucket": bucket, "encryption": encryption, "flags": {"filter": filters}}}
    ).encode()


def start_batch(server, *args, **filters):
    return json_request(server, "POST", "admin/v3/start-job", payload=keyrotate(*args, **filters))["id"]


def run_batch(server, *args, **filters):
    """Runs a keyrotate job and returns the number of rewrapped objects."""
    name = start_batch(server, *args, **filters)
    wait_until(f"the job with {filters} is complete", lambda: job_status(server, name)["complete"])
    return job_counts(job_status(server, name))[0]
