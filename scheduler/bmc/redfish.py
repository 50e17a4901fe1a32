"""Redfish (DMTF DSP0266): a system's `PowerState`, and its action `ComputerSystem.Reset`.

Each request logs in by HTTP Basic, because BMCs have few sessions and a controller that dies would leave one behind.

Invariant: the password goes only to the host that the operator named, after its certificate was checked.
"""

from __future__ import annotations

import hashlib
import json
import ssl
from contextlib import closing
from http.client import HTTPException
from typing import Any, Final
from urllib.parse import urlsplit

import trio
from urllib3 import make_headers
from urllib3.connection import HTTPSConnection
from urllib3.exceptions import HTTPError, SSLError

from scheduler.bmc.login import PATH, BmcError, BmcLogin

TIMEOUT_S: Final = 20.0
ANSWER_BYTES_MAX: Final = 1 << 20
_SYSTEMS: Final = "/redfish/v1/Systems"
_REDIRECTS: Final = (301, 302, 307, 308)


class Redfish:
    """One machine. All methods raise BmcError."""

    def __init__(self, login: BmcLogin) -> None:
        self._login = login
        self._system = login.address.system

    async def system(self) -> str:
        """The machine's path: the one that was named, or the BMC's only one."""
        if not self._system:
            members = (await self._ask("GET", _SYSTEMS)).get("Members")
            paths = [self._path(each, "@odata.id") for each in members] if isinstance(members, list) else []
            if len(paths) != 1:
                which = f"; add one to its URL: {', '.join(paths[:4])}" if paths else ""
                raise BmcError(f"{self._login.address} manages {len(paths)} systems{which}")
            self._system = paths[0].rstrip("/")
        return self._system

    async def is_off(self) -> bool:
        """Whether the BMC says that the power is off. `PoweringOff` is not off yet."""
        state = (await self._ask("GET", await self.system())).get("PowerState")
        if not isinstance(state, str):
            raise BmcError(f"{self._login.address} does not say whether the power is on; is it the URL of a system?")
        return state == "Off"

    async def cut_power(self) -> None:
        """Ask for it, without a shutdown of the operating system."""
        actions = (await self._ask("GET", await self.system())).get("Actions")
        reset = actions.get("#ComputerSystem.Reset") if isinstance(actions, dict) else None
        await self._ask("POST", self._path(reset, "target"), {"ResetType": "ForceOff"})

    def _path(self, holder: object, key: str) -> str:
        path = holder.get(key) if isinstance(holder, dict) else None
        if not isinstance(path, str) or not PATH.fullmatch(path):
            raise BmcError(f"{self._login.address} gives no usable {key!r}; is it a Redfish service?")
        return path

    async def _ask(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        at = self._login.address
        status, location, data = await self._request(method, path, body)
        if status in _REDIRECTS and PATH.fullmatch(moved := urlsplit(location).path):  # some add a final slash
            status, _, data = await self._request(method, moved, body)
        if status in (401, 403):
            raise BmcError(f"{at} refuses the user {self._login.user}; check its password and its rights")
        if not 200 <= status < 300:
            raise BmcError(f"{at} answers {method} {path} with status {status}")
        try:
            answer = json.loads(data) if method == "GET" else {}
        except (ValueError, RecursionError):
            answer = None
        if not isinstance(answer, dict):
            raise BmcError(f"{at} does not answer with JSON; is it a Redfish service?")
        return answer

    async def _request(self, method: str, path: str, body: object) -> tuple[int, str, bytes]:
        with trio.move_on_after(TIMEOUT_S):
            return await trio.to_thread.run_sync(self._exchange, method, path, body, abandon_on_cancel=True)
        raise BmcError(f"{self._login.address} does not answer")

    def _exchange(self, method: str, path: str, body: object) -> tuple[int, str, bytes]:
        login = self._login
        headers = make_headers(basic_auth=f"{login.user}:{login.password}", basic_auth_encoding="utf-8")
        headers |= {"Accept": "application/json", "Content-Type": "application/json", "OData-Version": "4.0"}
        try:
            with closing(self._connection()) as connection:
                connection.connect()
                data = None if body is None else json.dumps(body).encode()
                connection.request(method, path, data, headers, preload_content=False)
                with closing(connection.getresponse()) as answer:
                    return answer.status, answer.headers.get("Location", ""), answer.read(ANSWER_BYTES_MAX)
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
