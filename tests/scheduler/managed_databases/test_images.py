"""An instance's data only gets to images that have its extensions and its sort order."""

import shutil
import subprocess

import pytest
import trio

from scheduler.errors import ServiceError
from scheduler.managed_databases.image import features
from scheduler.managed_databases.image.features import Features
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.types import ImageRecord
from scheduler.requests import databases as requests
from tests.support.databases import database_cloud

pytestmark = pytest.mark.slow

PLAIN, SPATIAL = Features((), "2.36"), Features(("postgis",), "2.36")


@pytest.mark.skipif(not shutil.which("qemu-img"), reason="needs qemu-img")
@pytest.mark.parametrize(("label", "expected"), [(SPATIAL.label(), SPATIAL), (b"", Features())], ids=["new", "old"])
def test_a_file_says_what_it_has(tmp_path, label, expected):
    (tmp_path / "raw").write_bytes(label.rjust(1 << 20, b"\0"))
    subprocess.run(["qemu-img", "convert", "-c", "-O", "qcow2", "raw", "a, b.qcow2"], cwd=tmp_path, check=True)
    assert features.read_features(tmp_path / "a, b.qcow2") == expected
    with pytest.raises(OSError, match="can't be read as a qcow2 file"):
        features.read_features(tmp_path / "raw")


@pytest.mark.parametrize(("newer", "lack"), [(PLAIN, "postgis"), (Features(("postgis",), "2.41"), "glibc 2.36")])
async def test_a_newer_image_that_lacks_something_is_passed_over(newer, lack, autojump_clock):
    async with database_cloud() as cloud:
        own = await cloud.add_image("15.19", SPATIAL)
        assert (await cloud.create("shop")).extensions == ("postgis",)
        await cloud.add_image("15.21", newer)
        assert not (await cloud.show("shop")).newer_image
        with pytest.raises(ServiceError, match=f"{lack}.*--version 15 --postgis"):
            await cloud.ask(requests.UpgradeDatabase("shop", "demo"))
        assert (await cloud.create("again", source="shop")).record.image_id == own

        await cloud.ask(requests.TestDatabaseRestore("shop", "demo"))
        with trio.fail_after(60):
            while not (scratch := [each for each in cloud.world.records(DatabaseRecord) if each.tested_id]):
                await trio.sleep(0.01)
        assert scratch[0].image_id == own

        fitting = await cloud.add_image("15.20", SPATIAL)
        assert (await cloud.do(requests.UpgradeDatabase("shop", "demo"))).record.image_id == fitting


async def test_a_copy_keeps_the_extensions_and_may_change_the_sort_order(autojump_clock):
    async with database_cloud() as cloud:
        await cloud.add_image("15.19", SPATIAL)
        await cloud.create("shop")
        await cloud.add_image("17.2", Features(("vector",), "2.41"))
        with pytest.raises(ServiceError, match=r"lacks the extension postgis.*--version 17 --postgis"):
            await cloud.ask(requests.UpgradeDatabase("shop", "demo", "17", "new"))
        await cloud.add_image("17.1", Features(("postgis", "vector"), "2.41"))
        new = await cloud.do(requests.UpgradeDatabase("shop", "demo", "17", "new"))
        assert (new.extensions, new.repository.description.libc) == (("postgis", "vector"), "2.41")


async def test_backups_remember_an_extension_that_came_with_an_upgrade(autojump_clock):
    """The instance and its image are gone."""
    async with database_cloud() as cloud:
        await cloud.create("shop")
        image_id = await cloud.add_image("15.19", SPATIAL)
        await cloud.do(requests.UpgradeDatabase("shop", "demo"))
        await cloud.delete("shop")
        cloud.world.ask(lambda each: store.remove(each.connection, ImageRecord, image_id))
        with pytest.raises(ServiceError, match="lacks the extension postgis"):
            await cloud.create("again", source="shop")
