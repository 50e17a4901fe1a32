"""Which certificates the import trusts."""

from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from ringstead.commands.imports.endpoints import S3Failure
from ringstead.commands.imports.group import _endpoints
from tests.storage_node.served_devices import tls_contexts


class Refusing(BaseHTTPRequestHandler):
    """An S3 server that knows no keys."""

    def do_GET(self) -> None:
        body = b"<Error><Code>InvalidAccessKeyId</Code><Message>unknown key</Message></Error>"
        self.send_response_only(403)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.mark.medium
@pytest.mark.parametrize(("bundle", "complaint"), [("tls.pem", "InvalidAccessKeyId"), ("gone.pem", "VERIFY_FAILED")])
def test_ringstead_is_verified_with_the_ca_of_its_credentials(tmp_path: Path, bundle: str, complaint: str) -> None:
    """A CA file that this machine lacks leaves the public certificates in force."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Refusing) as server:
        server.socket = tls_contexts(tmp_path)[0].wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        keys = tmp_path / "credentials.env"
        keys.write_text(
            "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n"
            f"AWS_ENDPOINT_URL=https://127.0.0.1:{server.server_port}\nAWS_CA_BUNDLE={tmp_path / bundle}\n"
        )
        options = {"target_file": keys, "from_keys": keys, "ca": None, "parallel": 1, "region": "r", "style": "path"}
        try:
            _, target = _endpoints(f"http://127.0.0.1:{server.server_port}", tmp_path, threading.Event(), options)
            with pytest.raises(S3Failure, match=complaint):
                target.once("list_buckets")
        finally:
            server.shutdown()
