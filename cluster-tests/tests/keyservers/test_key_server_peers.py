"""Checks the Google, Azure and KES clients against programs that others wrote.

Sarsen runs against an emulator of Google Secret Manager. For Azure and KES, the vendor's client and
Sarsen both use our fake: that client must accept its responses, and both must send the same requests.
"""

import json
import os
import re
import ssl
import subprocess
from pathlib import Path

import pytest

from harness import PASSWORD, USER, wait_until
from harness.key_protocols import Azure, Google, Kes, b64
from harness.key_servers import ServerProcess
from harness.kms import MISSING, Node
from harness.minio import Minio, find_program

PEERS = Path(os.environ["KEY_SERVER_PEERS"])
AZURE_CLIENT = Path(__file__).parents[2] / "fixtures/azure_client.py"


class Drongo(ServerProcess):
    """The Google Cloud emulator. Calling it posts to a path below the project's secrets."""

    def __init__(self, home):
        super().__init__(home, "http")

    def __call__(self, path, **fields):
        response = self.http.request("POST", f"{self.url}/v1/{Google.SECRETS}{path}", json=fields)
        assert response.status == 200, response.data

    def start(self):
        self.run("drongo", "server", "--host", "127.0.0.1", "--port", str(self.port), directory=PEERS)

    def prepare(self):
        wait_until("drongo listens", lambda: self.responds(f"/v1/{Google.SECRETS}"), 90)

    def create(self, name, *versions):
        self(f"?secretId=sarsen-{name}", replication={"automatic": {}})
        for data in versions:
            self(f"/sarsen-{name}:addVersion", payload={"data": b64(data)})


@pytest.fixture
def google():
    """A node that has not started, the emulator, and the node's settings. Our fake issues the tokens."""
    with Node(drives=1) as node, Drongo(node.tls) as drongo, Google() as tokens:
        account = node.file("account.json", json.dumps(tokens.account))
        yield node, drongo, node.settings("SARSEN_KMS_GCP", drongo.url, PROJECT="my-project", CREDENTIALS_FILE=account)


def test_google_key_is_created_rotated_disabled_and_retired(google):
    node, drongo, settings = google
    node.use(settings)
    node.create_keys()
    drongo("/sarsen-main/versions/1:disable")
    node.wait_failing(MISSING, "disabled")
    drongo("/sarsen-main/versions/1:enable")
    node.rotate_keys()
    node.use(settings)
    node.wait_working()
    node.mc("admin", "kms", "rewrap", "mycluster1")
    drongo("/sarsen-main/versions/1:destroy")
    node.use(settings)
    node.wait_working()
    node.assert_key_command_fails("KMS.AlreadyExistsException", "create", "main")


@pytest.mark.parametrize("action", ["disable", "destroy"])
def test_new_deployment_does_not_revive_a_revoked_google_key(google, action):
    node, drongo, settings = google
    drongo.create("main", os.urandom(32))
    drongo(f"/sarsen-main/versions/1:{action}")
    node.use(settings)
    assert node.put() == MISSING


def test_google_secrets_of_other_tools_need_32_raw_bytes(google):
    node, drongo, settings = google
    drongo.create("main", os.urandom(32))
    node.use(settings)
    node.wait_working()
    drongo.create("no-version")
    node.key("create", "no-version")
    node.key("status", "no-version")
    key = b64(os.urandom(32))
    for name, text in {"base64": key, "json": json.dumps({"bytes": key})}.items():
        drongo.create(name, text.encode())
        node.assert_unusable(name, "32 raw bytes", key, b64(text.encode()))


class Recorder:
    """Makes a fake record its successful requests, without key names, versions and values."""

    def __init__(self, *args):
        super().__init__(*args)
        self.shapes = set()

    def respond(self, request):
        status, response = super().respond(request)
        if status == 200:
            line = re.sub(r"(/secrets|/create|/generate|/decrypt)/[\w-]+", r"\1/NAME", request.line)
            line = re.sub(r"/[0-9a-f]{32}$", "/VERSION", line)
            self.shapes.add(" ".join([line, *(f"?{name}" for name in sorted(request.query)), *sorted(request.fields)]))
        return status, response

    def take_shapes(self):
        with self.lock:
            shapes, self.shapes = self.shapes, set()
        return shapes


