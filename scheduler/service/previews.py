"""Where a new server or volume would go. Nothing is claimed, and quotas are not checked.

Members of a project learn the zone and the kinds of obstacles. Names of hosts and storage are for those who may list them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from scheduler import references
from scheduler.errors import NoValidSr
from scheduler.lifecycle import operations
from scheduler.lifecycle.requests import volume_request_of
from scheduler.lifecycle.zones import preferred_zone
from scheduler.placement import reasons
from scheduler.placement.request import VolumeRequest
from scheduler.placement.resources import zone_name
from scheduler.records.types import ServerRecord, VolumeRecord, VolumeState
from scheduler.service.servers import placement_report
from scheduler.service.service import Context, InProject, Request, Resource

_NO_OBSTACLE: Final = (reasons.CHOSEN, reasons.OUTWEIGHED, reasons.ZONE)


@dataclass(frozen=True, slots=True)
class Preview:
    """`zone` is empty if there is no room. `place` names the host or SR; among equally good ones the choice is random."""

    zone: str = ""
    place: str = ""
    has_alternatives: bool = False
    obstacles: tuple[str, ...] = ()


@dataclass(frozen=True)
class PreviewServer(Request[Preview]):
    """For a request that `CreateServer` takes."""

    action: ClassVar[str] = "server.preview"
    wanted: operations.NewServer

    @property
    def resource(self) -> Resource:
        return Resource("server", self.wanted.name, self.wanted.project)

    async def perform(self, context: Context) -> Preview:
        report, sees_hosts = await placement_report(context, self.wanted), context.sees("host", "")
        unfit = [verdict for verdict in report.verdicts if verdict.kind not in _NO_OBSTACLE]
        named = tuple(f"{report.hosts[one.host_id].name}: {one.reason}" for one in unfit if sees_hosts)
        if report.placement is None:
            advice = reasons.advice({one.kind for one in report.verdicts})
            return Preview(obstacles=(f"{advice[0].upper()}{advice[1:]}.", *named))
        host = report.hosts[report.placement.chosen.host_id]
        return Preview(zone_name(host.zone), host.name if sees_hosts else "", bool(report.placement.alternates), named)


@dataclass(frozen=True)
class PreviewVolume(InProject[Preview]):
    """For an empty volume; the fields are those of `CreateVolume`."""

    action: ClassVar[str] = "volume.preview"
    size_bytes: int
    zone: str = ""
    type: str = ""
    near: str = ""
    storage: str = ""

    async def perform(self, context: Context) -> Preview:
        def read(desk: operations.TransactionContext) -> VolumeRequest:
            host = references.owned(desk.connection, ServerRecord, self.near, self.project).host_id if self.near else ""
            size_bytes, zone = operations.check_disk_bytes(self.size_bytes), operations.check_zone(desk, self.zone)
            volume = VolumeRecord(
                desk.new_id(), self.name, self.project, VolumeState.CREATING, size_bytes, 0, self.type, zone
            )
            return volume_request_of(volume, host, storage=desk.checked_storage(self.storage))

        chooser, request = context.controller.chooser, await context.request(read)
        sees_storage = context.sees("storage", "")
        try:
            found = await context.controller.tools.database.block(lambda: chooser.place_volume(request))
        except NoValidSr as error:
            return Preview(obstacles=(str(error) if sees_storage else "Choose a smaller size, another zone or type.",))
        sr = next(sr for sr in chooser.srs() if sr.sr_id == found.sr_id)
        zone = preferred_zone(map(zone_name, sr.zones), zone_name(request.zone or sr.zone))
        return Preview(zone, sr.name if sees_storage else "", bool(found.alternates))
