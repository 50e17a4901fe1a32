"""A member's stacks on two simulated pools, which are the zones z1 and z2."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ringstead.api.core.rights import may
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records.network.networks import Protection
from scheduler.requests.images import CreateFlavor
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.ports import ListPorts
from scheduler.requests.servers import ListServers
from scheduler.requests.volumes import ListVolumes
from tests.scheduler.served import ServedCloud, served_cloud
from tests.support.stacks import Stacks, running_stacks


@pytest.fixture
async def cloud(tmp_path: Path) -> AsyncIterator[ServedCloud]:
    """With the network `private`, the flavor `large` and the image `alpine`."""
    async with served_cloud(tmp_path, may) as served:
        wanted = NewNetwork(vlan=7, protection=Protection.SECURITY_GROUPS)
        await served.do(CreateNetwork("private", "demo", wanted, NewSubnet("10.7.0.0/24")))
        await served.ask(CreateFlavor("large", 512, 2, 8 << 20))
        await served.add_image("alpine", b"another system".ljust(1 << 20))
        yield served


@pytest.fixture
async def stacks(cloud: ServedCloud) -> AsyncIterator[Stacks]:
    """Of the project `demo`."""
    async with running_stacks(cloud.service) as running:
        yield running


def resource(kind: str, /, **properties: Any) -> dict[str, Any]:
    return {"type": f"OS::{kind}", "properties": properties}


def server(**properties: Any) -> dict[str, Any]:
    return resource("Nova::Server", **{"flavor": "small", "image": "debian"} | properties)


def volume(**properties: Any) -> dict[str, Any]:
    return resource("Cinder::Volume", **{"size": 1} | properties)


def ref(name: str) -> dict[str, str]:
    return {"get_resource": name}


def template(**resources: Any) -> dict[str, Any]:
    return {"resources": resources}


async def roll_back(stacks: Stacks, wanted: dict[str, Any], **fields: Any) -> None:
    """Update the stack `s` to all of this, and then fail."""
    bad = resource("Heat::TestResource", fail=True) | {"depends_on": list(wanted["resources"])}
    failing = template(**wanted["resources"], bad=bad)
    await stacks.update("s", failing, rolls_back=True, expect="ROLLBACK_COMPLETE", **fields)
    assert any(each.startswith("bad CREATE_FAILED") for each in await stacks.events("s"))


async def delete_all(stacks: Stacks, cloud: ServedCloud) -> None:
    """Deleting the stack `s` leaves nothing, in the records or in the pools."""
    await stacks.delete("s")
    assert [each for kind in (ListServers, ListVolumes, ListPorts) for each in await cloud.ask(kind())] == []
    assert await cloud.differences() == []
