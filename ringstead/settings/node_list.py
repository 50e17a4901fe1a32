"""The list of the nodes' certificates, by which nodes accept each other, and how two copies of it merge.

Problem: a node must be shut out everywhere, also while the store has no majority, and no old copy may let it in again.

Idea: each node number has one entry, and entries only move up: to "shut out", or to the next serial. So a merge needs no
order and no leader. docs/decisions/nodes-have-keys-of-their-own.md has the argument.

Invariants:
- Merging entries is commutative, associative and idempotent.
- Nothing of an open list enters a closed one. Whoever has the cluster key could have written it.
"""

from __future__ import annotations

import hashlib
import json
import ssl
from collections.abc import Callable, Collection, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final, TypeAlias

from ringstead.errors import ConfigError
from ringstead.settings.followed_file import FollowedFile
from ringstead_common.text import plain_utf8

VERSION: Final = 1

Address: TypeAlias = tuple[str, int]
"""The IP address and the port of a node's agent."""


@dataclass(frozen=True)
class Entry:
    """What is known of one node number. `serial` counts the keys that the node has had."""

    serial: int
    certificate: str
    """In PEM. Empty for a node that was removed before it had one."""
    is_shut_out: bool = False
    revoked_serial: int = 0
    """The last of its keys that was reported as lost; 0 if none was."""
    earlier: tuple[str, ...] = ()
    """The sorted digests of its other certificates that were shut out. A folder that is put back still has such a one."""

    @property
    def ended_serial(self) -> int:
        """The last of its keys that no longer counts; 0 if there is none."""
        return self.serial if self.is_shut_out else self.serial - 1

    def merged(self, other: Entry) -> Entry:
        """Return the later of two entries for the same node."""
        later = max(self, other, key=lambda entry: (entry.serial, entry.is_shut_out, entry.certificate))
        earlier = (self._ended_digests() | other._ended_digests()) - replace(later, earlier=())._ended_digests()
        revoked_serial = max(self.revoked_serial, other.revoked_serial)
        return replace(later, revoked_serial=revoked_serial, earlier=tuple(sorted(earlier)))

    def has_ended(self, certificate: str) -> bool:
        """Return whether this certificate of the node was ever shut out."""
        return _digest(certificate) in self._ended_digests()

    def _ended_digests(self) -> set[str]:
        own = [_digest(self.certificate)] if self.is_shut_out and self.certificate else []
        return {*self.earlier, *own}


