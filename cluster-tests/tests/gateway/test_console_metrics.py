"""The metrics of the web console."""

from harness import MIB, Server, wait_until
from harness.gateway import Gateway, succeed, with_console
from harness.healing import PUBLIC_METRICS
from harness.metrics import MetricsPage


def test_sign_ins_requests_links_and_archives_are_counted():
    with with_console(Server(drives=1, variables=PUBLIC_METRICS)) as server:

        def count(label, name, **labels):
            return MetricsPage(server, "v2/metrics/node").by(label, f"sarsen_console_{name}_total", **labels)

        root, anonymous, bucket = Gateway(server).sign_in(), Gateway(server), server.bucket()
        succeed(root.put(f"api/s3?bucket={bucket}&key=small/k", data=b"data"))
        assert root.get(f"api/download?bucket={bucket}&key=missing").status_code == 404
        request = {"kind": "object", "bucket": bucket, "key": "small/k", "expiresSecs": 3600}
        link = succeed(root.post("api/admin/share-links", json=request)).json()["token"]
        succeed(anonymous.get(f"s/{link}"))
        assert anonymous.get("s/unknown").status_code == 404
        assert count("result", "share_link_uses") == {"success": 1, "rejected": 1}

        archive = succeed(root.get(f"api/zip?bucket={bucket}&prefix=small/")).content
        assert root.get("api/zip?bucket=absent").status_code == 404
        assert count("result", "zip_downloads") == {"completed": 1, "failed": 1}
        assert count("server", "zip_sent_bytes") == {server.address: len(archive)}
        assert count("route", "requests", status="2xx") == {"session": 1, "s3": 1, "admin": 1, "link": 1, "zip": 1}
        assert count("route", "requests", status="4xx") == {"download": 1, "link": 1, "zip": 1}

        # The object must not fit in the socket buffers.
        server.client().put_object(Bucket=bucket, Key="large/k", Body=bytes(32 * MIB))
        root.get(f"api/zip?bucket={bucket}&prefix=large/", stream=True).close()
        wait_until("the download is canceled", lambda: count("result", "zip_downloads").get("canceled") == 1, 60)

        assert anonymous.try_sign_in(password="incorrect").status_code == 403
        assert count("result", "sign_ins", method="password") == {"success": 1, "rejected": 1}
        anonymous.get("oauth_callback?state=unknown")
        assert count("result", "sign_ins", method="oidc") == {"rejected": 1}
