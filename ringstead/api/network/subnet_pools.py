"""Subnet pools. They are in no address scope."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    NOTES,
    Collection,
    Wanted,
    given_flag,
    given_text,
    key_of,
    notes_of,
    owner_of,
    update_notes,
)
from scheduler.answers.neutron import OWNER, common_fields
from scheduler.networks.operations.subnet_pools import PoolSettings
from scheduler.records.network.networks import SubnetPoolRecord
from scheduler.requests import networks

_NUMBERS: Final = ("min_prefixlen", "default_prefixlen", "max_prefixlen", "default_quota")
_WRITABLE: Final = ("name", "prefixes", "is_default", *_NUMBERS)


def _pool(record: SubnetPoolRecord) -> Json:
    return {
        **common_fields(record),
        **{name: getattr(record, name) for name in _NUMBERS},
        "prefixes": list(record.prefixes),
        "ip_version": record.ip_version,
        "shared": record.shared,
        "is_default": record.is_default,
        "address_scope_id": None,
    }


async def _read(call: Call, wanted: Wanted) -> list[Json]:
    return [
        _pool(each) for each in await call.ask(networks.ListSubnetPools(wanted.project, wanted.id, keys=wanted.keys))
    ]


SUBNET_POOLS: Final = Collection(
    "subnetpool", "SubnetPool", _read, networks.UpdateSubnetPool, keys={"name": "name", "shared": "shared"}
)
routes = SUBNET_POOLS.routes()


def _settings(body: Fields) -> PoolSettings:
    return PoolSettings(
        prefixes=body.texts("prefixes") if "prefixes" in body else None,
        is_default=given_flag(body, "is_default"),
        **{name: body.integer(name) for name in _NUMBERS if body.values.get(name) is not None},
    )


@routes.post("", Rule.MEMBER, 201)
async def create_pool(call: Call) -> Json:
    """Create a subnet pool. Its prefixes are merged where they touch."""
    body = (await SUBNET_POOLS.body(call)).only("shared", *_WRITABLE, *OWNER, *NOTES)
    name, shared = body.text("name", ""), body.flag("shared", False)
    made = await call.ask(
        networks.CreateSubnetPool(name, owner_of(call, body), _settings(body), shared, notes_of(body))
    )
    return await SUBNET_POOLS.answer(call, made.id)


@routes.put("/{subnetpool}", Rule.MEMBER)
async def update_pool(call: Call) -> Json:
    """New prefixes include the old ones."""
    item, body = await SUBNET_POOLS.change(call, *_WRITABLE)
    name = given_text(body, "name")
    await call.ask(networks.UpdateSubnetPool(*key_of(item), name, _settings(body), update_notes(call, body)))
    return await SUBNET_POOLS.answer(call)


@routes.delete("/{subnetpool}", Rule.MEMBER, 204)
async def delete_pool(call: Call) -> None:
    """Delete a subnet pool that has no subnets."""
    await call.ask(networks.DeleteSubnetPool(*key_of(await SUBNET_POOLS.find(call))))
