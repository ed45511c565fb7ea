"""A cluster with TLS: federated sessions and certificate expiry across nodes."""

import contextlib
import functools
import http.client
import itertools
import shutil
import ssl
import threading
from datetime import datetime
from http.server import ThreadingHTTPServer

from harness import assert_equal, free_port, wait_until
from harness.certificates import create_ca, issue_certificate, openssl
from harness.cluster.lab import Lab
from harness.headers import response_headers
from harness.identity_providers import Plugin, Provider, trust_ca, unsigned_sts
from harness.key_rotation import json_request


def over_tls(node, context, method, target, payload=None, headers=None):
    with contextlib.closing(
        http.client.HTTPSConnection(node.host, node.port, timeout=10, context=context)
    ) as connection:
        connection.request(method, target, payload, headers or {})
        response = connection.getresponse()
        return response.status, response_headers(response), response.read()


def enable_tls(lab, home):
    """Installs a certificate on every node, and uses a client certificate for `readwrite`."""
    ca_file = create_ca(home)
    trust_ca(lab.front, ca_file, "clients")
    server = issue_certificate(home, "nodes", "subjectAltName=" + ",".join(f"IP:{node.host}" for node in lab.nodes))
    context = ssl.create_default_context(cafile=ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(*issue_certificate(home, "readwrite").values())
    for node in lab.nodes:
        for source, name in zip(server.values(), ("public.crt", "private.key")):
            shutil.copy(source, node.home / ".sarsen/certs" / name)
        node.arguments = [str(url).replace("http://", "https://") for url in node.arguments]
        node.raw_request = functools.partial(over_tls, node, context)


def test_federated_sessions_apply_immediately_on_all_nodes(plan):
    plugin = ThreadingHTTPServer(("127.0.0.1", free_port()), Plugin)
    threading.Thread(target=plugin.serve_forever, daemon=True).start()
    with Lab(plan.nodes, drives=1) as lab:
        provider = Provider(lab.front.home / "provider")
        trust_ca(lab.front, provider.ca_file, "provider")
        enable_tls(lab, lab.front.home / "authority")
        settings = {
            "OPENID_CONFIG_URL": f"{provider.issuer}/.well-known/openid-configuration",
            "OPENID_CLIENT_ID": "sarsen",
            "TLS_ENABLE": "on",
            "PLUGIN_URL": f"http://127.0.0.1:{plugin.server_port}/auth",
            "PLUGIN_AUTH_TOKEN": "Bearer of the server",
            "PLUGIN_ROLE_POLICY": "readwrite",
            "PLUGIN_ROLE_ID": "gate",
        }
        for node in lab.nodes:
            node.variables |= {f"MINIO_IDENTITY_{name}": value for name, value in settings.items()}
        nodes = itertools.cycle(lab.start().nodes)
        for login_method, name, form in [
            ("WebIdentity", "ann", {"WebIdentityToken": provider.token(sub="ann")}),
            ("ClientGrants", "nightly", {"Token": provider.token(sub="nightly")}),
            ("CustomToken", "alice", {"Token": "a&b=c", "RoleArn": "arn:minio:iam:::role/idmp-gate"}),
            ("Certificate", "readwrite", {}),
        ]:
            status, credentials = unsigned_sts(next(nodes), login_method, **form)
            assert_equal(status, 200, f"{login_method}: {credentials}")

            def statuses():
                options = {"user": credentials["AccessKeyId"], "secret": credentials["SecretAccessKey"]}
                return {
                    node.signed_request(
                        "GET", "/", headers={"x-amz-security-token": credentials["SessionToken"]}, **options
                    )[0]
                    for node in lab.nodes
                }

            assert_equal(statuses(), {200}, f"statuses with the session from {login_method}")
            assert_equal(
                next(nodes).signed_request(
                    "POST", "/minio/admin/v3/revoke-tokens/openid", query=f"fullRevoke=true&user={name}"
                )[0],
                204,
                "status of the revocation",
            )
            assert_equal(statuses(), {403}, f"statuses with the revoked session from {login_method}")
        provider.shutdown()
    plugin.shutdown()


def test_every_node_reports_all_certificate_expiries(plan):
    with Lab(plan.nodes, drives=1) as lab:
        home, expiries = lab.front.home / "authority", {}
        enable_tls(lab, home)
        (home / "names").write_text("subjectAltName=IP:127.0.0.1")
        for node in lab.nodes:
            own = node.home / ".sarsen/certs/public.crt"
            openssl(
                home,
                f"x509 -req -in nodes.csr -CA ca.crt -CAkey ca.key -days {10 * node.number} -extfile names -out {own}",
            )
            openssl(home, f"x509 -in {own} -noout -enddate -out end")
            expiries[node.address] = ssl.cert_time_to_seconds(
                (home / "end").read_text().strip().removeprefix("notAfter=")
            )
        assert_equal(len(set(expiries.values())), len(lab.nodes), "distinct expiry times")

        def reported_expiries(node):
            return {
                server["endpoint"]: server.get("certificateExpiry")
                for server in json_request(node, "GET", "admin/v3/info")["servers"]
            }

        for node in lab.start().nodes:
            reported = {}
            wait_until(
                f"{node} reports all nodes", lambda: reported.update(reported_expiries(node)) or all(reported.values())
            )
            assert_equal(
                {address: datetime.fromisoformat(end).timestamp() for address, end in reported.items()},
                expiries,
                f"expiry times through {node}",
            )
