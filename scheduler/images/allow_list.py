"""Which URLs the controller downloads for projects. Pure.

Problem: a download that a member asks for runs inside the operator's network. A redirect, a DNS record or `..` in a path
can lead it from a harmless URL to an internal service.

Idea: the operator lists URL prefixes and networks. Each URL of a download must be below a prefix, and each address that is
connected to must be public, in a listed network, or written in the URL itself as it is in the prefix.

Rejected: a list of forbidden hosts. It has to foresee every spelling of every internal address.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final
from urllib.parse import unquote, urlsplit

from ringstead_common.messages import short

URL_CHARACTERS_MAX: Final = 4096
_PORTS: Final = {"http": 80, "https": 443}
_AUTHORITY: Final = re.compile(r"(\*|(\*\.)?[a-z0-9._-]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?")
_CLIMBS: Final = re.compile(r"(^|/)\.\.[\s.]*([/;]|$)|[\\\0]|%(2e|2f|5c|25)", re.IGNORECASE)
"""In a decoded path: what some server reads as the parent folder."""
_GLOBAL_UNICAST: Final = IPv6Network("2000::/3")
"""Leaves out NAT64 and mapped addresses, which can stand for any IPv4 address."""


@dataclass(frozen=True, slots=True)
class _Place:
    scheme: str
    host: str
    port: int
    folders: tuple[str, ...]

    @classmethod
    def parse(cls, url: str) -> _Place:
        """Split a URL into scheme, host, port and folders. Raises ValueError if it is malformed or unsafe."""
        parts = urlsplit(url)
        if len(url) > URL_CHARACTERS_MAX or not (url.isascii() and url.isprintable()) or url != url.strip():
            raise ValueError("it is too long, or has characters that must be percent-encoded")
        if parts.scheme not in _PORTS or not _AUTHORITY.fullmatch(parts.netloc.lower()):
            raise ValueError("it is not an http or https URL without a user and password")
        if _CLIMBS.search(unquote(parts.path)):
            raise ValueError("its path leads out of a folder")
        port = _PORTS[parts.scheme] if parts.port is None else parts.port
        return cls(parts.scheme, parts.hostname or "", port, tuple(filter(None, parts.path.split("/"))))

    def covers(self, other: _Place) -> bool:
        is_host = other.host.endswith(self.host[1:]) if self.host.startswith("*") else other.host == self.host
        is_below = other.folders[: len(self.folders)] == self.folders
        return is_host and is_below and (self.scheme, self.port) == (other.scheme, other.port)


@dataclass(frozen=True, slots=True)
class AllowList:
    """The URL prefixes and networks from which images may be downloaded. It is false if it admits no URL."""

    prefixes: tuple[_Place, ...] = ()
    networks: tuple[IPv4Network | IPv6Network, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.prefixes)

    @classmethod
    def parse(cls, entries: Iterable[str]) -> AllowList:
        """Build the list from entries such as `https://*.example.org/images/` and `10.1.0.0/16`. Raises ValueError."""
        prefixes, networks = [], []
        for entry in entries:
            try:
                if "://" not in entry:
                    networks.append(ip_network(entry))
                elif re.search("[?#]", entry):
                    raise ValueError("it has a query")
                else:
                    prefixes.append(_Place.parse(entry))
            except ValueError as error:
                raise ValueError(
                    f"{short(entry)!r} is neither a URL prefix like https://example.org/images/ nor a network: {error}"
                ) from None
        return cls(tuple(prefixes), tuple(networks))

    def admits_url(self, url: str) -> bool:
        """Whether it is below a prefix."""
        try:
            place = _Place.parse(url)
        except ValueError:
            return False
        return "*" not in place.host and any(prefix.covers(place) for prefix in self.prefixes)

    def admits_address(self, host: str, port: int, resolved: str) -> bool:
        """Whether the download of an admitted URL with this host and port may connect to that address."""
        address = ip_address(resolved)
        is_written = host == resolved and any((each.host, each.port) == (host, port) for each in self.prefixes)
        return is_written or _is_public(address) or any(address in network for network in self.networks)


def _is_public(address: IPv4Address | IPv6Address) -> bool:
    if isinstance(address, IPv6Address) and (address not in _GLOBAL_UNICAST or address.sixtofour or address.teredo):
        return False
    return address.is_global and not address.is_multicast
