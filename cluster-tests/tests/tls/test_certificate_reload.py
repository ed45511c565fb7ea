"""Certificates replaced under a running server: new connections get the new ones, and no old connection is dropped."""

import signal

from harness import MIB, assert_equal, body, sign, wait_until
from harness.tls import TlsServer, fingerprint, install_certificate, send_request


def test_certificate_reload_applies_to_new_connections_and_keeps_old_ones():
    server = TlsServer()
    certificates = server.home / "certs"
    server.flags = ["--certs-dir", str(certificates)]
    first = install_certificate(certificates, "first")
    with server:
        assert_equal(server.served_fingerprint(), first, "fingerprint of the initial certificate")
        idle, busy, data = server.connect(), server.connect(), body("tls", MIB)
        idle.connect()
        socket = idle.sock
        assert_equal(server.signed_request("PUT", "/bucket")[0], 200, "status of CreateBucket")
        # This upload stays in flight during the reload.
        busy.putrequest("PUT", "/bucket/key", skip_host=True)
        headers = sign("PUT", server.address, "/bucket/key", "", {}, data)
        for name, value in {**headers, "content-length": str(len(data))}.items():
            busy.putheader(name, value)
        busy.endheaders(data[: MIB // 2])
        second = install_certificate(certificates, "second")
        server.process.send_signal(signal.SIGHUP)
        wait_until("new connections get the new certificate", lambda: server.served_fingerprint() == second)
        assert_equal(
            (fingerprint(idle), send_request(idle, "GET", "/minio/health/live")[0]),
            (first, 200),
            "certificate and probe status on the existing connection",
        )
        assert_equal(idle.sock is socket, True, "the existing connection was not reopened")
        busy.send(data[MIB // 2 :])
        assert_equal(busy.getresponse().status, 200, "status of the upload that spans the reload")
        assert_equal(server.signed_request("GET", "/bucket/key")[2] == data, True, "uploaded content matches")
        # An invalid certificate is ignored.
        (certificates / "public.crt").write_text("no certificate")
        server.process.send_signal(signal.SIGHUP)
        wait_until(
            "the rejection is logged",
            lambda: "failed to reload a certificate; keeping the previous one" in server.log.read_text(),
        )
        assert_equal(server.served_fingerprint(), second, "fingerprint after an invalid certificate was installed")
        third = install_certificate(certificates, "third")
        server.process.send_signal(signal.SIGHUP)
        wait_until("the valid certificate is loaded", lambda: server.served_fingerprint() == third)
        idle.close()
        busy.close()