@dataclass(frozen=True)
class NodeList:
    """One node's copy of the list. Only `entries` and `is_closed` are sent to other nodes."""

    entries: Mapping[int, Entry] = field(default_factory=dict)
    is_closed: bool = False
    """Whether only the listed certificates count."""
    authority: str = ""
    """The CA whose certificates count too while the list is open, in PEM."""
    is_reopened: bool = False
    """Whether it was opened again after a restore. All nodes have a certificate then, so each must show one."""
    addresses: Mapping[int, Address] = field(default_factory=dict)
    """Where the cluster's record last had the members."""

    @property
    def certificates(self) -> dict[int, str]:
        """The certificates that count, by node number."""
        return {number: entry.certificate for number, entry in self.entries.items() if not entry.is_shut_out}

    @property
    def takes_strangers(self) -> bool:
        """Whether a caller needs no certificate, as in a cluster without a list."""
        return not self.is_closed and not self.is_reopened

    @property
    def ended_serials(self) -> dict[int, int]:
        """`Entry.ended_serial` of the nodes that have had a key which no longer counts."""
        return {number: entry.ended_serial for number, entry in self.entries.items() if entry.ended_serial}

    @property
    def expected(self) -> list[int]:
        """The numbers of the members that are not shut out."""
        return sorted(number for number in self.addresses if not self.has_shut_out(number))

    def has_shut_out(self, number: int) -> bool:
        entry = self.entries.get(number)
        return entry is not None and entry.is_shut_out

    def lists(self, certificate: str) -> bool:
        """Return whether this certificate counts. An empty one never does."""
        return bool(certificate) and certificate in self.certificates.values()

    def with_certificate(self, number: int, certificate: str) -> NodeList:
        """Return the list in which this certificate is the node's only one."""
        if self.certificates.get(number) == certificate:
            return self
        before = self.entries.get(number)
        return self.with_entry(number, Entry(before.serial + 1 if before else 1, certificate))

    def without(self, number: int, *, is_revoked: bool = False) -> NodeList:
        """Return the list with this node shut out. `is_revoked` notes that a stranger may have the machine."""
        before = self.entries.get(number, Entry(1, ""))
        ended = replace(before, is_shut_out=True, revoked_serial=before.serial if is_revoked else 0)
        return self.with_entry(number, ended)

    def without_serials(self, ended_serials: Mapping[int, int]) -> NodeList:
        """Return the list in which none of these keys counts, nor an earlier one of the same node."""
        result = self
        for number, serial in ended_serials.items():
            entry = self.entries.get(number)
            if entry is None or entry.serial < serial:
                result = result.with_entry(number, Entry(serial, "", is_shut_out=True))
            elif entry.serial == serial and not entry.is_shut_out:
                result = result.without(number)
        return result

    def with_entry(self, number: int, entry: Entry) -> NodeList:
        """Return the list with this entry, unless it has a later one."""
        return replace(self, entries={**self.entries, number: self.entries.get(number, entry).merged(entry)})

    def closed(self) -> NodeList:
        """Return the list in which only the listed certificates count."""
        return replace(self, is_closed=True, authority="", is_reopened=False)

    def only(self, numbers: Collection[int]) -> NodeList:
        """Return a part of the list. Whoever gets it refuses the other nodes until it has the rest."""
        return replace(self, entries={number: entry for number, entry in self.entries.items() if number in numbers})

    def merged(self, other: NodeList) -> NodeList:
        """Return this list with what another node's has."""
        if self.is_closed and not other.is_closed:
            return self
        if other.is_closed and not self.is_closed:
            return replace(self.closed(), entries=other.entries)
        entries = dict(self.entries)
        for number, entry in other.entries.items():
            entries[number] = entries.get(number, entry).merged(entry)
        return replace(self, entries=entries)

    def shared(self) -> dict[str, Any]:
        """Return the part that other nodes get."""
        entries = [{"number": number, **asdict(entry)} for number, entry in sorted(self.entries.items())]
        return {"version": VERSION, "is_closed": self.is_closed, "entries": entries}

    def text(self) -> str:
        """Return the content of its file."""
        addresses = [[number, *address] for number, address in sorted(self.addresses.items())]
        local = {"authority": self.authority, "is_reopened": self.is_reopened, "addresses": addresses}
        return json.dumps(self.shared() | local, indent=1) + "\n"

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> NodeList:
        """The reverse of `shared`, and of `text` once that is parsed. Raises ValueError."""
        try:
            if plain["version"] != VERSION:
                raise ValueError("a newer version of Ringstead wrote it")
            entries = {int(each["number"]): _entry_of(each) for each in plain["entries"]}
            addresses = {int(number): (str(host), int(port)) for number, host, port in plain.get("addresses", ())}
            authority = str(plain.get("authority", ""))
            return cls(entries, bool(plain["is_closed"]), authority, bool(plain.get("is_reopened")), addresses)
        except (KeyError, TypeError, AttributeError, OverflowError) as error:
            raise ValueError(f"it is incomplete ({error})") from error


def _digest(certificate: str) -> str:
    return hashlib.sha256(certificate.encode()).hexdigest()[:32]


def _entry_of(plain: Mapping[str, Any]) -> Entry:
    text = plain["certificate"]
    certificate = text and ssl.DER_cert_to_PEM_cert(ssl.PEM_cert_to_DER_cert(text))  # they are compared as texts
    earlier = tuple(sorted(map(str, plain.get("earlier", ()))))
    entry = Entry(int(plain["serial"]), certificate, bool(plain["is_shut_out"]), int(plain["revoked_serial"]), earlier)
    if entry.serial < 1 or not (entry.certificate or entry.is_shut_out):
        raise ValueError("an entry has no certificate")
    return entry


def node_list_file(key_file: Path) -> Path:
    """Return where the node with this cluster key keeps its list."""
    return key_file.with_name("tls") / "nodes.json"


def parse_node_list(content: bytes) -> NodeList:
    """The reverse of `NodeList.text`. Raises ValueError."""
    try:
        return NodeList.of(json.loads(plain_utf8(content)))
    except RecursionError as error:
        raise ValueError("it is nested too deeply") from error


def followed_node_list(key_file: Path) -> Callable[[], NodeList | None]:
    """Return a function that gives the list as it is at each call. Raises ConfigError."""
    return FollowedFile(node_list_file(key_file), lambda: load_node_list(key_file))


def load_node_list(key_file: Path) -> NodeList | None:
    """Return the list of the node with this cluster key; None if it has none. Raises ConfigError."""
    path = node_list_file(key_file)
    try:
        return parse_node_list(path.read_bytes())
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{path} can't be read: {error}; copy it from another node") from error
