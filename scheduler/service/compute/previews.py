"""Where a new server or volume would go. Nothing is claimed, and quotas are not checked.

Members of a project learn the zone and the kinds of obstacles. Names of hosts and storage are for those who may list them.
"""

from __future__ import annotations

from typing import Final

from scheduler.answers.servers import Preview
from scheduler.errors import NoValidSr
from scheduler.placement import reasons
from scheduler.placement.request import VolumeRequest
from scheduler.placement.resources import zone_name
from scheduler.pools.placement_requests import volume_request_of
from scheduler.pools.zones import preferred_zone
from scheduler.records.types import ServerRecord, VolumeRecord, VolumeState
from scheduler.requests.servers import PreviewServer, PreviewVolume
from scheduler.service.compute.servers import placement_report
from scheduler.service.service import Context, handles
from scheduler.transactions import operations, references

_NO_OBSTACLE: Final = (reasons.CHOSEN, reasons.OUTWEIGHED, reasons.ZONE)


@handles(PreviewServer)
async def preview_server(request: PreviewServer, context: Context) -> Preview:
    report, sees_hosts = await placement_report(context, request.wanted), context.sees("host", "")
    unfit = [verdict for verdict in report.verdicts if verdict.kind not in _NO_OBSTACLE]
    named = tuple(f"{report.hosts[one.host_id].name}: {one.reason}" for one in unfit if sees_hosts)
    if report.placement is None:
        advice = reasons.advice({one.kind for one in report.verdicts})
        return Preview(obstacles=(f"{advice[0].upper()}{advice[1:]}.", *named))
    host = report.hosts[report.placement.chosen.host_id]
    return Preview(zone_name(host.zone), host.name if sees_hosts else "", bool(report.placement.alternates), named)


@handles(PreviewVolume)
async def preview_volume(asked: PreviewVolume, context: Context) -> Preview:
    def read(transaction: operations.TransactionContext) -> VolumeRequest:
        host = (
            references.mentioned(transaction.connection, ServerRecord, asked.near, asked.project).host_id
            if asked.near
            else ""
        )
        size_bytes, zone = operations.check_disk_bytes(asked.size_bytes), operations.check_zone(transaction, asked.zone)
        volume = VolumeRecord(
            transaction.new_id(), asked.name, asked.project, VolumeState.CREATING, size_bytes, 0, asked.type, zone
        )
        return volume_request_of(volume, host, storage=transaction.checked_storage(asked.storage))

    chooser, request = context.controller.chooser, await context.request(read)
    sees_storage = context.sees("storage", "")
    try:
        found = await context.tools.database.block(lambda: chooser.place_volume(request))
    except NoValidSr as error:
        return Preview(obstacles=(str(error) if sees_storage else "Choose a smaller size, another zone or type.",))
    sr = next(sr for sr in chooser.srs() if sr.sr_id == found.sr_id)
    zone = preferred_zone(map(zone_name, sr.zones), zone_name(request.zone or sr.zone))
    return Preview(zone, sr.name if sees_storage else "", bool(found.alternates))
