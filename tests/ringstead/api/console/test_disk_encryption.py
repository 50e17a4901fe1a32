"""The console encrypts disks, and it and Cinder say what is encrypted."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ringstead.api.core.rights import may
from scheduler.drivers.replication import RING_SR, DiskEncryption
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.scheduler.ring_copies import change_disk, silence
from tests.scheduler.service.test_ring_upkeep import ring_cloud
from tests.scheduler.spanning import SpanningCloud


@asynccontextmanager
async def encrypting_cloud(_folder: object = None, may=may) -> AsyncIterator[SpanningCloud]:
    """The server `web` and the volume `data` are on the ring; the volume `scratch` is local."""
    async with ring_cloud(3, may=may) as (cloud, _):
        await cloud.create("web", storage="ring")
        await cloud.new_volume("data", storage="ring")
        await cloud.new_volume("scratch", storage="local")
        await cloud.poll()
        yield cloud


@pytest.mark.slow
async def test_cinder_says_what_is_encrypted_also_while_hosts_are_away(tmp_path: Path) -> None:
    async with served_api(tmp_path, make_cloud=encrypting_cloud) as api:
        client = await api.user()

        async def encrypted() -> dict[str, bool]:
            listed = (await client.get("/volume/v3/volumes/detail")).raise_for_status().json()
            return {each["name"]: each["encrypted"] for each in listed["volumes"]}

        await change_disk(api.cloud, "data", encryption=DiskEncryption("m1", has_plain_data=True, layers_left=1))
        assert await encrypted() == {"data": False, "scratch": False}
        await change_disk(api.cloud, "data", encryption=DiskEncryption("m1"))
        await silence(api.cloud, "h1", "h2", "h3")
        assert await encrypted() == {"data": True, "scratch": False}
        path = f"/volume/v3/volumes/{(await api.cloud.volume('data')).record.id}"
        changed = await client.put(path, json={"volume": {"description": "new"}})
        assert changed.raise_for_status().json()["volume"]["encrypted"] is True


@pytest.mark.slow
async def test_a_member_encrypts_disks_and_an_administrator_changes_the_setting(tmp_path: Path) -> None:
    async with served_api(tmp_path, make_cloud=encrypting_cloud) as api:
        member, admin = await new_visitor(api), await new_visitor(api, "demo", "root", admin=True)
        data = f"/volumes/show?name={(await api.cloud.volume('data')).record.id}"
        web = f"/servers/show?name={(await api.cloud.server('web')).record.id}"
        for page in (data, web):
            assert "Encrypted no" in await member.read(page)
            await member.press(page, "Encrypt")
            assert "Encrypted being encrypted (waiting)" in await member.read(page)
        await change_disk(api.cloud, "data", encryption=DiskEncryption("m1"))
        assert "Encrypted yes" in await member.read(data)

        ring = f"/storage/show?name={RING_SR}"
        assert "New disks not encrypted Existing disks 1 encrypted, " in await admin.read(ring)
        await admin.press(ring, "Change", encrypts="on")
        assert "New disks encrypted" in await admin.read(ring)
        done = await admin.press(ring, "Encrypt all disks")
        assert done["message"].endswith(
            "1 disk is encrypted already; disk scratch is not on the ring, and cannot be encrypted"
        )
        for path in ("/storage/encrypt", "/storage/encryption"):
            assert (await member.post(path)).status_code == 403
