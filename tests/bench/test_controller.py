"""The benchmark of the controller among many hosts."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.controller.__main__ import ROWS, main
from bench.controller.hosts import STATE_FILE
from bench.controller.site import SimulatedHosts
from tests.support.sizes import full_size_only


@pytest.mark.parametrize("words", ["--rows idle,busy", "--hosts 2", "--hosts 3 --servers 5000", "--seconds 0"])
def test_senseless_options_are_refused(words: str) -> None:
    """Before anything is started."""
    with pytest.raises(SystemExit) as ended:
        main(words.split())
    assert ended.value.code == 2


@pytest.mark.cluster
def test_a_small_cloud_is_filled_and_measured(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The copies of the first server run on all hosts, each with a port and with disks in three zones."""
    main(["--hosts", "4", "--servers", "8", "--seconds", "0.5", "--rows", "idle", "--folder", str(tmp_path)])
    assert "| the controller without requests |" in capsys.readouterr().out
    site = SimulatedHosts.load(tmp_path / "4-hosts-8-servers" / "data" / STATE_FILE)
    zones = {host.sr: host.zone for host in site.hosts}
    assert [len(host.running) for host in site.hosts] == [2] * 4
    vms = [vm for host in site.hosts for vm in host.vms.values()]
    assert len({vm.nics[0].mac for vm in vms}) == 8
    assert {len({zones[sr] for sr in site.disks[slot.disk_id].copies}) for vm in vms for slot in vm.slots} == {3}


@full_size_only
@pytest.mark.cluster
def test_every_row_gets_a_verdict(capsys: pytest.CaptureFixture[str]) -> None:
    """The dead host's servers start in their order, and the standby answers."""
    main(["--hosts", "4", "--servers", "24", "--seconds", "3"])
    table = capsys.readouterr().out
    assert table.count("| met |") + table.count("| MISSED |") == len(ROWS)
    assert "s, in order" in table
