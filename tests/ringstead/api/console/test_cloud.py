"""The cloud's pages on simulated pools. Forms are sent with their defaults unless a test changes a field."""

from __future__ import annotations

import hashlib
import json
import re
from urllib.parse import unquote

import httpx
import pytest
from cryptography.hazmat.primitives import serialization
from playwright.sync_api import expect

from ringstead.api.console.cloud import pages
from tests.ringstead.api.console.browser import ODD_NAME, TIMEOUT_MS
from tests.ringstead.api.console.user import Console, wait_until
from tests.support.mirror import publish, served
from tests.support.sizes import full_size_only

pytestmark = pytest.mark.cluster

DISK = b"an operating system".ljust(1 << 20, b".")
_LIT = "canvas => canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height).data.reduce((a, b) => a + b)"


@pytest.fixture(scope="module")
def admin(console_cluster) -> Console:
    return prepared_admin(console_cluster)


def prepared_admin(console_cluster) -> Console:
    """Has made the flavor `nano` and the public image `linux`."""
    user = Console(console_cluster, console_cluster.credentials["ST_USER"], console_cluster.credentials["ST_KEY"])
    user.press("/servers/flavors", "Create flavor", new_name="nano", vcpus="1", memory="128 MiB", disk="4 MiB")
    assert "Other install media" in user.page("/servers/create", {})
    user.client.post("/images/upload?file=linux.img&public=1", content=DISK).raise_for_status()
    wanted = {"new_name": "a", "flavor": "nano", "image": "linux", "zone": "z2"}
    wait_until(lambda: "It fits" in user.do("/servers/preview", {}, **wanted)["html"], "the simulated pools")
    return user


@pytest.fixture(scope="module")
def member(console_cluster, admin) -> Console:
    made = json.loads(console_cluster.ringstead("user", "add", "demo:ada", "--json").stdout)
    return Console(console_cluster, "demo:ada", made["password"])


@full_size_only
def test_a_server_goes_through_its_actions(member):
    """Each is offered when it applies, and its task succeeds."""
    made = member.press("/key-pairs", "Add key")
    private = unquote(re.search(r'octet-stream,([^"]+)', made["html"])[1]).encode()
    public = serialization.load_ssh_private_key(private, None).public_key()
    line = public.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH).decode()
    assert line in member.page("/key-pairs/show", {"name": "ada"})
    member.press("/servers/groups", "Create group", new_name="apart")
    page = member.press("/servers", "Create server", group="apart")["go"].removeprefix("/console")
    member.press(page, "Edit", tags="blue, web", metadata="role = shop")
    member.press(page, "Edit")
    assert all(word in member.client.get(page).text for word in ("blue, web", "role = shop", "apart"))
    for label in ("Pause", "Resume", "Force off", "Take snapshot"):
        member.press(page, label)
    for label in ("Revert", "Delete snapshot"):
        member.press(page.replace("show", "copies"), label)
    member.press(page, "Resize", disk="8 MiB")
    member.press(page, "Rename", new_name="my shop")
    member.press(page, "Save as image", new_name="golden")
    for label in ("Migrate", "Rebuild", "Rescue", "End rescue", "Lock"):
        member.press(page, label)
    assert "/servers/delete" not in member.client.get(page).text
    member.press(page, "Unlock")
    member.press("/servers", "Delete", "my shop")
    member.press("/images", "Delete", "golden")
    member.press("/servers/groups", "Delete", "apart")
    member.press("/key-pairs", "Delete", "ada")
    assert member.client.get(page).status_code == 404


@full_size_only
def test_volumes_are_copied_backed_up_and_restored(member):
    """A snapshot and a backup each become a new volume, and a schedule keeps what its form was not asked to change."""
    member.press("/volumes", "Create volume", new_name="data", size="2 MiB")
    page = "/volumes/show?name=data"
    member.press(page, "Extend", size="4 MiB")
    member.press(page, "Move", zone="z3" if ">z2<" in member.client.get(page).text else "z2")
    member.press(page, "Edit", description="Orders")
    member.press(page, "Take snapshot", new_name="before")
    member.press(page, "Copy to new volume", "before", new_name="copy")
    member.press(page, "Delete snapshot")
    member.press("/backups", "Back up now", "data")
    for label in ("Verify", "Restore as new volume", "Restore over a volume", "Delete backup"):
        member.press("/backups/all", label)
    for name in ("copy", "data-restored", "data"):
        member.press("/volumes", "Delete", name)
    member.press("/backups", "Create schedule", tags="nightly", every_s="21600", keep_weekly="4")
    for label in ("Pause", "Edit"):
        member.press("/backups/schedules", label)
    assert all(word in member.page("/backups/schedules", {}) for word in ("6 hours", "7 newest, 4 weekly", "paused"))


