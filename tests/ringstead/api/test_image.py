"""The Image API over HTTP, judged by the object store and by the disks in the simulated pools."""

from __future__ import annotations

import gzip
import hashlib
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest
import trio

from ringstead.api.image.images import FILE_TYPE, OLD_PATCH_TYPE, PATCH_TYPE
from scheduler.errors import ServiceError
from scheduler.lifecycle.self_service import SelfService
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records.types import Firmware
from scheduler.requests.images import CaptureImage, ShowImage, UploadVolume
from scheduler.requests.servers import CreateServer
from scheduler.requests.volumes import CreateVolume
from tests.ringstead.api.support import ServedApi, served_api
from tests.scheduler.backups.test_volume_content import Delay
from tests.scheduler.images import samples
from tests.support.archives import tar

IMAGES = "/image/v2/images"
DISK = bytes(range(256)) * 4096


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[ServedApi]:
    """With the cloud's own image `debian`."""
    async with served_api(tmp_path) as served:
        yield served


async def queue(client: httpx.AsyncClient, name: str, **fields: object) -> str:
    """The path of a new image."""
    answer = await client.post(IMAGES, json={"name": name, "disk_format": "raw", **fields})
    assert answer.status_code == 201, answer.text
    return f"{IMAGES}/{answer.json()['id']}"


async def upload(client: httpx.AsyncClient, image: str, content: bytes | AsyncIterator[bytes]) -> httpx.Response:
    """An iterator is sent chunked."""
    return await client.put(f"{image}/file", content=content, headers={"content-type": FILE_TYPE})


async def patch(client: httpx.AsyncClient, image: str, *steps: tuple[str, str, object]) -> int:
    """The status."""
    body = [{"op": op, "path": path, "value": value} for op, path, value in steps]
    return (await client.patch(image, json=body, headers={"content-type": PATCH_TYPE})).status_code


@pytest.mark.slow
async def test_a_private_image_is_its_projects_alone(api: ServedApi) -> None:
    """Others neither see nor boot it, and publishing it takes the name from nobody."""
    alice, bob, root = await api.user(), await api.user("other", "bob"), await api.user("ops", "root", admin=True)
    image = await queue(alice, "debian")
    assert (await upload(alice, image, DISK)).status_code == 204
    await api.cloud.create("web")
    assert api.cloud.disk("web root").startswith(DISK)
    await api.cloud.do(CaptureImage("saved", "demo", "web", "raw"))

    assert [each["owner"] for each in (await bob.get(IMAGES)).json()["images"]] == [None]
    assert (await bob.get(f"{image}/file")).status_code == (await bob.delete(image)).status_code == 404
    with pytest.raises(ServiceError, match="there is no image"):
        await api.cloud.ask(CreateServer(NewServer("web", "other", "small", image.rpartition("/")[2])))

    publish = ("replace", "/visibility", "public")
    assert (await patch(alice, image, publish), await patch(root, image, publish)) == (403, 200)
    assert (await bob.get(f"{image}/file")).content == DISK
    assert (await bob.delete(image)).status_code == 403
    clouds = (await api.cloud.ask(ShowImage("debian", "other"))).record
    assert (clouds.project, (await alice.delete(f"{IMAGES}/{clouds.id}")).status_code) == ("", 403)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("qemu-img"), reason="qemu-img is not installed")
