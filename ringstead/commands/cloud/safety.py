"""How safe disks are, in `show` and `list` of servers and volumes. A controller of an earlier release says nothing of it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.when import when_text
from ringstead.commands.output import zone_text
from ringstead.settings.sizes import size_text
from scheduler.drivers.origins import FetchFacts, Origin
from scheduler.drivers.replication import LostRange
from scheduler.pools.safety.encryption import Encrypted, plain_move_notices, summary_text
from scheduler.pools.safety.words import ANSWERS, checksums_text, copy_problems, fetch_text, lost_text, storage_answer

if TYPE_CHECKING:
    from scheduler.answers.as_json.safety import CopyJson, SafetyJson
    from scheduler.answers.as_json.servers import ServerJson
    from scheduler.answers.as_json.storage import StorageJson, VolumeJson

COLUMN: Final = "SURVIVES HOST"


def safety_cell(thing: ServerJson | VolumeJson) -> str:
    """Return whether a volume, or a server's worst disk, survives its host: `no (local)`, `yes (n1, n2, n3 behind 40%)`."""
    safety = thing.get("safety")
    if not safety:
        return ""
    if safety["survives_host"] is None:
        return "unknown"
    places = []
    for copy in safety["copies"]:
        state = _state(copy)
        places.append(_place(copy) if state == "current" else f"{_place(copy)} {state}")
    details = []
    if safety["state"] not in ("safe", "degraded"):
        details.append(safety["state"])
    if places:
        details.append(", ".join(places))
    return f"{ANSWERS[safety['survives_host']]} ({': '.join(details)})"


def storage_cell(sr: StorageJson) -> str:
    """Return whether disks on a storage repository survive the loss of a host."""
    return storage_answer(copies=sr.get("copies", 1), shared=sr["shared"], is_store=sr.get("is_store", False))


def safety_pairs(safety: SafetyJson | None, disks: Sequence[SafetyJson] | None = None) -> Iterator[tuple[str, str]]:
    """Yield the lines of `show` on the safety of a volume, or of a server's `disks`, of which `safety` is the worst."""
    if not safety:
        return
    if disks is None:
        disks = [safety]
    text = safety["text"]
    if len({disk["text"] for disk in disks}) > 1:
        text = f"{safety['name']}: {text}"
    yield "survives host", f"{ANSWERS[safety['survives_host']]} ({text})"
    for disk in disks:
        prefix = f"{disk['name']}: " if len(disks) > 1 else ""
        for label, value in _disk_pairs(disk):
            yield label, prefix + value


def encryption_pairs(disks: Sequence[SafetyJson | None], plain_parts: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the lines of `show` on what is encrypted of a volume, or of a server with these disks."""
    told = [(disk["name"], disk["encrypted_text"]) for disk in disks if disk and "encrypted_text" in disk]
    yield "encrypted", summary_text(told)
    for part in plain_parts:
        yield "not encrypted", part


def warn_of_plain_move(name: str, disks: Sequence[SafetyJson | None]) -> None:
    """Say which of these disks lose their encryption by leaving the ring. A volume's disk goes by `name`."""
    with_key = (disk for disk in disks if disk and disk.get("encrypted") in (Encrypted.YES, Encrypted.CONVERTING))
    for notice in plain_move_notices(disk["name"] or name for disk in with_key):
        click.echo(f"note: {notice}", err=True)


def _disk_pairs(disk: SafetyJson) -> Iterator[tuple[str, str]]:
    """Yield the lines on one disk's damage, fetch, copies, last scrub and checksums."""
    if disk["damage"]:
        yield "damage", disk["damage"]
    if lost := disk.get("lost"):
        yield "lost", lost_text([LostRange(each["offset"], each["length"]) for each in lost])
    if fetch := disk.get("fetch"):
        origin = Origin(**fetch["origin"])
        facts = FetchFacts(origin, fetch["fetched_bytes"], fetch["left_bytes"], fetch["is_paused"], fetch["problem"])
        yield "fetched", fetch_text(facts, size_text)
    if not disk["copies"]:
        return
    for copy in disk["copies"]:
        yield "copy", _copy_text(copy)
    yield "last scrub", when_text(disk["scrubbed_s"]) if disk["scrubbed_s"] else "never"
    if "has_checksums" in disk:
        unverified_count = disk["unverified_block_count"]
        yield "checksums", checksums_text(has_checksums=disk["has_checksums"], unverified_block_count=unverified_count)


def _copy_text(copy: CopyJson) -> str:
    """Return a copy's state, place and problems, such as `current on n1 (z1, local)`."""
    text = f"{_state(copy)} on {_place(copy)}"
    details = []
    if copy["zone"]:
        details.append(zone_text(copy["zone"]))
    if copy["host"] and copy["storage"]:  # without a host, the storage is the place already
        details.append(copy["storage"])
    if details:
        text += f" ({', '.join(details)})"
    if problems := _problems(copy):
        text += f": {problems}"
    return text


def _problems(copy: CopyJson) -> str:
    return copy_problems(
        copy["problem"],
        is_full=copy.get("is_full", False),
        is_slow=copy.get("is_slow", False),
        bad_block_count=copy.get("bad_block_count", 0),
        bad_block_s=copy.get("bad_block_s", 0.0),
    )


def _place(copy: CopyJson) -> str:
    return copy["host"] or copy["storage"] or "an unknown host"


def _state(copy: CopyJson) -> str:
    """Return a copy's state, with the progress of its repair if it has one: `behind 40%`."""
    state = copy["state"]
    if copy["incoming"] and state in ("behind", "current"):
        state = "filling"
    if copy["progress"] is None:
        return state
    return f"{state} {int(copy['progress'] * 100)}%"
