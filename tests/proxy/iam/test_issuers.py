"""Fetching an issuer's documents from a server on this machine."""

from __future__ import annotations

import ssl
import threading
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import pytest
import trustme

from proxy.iam.issuers import DOCUMENT_BYTES_MAX, fetch_document


@pytest.mark.slow
async def test_what_is_fetched(tmp_path: Path) -> None:
    """A short document from a server with a trusted certificate, and no redirect."""
    authority, context, ca_file = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), tmp_path / "ca.pem"
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(ca_file)
    (tmp_path / "keys").write_text("{}")
    (tmp_path / "long").write_bytes(bytes(DOCUMENT_BYTES_MAX + 1))
    (tmp_path / "folder").mkdir()
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        url = f"https://127.0.0.1:{server.server_port}"
        try:
            assert await fetch_document(f"{url}/keys", ca_file) == b"{}"
            for name, trusted, message in (
                ("keys", None, "certificate"),
                ("long", ca_file, "longer"),
                ("folder", ca_file, "301"),
            ):
                with pytest.raises(OSError, match=message):
                    await fetch_document(f"{url}/{name}", trusted)
        finally:
            server.shutdown()
