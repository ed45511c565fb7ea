"""`sarsen certs`, OpenSSL key formats and certificate expiry reporting."""

import http.client
import os
import shutil
import signal
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import urllib3
from minio import Minio
from minio.credentials import CertificateIdentityProvider

from harness import BINARY, CLOCK_ENV, KIB, PASSWORD, USER, assert_equal, body, sha256, wait_until
from harness.advisor import wait_for_findings
from harness.certificates import create_ca, issue_certificate, openssl
from harness.cli import Client
from harness.tls import EXPIRY, TlsServer, expiry, verified_certificate


def certs(home, command, code=0, **variables):
    """Runs `sarsen certs`; returns what it printed."""
    result = subprocess.run(
        [BINARY, "certs", *command.split()],
        cwd=home,
        env=CLOCK_ENV | variables,
        text=True,
        timeout=120,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert_equal(result.returncode, code, f"exit code of certs {command}: {result.stdout}")
    return result.stdout


def assert_certs_fails(reason, home, command, **variables):
    output = certs(home, command, 1, **variables)
    assert_equal((reason in output, output.count("\n")), (True, 1), f"{reason!r} in one line: {output}")


class VerifiedTlsServer(TlsServer):
    """A server with a certificate of `sarsen certs`, which every connection verifies strictly."""

    def __init__(self, days=30, **variables):
        super().__init__(variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public", **variables})
        certs(self.home, "ca ca")
        certs(self.home, f"node --ca ca --days {days} node 127.0.0.1 *.s3.test")
        self.flags, self.ca_file = ["--certs-dir", self.home / "node"], str(self.home / "ca/sarsen-ca.crt")

    def connect(self):
        context = ssl.create_default_context(cafile=self.ca_file)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=60, context=context)

    def renew(self, days):
        certs(self.home, f"renew --ca ca --days {days} node")
        new = sha256(ssl.PEM_cert_to_DER_cert((self.home / "node/public.crt").read_text()))
        self.process.send_signal(signal.SIGHUP)
        wait_until("the new certificate is served", lambda: self.served_fingerprint() == new)

    def expiry(self):
        return expiry(verified_certificate(self, "bucket.s3.test", cafile=self.ca_file))

    def reports_expiry_of(self, node):
        mc = Client(self)
        mc.variables["MC_HOST_s"] = f"https://{USER}:{PASSWORD}@{self.address}"
        line = time.strftime("Certificate: valid until %Y-%m-%dT%H:%M:%S", time.gmtime(node.expiry()))
        return line in mc("admin", "info", "s", "--insecure")


def test_certs_command_issues_and_checks_node_and_client_certificates():
    with VerifiedTlsServer(SARSEN_IDENTITY_TLS_ENABLE="on") as server:
        home = server.home
        certs(home, "client --ca ca ann readwrite")
        certs(home, "renew --ca ca ann")
        credentials = CertificateIdentityProvider(
            sts_endpoint=f"https://{server.address}",
            ca_certs=server.ca_file,
            cert_file=str(home / "ann/public.crt"),
            key_file=str(home / "ann/private.key"),
        )
        Minio(
            server.address, credentials=credentials, http_client=urllib3.PoolManager(ca_certs=server.ca_file)
        ).make_bucket("anns")
        for key in ("ca/sarsen-ca.key", "node/private.key", "ann/private.key"):
            assert_equal((home / key).stat().st_mode & 0o777, 0o600, key)
        output = certs(home, "show node")
        assert_equal(
            ("127.0.0.1, *.s3.test" in output, server.served_fingerprint().upper() in output.replace(":", "")),
            (True, True),
            output,
        )
        certs(home, "check node 127.0.0.1 a.s3.test")
        certs(home, "check ann")
        assert_certs_fails("no certificate covers s3.test", home, "check node s3.test")
        assert_certs_fails("within 31 days", home, "check node --days 31")
        assert_certs_fails("already exists", home, "ca ca")
        assert_certs_fails("already exists", home, "node --ca ca node a.test")
        assert_certs_fails("lower --days", home, "renew --ca ca --days 4000 node")
        certs(home, "ca other")
        assert_certs_fails("not issued by this CA", home, "renew --ca other node")
        os.replace(home / "other/sarsen-ca.crt", home / "ann/CAs/sarsen-ca.crt")
        assert_certs_fails("no chain to a CA", home, "check ann")
        os.replace(home / "other/sarsen-ca.key", home / "ann/private.key")
        assert_certs_fails("do not match", home, "check ann")


def test_certs_are_renewed_under_load_and_no_request_fails():
    """Each request performs its own handshake and is not retried."""
    done, counts = threading.Event(), [0] * 4

    def load(number):
        while not done.is_set():
            data = body(f"{number}/{counts[number]}", 64 * KIB)
            assert_equal(
                server.signed_request("PUT", f"/bucket/{number}", data)[0], 200, "status of PUT during the renewal"
            )
            assert_equal(server.signed_request("GET", f"/bucket/{number}")[2], data, "body of GET during the renewal")
            counts[number] += 1

    with VerifiedTlsServer() as server, ThreadPoolExecutor(len(counts)) as pool:
        assert_equal(server.signed_request("PUT", "/bucket")[0], 200, "status of CreateBucket")
        clients = [pool.submit(load, number) for number in range(len(counts))]
        try:
            for days in range(45, 50):
                before = sum(counts)
                server.renew(days)
                wait_until("requests continue after the renewal", lambda: sum(counts) > before + len(counts), 60)
        finally:
            done.set()
            for client in clients:
                client.result()
        assert_equal(round((server.expiry() - time.time()) / 86400), 49, "days until the certificate expires")
        assert_equal(server.sample("node", EXPIRY), server.expiry(), "certificate expiry metric")
        assert_equal(server.reports_expiry_of(server), True, "admin info reports the certificate expiry")
        server.renew(3)
        wait_for_findings(server, "certificate-expiring")


def test_peer_certificate_expiry_is_reported_through_gossip():
    first, second = nodes = VerifiedTlsServer(days=10), VerifiedTlsServer(days=20)
    first.drive_args = second.drive_args = [
        f"https://{node.address}{drive}" for node in nodes for drive in node.drives[:2]
    ]
    with ThreadPoolExecutor() as pool, ExitStack() as running:
        for node in nodes:
            running.push(node)
        list(pool.map(VerifiedTlsServer.start, nodes))
        wait_until("the first node reports the second node's expiry", lambda: first.reports_expiry_of(second), 60)
        second.renew(30)
        wait_until("the renewal is reported", lambda: first.reports_expiry_of(second), 60)


# Common ways to generate private.key. rsa.key and ec.key are in the parent directory.
PLAIN_KEYS = {
    "rsa-pkcs1": "rsa -in ../rsa.key -traditional",
    "rsa-pkcs8": "pkey -in ../rsa.key",
    "sec1-behind-parameters": "ecparam -genkey -name prime256v1",
    "p384": "ecparam -genkey -noout -name secp384r1",
    "p521": "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521",
    "ed25519": "genpkey -algorithm ed25519",
}
ENCRYPTED_KEYS = {
    "pkcs8-aes": "pkey -in ../rsa.key -aes256",
    "pkcs8-des3": "pkey -in ../ec.key -des3",
    "pkcs8-sha1": "pkcs8 -topk8 -in ../ec.key -v2 aes128 -v2prf hmacWithSHA1",
    "pkcs8-scrypt": "pkcs8 -topk8 -in ../ec.key -scrypt",
    "legacy-aes128": "ec -in ../ec.key -aes128",
    "legacy-aes192": "ec -in ../ec.key -aes192",
    "legacy-aes256": "rsa -in ../rsa.key -traditional -aes256",
    "legacy-des3": "rsa -in ../rsa.key -traditional -des3",
}


def test_plain_and_encrypted_openssl_key_formats_are_accepted():
    server = TlsServer(variables={"MINIO_CERT_PASSWD": "sesame"})
    home = server.home / ".minio/certs"
    home.mkdir(parents=True)
    openssl(home, "genrsa -out rsa.key 2048")
    openssl(home, "ecparam -genkey -name prime256v1 -out ec.key")
    # The main one has no extensions, and so is of version 1 before OpenSSL 3.2.
    openssl(home, "pkey -in rsa.key -out private.key")
    openssl(home, "req -new -key private.key -subj /CN=old.test -out request")
    openssl(home, "x509 -req -in request -signkey private.key -days 30 -out public.crt")
    keys = PLAIN_KEYS | {name: f"{command} -passout pass:sesame" for name, command in ENCRYPTED_KEYS.items()}
    for name, command in keys.items():
        (home / name).mkdir()
        openssl(home / name, f"{command} -out private.key")
        openssl(
            home / name,
            f"req -new -x509 -days 30 -key private.key -passin pass:sesame -subj /CN={name} "
            f"-addext subjectAltName=DNS:{name}.test -out public.crt",
        )
    with server:
        verified_certificate(server, "old.test", strict=False, cafile=home / "public.crt")
        assert_certs_fails("has no subjectAltName", home, "check .")
        for name in keys:
            verified_certificate(server, f"{name}.test", cafile=home / name / "public.crt")
        for name in ("pkcs8-aes", "legacy-aes256"):
            certs(home, f"check {name} {name}.test", SARSEN_CERT_PASSWD="sesame")
            assert_certs_fails("set SARSEN_CERT_PASSWD", home, f"check {name}")
            assert_certs_fails("the password is wrong", home, f"check {name}", SARSEN_CERT_PASSWD="barley")
        openssl(home, "pkey -in rsa.key -camellia256 -passout pass:sesame -out pkcs8-aes/private.key")
        assert_certs_fails("cipher is not supported", home, "check pkcs8-aes", SARSEN_CERT_PASSWD="sesame")


@pytest.mark.parametrize("mark", ["", "\ufeff"])
def test_chain_is_served_whole_without_a_line_break_between_its_certificates(mark):
    server = TlsServer(drives=1)
    home = server.home / "chain"
    root = create_ca(home)
    issue_certificate(home, "issuer", "basicConstraints=critical,CA:true\nkeyUsage=critical,keyCertSign")
    root = root.rename(home / "root.crt")
    for suffix in "crt", "key":
        (home / f"issuer.{suffix}").rename(home / f"ca.{suffix}")
    issue_certificate(home, "leaf", "subjectAltName=DNS:s3.test")
    (home / "public.crt").write_text(
        "".join(mark + (home / name).read_text().strip() for name in ("leaf.crt", "ca.crt"))
    )
    (home / "private.key").write_text(mark + (home / "leaf.key").read_text())
    server.flags = ["--certs-dir", home]
    with server:
        assert verified_certificate(server, "s3.test", strict=False, cafile=root)["subjectAltName"] == (
            ("DNS", "s3.test"),
        )


def test_unusable_pairs_in_subdirectories_are_skipped_and_the_banner_names_the_host():
    server = TlsServer(drives=1)
    home = server.home / "certs"
    root = create_ca(home)
    issue_certificate(home, "leaf", "subjectAltName=DNS:*.s3.test,DNS:s3.test")
    for directory, certificate, key in (".", "leaf", "leaf"), ("previous", "own", None), ("mixed", "own", "leaf"):
        (home / directory).mkdir(exist_ok=True)
        shutil.copy(home / f"{certificate}.crt", home / directory / "public.crt")
        if key:
            shutil.copy(home / f"{key}.key", home / directory / "private.key")
    server.flags = ["--certs-dir", home]
    with server:
        assert verified_certificate(server, "s3.test", strict=False, cafile=root)
        example = f"alias set mystore https://s3.test:{server.port} "
        wait_until("the banner is printed", lambda: example in server.log.read_text())
        log = server.log.read_text()
        assert log.count("skipping the certificate") == 2 and "previous/private.key" in log


def test_short_rsa_key_is_named(tmp_path):
    openssl(tmp_path, "req -x509 -newkey rsa:1024 -nodes -days 2 -subj /CN=a -keyout private.key -out public.crt")
    assert_certs_fails("1024 bits is too short", tmp_path, "check .")
