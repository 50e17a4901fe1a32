"""Horizon, OpenStack's dashboard, unchanged and in a real browser.

Horizon needs a virtual environment of its own, which `make suite NAME=horizon` installs.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.ringstead.api.console.browser import CHROMIUM, TIMEOUT_MS, chromium
from tests.support.cluster import TestCluster
from tests.support.guest import built
from tests.support.sizes import full_size_only

VENV = built("horizon")
pytestmark = [
    pytest.mark.cluster,
    full_size_only,
    pytest.mark.skipif(not VENV.exists(), reason="Horizon is missing: `make build/horizon/installed`"),
    pytest.mark.skipif(not CHROMIUM, reason="chromium is not installed"),
]

SETTINGS = """
import os
OPENSTACK_KEYSTONE_URL = os.environ["KEYSTONE_URL"]
ALLOWED_HOSTS = ["127.0.0.1"]
SECRET_KEY = os.urandom(32).hex()
STATIC_ROOT = os.path.abspath("static")
CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "OPTIONS": {"MAX_ENTRIES": 10**5}}}
"""
SERVE = """
import sys
import local  # ours, before Horizon puts its own on the path
from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.management import call_command
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from openstack_dashboard.wsgi import application

call_command("collectstatic", interactive=False, link=True, verbosity=0)
server = ThreadedWSGIServer(("127.0.0.1", 0), WSGIRequestHandler)
server.set_app(StaticFilesHandler(application))
print(server.server_port, file=sys.__stdout__, flush=True)
server.serve_forever()
"""
MEMBER_PAGES = (
    "project/api_access", "project/key_pairs", "project/volumes", "project/snapshots", "project/networks", "project/routers",
    "project/security_groups", "project/floating_ips", "identity/application_credentials",
    "project", "api/glance/images", "api/swift/containers",
)  # fmt: skip
ADMIN_PAGES = (
    "admin/aggregates", "admin/instances", "admin/flavors", "admin/volumes", "admin/networks",
    "admin", "admin/hypervisors", "admin/info", "admin/defaults", "admin/routers", "admin/floating_ips",
    "admin/snapshots", "admin/volume_types", "identity", "identity/users", "identity/groups",
)  # fmt: skip


@contextmanager
def horizon(folder: Path, cluster: TestCluster) -> Iterator[str]:
    """Its URL, while it runs."""
    (folder / "local").mkdir(parents=True, exist_ok=True)
    (folder / "local" / "__init__.py").touch()
    (folder / "local" / "local_settings.py").write_text(SETTINGS)
    command = [VENV / "bin" / "python", "-c", SERVE]
    variables = {"HOME": str(folder), "KEYSTONE_URL": cluster.credentials["OS_AUTH_URL"]}
    with subprocess.Popen(command, cwd=folder, env=variables, stdout=subprocess.PIPE) as process:
        try:
            yield f"http://127.0.0.1:{int(process.stdout.readline())}"
        finally:
            process.kill()


def log_in(page: Page, name: str, password: str) -> None:
    """By the form."""
    page.goto("/auth/login/", timeout=3 * TIMEOUT_MS)  # the first page compiles the style sheets
    page.fill("#id_username", name)
    page.fill("#id_password", password)
    page.click("#loginBtn")
    expect(page.locator(".user-name")).to_contain_text(name)


def complaints(page: Page, path: str) -> list[str]:
    """The errors in a page, or in the data that a script asks for."""
    headers = {"X-Requested-With": "XMLHttpRequest"} if path.startswith("api/") else {}
    answer = page.request.get(f"/{path}" if "?" in path else f"/{path}/", headers=headers, timeout=TIMEOUT_MS)
    shown = re.findall(r"(?:Error|Warning): </strong>([^<]*)", answer.text())
    return shown if answer.ok else [f"{path}: {answer.status}"]


def launch(page: Page, name: str) -> None:
    """Go through the wizard with its defaults, which boot from a new volume."""
    page.goto("/project/instances/")
    page.get_by_role("link", name="Launch Instance").click()
    wizard = page.locator(".modal-dialog")
    wizard.locator("#name").fill(name)
    for step, choice in (("Source", "debian"), ("Flavor", "tiny")):
        wizard.locator(".nav-item", has_text=step).click()
        wizard.locator("tr:visible", has_text=choice).locator("button").first.click()
    wizard.get_by_role("button", name="Launch Instance").click()


def test_horizon_manages_a_server(make_cluster, tmp_path: Path) -> None:
    """A member logs in and creates, shows and deletes a server; the main pages show no error, nor do the admin's."""
    cluster = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True, api=True)
    (tmp_path / "debian.raw").write_bytes(b"disk" * (1 << 18))
    cluster.ringstead("image", "create", "debian", str(tmp_path / "debian.raw"))
    cluster.ringstead("user", "add", "demo:alice", "--password", "pw")
    network = "network create lan --project demo --vlan 7 --subnet 10.7.0.0/24 --protection security-groups"
    cluster.ringstead(*network.split())
    with horizon(tmp_path / "horizon", cluster) as url, chromium() as browser:
        page = browser.new_page(base_url=url, locale="en-US")
        page.set_default_timeout(TIMEOUT_MS)
        log_in(page, "alice", "pw")
        launch(page, "web")
        row = page.locator("tr[data-display=web]")
        expect(row).to_contain_text("Running")
        server_id = row.get_attribute("data-object-id")
        page.goto(f"/project/instances/{server_id}/")
        expect(page.locator("#instance_details__overview")).to_contain_text("10.7.0.")
        assert [one for path in MEMBER_PAGES for one in complaints(page, path)] == []

        other = browser.new_page(base_url=url, locale="en-US")
        other.set_default_timeout(TIMEOUT_MS)
        log_in(other, "admin", cluster.credentials["OS_PASSWORD"])
        assert [one for path in ADMIN_PAGES for one in complaints(other, path)] == []

        page.goto("/project/instances/")
        row.locator(".dropdown-toggle").click()
        row.get_by_text("Delete Instance").click()
        page.locator(".modal-footer").get_by_text("Delete Instance").click()
        expect(page.get_by_text("No items to display.")).to_be_visible()
    assert "no server" in cluster.ringstead("server", "show", "web", "--project", "demo", check=False).stderr