async def test_a_converted_image_comes_back_as_it_was_sent(api: ServedApi, tmp_path: Path) -> None:
    """Servers get the disk in a qcow2 file, clients get the file, and deleting removes both."""
    (tmp_path / "raw").write_bytes(DISK)
    await trio.run_process(["qemu-img", "convert", "-O", "qcow2", "raw", "qcow2"], cwd=tmp_path)
    alice, file = await api.user(), (tmp_path / "qcow2").read_bytes()
    image = await queue(alice, "mine")
    assert "set the disk format to qcow2" in (await upload(alice, image, file)).text
    await patch(alice, image, ("replace", "/disk_format", "qcow2"))
    assert (await upload(alice, image, file)).status_code == 204
    shown = (await alice.get(image)).json()
    assert (shown["size"], shown["virtual_size"]) == (len(file), len(DISK))
    assert shown["os_hash_value"] == hashlib.sha512(file).hexdigest()
    assert (await alice.get(f"{image}/file")).content == file
    await api.cloud.create("web", image="mine")
    assert api.cloud.disk("web root").startswith(DISK)
    await alice.delete(image)
    assert list(api.cloud.shelf.objects) == ["debian"]


@pytest.mark.slow
async def test_a_refused_upload_leaves_nothing(api: ServedApi) -> None:
    """The image stays queued, and of two uploads at once only one is kept."""
    alice = await api.user()
    image = await queue(alice, "mine")

    async def chunked() -> AsyncIterator[bytes]:
        yield b"x" * 2001

    api.cloud.controller.self_service = SelfService(image_bytes_max=2000)
    for content, status in ((b"", 400), (gzip.compress(b"disk"), 400), (b"x" * 2001, 413), (chunked(), 413)):
        assert (await upload(alice, image, content)).status_code == status
    assert ((await alice.get(image)).json()["status"], len(api.cloud.shelf.objects)) == ("queued", 1)

    async def overtaken() -> AsyncIterator[bytes]:
        yield b"slow"
        assert (await upload(alice, image, b"quick")).status_code == 204

    assert (await upload(alice, image, overtaken())).status_code == 409
    assert ((await alice.get(f"{image}/file")).content, len(api.cloud.shelf.objects)) == (b"quick", 2)
    await api.cloud.create("web", image="mine")
    assert api.cloud.disk("web root").startswith(b"quick")


@pytest.mark.slow
async def test_a_file_that_is_declared_raw_is_checked(api: ServedApi) -> None:
    """Uploaded or staged, what is no whole disk is refused. Data without a boot sector passes, and UEFI is detected."""
    alice = await api.user()
    image = await queue(alice, "mine")
    boot_cd = samples.ISO[:34816] + b"\0CD001\x01EL TORITO" + samples.ISO[34832:]
    for content, cause in (
        (tar("disk.vmdk"), "OVA"),
        (b"PK\x03\x04" + DISK, "zip"),
        (b"404: Not Found", "text"),
        (samples.DISK[: 2 << 20], "truncated"),
        (samples.ISO[:40_000], "truncated"),
        (boot_cd, "set the disk format to iso"),
    ):
        for route in ("file", "stage"):
            answer = await alice.put(f"{image}/{route}", content=content, headers={"content-type": FILE_TYPE})
            assert (answer.status_code, cause in answer.text) == (400, True), answer.text
    hybrid = boot_cd[:510] + b"\x55\xaa" + boot_cd[512:]
    for number, content in enumerate((b"0", DISK[:1024], samples.ISO, hybrid, samples.UEFI_DISK)):
        assert (await upload(alice, await queue(alice, f"disk{number}"), content)).status_code == 204
        firmware = (await api.cloud.ask(ShowImage(f"disk{number}", "demo"))).record.firmware
        assert (firmware is Firmware.UEFI) == (content is samples.UEFI_DISK)


@pytest.mark.slow
async def test_settings_take_effect(api: ServedApi) -> None:
    """A patch is applied whole or not at all; protection, minimum sizes and firmware are obeyed."""
    alice = await api.user()
    image = await queue(alice, "mine", protected=True, min_ram=512, hw_firmware_type="uefi")
    await upload(alice, image, DISK)
    for step, status in (
        (("replace", "/checksum", "0"), 403),
        (("add", "/os_glance_failed_import", ""), 403),
        (("remove", "/absent", None), 409),
        (("add", "/count", 1), 400),
        (("replace", "/visibility", "secret"), 400),
        (("replace", "/disk_format", "iso"), 409),
    ):
        assert await patch(alice, image, ("replace", "/protected", False), step) == status
    assert (await alice.delete(image)).status_code == 403
    with pytest.raises(ServiceError, match="at least 512 MiB"):
        await api.cloud.create("web", image="mine")
    for step, status in (({"op": "add", "path": "/a", "value": ""}, 400), ({"replace": "/min_ram", "value": 0}, 200)):
        assert (await alice.patch(image, json=[step], headers={"content-type": OLD_PATCH_TYPE})).status_code == status
    await api.cloud.create("web", image="mine")
    assert (await api.cloud.server("web")).record.firmware is Firmware.UEFI


