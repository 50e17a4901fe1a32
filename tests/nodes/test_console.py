"""The web console of joined nodes, which has HTTPS. The nodes are at loopback addresses, where a browser reaches them."""

from __future__ import annotations

import re
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest
from playwright.sync_api import expect

from tests.nodes.site import QUICK, Host, tokens_in, until
from tests.ringstead.api.console.browser import CHROMIUM, Tab, chromium
from tests.ringstead.api.console.pasted_settings import check_clients, needs_clients
from tests.ringstead.api.console.user import Console
from tests.support.cluster import free_port
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(1800), full_size_only]


class FirstNode(NamedTuple):
    """What `Tab` and `Console` need of a cluster."""

    api_url: str
    credentials: dict[str, str]


def options(host: Host, port: int) -> tuple[str | Path, ...]:
    (disk := host.folder / "disk").mkdir(parents=True)
    return disk, "--allow-folders", "--port", str(port), "--node-port", str(free_port())


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FirstNode]:
    with ExitStack() as stack:
        host, port = Host(tmp_path_factory.mktemp("n1"), "127.0.0.1", "", stack), free_port()
        host.init(*options(host, port), *QUICK, "--replicas", "1")
        yield FirstNode(f"https://127.0.0.1:{port + 1}", host.credentials())


@pytest.fixture(scope="module")
def admin(node: FirstNode) -> Console:
    keys = node.credentials
    return Console(node, keys["ST_USER"], keys["ST_KEY"], ssl.create_default_context(cafile=keys["AWS_CA_BUNDLE"]))


@pytest.fixture
def pool_url() -> Iterator[str]:
    command = [sys.executable, "-m", "ringstead", "xensim", "--port", "0", "--hosts", "1", "--latency", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as simulator:
        yield simulator.stdout.readline().split()[-1]
        simulator.terminate()


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_uploads_and_screens_work_over_https(node: FirstNode, admin: Console, pool_url: str) -> None:
    """The cookie is for HTTPS only, and no request is blocked as mixed content or by the content security policy."""
    admin.press("/pools", "Add pool", name="pool", address=pool_url, password="root", verify="off")
    admin.press("/buckets", "Create bucket", name="notes")
    admin.press("/servers/flavors", "Create flavor", new_name="nano", vcpus="1", memory="128 MiB", disk="4 MiB")
    with chromium() as browser:
        tab = Tab(browser, node)
        tab.sign_in()
        assert [(one["name"][:7], one["secure"]) for one in tab.page.context.cookies()] == [("__Host-", True)]
        tab.open("/buckets/browse?bucket=notes")
        with tab.page.expect_file_chooser() as chooser:
            tab.click("Upload files")
        chooser.value.set_files({"name": "a.txt", "mimeType": "text/plain", "buffer": b"sent over TLS"})
        tab.page.get_by_role("link", name="a.txt").click()
        tab.sees("sent over TLS")
        tab.open(admin.press("/servers", "Create server")["go"].removeprefix("/console").replace("show", "console"))
        expect(tab.page.locator("#screen .badge")).to_have_text("Connected")
        tab.open("/nodes/show?node=n1")
        tab.sees("Do not stop it now")
        tab.check()
        tab.open("/nodes")
        tab.click("Add node")
        tab.sees("ringstead node join")
        tab.check()
        assert tab.faults == []


@needs_clients
def test_the_settings_of_a_bucket_user_trust_the_ca(admin: Console, tmp_path: Path) -> None:
    """With the downloaded certificate, aws, rclone and restic work over HTTPS."""
    admin.do("/buckets/create", {}, name="pasted")
    shown = admin.press("/buckets/browse?bucket=pasted", "Create user for this bucket")["html"]
    assert "PRIVATE" not in shown
    check_clients(shown, "pasted", tmp_path)


def test_a_node_joins_is_drained_dies_and_is_removed(node: FirstNode, admin: Console, tmp_path: Path) -> None:
    """Its own console takes the same password. It is not removed while it holds data, nor unasked while it is down."""
    key = {"node": "n2"}
    admin.press("/buckets", "Create bucket", name="kept")
    with ExitStack() as stack:
        host, port = Host(tmp_path, "127.0.0.2", "", stack), free_port()
        host.join(tokens_in(admin.press("/nodes", "Add node")["html"])[0], "z2", *options(host, port))
        assert "wait for approval" in admin.page("/nodes", {})
        keys = node.credentials
        trust = ssl.create_default_context(cafile=keys["AWS_CA_BUNDLE"])
        second = Console(FirstNode(f"https://127.0.0.2:{port + 1}", keys), keys["ST_USER"], keys["ST_KEY"], trust)
        second.press("/ring", "Start the move")
        until(lambda: ">in use<" in admin.get("/nodes/show", key).text)
        assert "still holds data" in admin.post("/nodes/remove", key).json()["error"]
        assert "is running" in admin.post("/nodes/replace", key).json()["error"]
        until(lambda: "No data is moving" in admin.get("/ring", {}).text)
        admin.press("/nodes", "Move data away", "n2")
        until(lambda: ">drained<" in admin.get("/nodes/show", key).text)
    assert re.search("node join .* --zone z2", admin.press("/nodes", "Replace", "n2")["html"])
    assert admin.post("/nodes/remove", key).json()["field"] == "dead"
    admin.press("/nodes", "Remove", "n2", dead="on")
    assert ">n2<" not in admin.page("/nodes", {})
    assert ">kept<" in admin.page("/buckets", {})
