"""What pages sum up: backups, histories, and what other projects have."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringstead.api.console.cluster.backup_summary import backup_tile
from ringstead.api.console.frame.view import Badge
from scheduler.service.volumes import AttachVolume, CreateVolume, DetachVolume
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api


def test_one_fresh_backup_does_not_stand_for_all() -> None:
    """The age appears only when every server and volume has a backup."""
    assert backup_tile(9, [5.0]).note == Badge("No backup: 8", "warn")
    assert backup_tile(2, [5.0, 30.0]).note == "All within 30 s"
    assert backup_tile(0, []).note == "Nothing to back up"


@pytest.mark.slow
async def test_a_servers_history_has_its_volumes_and_backups(tmp_path: Path) -> None:
    """They stay after the volume is detached, and no other server shows them."""
    async with served_api(tmp_path) as api:
        alice = await new_visitor(api)
        for name in ("web", "other"):
            await api.cloud.create(name)
        await api.cloud.do(CreateVolume("data", "demo", size_bytes=2 << 20, zone="z1"))
        await api.cloud.do(AttachVolume("data", "demo", server="web"))
        await api.cloud.do(DetachVolume("data", "demo"))
        await alice.press("/backups", "Back up now", "web")
        web, other = [
            (await alice.read(f"/servers/show?name={name}")).partition("History")[2] for name in ("web", "other")
        ]
        for words in ("attach volume: data", "detach volume: data", "back up: web"):
            assert words in web
            assert words not in other


@pytest.mark.slow
async def test_only_administrators_learn_of_other_projects(tmp_path: Path) -> None:
    """An empty list points to them, and the command line's project is named even above a list with items."""
    async with served_api(tmp_path) as api:
        admin, eve = await new_visitor(api, "ops", "root", admin=True), await new_visitor(api, "other", "eve")
        assert "Other projects" not in await admin.read("/servers")
        await api.cloud.create("web")
        for project in ("default", "ops"):
            await api.cloud.do(CreateVolume(f"of-{project}", project, size_bytes=2 << 20))
        for page, hint in (
            ("/servers", "Other projects have servers"),
            ("/volumes", "default, has volumes of-default"),
        ):
            assert hint in await admin.read(page)
            assert hint not in await admin.read(f"{page}?all=1") + await eve.read(page)
