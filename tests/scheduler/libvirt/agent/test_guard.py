"""A host destroys a guest only on proof that another host has its disk."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import libvirt
import pytest

from scheduler.drivers.hypervisor import NextSr, SrFacts
from scheduler.libvirt.agent.connection_pool import ConnectionPool
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.reports.report import read_domains
from scheduler.libvirt.agent.servers import takeover
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.model import Disk, Slot, SrReport, Vm
from scheduler.libvirt.wire import Access


@pytest.mark.parametrize(("majority_says", "is_cut"), [("nothing", False), ("this host", False), ("the same", True)])
async def test_a_listed_holder_counts_only_if_a_majority_confirms_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, majority_says: str, is_cut: bool
) -> None:
    """The ring lists the record of whichever copy answers, and that may name a former holder."""
    host = Host(AgentSettings(name="h", folder=tmp_path, listen="", libvirt_uri="test:///default"), Access(b""))
    listed, destroyed = Disk("d", "owner", "uuid", "sr", "d", 512, holder="another", attached_to="s1"), []

    async def report() -> SrReport:
        return SrReport(SrFacts("sr", "sr", "", True, 0, 0, 0, frozenset()), (listed,))

    async def find(disk_id: str) -> Disk:
        if majority_says == "nothing":
            raise NextSr("too few copies answer")
        return replace(listed, holder=host.uuid) if majority_says == "this host" else listed

    async def cut(host: Host, vm: Vm, *, is_failure: bool) -> None:
        assert is_failure
        destroyed.append(vm.server_id)

    host.storages["sr"] = SimpleNamespace(uuid="sr", name="sr", shared=True, report=report, find=find)
    monkeypatch.setattr(takeover, "cut", cut)
    with closing(libvirt.open(host.libvirt.uri)) as connection:  # it has one running domain
        host.libvirt._pool = ConnectionPool(host.libvirt.uri, connection)
        (domain,) = read_domains(host.libvirt.connection)
        await host.vms.save(Vm("s1", "owner", domain, "s1", 1, 1, 1, slots=(Slot(0, "d", "sr"),)))
        await takeover._guard(host)
    assert destroyed == ["s1"] * is_cut
