"""`status` warns while the master keys of encrypted data are in no backup."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from proxy.store.store import ObjectStore
from ringstead.control_data.key_backups import key_backup_findings, note_backup
from ringstead.settings.cluster_key import make_cluster_key
from ringstead.settings.config import ProxyConfig
from ringstead.settings.master_key_file import masters_by_id
from tests.conftest import ClusterFactory
from tests.ringstead.control_data.test_restore import attempt, run
from tests.ringstead.control_data.test_scheduled_commands import SMALL
from tests.support.small_cluster import small_cluster
from tests.support.waiting import until


@pytest.mark.cluster
def test_a_backup_ends_the_warning_until_the_next_key(make_cluster: ClusterFactory, tmp_path: Path) -> None:
    """By hand or scheduled, and with a master key file in another place. The exit code stays 0."""
    data = make_cluster(*SMALL).data

    def warnings() -> list[str]:
        return [line for line in run(data, "status", "--strict").splitlines() if "no backup" in line]

    until(lambda: attempt(data, "status", "--strict"), "health")
    assert warnings() == []
    run(data, "key", "create", "payroll")
    (warning,) = warnings()
    assert warning.startswith("the keys of the encrypted objects have no backup; run `ringstead backup cluster FILE`")
    run(data, "backup", "cluster", tmp_path / "first")
    assert warnings() == []

    with (data / "config/proxy-1.toml").open("a") as settings:
        settings.write(f'master_key_file = "{tmp_path}/keys"\n')
    run(data, "key", "master", "add")
    assert "the newest master key" in warnings()[0]
    (tmp_path / "backups").mkdir()
    run(data, "backup", "control", "set", "--to", tmp_path / "backups")
    assert warnings() == []
    run(data, "key", "master", "add")
    assert warnings()[0].endswith("run `ringstead backup control run`")


async def test_a_disks_key_counts_and_a_pruned_backup_does_not(tmp_path: Path) -> None:
    settings = ProxyConfig(cluster_key_file=tmp_path / "cluster.key")
    make_cluster_key(settings.cluster_key_file)
    (own,) = masters_by_id(settings.cluster_key_file)

    async def texts(store: ObjectStore, *of_disks: str) -> list[str]:
        return [one.text for one in await key_backup_findings(store, settings, of_disks, is_scheduled=False)]

    async with small_cluster(1) as small:
        store = small.store
        assert await texts(store) == []
        assert await texts(store, own) == ["the keys of the encrypted disks have no backup"]
        await note_backup(store, [own, "of another node"], is_scheduled=True)
        assert await texts(store, own, "of another node") == []
        await note_backup(store, [own], is_scheduled=True)
        assert await texts(store, own, "of another node") == [
            "the newest master key of the encrypted disks has no backup"
        ]


async def test_keys_that_cannot_be_read_are_reported_as_unchecked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = ProxyConfig(cluster_key_file=tmp_path / "cluster.key")
    make_cluster_key(settings.cluster_key_file)
    (tmp_path / "master.keys").touch(0o600)
    (tmp_path / "master.keys").write_text("no key")
    async with small_cluster(1) as small:
        (failed,) = await key_backup_findings(small.store, settings, ["of a disk"], is_scheduled=False)
        monkeypatch.setattr("ringstead.control_data.key_backups.READ_S_MAX", 0.0)
        monkeypatch.setattr(small.store.keys, "stored", lambda **_: trio.sleep_forever())
        (slow,) = await key_backup_findings(small.store, settings, ["of a disk"], is_scheduled=False)
    assert "could not be checked" in failed.text
    assert "master.keys, line 1" in failed.text
    assert "too slowly" in slow.text
