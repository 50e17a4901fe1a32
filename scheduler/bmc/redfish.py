"""Redfish (DMTF DSP0266): a system's power, boot override, NICs and virtual media.

Each request logs in by HTTP Basic, because BMCs have few sessions and a controller that dies would leave one behind.

Invariant: the password goes only to the host that the operator named, after its certificate was checked.
"""

from __future__ import annotations

import hashlib
import json
import re
import ssl
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from http.client import HTTPException
from typing import Any, Final
from urllib.parse import urlsplit

import trio
from urllib3 import make_headers
from urllib3.connection import HTTPSConnection
from urllib3.exceptions import HTTPError, SSLError

from ring.messages import short
from scheduler.bmc.login import PATH, BmcError, BmcLogin, system_uuid

Page = dict[str, Any]

TIMEOUT_S: Final = 20.0
MEDIA_TIMEOUT_S: Final = 300.0
"""Some BMCs download the whole image before they answer."""
ANSWER_BYTES_MAX: Final = 1 << 20
_SYSTEMS: Final = "/redfish/v1/Systems"
_REDIRECTS: Final = (301, 302, 307, 308)
_NOT_OFFERED: Final = (404, 405, 501)
_PRECONDITIONS: Final = (412, 428)
_MEMBERS_MAX: Final = 64
_TARGETS: Final = {"pxe": "Pxe", "disk": "Hdd", "cdrom": "Cd", "bios": "BiosSetup"}
_MAC: Final = re.compile(r"([0-9a-f]{2}:){5}[0-9a-f]{2}")


@dataclass(frozen=True, slots=True)
class _Answer:
    request: str
    status: int
    location: str
    etag: str
    data: bytes

    def json(self) -> Page | None:
        try:
            page = json.loads(self.data)
        except (ValueError, RecursionError):
            return None
        return page if isinstance(page, dict) else None

    def reason(self) -> str:
        """What the service says about its error, on one line and after a colon; empty if it says nothing."""
        error = _part(self.json(), "error")
        details = error.get("@Message.ExtendedInfo")
        said = (_part(details[0]).get("Message") if isinstance(details, list) and details else "") or error.get(
            "message"
        )
        return f": {short(''.join(filter(str.isprintable, ' '.join(str(said).split()))), 200)}" if said else ""


