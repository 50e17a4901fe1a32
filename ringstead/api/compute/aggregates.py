"""Host aggregates. Nova shows an aggregate's zone also as one of its metadata."""

from __future__ import annotations

from typing import Final

from ringstead.api.compute.versions import PREFIX, since
from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.cloud import (
    wanted_zone,
    zone_label,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from scheduler.answers.hosts import AggregateDetails
from scheduler.lifecycle.servers.labels import Labels
from scheduler.requests.hosts import CreateAggregate, DeleteAggregate, ListAggregates, SetAggregate

_ZONE: Final = "availability_zone"

routes = Routes(f"{PREFIX}/os-aggregates")


def _view(call: Call, aggregate: AggregateDetails) -> Json:
    record, zone = aggregate.record, zone_label(aggregate.record.zone)
    return {
        "id": record.number,
        "name": record.name,
        _ZONE: zone or None,
        "hosts": [host.name for host in aggregate.hosts],
        "metadata": {**record.metadata, _ZONE: zone} if zone else record.metadata,
        "created_at": time_us(record.created_s),
        "updated_at": time_us(record.updated_s) if record.updated_s else None,
        "deleted_at": None,
        "deleted": False,
        **since(call, 41, uuid=record.id),
    }


async def _find(call: Call) -> AggregateDetails:
    for aggregate in await call.ask(ListAggregates()):
        if call.path("aggregate") in (str(aggregate.record.number), aggregate.record.id):
            return aggregate
    raise ApiError(404, f"there is no aggregate {call.path('aggregate')!r}")


@routes.get("", Rule.ADMIN)
async def _list(call: Call) -> Json:
    return {"aggregates": [_view(call, each) for each in await call.ask(ListAggregates())]}


@routes.post("", Rule.ADMIN)
async def _create(call: Call) -> Json:
    body = (await call.body("aggregate")).only("name", _ZONE)
    view = _view(call, await call.ask(CreateAggregate(body.text("name"), wanted_zone(body))))
    return {"aggregate": {name: value for name, value in view.items() if name not in ("hosts", "metadata")}}


@routes.get("/{aggregate}", Rule.ADMIN)
async def _show(call: Call) -> Json:
    return {"aggregate": _view(call, await _find(call))}


@routes.put("/{aggregate}", Rule.ADMIN)
async def _update(call: Call) -> Json:
    record, body = (await _find(call)).record, (await call.body("aggregate")).only("name", _ZONE)
    if body.values.get("name") == "":
        raise body.wrong("name", "must not be empty")
    change = SetAggregate(record.id, body.text("name", ""), wanted_zone(body) if _ZONE in body else None)
    return {"aggregate": _view(call, await call.ask(change))}


@routes.post("/{aggregate}/action", Rule.ADMIN)
async def _act(call: Call) -> Json:
    record, body = (await _find(call)).record, await call.body()
    match list(body.values):
        case ["add_host"]:
            change = SetAggregate(record.id, add_host=body.part("add_host").text("host"))
        case ["remove_host"]:
            change = SetAggregate(record.id, remove_host=body.part("remove_host").text("host"))
        case ["set_metadata"]:
            given = body.part("set_metadata").part("metadata")
            kept = {key: given.text(key) for key, value in given.values.items() if value is not None and key != _ZONE}
            labels = Labels(metadata=kept, remove_keys=tuple(given.values))
            change = SetAggregate(record.id, zone=wanted_zone(given) if _ZONE in given else None, labels=labels)
        case _:
            raise ApiError(400, "the action must be one of add_host, remove_host, set_metadata")
    return {"aggregate": _view(call, await call.ask(change))}


@routes.delete("/{aggregate}", Rule.ADMIN)
async def _delete(call: Call) -> None:
    await call.ask(DeleteAggregate((await _find(call)).record.id))
