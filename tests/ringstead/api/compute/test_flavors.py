"""What flavors store, and what servers remember of them."""

from __future__ import annotations

from typing import Any

import pytest

from scheduler.records import store
from scheduler.records.types import ServerOptions, ServerRecord
from tests.ringstead.api.compute.conftest import SERVERS, Demo

pytestmark = pytest.mark.slow

FLAVORS = "/compute/v2.1/flavors"


async def new_flavor(demo: Demo, **fields: Any) -> str:
    """The id of a new flavor `own`."""
    wanted = {"name": "own", "ram": 256, "vcpus": 1, "disk": 0} | fields
    return (await demo.root.post(FLAVORS, json={"flavor": wanted})).raise_for_status().json()["flavor"]["id"]


async def flavor_id(demo: Demo, path: str) -> str:
    return (await demo.call("GET", path, version="2.1"))["server"]["flavor"]["id"]


@pytest.mark.parametrize("is_old", [False, True])
async def test_a_server_keeps_the_id_of_its_flavor(demo: Demo, is_old: bool) -> None:
    """A newer flavor of the same name is shown only after a resize to it, also for a server of an earlier release."""
    first = await new_flavor(demo)
    path = await demo.server(flavorRef=first)
    if is_old:
        await demo.api.cloud.controller.tools.database.transact(
            lambda c: store.change(c, ServerRecord, path.rpartition("/")[2], options=ServerOptions())
        )
    assert await flavor_id(demo, path) == first
    await demo.root.delete(f"{FLAVORS}/{first}")
    second = await new_flavor(demo, ram=512)
    assert await flavor_id(demo, path) == first
    assert [len((await demo.call("GET", f"{SERVERS}?flavor={key}"))["servers"]) for key in (first, second)] == [1, 0]
    for action, expected in (({"resize": {"flavorRef": second}}, second), ({"revertResize": None}, first)):
        await demo.call("POST", f"{path}/action", action)
        await demo.settle()
        assert await flavor_id(demo, path) == expected


async def test_free_extra_specs_are_stored(demo: Demo) -> None:
    """They can be set, read and deleted by key, and a server keeps those that it was created with."""
    specs = f"{FLAVORS}/{await new_flavor(demo)}/os-extra_specs"
    await demo.root.post(specs, json={"extra_specs": {"tier": "gold", "scs:cpu-type": "shared", "rank": 2}})
    path = await demo.server(flavorRef="own")
    await demo.root.put(f"{specs}/tier", json={"tier": ""})
    await demo.root.delete(f"{specs}/rank")
    assert await demo.call("GET", specs) == {"extra_specs": {"tier": "", "scs:cpu-type": "shared"}}
    assert await demo.call("GET", f"{specs}/scs:cpu-type") == {"scs:cpu-type": "shared"}
    assert (await demo.root.delete(f"{specs}/rank")).status_code == 404
    kept = (await demo.call("GET", path))["server"]["flavor"]["extra_specs"]
    assert kept == {"tier": "gold", "scs:cpu-type": "shared", "rank": "2"}


async def test_specs_that_would_be_ignored_are_refused(demo: Demo) -> None:
    """So are malformed ones, and nothing else of the request is stored."""
    specs = f"{FLAVORS}/{await new_flavor(demo)}/os-extra_specs"
    keys = ("hw:cpu_policy", "quota:cpu_shares", "resources1:VGPU", "trait_gpu:X", "trait:X", "group_policy", "a/b", "")
    for bad in (*({key: "1"} for key in keys), {"long": "x" * 256}, {"flag": True}, {"none": None}):
        answer = await demo.root.post(specs, json={"extra_specs": {"fine": "yes", **bad}})
        assert answer.status_code == 400, bad
    assert await demo.call("GET", specs) == {"extra_specs": {}}


async def test_swap_and_ephemeral_disks_read_back(demo: Demo) -> None:
    """From the flavor and from its server, whose drive tells NoCloud where they are. Neither is a volume."""
    key = await new_flavor(demo, swap="6", **{"OS-FLV-EXT-DATA:ephemeral": 1})
    shown = (await demo.call("GET", f"{FLAVORS}/{key}", version="2.1"))["flavor"]
    assert (shown["swap"], shown["OS-FLV-EXT-DATA:ephemeral"]) == (6, 1)
    server = (await demo.call("GET", await demo.server(flavorRef=key)))["server"]
    assert (server["status"], server["flavor"]["swap"], server["flavor"]["ephemeral"]) == ("ACTIVE", 6, 1)
    assert server["os-extended-volumes:volumes_attached"] == []
    aliases = b'{"ephemeral0": "/dev/disk/by-label/ephemeral0", "swap": "/dev/disk/by-label/swap0"}'
    assert b'{"device_aliases": ' + aliases in demo.api.cloud.disk("web config drive")
