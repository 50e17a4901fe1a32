"""Importing images. Every URL leads to a server that the test has started on loopback."""

from __future__ import annotations

import hashlib
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

import httpx
import pytest
import trio
import trustme

from ringstead.api.image.images import FILE_TYPE
from scheduler.images.allow_list import AllowList
from scheduler.images.receive import receive_url
from scheduler.lifecycle.images.image_transfers import INTERRUPTED, SILENT_ROUNDS_MAX, ImageTransfers
from scheduler.lifecycle.self_service import SelfService
from scheduler.service.image import image_imports
from tests.ringstead.api.support import ServedApi, served_api
from tests.ringstead.api.test_image import DISK, IMAGES, patch, queue, upload
from tests.scheduler.lifecycle.world import Shelf

pytestmark = pytest.mark.slow


class Mirror(ThreadingHTTPServer):
    """Serves the disk. By the path's last word it fails, breaks off, waits for `go`, or redirects to its query."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.asked: list[str] = []
        self.go = threading.Event()


class _Handler(BaseHTTPRequestHandler):
    server: Mirror

    def do_GET(self) -> None:
        self.server.asked.append(self.path)
        path, _, query = self.path.partition("?")
        word = path.rpartition("/")[2]
        if word == "slow":
            self.server.go.wait()
        with suppress(OSError):
            self.send_response({"moved": 302, "absent": 404}.get(word, 200))
            self.send_header("Location", unquote(query))
            self.send_header("Content-Length", str(len(DISK) + (word == "short")))
            self.end_headers()
            self.wfile.write(DISK)

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def mirror(tls: ssl.SSLContext | None = None) -> Iterator[Mirror]:
    """Until the block ends."""
    with Mirror(tls) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.go.set()
            server.shutdown()


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[ServedApi]:
    """With an empty allow list."""
    async with served_api(tmp_path) as served:
        yield served


def allow(api: ServedApi, *entries: str, image_bytes_max: int = 1 << 30) -> None:
    """As the operator's settings would."""
    api.cloud.controller.self_service = SelfService(
        image_imports=AllowList.parse(entries), image_bytes_max=image_bytes_max
    )


async def start(client: httpx.AsyncClient, image: str, url: str) -> httpx.Response:
    """A web-download."""
    return await client.post(f"{image}/import", json={"method": {"name": "web-download", "uri": url}})


async def outcome(client: httpx.AsyncClient, image: str) -> dict:
    """The image once it is no longer importing."""
    with trio.fail_after(60):
        while (shown := (await client.get(image)).json())["status"] == "importing":
            pass
    return shown


async def test_an_allowed_url_becomes_an_image(api: ServedApi) -> None:
    """Through a redirect. It is `importing` meanwhile and takes no other file; without a list it is refused by name."""
    alice = await api.user()
    image = await queue(alice, "mine")
    with mirror() as server:
        url = f"{server.url}/pub/moved?/pub/slow"
        assert "(web-download) is off" in (await start(alice, image, url)).text
        assert (await alice.get("/image/v2/info/import")).json()["import-methods"]["value"] == ["glance-direct"]
        allow(api, f"{server.url}/pub/")
        created = await alice.post(IMAGES, json={})
        assert created.headers["openstack-image-import-methods"] == "glance-direct,web-download"
        assert (await start(alice, image, url)).status_code == 202
        assert (await alice.get(image)).json()["status"] == "importing"
        assert (await start(alice, image, url)).status_code == (await upload(alice, image, DISK)).status_code == 409
        assert await patch(alice, image, ("replace", "/disk_format", "iso")) == 409
        server.go.set()
        shown = await outcome(alice, image)
    assert (shown["status"], shown["os_hash_value"]) == ("active", hashlib.sha512(DISK).hexdigest())
    await api.cloud.create("web", image="mine")
    assert api.cloud.disk("web root").startswith(DISK)


