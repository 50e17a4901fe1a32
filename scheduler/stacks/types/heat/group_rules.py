"""What groups decide: their size, which members go, and the batches of a rolling update. Pure."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

from scheduler.stacks.hot.schema import Values


def adjusted_size(size: int, policy: Values) -> int:
    """Return the size that a scaling policy asks for.

    A percentage is rounded towards zero, but moves at least one member.
    """
    amount = policy["scaling_adjustment"]
    if policy["adjustment_type"] == "exact_capacity":
        return int(amount)
    if policy["adjustment_type"] == "change_in_capacity" or not amount:
        return size + int(amount)
    step = max(int(abs(size * amount) / 100), policy["min_adjustment_step"] or 1)
    return size + int(math.copysign(step, amount))


def cooldown_left_s(now_s: float, scaled_s: float, cooldown_s: float) -> float:
    """Return the seconds until the cooldown that began at `scaled_s` ends, or 0 if it is over.

    A time of scaling that lies far in the future comes from a wrong clock, and blocks nothing.
    """
    if abs(now_s - scaled_s) < cooldown_s:
        return scaled_s + cooldown_s - now_s
    return 0.0


def survivors(names: Sequence[str], size: int, unhealthy: Collection[str], zones: Mapping[str, str]) -> list[str]:
    """Return the members that stay when a group shrinks to `size`.

    `names` has the oldest first. Unhealthy members go first, and then the oldest of the fullest zones.
    """
    excess = max(len(names) - size, 0)
    unhealthy_names = [name for name in names if name in unhealthy]
    gone = set(unhealthy_names[:excess])
    by_zone: dict[str, deque[int]] = {}
    for index, name in enumerate(names):
        if name not in gone:
            by_zone.setdefault(zones.get(name, ""), deque()).append(index)
    while len(names) - len(gone) > size:
        fullest = max(filter(None, by_zone.values()), key=lambda indexes: (len(indexes), -indexes[0]))
        gone.add(names[fullest.popleft()])
    return [name for name in names if name not in gone]


@dataclass(frozen=True, slots=True)
class Batch:
    """One step of a rolling update. `changed` are created or updated. They and `kept` are the whole group."""

    changed: Sequence[str]
    kept: Collection[str]


def batches(
    wanted: Sequence[str],
    is_current: Mapping[str, bool],
    unhealthy: Collection[str],
    spare_names: Iterator[str],
    policy: Values,
) -> Iterator[Batch]:
    """Yield the steps of a rolling update that give all `wanted` members the new definition.

    `is_current` has each member that exists. Members that serve nobody come first. If a batch would leave fewer than
    `min_in_service`, spare members are added before it. Those and the members that are no longer wanted serve until the
    end, and the caller deletes them.
    """
    size = policy["max_batch_size"]
    outdated = [name for name in wanted if not is_current.get(name, True)]
    serving = [name for name in outdated if name not in unhealthy]
    missing = [name for name in wanted if name not in is_current]
    idle = [name for name in outdated if name in unhealthy] + missing
    present = is_current.keys() - (set(unhealthy) - set(wanted))
    if serving:
        in_service = min(policy.get("min_in_service", 0), len(wanted))
        needed = in_service + min(size, len(serving))
        taken = set(wanted) | (is_current.keys() - set(unhealthy))
        unused = (name for name in spare_names if name not in taken)
        available = (present - set(unhealthy)) | set(idle)
        idle += islice(unused, max(needed - len(available), 0))
    for names in (idle, serving):
        for start in range(0, len(names), size):
            changed = names[start : start + size]
            yield Batch(changed, present - set(changed))
            present |= set(changed)
