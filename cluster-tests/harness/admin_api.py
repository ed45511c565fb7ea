"""Raw admin API requests and import archives."""

import io
import json
import zipfile

from harness import assert_equal


def admin_request(server, method, path, payload=b"", query="", code=200, **kwargs):
    """Sends a raw admin API request, checks its status and returns the decoded body."""
    status, headers, text = server.signed_request(method, f"/minio/admin/v3/{path}", payload, query=query, **kwargs)
    assert_equal(status, code, f"{method} {path}?{query}: {text[:300]}")
    return json.loads(text) if text and headers["content-type"] == "application/json" else text


def build_zip(documents):
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as packed:
        for name, document in documents.items():
            packed.writestr(name, document if isinstance(document, bytes) else json.dumps(document))
    return out.getvalue()
