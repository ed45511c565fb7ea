"""A server with TLS, and helpers that inspect its certificates."""

import hashlib
import http.client
import os
import socket
import ssl
import subprocess

from harness import Server
from harness.headers import response_headers

EXPIRY = "sarsen_certificate_expiry_timestamp_seconds{"


def verified_certificate(server, name, strict=True, **trusted):
    """Returns the certificate that the server presents for `name`, verified by OpenSSL."""
    context = ssl.create_default_context(**trusted)
    if not strict:
        # The checks of RFC 5280 reject a version 1 certificate.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    with (
        socket.create_connection(("127.0.0.1", server.port), 30) as plain,
        context.wrap_socket(plain, server_hostname=name) as secure,
    ):
        return secure.getpeercert()


def expiry(certificate):
    return ssl.cert_time_to_seconds(certificate["notAfter"])


def install_certificate(directory, name):
    """Installs a self-signed certificate in MinIO's layout. Returns its fingerprint."""
    directory.mkdir(exist_ok=True)
    new = [directory / f"new-{file}" for file in ("private.key", "public.crt")]
    subprocess.run(
        [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-nodes",
            "-days",
            "2",
            "-subj",
            f"/CN={name}",
            "-addext",
            "subjectAltName=IP:127.0.0.1",
            "-keyout",
            new[0],
            "-out",
            new[1],
        ],
        check=True,
        capture_output=True,
    )
    certificate = ssl.PEM_cert_to_DER_cert(new[1].read_text())
    for path in new:
        os.replace(path, directory / path.name.removeprefix("new-"))
    return hashlib.sha256(certificate).hexdigest()


class TlsServer(Server):
    def connect(self):
        """Returns a new connection that does not verify the certificate."""
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=30, context=context)

    def raw_request(self, method, target, payload=None, headers=None):
        connection = self.connect()
        try:
            return send_request(connection, method, target, payload, headers or {})
        finally:
            connection.close()

    def served_fingerprint(self):
        """The fingerprint of the certificate that a new connection gets."""
        connection = self.connect()
        connection.connect()
        try:
            return fingerprint(connection)
        finally:
            connection.close()


def fingerprint(connection):
    return hashlib.sha256(connection.sock.getpeercert(binary_form=True)).hexdigest()


def send_request(connection, method, target, payload=None, headers=None):
    connection.request(method, target, payload, headers or {})
    response = connection.getresponse()
    return response.status, response_headers(response), response.read()
