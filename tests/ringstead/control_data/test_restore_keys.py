"""Restores across a rotation of the cluster key."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from proxy.store.encryption.recovery_key import RecoveryKey
from ringstead.commands.access import with_store
from ringstead.commands.backup_source import KEY_VARIABLE
from ringstead.commands.restore.keys import check_keys, restore_keys
from ringstead.commands.restore.run import DryRunEnds, Run
from ringstead.control_data.archive import Backup
from ringstead.control_data.key_deposits import deposit_keys
from ringstead.control_data.restore import check_cluster, key_steps
from ringstead.errors import UsageError
from ringstead.settings.cluster_key import key_file_text, load_cluster_key, load_key_generations
from ringstead.settings.key_generations import Generations
from tests.conftest import ClusterFactory
from tests.proxy.store.records.site import site_of
from tests.ringstead.control_data.test_archive import BACKUP
from tests.ringstead.control_data.test_key_deposits import FIRST, KEY, SITE_KEY
from tests.ringstead.control_data.test_restore import run
from tests.ringstead.control_data.test_scheduled_commands import SMALL, control, key_in, states
from tests.support.rotating_keys import RotatingKeys


def backup_with(generations: Generations) -> Backup:
    return replace(BACKUP, files=(replace(BACKUP.files[0], data=key_file_text(generations).encode()),))


def rotated(count: int, file: Path | None = None) -> Generations:
    keys = RotatingKeys(file=file)
    for _ in range(count):
        keys.rotate(now=True)
    return keys.generations


@pytest.mark.parametrize("saved_count", range(3))
@pytest.mark.parametrize("present_count", range(3))
def test_a_restore_only_adds_generations(tmp_path: Path, saved_count: int, present_count: int) -> None:
    """The backup may be earlier or later than the folder."""
    key_file, backup = tmp_path / "cluster.key", backup_with(rotated(saved_count))
    rotated(present_count, key_file)
    check_cluster(backup, key_file)
    for step in key_steps(backup, key_file):
        step.action()
    assert load_key_generations(key_file) == rotated(max(saved_count, present_count))
    assert key_steps(backup, key_file) == []
    with pytest.raises(UsageError, match="not the key of the backup's cluster"):
        check_cluster(backup_with(Generations.of_key(b"o" * 32)), key_file)


async def test_later_keys_come_from_the_disks(tmp_path: Path) -> None:
    """Each refusal names what is needed, and leaves the key file as it is."""
    key_file, later = tmp_path / "cluster.key", rotated(2)
    rotated(0, key_file)
    restoring = Run(backup_with(FIRST), tmp_path, yes=True, recovery_keys=[RecoveryKey(b"x" * 20)])
    async with site_of() as site:
        store = await site.proxy()
        await deposit_keys(store, later)
        with pytest.raises(UsageError, match=f"{later.present.id}.* had no recovery key"):
            await check_keys(restoring, store, key_file)
        await store.keys.set_site_key(SITE_KEY, replaces=None)
        await deposit_keys(store, later)
        with pytest.raises(UsageError, match=f"give the recovery key {KEY.id}"):
            await restore_keys(restoring, store, key_file)
        restoring.recovery_keys.append(KEY)
        with pytest.raises(DryRunEnds):
            await restore_keys(replace(restoring, dry_run=True), store, key_file)
        assert load_key_generations(key_file) == FIRST
        await restore_keys(restoring, store, key_file)
        assert load_key_generations(key_file) == later


async def test_a_keyring_that_does_not_open_stops_the_restore(tmp_path: Path) -> None:
    """The deposits may be lost while the keyring has survived."""
    rotated(0, key_file := tmp_path / "cluster.key")
    async with site_of() as site:
        await (await site.proxy(master_keys=[b"n" * 32])).keys.create("later")
        with pytest.raises(UsageError, match=r"needs master key .* a later backup"):
            await restore_keys(Run(backup_with(FIRST), tmp_path, yes=True), await site.proxy(), key_file)


@pytest.mark.cluster
def test_the_commands_work_across_a_rotation(
    make_cluster: ClusterFactory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One folder and one recovery key serve both sides of it. A new recovery key gets the cluster keys too."""
    cluster, folder = make_cluster(*SMALL), tmp_path / "backups"
    data, key_file = cluster.data, cluster.data / "cluster.key"
    folder.mkdir()
    run(data, "user", "add", "ann")
    monkeypatch.setenv(KEY_VARIABLE, key_in(control(cluster, "set", "--to", folder)))
    (earlier,) = folder.glob("*.backup")
    first = load_cluster_key(key_file)
    keys = RotatingKeys(first, key_file)
    keys.stage()
    with_store(data, None, lambda store: deposit_keys(store, keys.generations))
    control(cluster, "run")
    assert states(cluster) == {1: "good", 2: "good"}
    run(data, "user", "remove", "ann")
    run(data, "restore", earlier, "--yes", "--replace")
    assert ("ann" in run(data, "user", "list"), load_key_generations(key_file)) == (True, keys.generations)

    RotatingKeys(first, key_file)
    with pytest.raises(UsageError, match="run `ringstead finish-restore`"):
        run(data, "restore", earlier, "--yes")
    assert "lacks 1 later cluster key" in run(data, "finish-restore", earlier, "--yes")
    assert load_key_generations(key_file) == keys.generations
    RotatingKeys(first, key_file)
    assert "later cluster keys" in run(data, "restore", folder, "--yes", "--only", "users")
    assert load_key_generations(key_file) == keys.generations

    keys.stage()
    (tmp_path / "key").write_text(key_in(run(data, "key", "recovery", "create", "--replace")))
    RotatingKeys(first, key_file)
    with pytest.raises(UsageError, match="--later-recovery-key-file"):
        run(data, "finish-restore", earlier, "--yes")
    run(data, "finish-restore", earlier, "--yes", "--later-recovery-key-file", tmp_path / "key")
    assert load_key_generations(key_file) == keys.generations