@full_size_only
def test_networks_are_built_and_used(admin):
    """A server gets the address that was asked for, joins a security group, and is restored from a backup."""
    admin.press("/networks", "Create network", new_name="lan", vlan="77", protection="security-groups")
    admin.press("/networks", "Create network", new_name="wan", vlan="78", protection="none", external="on")
    admin.press("/networks/show?name=lan", "Edit subnet", dns="192.0.2.53")
    admin.press("/networks", "Edit", "wan")
    assert "10.10.1." in admin.press("/networks/floating-ips", "Allocate address")["message"]
    admin.press("/networks/floating-ips", "Release")
    group = admin.press("/networks/security-groups", "Create group", new_name="web")["go"].removeprefix("/console")
    admin.press(group, "Add rule", ports="8000 - 8010")
    admin.press("/servers", "Create server", new_name="shop", addresses="10.10.0.50", stopped="on")
    page = "/servers/show?name=shop"
    admin.press(page, "Security groups", groups=["web"])
    assert all(word in admin.client.get(group).text for word in ("TCP 8000-8010", "shop"))
    assert all(word in admin.page("/networks/show", {"name": "lan"}) for word in ("10.10.0.50", "192.0.2.53"))
    admin.press(page, "Add NIC", network="wan")
    admin.press(page, "Remove NIC", "wan")
    admin.press(page, "Back up now")
    admin.press("/backups/all", "Restore as new server", stopped="on")
    assert "shop-restored" in admin.page("/servers", {"all": "1"})


@full_size_only
def test_a_router_is_built_with_the_defaults(member):
    """A member needs no VLAN, image or flavor for it."""
    member.press("/networks", "Create network")
    member.press("/networks/routers", "Create router", subnets=["network-1"])
    member.press("/networks/routers", "Edit", new_name="edge")
    assert "the server" in member.page("/networks/routers/show", {"name": "edge"})
    assert 'data-kind="Router"' in member.page("/networks/diagram", {})
    for label in ("Disconnect subnet", "Connect subnet", "Disconnect subnet"):
        member.press("/networks/routers", label)
    member.press("/networks/routers", "Delete", "edge")
    assert "No routers" in member.page("/networks/routers", {})


@full_size_only
def test_a_server_is_disowned_and_adopted(admin):
    """Before that it gets a volume and gives it back."""
    page = admin.press("/servers", "Create server", new_name="old", zone="z1", network="", stopped="on")["go"]
    admin.press("/volumes", "Create volume", new_name="spare", size="2 MiB", near="old")
    admin.press("/volumes", "Attach", "spare")
    admin.press("/volumes", "Detach", "spare")
    admin.press(page.removeprefix("/console"), "Disown")
    admin.press("/servers", "Adopt VM", pool="pool1", vm="old", new_name="adopted")
    admin.press("/servers", "Delete", "adopted")
    assert ">adopted<" not in admin.page("/servers", {})


def test_previews_name_hosts_to_administrators_only(admin, member):
    """Members learn the zone, or the kind of obstacle."""
    server = {"new_name": "a", "flavor": "nano", "image": "linux"}
    for path, wanted in (("/servers/preview", server), ("/volumes/preview", {"new_name": "a", "size": "1G"})):
        assert re.search("It fits on .* in zone z2", admin.do(path, {}, **wanted, zone="z2")["html"])
        assert "It fits in zone z2" in member.do(path, {}, **wanted, zone="z2")["html"]
    admin.press("/servers/flavors", "Create flavor", new_name="vast", memory="1 TiB")
    assert "Hosts lack free memory" in member.do("/servers/preview", {}, **server | {"flavor": "vast"})["html"]


def test_no_route_reaches_into_another_project(admin, member):
    """Naming the project in the query opens nothing, and a member's lists stay their own."""
    admin.press("/volumes", "Create volume", new_name="secret", size="2 MiB")
    assert re.findall(r"\n(\w+),", member.page("/usage/export", {"project": "admin"})) == ["demo"]
    theirs = {"name": "secret", "project": "admin", "all": "1"}
    for route in pages.routes:
        if route.kind == "page":
            answer = member.get(route.path, theirs)
            assert answer.status_code in (200, 403, 404), route.path
            assert ">secret<" not in answer.text, route.path
        else:
            assert member.post(route.path, theirs).status_code in (400, 403, 404), route.path


def test_a_refused_image_leaves_nothing(admin):
    """A good one comes back as it was uploaded."""
    answer = admin.client.post("/images/upload?file=broken.vhd", content=b"conectix" + bytes(600))
    assert answer.status_code == 400
    assert "broken" not in admin.page("/images", {})
    admin.press("/buckets", "Create bucket", name="isos")
    httpx.put(
        admin.upload_url({"bucket": "isos", "key": "a/bsd.img"}, DISK), content=DISK, timeout=300, trust_env=False
    )
    admin.press("/images", "From a bucket", object="s3://isos/a/bsd.img")
    admin.press("/images", "Edit", "bsd", new_name="unix")
    assert admin.get("/images/download", {"name": "unix"}).content == DISK