@pytest.mark.slow
async def test_a_range_gives_just_its_bytes(api: ServedApi) -> None:
    """In the three forms of RFC 9110. One that selects nothing is a 416, and several are a 400."""
    alice = await api.user()
    image = await queue(alice, "mine")
    await upload(alice, image, b"0123456789")
    for wanted, content in (("2-4", b"234"), ("7-", b"789"), ("-2", b"89"), ("8-99", b"89"), ("-99", b"0123456789")):
        answer = await alice.get(f"{image}/file", headers={"range": f"bytes={wanted}"})
        assert (answer.status_code, answer.content) == (206, content)
    for wanted, status in (("10-", 416), ("4-2", 416), ("-0", 416), ("-", 416), ("x", 416), ("0-1,3-4", 400)):
        assert (await alice.get(f"{image}/file", headers={"range": f"bytes={wanted}"})).status_code == status


@pytest.mark.slow
async def test_lists_filter_sort_and_page(api: ServedApi) -> None:
    """Following `next` gives each match once."""
    alice = await api.user()
    await queue(alice, "a,1", tags=["x", "y"], os_distro="debian")
    await queue(alice, "b", tags=["x"])
    await queue(alice, "b", os_hidden=True)
    for query, expected in {
        "": ["a,1", "b", "debian"],
        "os_hidden=True": ["b"],
        "tag=x&tag=y": ["a,1"],
        'name=in:"a,1",debian': ["a,1", "debian"],
        "os_distro=debian": ["a,1"],
        "status=queued&owner=demo&created_at=gt:2020-01-01T00:00:00Z": ["a,1", "b"],
        "size_min=1": ["debian"],
        "visibility=community": [],
    }.items():
        names, path = [], f"/v2/images?limit=1&sort=name:asc&{query}"
        while path:
            page = (await alice.get(f"/image{path}")).json()
            names, path = names + [each["name"] for each in page["images"]], page.get("next")
        assert names == expected, query
    for query in ("created_at=yesterday", "size_min=big", "marker=gone", "sort=name:up"):
        assert (await alice.get(f"{IMAGES}?{query}")).status_code == 400


@pytest.mark.medium
async def test_a_running_upload_of_a_volume_counts_against_the_limit(api: ServedApi, monkeypatch) -> None:
    """A file can't take the room that the volume's image is about to fill."""
    alice = await api.user()
    api.cloud.controller.self_service = SelfService(image_bytes_max=8 << 20)
    await api.cloud.do(CreateVolume("data", "demo", 8 << 20))
    Delay(monkeypatch, "freeze_volume")
    await api.cloud.ask(UploadVolume("data", "demo", "saved"))
    assert "does not fit" in (await upload(alice, await queue(alice, "file"), DISK)).text


@pytest.mark.medium
async def test_an_image_says_that_its_signature_is_not_verified(api: ServedApi) -> None:
    """Glance would refuse this file. Other images have no such field."""
    alice = await api.user()
    signed, plain = await queue(alice, "signed", img_signature="AAAA"), await queue(alice, "plain")
    assert (await alice.put(f"{signed}/file", content=DISK, headers={"content-type": FILE_TYPE})).status_code == 204
    assert [(await alice.get(path)).json().get("os_signature_verified") for path in (signed, plain)] == ["false", None]
