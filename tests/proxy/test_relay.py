"""The certificates that guests see through the relay, while the cluster key rotates."""

from __future__ import annotations

import shutil
import socket
import ssl
import subprocess
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from proxy.http.message import Request, Response
from proxy.http.server import HttpServer
from proxy.relay import store_relay
from storage_node.wire.store_relay import ACCEPTED, STORE_NAME, authorities_pem, greeting
from tests.support.rotating_keys import RotatingKeys

ADDRESS = "127.0.0.1"
LISTING = b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"


async def s3(request: Request) -> Response:
    return Response(404) if request.method == "HEAD" else Response(200, [], LISTING)


async def serve(nursery: trio.Nursery, keys: RotatingKeys) -> int:
    """Run a proxy, and before it what a host does for its guests. Returns the port for guests."""
    listener = socket.create_server((ADDRESS, 0))
    await nursery.start(HttpServer(s3, relay=store_relay(keys, s3)).serve, [listener])

    async def copy(source: trio.SocketStream, target: trio.SocketStream, scope: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await target.send_all(data)
        scope.cancel()

    async def relay(guest: trio.SocketStream) -> None:
        async with await trio.open_tcp_stream(*listener.getsockname()) as proxy, trio.open_nursery() as both:
            await proxy.send_all(greeting(ADDRESS))
            assert await proxy.receive_some() == ACCEPTED
            both.start_soon(copy, guest, proxy, both.cancel_scope)
            both.start_soon(copy, proxy, guest, both.cancel_scope)

    (for_guests,) = await nursery.start(partial(trio.serve_tcp, relay, 0, host=ADDRESS))
    return for_guests.socket.getsockname()[1]


def openssl_trusts(port: int, authorities: Path) -> bool:
    context = ssl.create_default_context(cafile=authorities)
    try:
        with context.wrap_socket(socket.create_connection((ADDRESS, port)), server_hostname=STORE_NAME):
            return True
    except ssl.SSLCertVerificationError:
        return False


def pgbackrest_trusts(port: int, authorities: Path) -> bool:
    options = {
        "type": "s3", "path": "/repo", "s3-bucket": "b", "s3-region": "r", "s3-uri-style": "path", "s3-key": "k",
        "s3-key-secret": "s", "s3-endpoint": ADDRESS, "storage-port": port, "storage-ca-file": authorities,
    }  # fmt: skip
    settings = authorities.with_name("conf")
    settings.write_text("[global]\nio-timeout=1\n" + "".join(f"repo1-{k}={v}\n" for k, v in options.items()))
    done = subprocess.run(
        ["pgbackrest", f"--config={settings}", "repo-ls"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0 or "unable to verify certificate" in done.stdout + done.stderr, done
    return done.returncode == 0


NEEDS_PGBACKREST = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("pgbackrest"), reason="needs pgBackRest")]


@pytest.mark.parametrize("trusts", [openssl_trusts, pytest.param(pgbackrest_trusts, marks=NEEDS_PGBACKREST)])
async def test_a_bundle_is_trusted_before_and_after_the_old_key_ends(trusts, nursery, tmp_path):
    """The old authority alone is enough until then, and no longer."""
    keys = RotatingKeys()
    port = await serve(nursery, keys)
    old, bundle = tmp_path / "old.pem", tmp_path / "bundle.pem"
    for _ in range(2):
        old.write_text(authorities_pem(keys()))
        keys.rotate()
        bundle.write_text(authorities_pem(keys()))
        assert [await trio.to_thread.run_sync(trusts, port, each) for each in (old, bundle)] == [True, True]
        keys.end_earlier()
        assert [await trio.to_thread.run_sync(trusts, port, each) for each in (old, bundle)] == [False, True]
