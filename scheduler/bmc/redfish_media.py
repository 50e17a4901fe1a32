"""A Redfish system's virtual CD drives.

Problem: a BMC lists drives that take no URL, demands parameters that another refuses, takes only one scheme, or answers
before it has done anything.

Idea: send the smallest request, and add what the refusal names. Go on to the next drive, and then from http:// to https://.
The nodes serve both at one port.

Invariant: an image counts as inserted or ejected only when its drive says so.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from scheduler.bmc.login import BmcError, BmcRefusal
from scheduler.bmc.redfish_service import Accepted, Page, RequestRefused, Service, comes_true, part, pause
from scheduler.bmc.vendors import Vendor, vendor_by_name

MEDIA_TIMEOUT_S: Final = 300.0
"""Some BMCs download the whole image before they answer."""
INSERT_S_MAX: Final = 600.0
"""For all drives and schemes together."""
SHOWN_S_MAX: Final = 30.0
"""Until a drive shows what it has accepted."""
_SERVER_ERRORS_MAX: Final = 3
_INSERT: Final = "#VirtualMedia.InsertMedia"
_EJECT: Final = "#VirtualMedia.EjectMedia"


@dataclass(frozen=True, slots=True)
class _Drive:
    path: str
    page: Page

    @property
    def is_loaded(self) -> bool:
        inserted = self.page.get("Inserted")
        return bool(self.page.get("Image") if inserted is None else inserted)

    @property
    def takes_cd(self) -> bool:
        """Whether it lists CD or DVD among its types of media."""
        media_types = str(self.page.get("MediaTypes"))
        return bool(re.search("'(CD|DVD)'", media_types))

    def action(self, name: str) -> Page:
        """Return the description of one of the drive's actions; empty if it has none of that name."""
        return part(self.page, "Actions", name)

    def rank(self) -> tuple[bool, str]:
        """Return a sort key: drives with the action InsertMedia come first, each kind in the order of its numbers."""
        padded_path = re.sub(r"\d+", lambda digits: digits[0].zfill(8), self.path)
        return not self.action(_INSERT), padded_path


def amended(body: Page, refusal: RequestRefused) -> Page:
    """Return the body of InsertMedia with the parameters that a refusal asks for. Supermicro's X11 would refuse them."""
    added: Page = {}
    if refusal.mentions("TransferProtocolType"):
        added["TransferProtocolType"] = body["Image"].partition(":")[0].upper()
    if refusal.mentions("TransferMethod"):
        added["TransferMethod"] = "Stream"
    if refusal.mentions("UserName", "Password", "parameter missing"):
        added |= {"UserName": "none", "Password": "none"}  # the boot server ignores them
    if refusal.mentions("WriteProtected"):
        added["WriteProtected"] = True
    if refusal.mentions('"#/Inserted"', "parameter Inserted"):
        added["Inserted"] = True
    return body | added


