"""The physical drives of all nodes, with their SMART values, for the pages of devices and nodes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringstead.api.console.cluster.health import HealthWatch
from ringstead.api.console.cluster.survey import sentence
from ringstead.api.console.frame.view import Badge, Block, Cell, Code, Meter, Notice, Table, Tone
from ringstead.api.console.frame.visit import Visit
from ringstead.drives.judgement import FAILING
from ringstead.drives.report import ASLEEP, OK, UNSUPPORTED, Drive
from ringstead.health.drives import error_texts, remarks_of, state_text
from ringstead_common.duration_text import short_duration

_TONES: Final[Mapping[str, Tone]] = {OK: "good", FAILING: "bad", ASLEEP: "plain", UNSUPPORTED: "plain"}


async def drive_blocks(visit: Visit, address: str = "") -> list[Block]:
    """Show the drives of the node at `address`, or else of all nodes."""
    watch = visit.shared(HealthWatch)
    watch.begin()
    health, problem = await watch.result()
    if health is None:
        return [Notice("The state of the drives is unknown", "warn", [problem])]
    nodes = [node for node in health.machines.drives if address in ("", node.address)]
    remarks = [sentence(node.remark) for node in nodes if node.remark]
    blocks: list[Block] = [Notice("Some drives are not watched", "warn", remarks)] if remarks else []
    has_several = len(nodes) > 1
    rows = [(f"{node.node}/{one.name}" if has_several else one.name, one) for node in nodes for one in node.drives]
    table = Table(
        rows,
        {
            "Drive": lambda row: (row[0], row[1].model),
            "Serial": lambda row: Code(row[1].serial) if row[1].serial else "",
            "Holds": lambda row: ", ".join(row[1].uses),
            "State": lambda row: _state(row[1]),
            "Wear": lambda row: _wear(row[1]),
            "Temperature": lambda row: _temperature(row[1]),
            "Errors": lambda row: tuple(map(Badge, error_texts(row[1].values))) if row[1].values else "",
            "Read": lambda row: "" if row[1].age_s is None else f"{short_duration(row[1].age_s)} ago",
        },
        title="Drives",
        empty="No drive is known.",
        name="drives",
    )
    return [*blocks, table]


def _state(drive: Drive) -> Cell:
    remarks = " ".join(f"It {remark}." for remark in remarks_of(drive))
    return Badge(state_text(drive.state), _TONES.get(drive.state, "warn")), remarks


def _wear(drive: Drive) -> Cell:
    percent = drive.values.wear_percent if drive.values else None
    return "" if percent is None else Meter(min(1.0, percent / 100), f"{percent}%")


def _temperature(drive: Drive) -> Cell:
    celsius = drive.values.temperature_celsius if drive.values else None
    return "" if celsius is None else f"{celsius} °C"
