"""How safe disks are, in `show` and `list` of servers and volumes. A controller of an earlier release says nothing of it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from ringstead.commands.cloud.when import when_text
from ringstead.commands.output import zone_text
from scheduler.drivers.replication import LostRange
from scheduler.pools.safety.words import ANSWERS, checksums_text, copy_problems, lost_text, storage_answer

COLUMN: Final = "SURVIVES HOST"


def safety_cell(thing: Mapping[str, Any]) -> str:
    """Such as `no (local)` or `yes (n1, n2, n3 behind 40%)`; of a server, for its worst disk."""
    safety = thing.get("safety")
    if not safety:
        return ""
    if safety["survives_host"] is None:
        return "unknown"
    places = [_place(copy) + f" {_state(copy)}" * (_state(copy) != "current") for copy in safety["copies"]]
    state = [safety["state"]] * (safety["state"] not in ("safe", "degraded"))
    return f"{ANSWERS[safety['survives_host']]} ({': '.join(filter(None, (*state, ', '.join(places))))})"


def storage_cell(sr: Mapping[str, Any]) -> str:
    return storage_answer(copies=sr.get("copies", 1), shared=sr["shared"], is_store=sr.get("is_store", False))


def safety_pairs(thing: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    if not (safety := thing.get("safety")):
        return
    disks = thing.get("disk_safety", [safety])
    which = f"{safety['name']}: " * (len({disk["text"] for disk in disks}) > 1)
    yield "survives host", f"{ANSWERS[safety['survives_host']]} ({which}{safety['text']})"
    for disk in disks:
        name = f"{disk['name']}: " * (len(disks) > 1)
        yield "damage", disk["damage"] and name + disk["damage"]
        if lost := disk.get("lost"):
            yield "lost", name + lost_text([LostRange(each["offset"], each["length"]) for each in lost])
        for copy in disk["copies"]:
            storage = copy["storage"] if copy["host"] else ""  # without a host, it is the place already
            where = ", ".join(filter(None, (copy["zone"] and zone_text(copy["zone"]), storage)))
            problem = f": {problems}" if (problems := _problems(copy)) else ""
            yield "copy", f"{name}{_state(copy)} on {_place(copy)}{f' ({where})' * bool(where)}{problem}"
        if disk["copies"]:
            yield "last scrub", name + (when_text(disk["scrubbed_s"]) if disk["scrubbed_s"] else "never")
        if disk["copies"] and "has_checksums" in disk:
            text = checksums_text(
                has_checksums=disk["has_checksums"], unverified_block_count=disk["unverified_block_count"]
            )
            yield "checksums", name + text


def _problems(copy: Mapping[str, Any]) -> str:
    return copy_problems(
        copy["problem"],
        is_full=copy.get("is_full", False),
        is_slow=copy.get("is_slow", False),
        bad_block_count=copy.get("bad_block_count", 0),
        bad_block_s=copy.get("bad_block_s", 0.0),
    )


def _place(copy: Mapping[str, Any]) -> str:
    return str(copy["host"] or copy["storage"] or "an unknown host")


def _state(copy: Mapping[str, Any]) -> str:
    state = "filling" if copy["incoming"] and copy["state"] in ("behind", "current") else str(copy["state"])
    return state if copy["progress"] is None else f"{state} {int(copy['progress'] * 100)}%"
