"""The BMC clients: against OpenStack's emulators, and against a Redfish service with the faults that those lack."""

from __future__ import annotations

import json
import ssl
import threading
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest
import trustme

from scheduler.bmc import power
from scheduler.bmc.login import BmcAddress, BmcError, BmcLogin
from scheduler.errors import RequestError
from tests.support import bmcs
from tests.support.sizes import full_size_only

SYSTEMS, ONE = "/redfish/v1/Systems", "/redfish/v1/Systems/1"


def login(url: str, verify: str = "system") -> BmcLogin:
    """The emulators' user."""
    return BmcLogin(BmcAddress.parse(url), bmcs.USER, bmcs.PASSWORD, verify)


@pytest.mark.parametrize("url", ["ipmi://bmc1", "ipmi://[fd00::1]:6230?cipher=17", f"redfish://10.0.0.1:8443{ONE}"])
def test_an_address_is_written_as_it_was_read(url: str) -> None:
    """Parsing loses nothing."""
    assert str(BmcAddress.parse(url)) == url


@pytest.mark.parametrize(
    "url",
    ["", "bmc1", "https://bmc1", "ipmi://-x", "ipmi://a:0", "ipmi://a:x", "ipmi://a/b", "ipmi://a?cipher=0",
     "ipmi://[", "redfish://a/b", "redfish://root:hunter2@a"],
)  # fmt: skip
def test_a_wrong_address_is_refused(url: str) -> None:
    """The error does not repeat a password."""
    with pytest.raises(RequestError) as refused:
        BmcAddress.parse(url)
    assert "hunter2" not in str(refused.value)


class Service(HTTPServer):
    """Answers GET from `pages`, where a string redirects, and notes all requests."""

    pages: dict[str, Any]
    seen: list[str]
    sent: list[tuple[str, Any]]
    etag = ""
    """What it demands of a PATCH."""
    login: BmcLogin


