"""QoS specs. Hosts enforce them, so they are front-end specs, and only the two total limits exist."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import filtered, listing, ordered
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.forms import links
from ringstead.api.volume.storage import DEFAULT_TYPE, find_type
from ringstead_common.messages import short
from scheduler.drivers.limits import RATE_MAX
from scheduler.records.volume.volume_limits import QosSpecRecord
from scheduler.requests.storage import (
    AssociateQosSpec,
    DeleteQosSpec,
    DisassociateQosSpec,
    ListQosSpecs,
    ListVolumeTypes,
    SetQosSpec,
)

_IOPS, _BYTES = _KEYS = ("total_iops_sec", "total_bytes_sec")
_ONE: Final = "/{qos_spec}"

routes = Routes("/qos-specs")


def _view(spec: QosSpecRecord) -> Json:
    specs = {key: str(value) for key, value in ((_IOPS, spec.iops), (_BYTES, spec.bytes_per_s)) if value}
    return {"id": spec.id, "name": spec.name, "consumer": spec.consumer, "specs": specs}


def _one(call: Call, spec: QosSpecRecord) -> Json:
    return {"qos_specs": _view(spec), "links": links(call, "qos-specs", spec.id)}


async def _find(call: Call) -> QosSpecRecord:
    for spec in await call.ask(ListQosSpecs(call.path("qos_spec"))):
        return spec
    raise ApiError(404, f"there is no QoS spec with the ID {call.path('qos_spec')!r}")


def _setting(body: Fields, name: str, *, existing: bool) -> SetQosSpec:
    for key in body.values.keys() - {*_KEYS, "consumer", *(() if existing else ("name",))}:
        raise body.wrong(key[:60], f"is not supported; there are {' and '.join(_KEYS)}")
    iops, bytes_per_s = (body.integer(key, maximum=RATE_MAX) if key in body else None for key in _KEYS)
    consumer = None if body.values.get("consumer") is None else body.text("consumer")
    return SetQosSpec(name, iops, bytes_per_s, consumer, existing)


@routes.get("", Rule.ADMIN)
async def _list(call: Call) -> Json:
    views = [_view(spec) for spec in await call.ask(ListQosSpecs())]
    return listing(call, "qos_specs", ordered(call, filtered(call, views, "name", "consumer")))


@routes.post("", Rule.ADMIN)
async def _create(call: Call) -> Json:
    body = await call.body("qos_specs")
    return _one(call, await call.ask(_setting(body, body.text("name"), existing=False)))


@routes.get(_ONE, Rule.ADMIN)
async def _show(call: Call) -> Json:
    return _one(call, await _find(call))


@routes.put(_ONE, Rule.ADMIN)
async def _update(call: Call) -> Json:
    """Cinder answers with the keys that were sent."""
    spec, body = await _find(call), await call.body("qos_specs")
    await call.ask(_setting(body, spec.id, existing=True))
    return {"qos_specs": dict(body.values)}


@routes.put(f"{_ONE}/delete_keys", Rule.ADMIN, 202)
async def _delete_keys(call: Call) -> None:
    spec, keys = await _find(call), (await call.body()).only("keys").texts("keys")
    for key in set(keys) - _view(spec)["specs"].keys():
        raise ApiError(400, f"QoS spec {spec.name} has no key {short(key)!r}")
    iops, bytes_per_s = (0 if key in keys else None for key in _KEYS)
    await call.ask(SetQosSpec(spec.id, iops, bytes_per_s, existing=True))


@routes.delete(_ONE, Rule.ADMIN, 202)
async def _delete(call: Call) -> None:
    await call.ask(DeleteQosSpec((await _find(call)).id, call.query.flag("force", False)))


@routes.get(f"{_ONE}/associations", Rule.ADMIN)
async def _list_associations(call: Call) -> Json:
    spec = await _find(call)
    types = [each for each in await call.ask(ListVolumeTypes()) if each.qos_spec_id == spec.id]
    return {
        "qos_associations": [{"association_type": "volume_type", "id": each.id, "name": each.name} for each in types]
    }


async def _type_id(call: Call) -> str:
    found: str = (await find_type(call, call.query.text("vol_type_id")))["id"]
    if found == DEFAULT_TYPE:
        raise ApiError(
            400, f"{DEFAULT_TYPE} can't have limits; create another type with `openstack volume type create`"
        )
    return found


# Cinder changes associations with GET.


@routes.get(f"{_ONE}/associate", Rule.ADMIN, 202, changes=True)
async def _associate(call: Call) -> None:
    await call.ask(AssociateQosSpec((await _find(call)).id, await _type_id(call)))


@routes.get(f"{_ONE}/disassociate", Rule.ADMIN, 202, changes=True)
async def _disassociate(call: Call) -> None:
    await call.ask(DisassociateQosSpec((await _find(call)).id, await _type_id(call)))


@routes.get(f"{_ONE}/disassociate_all", Rule.ADMIN, 202, changes=True)
async def _disassociate_all(call: Call) -> None:
    await call.ask(DisassociateQosSpec((await _find(call)).id))