class TlsAzure(Recorder, Azure):
    """Adds what only the SDK needs: TLS, an authentication challenge and OIDC discovery."""

    def __init__(self, home):
        super().__init__("https")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(home / "own.crt", home / "own.key")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.tenant = f"{self.url}/my-tenant"
        self.challenge = f'Bearer authorization="{self.tenant}", resource="https://vault.azure.net"'

    def respond(self, request):
        if request.line == "GET /my-tenant/v2.0/.well-known/openid-configuration":
            return 200, {
                "issuer": f"{self.tenant}/v2.0",
                "authorization_endpoint": f"{self.tenant}/oauth2/v2.0/authorize",
                "token_endpoint": f"{self.tenant}/oauth2/v2.0/token",
            }
        # Optional fields of the SDK's login, for its token cache and continuous access evaluation.
        for name in "client_info", "claims":
            request.fields.pop(name, None)
        return super().respond(request)


@pytest.mark.parametrize("login", ["secret", "managed identity"])
def test_azure_requests_equal_those_of_the_official_sdk(login):
    with Node(drives=1) as node, TlsAzure(node.tls) as azure:
        identity = {"CLIENT_ID": "my-app"}
        if login == "secret":
            identity |= {"TENANT_ID": "my-tenant", "CLIENT_SECRET": azure.SECRET}
        hosts = {"AZURE_AUTHORITY_HOST": azure.url, "AZURE_POD_IDENTITY_AUTHORITY_HOST": azure.url}
        node.use(node.settings("SARSEN_KMS_AZURE", azure.url, **identity), **hosts)
        node.create_keys()
        node.stop()
        ours = azure.take_shapes()

        azure.disabled.add("sarsen-other")
        key = b64(os.urandom(32))
        variables = {f"AZURE_{name}": value for name, value in identity.items()}
        output = subprocess.check_output(
            [PEERS / "python", AZURE_CLIENT, azure.url, "sarsen-by-sdk", key],
            env={**variables, **hosts, "REQUESTS_CA_BUNDLE": str(node.tls / "ca.crt")},
        )
        [main] = azure.keys["sarsen-main"].values()
        assert json.loads(output) == {
            "sarsen-by-sdk": key,
            "sarsen-main": main,
            "sarsen-other": ["HttpResponseError", "SecretDisabled"],
            "absent": ["ResourceNotFoundError", "SecretNotFound"],
        }
        # Login, set, get the newest version, get one version, list, and the next page.
        assert azure.take_shapes() == ours and len(ours) == 6
        assert set(azure.logins) == {login}
        node.start()
        node.key("status", "by-sdk")


class RecordingKes(Recorder, Kes):
    lists_names = True


def test_kes_requests_equal_those_of_minio_with_the_same_variables():
    with Node(drives=1) as node, RecordingKes(node.tls) as kes:
        variables = node.settings("MINIO_KMS_KES", kes.url, API_KEY=kes.api_key, CA_PATH=node.tls / "ca.crt")
        with Minio(variables=variables) as minio:
            assert list(kes.keys) == ["main"]
            s3, target = minio.client(), {"Bucket": minio.bucket(), "Key": "k"}
            s3.put_object(**target, Body=b"data", ServerSideEncryption="AES256")
            assert s3.get_object(**target)["Body"].read() == b"data"

            def mc(verb, *name):
                command = [find_program("mc"), "--json", "admin", "kms", "key", verb, "old", *name]
                alias = f"http://{USER}:{PASSWORD}@{minio.address}"
                environment = {**os.environ, "HOME": str(minio.home), "MC_HOST_old": alias}
                return subprocess.run(command, env=environment, capture_output=True, text=True).stdout

            assert '"main"' in mc("list")
            # MinIO has these messages of its own for the errors that it recognizes.
            assert "key with given key ID already exi" in mc("create", "main")
            assert "key with given key ID does not exist" in mc("status", "absent")
        theirs = kes.take_shapes()

        kes.keys.clear()
        node.use(variables)
        node.create_keys()
        ours = kes.take_shapes()
        assert len(ours & theirs) == 3, "create, generate and decrypt differ"
        # Sarsen sends an explicit pattern for all keys, and MinIO none.
        assert (ours - theirs, theirs - ours) == ({"GET /v1/key/list/*"}, {"GET /v1/key/list"})
