"""The policy condition key s3:TlsVersion."""

import contextlib
import http.client
import json
import ssl

from harness.iam import policy, statement
from harness.tls import TlsServer, send_request


def test_policy_sees_the_negotiated_tls_version():
    with TlsServer(drives=1, flags=["--tls", "auto"]) as server:
        assert server.signed_request("PUT", "/site")[0] == 200

        def status(version):
            context = ssl.create_default_context()
            context.check_hostname, context.verify_mode, context.maximum_version = False, ssl.CERT_NONE, version
            with contextlib.closing(http.client.HTTPSConnection(server.address, context=context)) as connection:
                return send_request(connection, "GET", "/site")[0]

        for minimum, expected in [(1.2, [200, 200]), ("1.3", [403, 200])]:
            condition = {"NumericLessThan": {"s3:TlsVersion": minimum}}
            document = policy(
                statement("Allow", "s3:ListBucket", "site", Principal="*"),
                statement("Deny", "s3:*", "site", "site/*", Principal={"AWS": "*"}, Condition=condition),
            )
            assert server.signed_request("PUT", "/site", json.dumps(document).encode(), query="policy")[0] == 204
            assert [status(ssl.TLSVersion.TLSv1_2), status(ssl.TLSVersion.TLSv1_3)] == expected
