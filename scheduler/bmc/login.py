"""Where a BMC is and how to log in to it. Pure."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlsplit
from uuid import UUID

from scheduler.errors import RequestError, SchedulerError

_PORTS: Final = {"redfish": 443, "ipmi": 623}
_HOST: Final = re.compile(r"[a-z0-9][a-z0-9._-]*|[0-9a-f:.]+")
PATH: Final = re.compile(r"/redfish/v1/[A-Za-z0-9._~:%/-]*")
_CIPHER: Final = re.compile(r"cipher=([1-9]|1[0-7])")
"""Suite 0 has no authentication."""
_URL_CHARACTERS_MAX: Final = 255
_IPMI_USER_BYTES_MAX: Final = 16
_IPMI_PASSWORD_BYTES_MAX: Final = 20


class BmcError(SchedulerError):
    """The BMC's or the operator's: it does not answer, refuses the login, or does not do what it is told."""


class BmcRefusal(BmcError):
    """The BMC has answered, and will not do it. Asking again is unlikely to help."""


@dataclass(frozen=True, slots=True)
class BmcAddress:
    """Where a BMC is. `system` is the path of a Redfish system, `cipher` an IPMI cipher suite. Both may be empty."""

    protocol: str
    host: str
    port: int
    system: str = ""
    cipher: str = ""

    @classmethod
    def parse(cls, url: str) -> BmcAddress:
        """Parse a `redfish://` or `ipmi://` URL. Raises RequestError, which does not quote it: it may hold a password."""
        wrong = RequestError("write the BMC as redfish://HOST[:PORT][/redfish/v1/Systems/ID] or ipmi://HOST[:PORT]")
        try:
            parts = urlsplit(url.strip())
            port = parts.port
        except ValueError:
            raise wrong from None
        protocol = parts.scheme
        host = parts.hostname or ""
        if "@" in parts.netloc:
            raise RequestError("give the BMC's user and password separately, not in its URL")
        if protocol not in _PORTS or not _HOST.fullmatch(host) or port == 0 or len(url) > _URL_CHARACTERS_MAX:
            raise wrong
        system = parts.path.rstrip("/")
        is_redfish_system = protocol == "redfish" and PATH.fullmatch(system)
        if (system and not is_redfish_system) or parts.fragment:
            raise wrong
        cipher = _CIPHER.fullmatch(parts.query)
        if parts.query and (protocol != "ipmi" or not cipher):
            raise RequestError("a BMC's URL takes only one option, for IPMI: ?cipher=N, with N from 1 to 17")
        return cls(protocol, host, port or _PORTS[protocol], system, cipher[1] if cipher else "")

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        port = "" if self.port == _PORTS[self.protocol] else f":{self.port}"
        query = f"?cipher={self.cipher}" if self.cipher else ""
        return f"{self.protocol}://{host}{port}{self.system}{query}"


@dataclass(frozen=True, slots=True)
class BmcLogin:
    """All that is needed to log in to a BMC. Making one checks it, and raises RequestError.

    `verify` is as for a pool: `system`, `pin:SHA256`, `ca:FILE` or `off`.
    """

    address: BmcAddress
    user: str
    password: str = field(repr=False)
    verify: str = "system"

    def __post_init__(self) -> None:
        if not self.user or len(self.user) > 255 or not self.user.isprintable() or ":" in self.user:
            raise RequestError("the BMC needs a user name, without a colon")
        if not self.password or not self.password.isprintable():
            raise RequestError("the BMC needs a password of one line")
        kind, _, value = self.verify.partition(":")
        names_certificate = kind in ("pin", "ca") and value and value.isprintable()
        if self.verify not in ("system", "off") and not names_certificate:
            raise RequestError("the certificate check must be system, pin:SHA256, ca:FILE or off")
        if kind == "pin" and not re.fullmatch(r"[0-9a-f]{64}", self.fingerprint):
            raise RequestError("a BMC's fingerprint is one SHA-256: 64 hexadecimal digits, with or without colons")
        if self.address.protocol == "ipmi":
            if self.verify != "system":
                raise RequestError("IPMI has no certificate to check")
            if len(self.user.encode()) > _IPMI_USER_BYTES_MAX or len(self.password.encode()) > _IPMI_PASSWORD_BYTES_MAX:
                raise RequestError("IPMI allows 16 bytes in a user name and 20 in a password")

    @property
    def fingerprint(self) -> str:
        """The pinned certificate, without the label and the colons that openssl prints; empty if none is pinned."""
        kind, _, value = self.verify.partition(":")
        if kind != "pin":
            return ""
        digits = value.rpartition("=")[2]
        return digits.replace(":", "").strip().lower()


def system_uuid(said: object) -> str:
    """Return the UUID that a BMC gives for its machine, in lower case.

    Empty for anything else, and for all zeros or ones, by which SMBIOS says "none".
    """
    try:
        uuid = UUID(str(said))
    except ValueError:
        return ""
    return str(uuid) if 0 < uuid.int < (1 << 128) - 1 else ""
