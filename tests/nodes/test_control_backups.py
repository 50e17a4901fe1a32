"""Scheduled backups of control data on three joined nodes, at loopback addresses."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from ringstead.commands.backup_source import KEY_VARIABLE, BackupSource, open_backup
from tests.nodes.site import QUICK, Host, until
from tests.nodes.test_alerts import options
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(1800), full_size_only]


def test_backups_go_on_without_the_machine_that_made_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """That machine has the only controller. Another takes the scheduler's records from the store."""
    (folder := tmp_path / "backups").mkdir()
    with ExitStack() as stack:
        first, second, third = (Host(tmp_path / f"n{n}", f"127.0.0.{n}", "", stack) for n in (1, 2, 3))
        for host, token, zone in zip((second, third), first.init(*options(first), *QUICK), ("z2", "z3"), strict=True):
            host.join(token, zone, *options(host))
        first.run("node", "apply", "--yes")
        first.until_well()
        first.run("flavor", "create", "saved-flavor", "--memory", "1G", "--vcpus", "1", "--disk", "1G")
        said = first.run("backup", "control", "set", "--to", folder, "--every", "1m", "--keep", "1")
        (made_first,) = folder.glob("*.backup")
        until(lambda: not made_first.exists())
        assert second.json("backup", "control", "show")["last"]["node"] == first.address
        first.kill()
        until(lambda: second.json("backup", "control", "show")["last"]["node"] != first.address, 5.0)
    monkeypatch.setenv(KEY_VARIABLE, re.search(r"RK1\S+", said)[0])
    with open_backup(BackupSource(str(folder))) as backup:
        assert backup.node != first.address
        assert b"saved-flavor" in backup.scheduler_image()