def test_an_image_comes_from_a_url_if_its_checksum_matches(admin, member):
    """Only for administrators, and the URL's signature is shown nowhere."""
    admin.press("/buckets", "Create bucket", name="mirror")
    file = {"bucket": "mirror", "key": "plan9.img"}
    httpx.put(admin.upload_url(file, DISK), content=DISK, timeout=300, trust_env=False).raise_for_status()
    good = {
        "url": admin.do("/buckets/object/share", file, life="3600")["link"],
        "checksum": hashlib.sha256(DISK).hexdigest(),
    }
    assert member.post("/images/fetch", {}, **good).status_code == 403
    for field in good:
        assert admin.post("/images/fetch", {}, **good | {field: "x"}).json()["field"] == field
    admin.press("/images", "From a URL", **good | {"checksum": "0" * 64})
    wait_until(lambda: "not the one given" in admin.page("/images", {}), "the refusal")
    assert "Signature" not in admin.page("/images", {}) + admin.page("/audit", {})
    admin.press("/images", "Discard")
    assert "plan9" not in admin.page("/images", {})
    admin.press("/images", "From a URL", **good)
    wait_until(lambda: "Downloads" not in admin.page("/images", {}), "the download")
    assert admin.get("/images/download", {"name": "plan9"}).content == DISK


def test_an_official_image_comes_from_a_mirror(admin, member, tmp_path):
    """Only for administrators; it is public, and exists only if it matches the mirror's checksum file."""
    with served(tmp_path) as mirror:
        assert member.post("/images/pull", {}, entry="rocky-9", mirror=mirror).status_code == 403
        assert admin.post("/images/pull", {}, entry="rocky-9", mirror="ftp://a").json()["field"] == "mirror"
        publish(tmp_path, "rocky-9", DISK).write_bytes(DISK[::-1])
        admin.press("/images", "Official image", entry="rocky-9", mirror=mirror)
        wait_until(lambda: "not the one given" in admin.page("/images", {}), "the refusal")
        assert "rocky-9" not in member.page("/images", {})
        publish(tmp_path, "rocky-9", DISK)
        admin.press("/images", "Official image", entry="rocky-9", mirror=mirror)
        wait_until(lambda: "Downloads" not in admin.page("/images", {}), "the download")
    assert member.get("/images/download", {"name": "rocky-9"}).content == DISK


def test_a_server_is_created_watched_given_a_volume_and_deleted(tab, admin):
    """All in the browser, from the image's file on. A console URL needs no session, and works once."""
    name = ODD_NAME.partition(" \u202e")[0]
    tab.sign_in()
    tab.open("/images")
    tab.click("Upload image")
    tab.dialog.get_by_label("File").set_input_files({"name": "my os.img", "mimeType": "a/b", "buffer": DISK})
    tab.submit()
    tab.click("Create server", row="my-os")
    tab.sees("It fits on")
    tab.check()
    tab.submit(new_name=name, network="")
    expect(tab.page.get_by_role("heading", level=1)).to_have_text(name)
    overview = tab.page.url
    tab.page.get_by_role("link", name="Console").click()
    expect(tab.page.locator("#screen .badge")).to_have_text("Connected")
    wait_until(lambda: tab.page.locator("canvas").evaluate(_LIT), "a picture")
    tab.click("Keyboard")
    tab.page.keyboard.press("Control+Alt+Shift")
    expect(tab.page.get_by_role("button", name="Keyboard")).to_be_focused()
    tab.check()

    token = admin.client.post(f"/servers/console/open?{overview.partition('?')[2]}").json()["token"]
    with tab.page.context.browser.new_page() as outsider:
        for status in ("Connected", "The token is unknown, used or expired"):
            outsider.goto(f"{tab.url}/vnc?token={token}", timeout=TIMEOUT_MS)
            expect(outsider.get_by_role("status")).to_contain_text(status)

    tab.open("/volumes")
    tab.click("Create volume")
    tab.submit(new_name="disk", size="2 MiB")
    expect(tab.page.get_by_role("row", name="disk")).to_contain_text("available")
    tab.page.goto(overview)
    tab.sees("Simulated Linux")  # its guest tools run, so it can take a disk
    tab.click("Attach volume")
    tab.dialog.get_by_label("Detached volume").select_option(label=tab.dialog.get_by_text("disk (").text_content())
    tab.submit()
    tab.sees("xvd")
    tab.check()
    tab.open("/servers")
    tab.check()
    tab.click("Delete", row=name)
    tab.submit()
    expect(tab.page.get_by_role("link", name=name)).to_have_count(0)
    tab.open("/volumes")
    expect(tab.page.get_by_role("row", name="disk")).to_contain_text("available")


def test_a_server_whose_pool_is_down_does_not_look_active(own_console_cluster):
    """The list says so, as the command line does."""
    admin = prepared_admin(own_console_cluster)
    admin.press("/servers", "Create server", new_name="unseen", network="")
    wait_until(lambda: "No backup: 1" in admin.page("/", {}), "the overview's count of backups")
    own_console_cluster.kill("xensim", hold=True)
    wait_until(lambda: ">pool down<" in admin.page("/servers", {"q": "unseen"}), "the pool's state")