class Redfish:
    """One machine; see `Bmc`. All methods raise BmcError."""

    def __init__(self, login: BmcLogin) -> None:
        self._login = login
        self._system = login.address.system

    async def system(self) -> str:
        """The machine's path: the one that was named, or the BMC's only one."""
        if not self._system:
            members = (await self._get(_SYSTEMS)).get("Members")
            paths = [self._path(each, "@odata.id") for each in members] if isinstance(members, list) else []
            if len(paths) != 1:
                which = f"; add one to its URL: {', '.join(paths[:4])}" if paths else ""
                raise BmcError(f"{self._login.address} manages {len(paths)} systems{which}")
            self._system = paths[0].rstrip("/")
        return self._system

    async def is_off(self) -> bool:
        """Whether the BMC says that the power is off. `PoweringOff` is not off yet."""
        state = (await self._get(await self.system())).get("PowerState")
        if not isinstance(state, str):
            raise BmcError(f"{self._login.address} does not say whether the power is on; is it the URL of a system?")
        return state == "Off"

    async def cut_power(self) -> None:
        await self._reset("ForceOff")

    async def power_on(self) -> None:
        await self._reset("On", "ForceOn")

    async def shut_down(self) -> None:
        await self._reset("GracefulShutdown", "PushPowerButton")

    async def set_boot_device(self, device: str, *, is_persistent: bool, is_uefi: bool | None = None) -> None:
        system = await self._get(await self.system())
        now = _part(system, "Boot")
        boot = {
            "BootSourceOverrideTarget": _TARGETS[device],
            "BootSourceOverrideEnabled": _allowed(now, "BootSourceOverrideEnabled", "Continuous", "Once")
            if is_persistent
            else "Once",
        }
        mode = "UEFI" if is_uefi else "Legacy"
        if is_uefi is not None and now.get("BootSourceOverrideMode") not in (None, mode):  # many have only one mode
            boot["BootSourceOverrideMode"] = mode
        await self._patch(await self.system(), system, {"Boot": boot})

    async def boot_device(self) -> tuple[str, bool]:
        boot = _part(await self._get(await self.system()), "Boot")
        device = next((name for name, target in _TARGETS.items() if target == boot.get("BootSourceOverrideTarget")), "")
        enabled = boot.get("BootSourceOverrideEnabled")
        return (device, enabled == "Continuous") if device and enabled in ("Once", "Continuous") else ("", False)

    async def identity(self) -> tuple[str, tuple[str, ...]]:
        system, macs = await self._get(await self.system()), []
        for path in await self._members(system, "EthernetInterfaces"):
            nic = await self._get(path)
            mac = str(nic.get("MACAddress") or nic.get("PermanentMACAddress")).lower().replace("-", ":")
            if _MAC.fullmatch(mac) and mac != "00:00:00:00:00:00":
                macs.append(mac)
        return system_uuid(system.get("UUID")), tuple(dict.fromkeys(macs))

    async def insert_media(self, url: str) -> None:
        await self.eject_media()
        drives = await self._cd_drives()
        if not drives:
            raise BmcError(f"{self._login.address} has no virtual CD drive; boot from the network or from a USB stick")
        await self._change_media(*drives[0], "#VirtualMedia.InsertMedia", url)

    async def eject_media(self) -> None:
        for path, drive in (await self._cd_drives())[:1]:
            if drive.get("Inserted"):
                await self._change_media(path, drive, "#VirtualMedia.EjectMedia", None)

    async def _reset(self, *kinds: str) -> None:
        reset = _part(await self._get(await self.system()), "Actions", "#ComputerSystem.Reset")
        await self._post(self._path(reset, "target"), {"ResetType": _allowed(reset, "ResetType", *kinds)})

    async def _cd_drives(self) -> list[tuple[str, Page]]:
        """Those of the system or, as before Redfish 2020.4, of its manager."""
        system = await self._get(await self.system())
        paths, managers = await self._members(system, "VirtualMedia"), _part(system, "Links").get("ManagedBy")
        for manager in managers[:_MEMBERS_MAX] if not paths and isinstance(managers, list) else ():
            paths += await self._members(await self._get(self._path(manager, "@odata.id")), "VirtualMedia")
        drives = [(path, await self._get(path)) for path in paths]
        return [(path, drive) for path, drive in drives if re.search("'(CD|DVD)'", str(drive.get("MediaTypes")))]

    async def _change_media(self, path: str, drive: Page, action: str, url: str | None) -> None:
        """By the action if the drive has it. `Inserted` and `WriteProtected` are true by default."""
        if offered := _part(drive, "Actions", action):
            await self._post(self._path(offered, "target"), {"Image": url} if url else {}, MEDIA_TIMEOUT_S)
        else:
            await self._patch(path, drive, {"Image": url, "Inserted": bool(url)})

    async def _members(self, page: Page, collection: str) -> list[str]:
        """The paths in a collection that the page links to; none if the BMC does not offer it."""
        if not _part(page, collection):
            return []
        answer = await self._request("GET", self._path(page[collection], "@odata.id"))
        members = None if answer.status in _NOT_OFFERED else self._page(answer).get("Members")
        return [self._path(each, "@odata.id") for each in members[:_MEMBERS_MAX]] if isinstance(members, list) else []

    def _path(self, holder: object, key: str) -> str:
        path = holder.get(key) if isinstance(holder, dict) else None
        if not isinstance(path, str) or not PATH.fullmatch(path):
            raise BmcError(f"{self._login.address} gives no usable {key!r}; is it a Redfish service?")
        return path

    async def _get(self, path: str) -> Page:
        return self._page(await self._request("GET", path))

    async def _post(self, path: str, body: Page, timeout_s: float = TIMEOUT_S) -> None:
        self._check(await self._request("POST", path, body, timeout_s=timeout_s))

    async def _patch(self, path: str, page: Page, changes: Page) -> None:
        """Some services demand the page's ETag. Of those, some refuse the weak one that they gave."""
        etag = page.get("@odata.etag")
        etag = etag if isinstance(etag, str) and etag.isascii() and etag.isprintable() else ""
        for each in dict.fromkeys((etag, etag.removeprefix("W/"), "*")):
            answer = await self._request("PATCH", path, changes, each)
            if answer.status not in _PRECONDITIONS:
                break
        self._check(answer)

    def _page(self, answer: _Answer) -> Page:
        self._check(answer)
        if (page := answer.json()) is None:
            raise BmcError(f"{self._login.address} does not answer with JSON; is it a Redfish service?")
        return page | ({"@odata.etag": answer.etag} if answer.etag else {})

    def _check(self, answer: _Answer) -> None:
        at = self._login.address
        if answer.status in (401, 403):
            raise BmcError(f"{at} refuses the user {self._login.user}; check its password and its rights")
        if not 200 <= answer.status < 300:
            raise BmcError(f"{at} answers {answer.request} with status {answer.status}{answer.reason()}")

    async def _request(
        self, method: str, path: str, body: Page | None = None, etag: str = "", timeout_s: float = TIMEOUT_S
    ) -> _Answer:
        exchange = partial(self._exchange, method, body=body, etag=etag, timeout_s=timeout_s)
        with trio.move_on_after(timeout_s):
            answer = await trio.to_thread.run_sync(exchange, path, abandon_on_cancel=True)
            if answer.status in _REDIRECTS and PATH.fullmatch(answer.location):  # some add a final slash
                return await trio.to_thread.run_sync(exchange, answer.location, abandon_on_cancel=True)
            return answer
        raise BmcError(f"{self._login.address} does not answer")

    def _exchange(self, method: str, path: str, *, body: Page | None, etag: str, timeout_s: float) -> _Answer:
        login = self._login
        headers = make_headers(basic_auth=f"{login.user}:{login.password}", basic_auth_encoding="utf-8")
        headers |= {"Accept": "application/json", "Content-Type": "application/json", "OData-Version": "4.0"}
        headers |= {"If-Match": etag} if etag else {}
        try:
            with closing(self._connection()) as connection:
                connection.connect()
                connection.timeout = timeout_s
                data = None if body is None else json.dumps(body).encode()
                connection.request(method, path, data, headers, preload_content=False)
                with closing(connection.getresponse()) as got:
                    moved, etag = urlsplit(got.headers.get("Location", "")).path, got.headers.get("ETag", "")
                    return _Answer(f"{method} {path}", got.status, moved, etag, got.read(ANSWER_BYTES_MAX))
        except (ssl.SSLCertVerificationError, SSLError) as error:
            raise BmcError(self._untrusted_text()) from error
        except (OSError, ValueError, HTTPError, HTTPException) as error:
            cause = error.__cause__ or error
            raise BmcError(f"{login.address} does not answer: {getattr(cause, 'strerror', '') or cause}") from error

    def _connection(self) -> HTTPSConnection:
        login = self._login
        kind, _, ca_file = login.verify.partition(":")
        try:
            context = ssl.create_default_context(cafile=ca_file if kind == "ca" else None)
        except OSError as error:
            raise BmcError(f"the controller cannot read certificates from {ca_file}: {error.strerror}") from error
        if kind in ("pin", "off"):
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        at, pin = login.address, login.fingerprint or None
        return HTTPSConnection(at.host, at.port, timeout=TIMEOUT_S, ssl_context=context, assert_fingerprint=pin)

    def _untrusted_text(self) -> str:
        at = self._login.address
        try:
            shown = ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate((at.host, at.port), timeout=TIMEOUT_S))
        except OSError:
            return f"{at} does not complete a TLS handshake"
        return (
            f"the certificate of {at} is not trusted; give its authority with --ca-file, or compare its SHA-256 with the "
            f"BMC's own and give --fingerprint {hashlib.sha256(shown).hexdigest()}"
        )


def _part(page: object, *keys: str) -> Page:
    """The object under these keys; empty if there is none."""
    for key in keys:
        page = page.get(key) if isinstance(page, dict) else None
    return page if isinstance(page, dict) else {}


def _allowed(holder: Page, name: str, *values: str) -> str:
    """The first value that the service allows for a property; the very first if it lists none of them."""
    listed = holder.get(f"{name}@Redfish.AllowableValues")
    return next((value for value in values if isinstance(listed, list) and value in listed), values[0])
