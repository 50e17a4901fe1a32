"""Whether disks survive their host, and where their copies are."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from ringstead.api.console.frame.view import Badge, Cell, Meter, Notice, Table, Tone
from ringstead.settings.sizes import size_text
from scheduler.formats.public_names import zone_label
from scheduler.pools.safety.disks import AWAY, BEHIND, CURRENT, FAILED, Copy, DiskSafety, Safety
from scheduler.pools.safety.encryption import Encrypted, summary_text
from scheduler.pools.safety.ring import percent
from scheduler.pools.safety.words import ANSWERS, checksums_text, copy_problems, fetch_text, lost_text

HEADING: Final = "Survives its host"
_TONES: Final[Mapping[Safety, Tone]] = {
    Safety.STALLED: "bad",
    Safety.DAMAGED: "bad",
    Safety.UNKNOWN: "warn",
    Safety.LOCAL: "plain",
    Safety.DEGRADED: "warn",
    Safety.FETCHING: "busy",
    Safety.SHARED: "good",
    Safety.SAFE: "good",
}
_COPY_TONES: Final[Mapping[str, Tone]] = {CURRENT: "good", BEHIND: "busy", AWAY: "bad", FAILED: "bad"}
_ALARMS: Final = {Safety.STALLED: "Its disk waits for a majority of its copies", Safety.DAMAGED: "Its disk is damaged"}


def safety_cell(safety: DiskSafety | None) -> Cell:
    """The cell for lists: the answer, and the hosts or zones of the current copies."""
    if safety is None:
        return ""
    answer, state = ANSWERS[safety.survives_host], safety.state
    badge = Badge(answer if state in (Safety.SAFE, Safety.UNKNOWN) else f"{answer}: {state.value}", _TONES[state])
    current = (copy for copy in safety.copies if copy.state == CURRENT and not copy.incoming)
    places = ", ".join(copy.host or zone_label(copy.zone) for copy in current)
    return (badge, places) if places else badge


def safety_fact(safety: DiskSafety | None, *, named: bool = False) -> Cell:
    if safety is None:
        return ""
    text = f"{safety.name}: {safety.text}" if named else safety.text
    return Badge(ANSWERS[safety.survives_host], _TONES[safety.state]), text


def encryption_facts(disks: Sequence[DiskSafety], plain_parts: Sequence[str]) -> dict[str, Cell]:
    """The facts on what is encrypted of a volume, or of a server with these disks."""
    text = summary_text((disk.name, disk.encrypted_text) for disk in disks)
    facts: dict[str, Cell] = {"Encrypted": Badge(text, "good") if text == Encrypted.YES else text}
    if plain_parts:
        facts["Not encrypted"] = "; ".join(plain_parts)
    return facts


def safety_notices(safety: DiskSafety | None) -> Iterator[Notice]:
    """What stops the guest, has harmed its data, or keeps that from being safe."""
    if safety and safety.state in _ALARMS:
        lost = f"Lost: {lost_text(safety.lost)}. An administrator can repair that." if safety.lost else ""
        yield Notice(_ALARMS[safety.state], "bad", [f"{safety.text.capitalize()}.", lost, safety.damage])
    if safety and safety.fetch:
        yield Notice("Its disk still needs its backup", "warn", [fetch_text(safety.fetch, size_text)])


def copy_tables(disks: Sequence[DiskSafety]) -> list[Table[tuple[str, Copy]]]:
    """One table of all their copies, or none if no disk is on the ring. Columns that the visitor gets empty are left out."""
    by_name = {disk.name: disk for disk in disks}
    rows = [(disk.name, copy) for disk in disks for copy in disk.copies]
    columns: Mapping[str, Callable[[tuple[str, Copy]], Cell]] = {
        "Disk": lambda row: row[0],
        "Zone": lambda row: zone_label(row[1].zone),
        "Host": lambda row: row[1].host,
        "Storage": lambda row: row[1].storage,
        "State": lambda row: _copy_state(row[1]),
        "Checksums": lambda row: _checksums(by_name[row[0]]),
        "Problem": lambda row: _problems(row[1]),
    }
    shown = {heading: cell for heading, cell in columns.items() if any(map(cell, rows))}
    return [Table(rows, shown, title="Copies on the ring", name="copy-")] if rows else []


def _checksums(disk: DiskSafety) -> str:
    return checksums_text(has_checksums=disk.has_checksums, unverified_block_count=disk.unverified_block_count)


def _problems(copy: Copy) -> str:
    return copy_problems(
        copy.problem,
        is_full=copy.is_full,
        is_slow=copy.is_slow,
        bad_block_count=copy.bad_block_count,
        bad_block_s=copy.bad_block_s,
    )


def _copy_state(copy: Copy) -> Cell:
    if copy.progress is not None:
        work = "filling" if copy.incoming else "repairing"
        return Meter(copy.progress, f"{work}, {percent(copy.progress)}", progress=True)
    return Badge(f"new, {copy.state}" if copy.incoming else copy.state, _COPY_TONES.get(copy.state, "warn"))
