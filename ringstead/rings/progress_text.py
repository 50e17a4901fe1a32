"""How fast a move goes and how far it is, for people. Importing this loads no ring, so commands start quickly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ringstead.settings.sizes import size_text
from ringstead_common.duration_text import short_duration

if TYPE_CHECKING:
    from ringstead.rings.change import Progress

DEFAULT_RATES: Final = (256.0 * 1024**2, 128.0 * 1024**2)
"""What plans assume unless the operator gives a rate: all together, and to one device."""
BALANCING: Final = "This change balances the placement groups, so that fragments fill the disks evenly."


def progress_lines(found: Progress) -> str:
    """`progress_text`, and a line for each thing that the move waits for."""
    paused = (
        ["the move is paused; `ringstead rebalance resume` continues it"] if found.paused and found.under_way else []
    )
    return "\n".join([progress_text(found), *paused, *found.waits])


def progress_text(found: Progress) -> str:
    if found.problem:
        return f"this node can't follow ring changes: {found.problem}"
    if not found.under_way and not found.answering:
        return f"the ring with epoch {found.epochs[0]} is the only one in force; the replicator here does not answer"
    if not found.under_way:
        return f"nothing moves; the ring has epoch {found.epochs[0]}"
    line = f"epoch {', '.join(map(str, reversed(found.epochs[1:])))} -> {found.epochs[0]}: "
    if not found.answering:
        return line + "the replicator does not answer"
    if found.nothing_to_copy:
        return line + "no data to copy; waiting for all nodes to switch"
    if not found.moving and not found.groups:
        return line + ("paused before it began" if found.paused else "about to begin")
    if found.share == 1.0:
        return line + "all data has moved; waiting for all nodes to switch"
    line += f"{'paused at ' if found.paused else ''}{100 * found.share:.1f} %"
    if found.planned_bytes:
        line += f", {size_text(found.left_bytes)} of {size_text(found.planned_bytes)} left"
    left_s = found.left_s()
    line += f", about {short_duration(left_s)}" if left_s is not None else ""
    if found.groups_left:
        line += f"; fragments of {found.groups_left:,} of {found.groups:,} placement groups still have to move"
        if found.rebuilder_paused:
            line += ", and the rebuilder here is paused"
    return line
