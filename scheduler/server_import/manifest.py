"""The manifest of an OVF or OVA: checksums of its files. Pure.

Invariant: each file that is imported is either compared with the manifest, or named by `unchecked`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import count
from typing import Final, TypeAlias
from urllib.parse import unquote

from scheduler.server_import import ovf
from scheduler.server_import.machine import BadFile, damaged, printable

ALGORITHMS: Final = ("sha1", "sha256", "sha512")
_CHECKSUM: Final = re.compile(r"(?i)SHA(?:2?-)?(1|256|512) ?\((.{1,999})\) ?= *([0-9a-f]+)")
_OTHER_CHECKSUM: Final = re.compile(r"(?i)([a-z][a-z0-9-]{1,15}) ?\(.{1,999}\) ?= *[0-9a-f]+")

Checksums: TypeAlias = Mapping[tuple[str, str], str]
"""Digests in hex, by the file's name and the algorithm."""


def is_manifest(name: str) -> bool:
    """Tell a manifest by its name."""
    return name.lower().endswith(".mf")


def is_certificate(name: str) -> bool:
    """Tell the file that signs a manifest by its name."""
    return name.lower().endswith(".cert")


def parse(data: bytes) -> Checksums:
    """Read a manifest. Raises BadFile for a line that can't be verified."""
    found = {}
    for line in filter(None, map(str.strip, ovf.decode(data).rstrip("\0").splitlines())):
        if match := _CHECKSUM.fullmatch(line):
            name = unquote(match[2]).replace("\\", "/").rpartition("/")[2]
            found[name, f"sha{match[1]}"] = match[3].lower()
        elif other := _OTHER_CHECKSUM.fullmatch(line):
            raise BadFile(
                f"the manifest uses {other[1]}, and only SHA1, SHA256 and SHA512 can be verified; "
                "verify the files yourself, and import them without it"
            )
        else:
            raise damaged(f"the manifest's line {printable(line)!r} is no checksum")
    return found


def written(checksums: Checksums) -> bytes:
    """Write a manifest that `parse` reads back."""
    lines = (f"{kind.upper()}({name.replace('%', '%25')})= {digest}\n" for (name, kind), digest in checksums.items())
    return "".join(lines).encode()


def merged(manifests: Iterable[Checksums]) -> Checksums:
    """Join several manifests. For each file, the first one that lists it counts."""
    found: dict[tuple[str, str], str] = {}
    for checksums in manifests:
        listed = {name for name, _ in found}
        found |= {key: digest for key, digest in checksums.items() if key[0] not in listed}
    return found


def unchecked_signature(certificate: str) -> str:
    """Say that the signature in this file is not verified."""
    return f"the signature in {printable(certificate)}"


def unchecked(checksums: Checksums, descriptor: ovf.Descriptor, name: str, digests: Checksums) -> Iterator[str]:
    """Say what the manifest does not cover. `name` and `digests` are the descriptor's, which may have been renamed."""
    if not checksums:
        yield "the files' checksums, because the export has no manifest"
        return
    listed = {each for each, _ in checksums}
    if name not in listed and set(digests.values()).isdisjoint(checksums.values()):
        yield f"the checksum of {printable(name)}, which the manifest does not list"
    for file in descriptor.files:
        if file in listed:
            continue
        part_count = next(index for index in count() if f"{file}.{index:09}" not in listed)
        if part_count and file in descriptor.chunked:
            yield f"any parts of {printable(file)} after the {part_count} that the manifest lists"
        else:
            yield f"the checksum of {printable(file)}, which the manifest does not list"