class VirtualMedia:
    """The virtual CD drives of the system at `path`. All methods raise BmcError."""

    def __init__(self, service: Service, path: str) -> None:
        self._service = service
        self._path = path

    async def insert(self, url: str) -> None:
        """Empty all drives, and put the image at `url` into the first that takes it: as it is, or else with https://."""
        at = self._service.address
        system = await self._service.get(self._path)
        drives = await self._drives(system)
        if not drives:
            raise BmcRefusal(f"{at} has no virtual CD drive; boot from the network or from a USB stick")
        stuck = await self._eject_all(drives)
        if vendor_by_name(system.get("Manufacturer")) is Vendor.DELL:
            drives = drives[:1]  # its other drives take an image, and do not boot it
        paths = [drive.path for drive in drives if drive.path not in stuck]
        if not paths:
            raise stuck[drives[0].path]
        refusals: dict[str, RequestRefused] = {}
        https_url = re.sub("^http://", "https://", url)
        with trio.move_on_after(INSERT_S_MAX):
            for image in dict.fromkeys((url, https_url)):
                for path in paths:
                    try:
                        return await self._insert(path, image)
                    except RequestRefused as refusal:
                        refusals[image] = _more_telling(refusals.get(image), refusal)
        if not refusals:
            raise BmcError(f"{at} has not inserted {url} within {INSERT_S_MAX:g} s")
        raise BmcRefusal(_failure_text(url, refusals))

    async def eject(self) -> None:
        """Empty all drives. Raises RequestRefused if one stays loaded."""
        system = await self._service.get(self._path)
        stuck = await self._eject_all(await self._drives(system))
        if stuck:
            raise next(iter(stuck.values()))

    async def _drives(self, system: Page) -> list[_Drive]:
        """List the CD drives of the system or, as before Redfish 2020.4, of its manager."""
        service = self._service
        paths = await service.members(system, "VirtualMedia")
        if not paths:
            for manager in service.paths(part(system, "Links").get("ManagedBy")):
                paths += await service.members(await service.get(manager), "VirtualMedia")
        drives = [await self._drive(path) for path in paths]
        cd_drives = [drive for drive in drives if drive.takes_cd]
        return sorted(cd_drives, key=_Drive.rank)

    async def _drive(self, path: str) -> _Drive:
        """Read the drive at `path` afresh."""
        return _Drive(path, await self._service.get(path))

    async def _shows(self, path: str, *, is_loaded: bool) -> bool:
        """Tell whether the drive at `path` is now loaded, or empty, as `is_loaded` asks."""
        return (await self._drive(path)).is_loaded == is_loaded

    async def _insert(self, path: str, url: str) -> None:
        """Put an image into one drive, and wait until the drive shows it. Raises RequestRefused if it refuses the URL."""
        is_loaded = partial(self._shows, path, is_loaded=True)
        accepted = await self._send_image(path, url)
        if not await comes_true(is_loaded, SHOWN_S_MAX):
            with suppress(RequestRefused):  # it may still have the URL, and refuse the next one
                await self._send_eject(await self._drive(path))
            at = self._service.address
            raise RequestRefused(f"{at} has accepted the image, but {path} stays empty{accepted.remark}")

    async def _send_image(self, path: str, url: str) -> Accepted:
        """Send the request that inserts an image. Repeat it with what a refusal asks for, and after a server error."""
        drive = await self._drive(path)
        server_error_count = 0
        action = drive.action(_INSERT)
        # Lenovo's drives have no action, and attach nothing without `Inserted`.
        body: Page = {"Image": url} if action else {"Image": url, "Inserted": True, "WriteProtected": True}
        is_loaded = partial(self._shows, path, is_loaded=True)
        while True:
            try:
                if action:
                    return await self._service.post(action, body, MEDIA_TIMEOUT_S)
                return await self._service.patch(path, drive.page, body, MEDIA_TIMEOUT_S, is_loaded)
            except RequestRefused as refusal:
                if refusal.status == 500:
                    server_error_count += 1
                fuller = amended(body, refusal) if action else body
                if fuller != body:
                    body = fuller
                elif refusal.status == 500 and server_error_count < _SERVER_ERRORS_MAX:
                    await pause()  # Dell's eject ends later than its drive shows
                else:
                    raise

    async def _eject_all(self, drives: list[_Drive]) -> dict[str, RequestRefused]:
        """Empty all drives. Returns why some stay loaded, by their paths."""
        stuck = {}
        for drive in drives:
            if drive.is_loaded or drive.page.get("Image"):
                try:
                    await self._eject(drive)
                except RequestRefused as refusal:
                    stuck[drive.path] = refusal
        return stuck

    async def _eject(self, drive: _Drive) -> None:
        """Empty one drive, and wait until it shows that. Raises RequestRefused if it keeps its image."""
        is_empty = partial(self._shows, drive.path, is_loaded=False)
        try:
            accepted = await self._send_eject(drive)
        except RequestRefused:
            if await is_empty():
                return
            raise
        if not await comes_true(is_empty, SHOWN_S_MAX):
            at = self._service.address
            raise RequestRefused(f"{at} has accepted the eject, but {drive.path} keeps its image{accepted.remark}")

    async def _send_eject(self, drive: _Drive) -> Accepted:
        """Send the request that empties a drive: its action EjectMedia, or a PATCH if it has none."""
        if action := drive.action(_EJECT):
            return await self._service.post(action, {}, SHOWN_S_MAX)
        return await self._service.patch(drive.path, drive.page, {"Image": None, "Inserted": False}, SHOWN_S_MAX)


def _more_telling(earlier: RequestRefused | None, later: RequestRefused) -> RequestRefused:
    """Choose between the refusals of two drives. The first drives are often the console's, which refuse any URL."""
    return earlier if earlier and later.status in (404, 405) else later


def _failure_text(url: str, refusals: dict[str, RequestRefused]) -> str:
    """Say why no drive took the image, from the refusals of its URL and of that with https://, and what to check."""
    first, *others = dict.fromkeys(map(str, refusals.values()))
    with_https = "".join(f"; with https://, {other}" for other in others)
    advice = f"check that the BMC reaches {url}, and, if it takes only https://, that it trusts the cluster's CA"
    return f"{first}{with_https}; {advice}"