class Handler(BaseHTTPRequestHandler):
    """Of `Service`."""

    server: Service

    def do_GET(self) -> None:
        """A page, or 404."""
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.command == "PATCH" and self.headers.get("If-Match", "") != self.server.etag:
            self.send_error(412)
            return
        self.server.sent += [(self.path, json.loads(body))] if body else []
        self.server.seen.append(f"{self.command} {self.path}")
        page = self.server.pages.get(self.path)
        self.send_response(404 if page is None else 308 if isinstance(page, str) else 200)
        self.send_header("Location", str(page))
        self.end_headers()
        self.wfile.write(json.dumps(page).encode())

    do_POST = do_PATCH = do_GET  # noqa: N815 (the names that the base class looks for)

    def log_message(self, *_: object) -> None:
        """Quietly."""


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    """One system that accepts a reset, and never gets further than powering off."""
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with Service(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        system = {"PowerState": "PoweringOff", "Actions": {"#ComputerSystem.Reset": {"target": f"{ONE}/reset"}}}
        listed = {"Members": [{"@odata.id": ONE}]}
        server.pages, server.seen = {SYSTEMS: f"{SYSTEMS}/", f"{SYSTEMS}/": listed, ONE: system, f"{ONE}/reset": {}}, []
        server.sent = []
        server.login = login(f"redfish://127.0.0.1:{server.server_port}", f"ca:{tmp_path / 'ca.pem'}")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.medium
async def test_only_off_is_off(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    """An accepted order confirms nothing; a machine that is off gets no order."""
    with monkeypatch.context() as patch:
        patch.setattr(power, "POWER_OFF_S", 2.0)
        with pytest.raises(BmcError, match="has not confirmed"):
            await power.power_off(service.login)
    service.pages[ONE]["PowerState"], service.seen = "Off", []
    await power.power_off(service.login)
    assert all(each.startswith("GET") for each in service.seen)


async def test_the_password_waits_for_the_certificate(service: Service) -> None:
    """Nothing is sent to an unknown certificate. The error has its fingerprint, which then works."""
    for verify in ("system", f"pin:{'0' * 64}"):
        with pytest.raises(BmcError, match="is not trusted") as refused:
            await power.try_login(replace(service.login, verify=verify))
    assert service.seen == []
    for verify in (f"pin:sha256 Fingerprint={str(refused.value).split()[-1].upper()}", "off"):
        address, is_off = await power.try_login(replace(service.login, verify=verify))
        assert (address.system, is_off) == (ONE, False)


@pytest.mark.parametrize(
    ("path", "page", "why"),
    [
        (SYSTEMS, {"Members": [{"@odata.id": ONE}, {"@odata.id": f"{SYSTEMS}/2"}]}, "manages 2 systems; add one"),
        (SYSTEMS, {"Members": [7]}, "no usable '@odata.id'"),
        (SYSTEMS, [], "does not answer with JSON"),
        (ONE, {"PowerState": None}, "does not say whether the power is on"),
        (ONE, {"PowerState": "On"}, "no usable 'target'"),
        (f"{ONE}/reset", None, "status 404"),
    ],
)
async def test_a_strange_answer_confirms_nothing(service: Service, path: str, page: object, why: str) -> None:
    """It is an error of one line."""
    service.pages[path] = page
    with pytest.raises(BmcError, match=why):
        await power.power_off(service.login)


@pytest.mark.parametrize(("given", "demanded"), [("", ""), ('W/"1"', 'W/"1"'), ('W/"1"', '"1"'), ("", "*")])
async def test_a_boot_override_suits_the_service(service: Service, given: str, demanded: str) -> None:
    """It has the ETag and the values that the service takes, and names the firmware's mode only to change it."""
    boot = {"BootSourceOverrideMode": "UEFI", "BootSourceOverrideEnabled@Redfish.AllowableValues": ["Once"]}
    service.pages[ONE] |= {"@odata.etag": given, "Boot": boot}
    service.etag, bmc = demanded, power.connect(service.login)
    await bmc.set_boot_device("pxe", is_persistent=True, is_uefi=True)
    await bmc.set_boot_device("pxe", is_persistent=False, is_uefi=False)
    once = {"BootSourceOverrideTarget": "Pxe", "BootSourceOverrideEnabled": "Once"}
    assert service.sent == [(ONE, {"Boot": once}), (ONE, {"Boot": {**once, "BootSourceOverrideMode": "Legacy"}})]
    assert (await bmc.boot_device(), await bmc.identity()) == (("", False), ("", ()))


async def test_a_bmc_without_virtual_media_says_so(service: Service) -> None:
    """It has nothing to eject."""
    bmc = power.connect(service.login)
    await bmc.eject_media()
    with pytest.raises(BmcError, match="no virtual CD drive"):
        await bmc.insert_media("http://node/installer.iso")


@full_size_only
@pytest.mark.cluster
@pytest.mark.parametrize("start", [bmcs.redfish, bmcs.ipmi])
async def test_an_emulated_machine_is_switched(tmp_path: Path, start: Any) -> None:
    """Power and boot device, with sushy-tools and with virtualbmc; a wrong password changes nothing."""
    with start(tmp_path) as emulator:
        right = login(emulator.url, f"pin:{emulator.fingerprint}" if emulator.fingerprint else "system")
        with pytest.raises(BmcError, match="password"):
            await power.power_off(replace(right, password="wrong"))
        assert not (await power.try_login(right))[1]
        await power.power_off(right)
        assert (await power.try_login(right))[1]
        bmc = power.connect(right)
        for device in ("pxe", "cdrom", "disk"):
            await bmc.set_boot_device(device, is_persistent=False)
            assert (await bmc.boot_device())[0] == device
        await bmc.eject_media()
        if emulator.fingerprint:
            assert await bmc.identity() == (bmcs.SYSTEM, (bmcs.MAC.lower(),))
            (tmp_path / "installer.iso").write_bytes(b"image")
            with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as files:
                threading.Thread(target=files.handle_request, daemon=True).start()
                await bmc.insert_media(f"http://127.0.0.1:{files.server_port}/installer.iso")
            await bmc.eject_media()
        else:
            assert (await bmc.identity())[1] == ()
            with pytest.raises(BmcError, match="no virtual media"):
                await bmc.insert_media("http://127.0.0.1/installer.iso")
        await power.power_on(right)
        assert not (await power.try_login(right))[1]
        await bmc.shut_down()