async def test_the_allow_list_holds_for_redirects_and_addresses(
    api: ServedApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No request reaches what it does not admit, a proxy included. Each failure leaves a queued image that says why."""
    alice = await api.user()
    image = await queue(alice, "mine")
    with mirror() as server, mirror() as unlisted:
        monkeypatch.setenv("http_proxy", unlisted.url)
        monkeypatch.setenv("no_proxy", "")
        by_name = f"http://localhost:{unlisted.server_port}/pub"
        allow(api, f"{server.url}/pub", by_name)
        for url in (
            f"{unlisted.url}/pub/disk",
            f"{server.url}/public",
            f"{server.url}/pub/%2e%2e/disk",
            "",
            "http://[",
        ):
            assert (await start(alice, image, url)).status_code == 400
        for url, reason in (
            (f"{server.url}/pub/moved?{unlisted.url}/pub/disk%3Fsecret", "is not on the operator's allow list"),
            (f"{server.url}/pub/moved?/private/disk", "is not on the operator's allow list"),
            (f"{server.url}/pub/moved?ftp://127.0.0.1:{unlisted.server_port}/", "is not on the operator's allow list"),
            (f"{server.url}/pub/moved?{by_name}/disk", "localhost has no address that"),
            (f"{by_name}/disk", "localhost has no address that"),
            (f"{server.url}/pub/absent?secret", "status 404"),
            (f"{server.url}/pub/short", "refused"),
        ):
            assert (await start(alice, image, url)).status_code == 202
            shown = await outcome(alice, image)
            assert (shown["status"], shown["os_glance_failed_import"]) == ("queued", "ringstead")
            assert reason in shown["ringstead:problem"]
            assert "secret" not in shown["ringstead:problem"]
        assert unlisted.asked == []
        assert all(path.startswith("/pub/") for path in server.asked)

        allow(api, by_name, "127.0.0.1/32", image_bytes_max=len(DISK) - 1)
        await start(alice, image, f"{by_name}/disk")
        assert "does not fit" in (await outcome(alice, image))["ringstead:problem"]
        assert list(api.cloud.shelf.objects) == ["debian"]
        allow(api, by_name, "127.0.0.1/32")
        await start(alice, image, f"{by_name}/disk")
        shown = await outcome(alice, image)
    assert (shown["status"], "ringstead:problem" in shown) == ("active", False)


async def test_https_checks_both_the_address_and_the_certificate(
    api: ServedApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The certificate must be for the URL's name, although the connection is made to an address."""
    alice, authority, tls = await api.user(), trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    image = await queue(alice, "mine")
    authority.issue_cert("localhost").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with mirror(tls) as server:
        by_name = f"https://localhost:{server.server_port}"
        allow(api, by_name, server.url)
        for url, reason in ((by_name, "has no address that"), (server.url, "certificate")):
            await start(alice, image, url)
            assert reason in (await outcome(alice, image))["ringstead:problem"]
        allow(api, by_name, "127.0.0.1/32")
        await start(alice, image, by_name)
        assert (await outcome(alice, image))["status"] == "active"


async def test_an_import_whose_controller_is_silent_is_given_up(
    api: ServedApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another controller queues the image again, but not while heartbeats come. The first one's late file is discarded."""
    alice, own = await api.user(), api.cloud.controller.image_transfers
    image, other = await queue(alice, "mine"), ImageTransfers(api.cloud.controller.tools)
    monkeypatch.setattr(image_imports, "PROJECT_IMPORTS_MAX", 1)
    library, deleted = api.cloud.shelf, trio.Event()
    delete = library.delete

    async def noted_delete(name: str) -> None:
        await delete(name)
        deleted.set()

    monkeypatch.setattr(library, "delete", noted_delete)
    with mirror() as server:
        allow(api, server.url)
        await start(alice, image, f"{server.url}/slow")
        assert "at most 1 images at a time" in (await start(alice, await queue(alice, "more"), server.url)).text
        for _ in range(2 * SILENT_ROUNDS_MAX):
            await own.poll()
            await other.poll()
        assert (await alice.get(image)).json()["status"] == "importing"
        monkeypatch.setattr(own, "poll", trio.lowlevel.checkpoint)
        for _ in range(SILENT_ROUNDS_MAX + 1):
            await other.poll()
        shown = (await alice.get(image)).json()
        assert (shown["status"], shown["ringstead:problem"]) == ("queued", INTERRUPTED)
        assert (await upload(alice, image, b"instead")).status_code == 204
        server.go.set()
        with trio.fail_after(60):
            await deleted.wait()
    assert ((await alice.get(f"{image}/file")).content, len(library.objects)) == (b"instead", 2)


async def test_a_cancelled_import_closes_its_connection() -> None:
    """Otherwise servers that never finish their headers would keep all of the controller's worker threads."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive_url, Shelf({}), "image", url, AllowList.parse([url]), "", 1 << 20)
            connection, _ = await trio.to_thread.run_sync(listener.accept)
            await trio.lowlevel.wait_readable(connection)
            nursery.cancel_scope.cancel()
        with connection, connection.makefile("rb") as sent:
            connection.settimeout(10)
            assert sent.read().startswith(b"GET /")


async def test_a_staged_file_is_usable_only_after_its_import(api: ServedApi) -> None:
    """It is `saving`, `uploading`, then `active`. A staged file is deleted with its image."""
    alice, direct = await api.user(), {"method": {"name": "glance-direct"}}
    image, dropped = await queue(alice, "mine"), await queue(alice, "dropped")

    async def pieces() -> AsyncIterator[bytes]:
        yield DISK
        with trio.fail_after(60):
            while (await alice.get(image)).json()["status"] != "saving":
                pass

    assert (await alice.post(f"{image}/import", json=direct)).status_code == 409
    for each, content in ((image, pieces()), (dropped, DISK)):
        assert (await alice.put(f"{each}/stage", content=content, headers={"content-type": FILE_TYPE})).is_success
    assert (await alice.get(image)).json()["status"] == "uploading"
    assert ((await alice.get(f"{image}/file")).status_code, (await upload(alice, image, DISK)).status_code) == (
        204,
        409,
    )
    for body, status in (({"method": {"name": "copy-image"}}, 400), (direct | {"stores": ["a"]}, 400), (direct, 202)):
        assert (await alice.post(f"{image}/import", json=body)).status_code == status
    await alice.delete(dropped)
    assert ((await alice.get(f"{image}/file")).content, len(api.cloud.shelf.objects)) == (DISK, 2)
