"""The origins of lazy disks: their content, their outages, and their deletion once no disk reports that it needs them."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from scheduler.drivers.hypervisor import TryAgain
from scheduler.drivers.origins import Origin
from scheduler.libvirt.ring_disks.catalog import Catalog
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from tests.sim.areas.disks.model import SECTORS_MAX, Content, sector_data
from tests.sim.world import World


@dataclass
class Stored:
    """What one origin has."""

    values: list[int]
    """For each sector of the largest disk."""
    lost_pages: set[int] = field(default_factory=set)
    may_go: bool = False
    """Whether its disk has been created, so that only the reports keep it."""


class Origins:
    """The `Origins` of all hosts."""

    def __init__(self, world: World, geometry: Geometry) -> None:
        self._world = world
        self.random = world.stream("origins")
        self._page_sectors = geometry.page_bytes // SECTOR_BYTES
        self.stored: dict[str, Stored] = {}
        self.share = 0.0
        """How many of the new disks are lazy."""
        self.is_away = False
        self.back_s = 0.0
        """When the last outage has ended."""
        self.delay_s = 0.01
        self.read_pages: list[int] = []

    @property
    def may_delay_reads(self) -> bool:
        """Whether an outage lasts, or has ended so recently that a host may not have asked again."""
        return self.is_away or 0 < self.back_s > self._world.now_s - 3.0

    def add(self, name: str, disk_bytes: int) -> tuple[Origin, Content]:
        """Make an origin with holes, which may be smaller than its disk. Return it with that disk's content."""
        sector_count = disk_bytes // SECTOR_BYTES - self.random.choice((0, 0, 3, 9))
        value = self._world.next_number()
        holes = {page for page in range(1, SECTORS_MAX) if self.random.random() < 0.25}
        values = [0] * SECTORS_MAX
        for sector in range(sector_count):
            if sector // self._page_sectors not in holes and self.random.random() < 0.9:
                values[sector] = value
        self.stored[name] = Stored(values)
        origin = Origin("simulated", name, sector_count * SECTOR_BYTES, name)
        return origin, Content(name, [{each} for each in values])

    def delete_unneeded(self, catalog: Catalog) -> None:
        """Delete the origins that no disk of a complete list reports. All their pages are lost from then on."""
        if catalog.problem:
            return
        needed = {group.fetch.origin.address for group in catalog.groups.values() if group.fetch}
        for name, stored in self.stored.items():
            if stored.may_go and name not in needed:
                self._world.note(f"the origin of {name} is deleted")
                self._world.counts["origins: deleted"] += 1
                stored.may_go = False
                stored.lost_pages = set(range(SECTORS_MAX))

    async def be_away(self, for_s: float) -> None:
        """Fail all calls for that long."""
        self._world.note("FAULT: the origins are away")
        self._world.counts["fault: the origins are away"] += 1
        self.is_away = True
        await trio.sleep(for_s)
        self.is_away = False
        self.back_s = self._world.now_s

    async def _reach(self, origin: Origin) -> Stored:
        await trio.sleep(self.delay_s * self.random.random())
        if self.is_away:
            raise TryAgain("the store does not answer")
        return self.stored[origin.address]

    def _values(self, stored: Stored, page: int) -> dict[int, int]:
        sectors = range(page * self._page_sectors, (page + 1) * self._page_sectors)
        return {sector: stored.values[sector] for sector in sectors}

    async def pages(self, origin: Origin, first: int, end: int) -> list[int]:
        stored = await self._reach(origin)
        wanted = range(first, end)
        return [page for page in wanted if page in stored.lost_pages or any(self._values(stored, page).values())]

    async def page(self, origin: Origin, number: int) -> bytes | None:
        stored = await self._reach(origin)
        self._world.counts["origins: pages read"] += 1
        self.read_pages.append(number)
        if number in stored.lost_pages:
            return None
        values = self._values(stored, number)
        if not any(values.values()):
            return b""
        return b"".join(sector_data(value, sector) for sector, value in values.items())
