"""What can be in the way of a server on a host, in one word each: for counts, for tests, for programs.

The sentence about one host is made where the check is, and gives the figures. `advice` sums up all hosts for a refusal.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from scheduler.drivers.limits import VHD_BYTES_MAX

CHOSEN: Final = "chosen"
OUTWEIGHED: Final = "outweighed"
"""It could have been; another is better."""
ASKED_FOR: Final = "asked-for"
"""The request names other hosts."""
EXCLUDED: Final = "excluded"
"""The request rules this host out, such as after a build failed there."""
ZONE: Final = "zone"
DISABLED: Final = "disabled"
MAINTENANCE: Final = "maintenance"
NOT_LIVE: Final = "not-live"
DRAINED: Final = "drained"
TRAIT: Final = "trait"
TAG: Final = "tag"
SAME_HOST: Final = "same-host"
DIFFERENT_HOST: Final = "different-host"
GROUP: Final = "group"
MEMORY: Final = "memory"
VCPUS: Final = "vcpus"
DISK_COUNT: Final = "disk-count"
"""The server has more disks than this host allows."""
DISK_REACH: Final = "disk-reach"
"""A disk that is there lies where the host does not reach."""
SR_TYPE: Final = "sr-type"
"""No SR in reach offers the volume type."""
NO_LIMITS: Final = "cannot-enforce-limits"
"""The SR's pool cannot enforce the volume type's limits on IOPS and bandwidth."""
SR_SPACE: Final = "sr-space"
DISK_SIZE: Final = "disk-size"
"""A disk is larger than the pool allows."""
CLOSED: Final = "closed"
"""At commit: the host or SR takes nothing new now, or is gone."""
RESERVE: Final = "reserve"
"""At commit: too little room would be left for the loss of a host or zone."""
CONTENDED: Final = "contended"
"""At commit: others changed the same host again and again while we tried."""

_OUT_OF_SERVICE: Final = (
    "hosts are out of service",
    "try again later, or have an administrator check `ringstead host list`",
)
_HINTS: Final = ("it must be with or apart from other servers", "drop that condition, or move those servers")
_ADVICE: Final[Mapping[str, tuple[str, str]]] = {
    RESERVE: (
        "the remaining room is kept free for failover",
        "choose a smaller flavor, delete servers, add a host, or have an administrator change `keep_room_for`",
    ),
    SR_SPACE: ("storage lacks room", "ask for less, delete volumes or snapshots, or add storage"),
    DISK_SIZE: (
        "the pool takes no disk of that size",
        f"above {VHD_BYTES_MAX >> 30} GiB, choose libvirt hosts and no iSCSI storage, and finish any upgrade",
    ),
    NO_LIMITS: ("the storage cannot enforce the limits of its volume type", "choose a type without limits"),
    SR_TYPE: ("no usable storage is of the requested kind", "choose another volume type or storage"),
    DISK_REACH: ("its disks and its host would be out of each other's reach", "move the disks to shared storage"),
    DISK_COUNT: ("it has more disks than hosts allow", "attach fewer volumes"),
    VCPUS: ("hosts lack free vCPUs", "choose a smaller flavor, delete servers, or add a host"),
    MEMORY: ("hosts lack free memory", "choose a smaller flavor, delete servers, or add a host"),
    GROUP: ("its server group rules hosts out", "use a group with a soft policy, or add a host"),
    SAME_HOST: _HINTS,
    DIFFERENT_HOST: _HINTS,
    TAG: ("hosts lack a tag that it requires", "drop the tag, or have an administrator add it to a host"),
    TRAIT: ("hosts lack a required trait, or have a forbidden one", "ask for other traits"),
    **dict.fromkeys((DISABLED, MAINTENANCE, NOT_LIVE, DRAINED), _OUT_OF_SERVICE),
    CLOSED: (
        "hosts or storage are out of service",
        "try again later, or have an administrator check `ringstead status`",
    ),
}
"""The obstacle and its remedy. The later a check is made, the closer a host came to fitting, and the earlier it is here."""
_NARROWED: Final[Mapping[str, tuple[str, str]]] = {
    EXCLUDED: ("no place is left but its present one, or those where it failed", "choose another zone, or add a host"),
    ASKED_FOR: ("none of the requested hosts has its networks and template", "choose another network or host"),
    ZONE: ("the zone has no place for it", "choose another zone"),
}
"""What the request itself rules out. It is mentioned only if nothing else is in the way."""


def advice(kinds: Collection[str]) -> str:
    """What is in the way, and what to do about the nearest miss. It names and counts no host, so anyone may read it."""
    found = [each for kind, each in _ADVICE.items() if kind in kinds]
    other_zone = ", or try another zone" if found and ZONE in kinds else ""
    found = found or [each for kind, each in _NARROWED.items() if kind in kinds][:1] or [_OUT_OF_SERVICE]
    return f"{', and '.join(dict.fromkeys(obstacle for obstacle, _ in found))}; {found[0][1]}{other_zone}"


def with_remedy(text: str, kind: str) -> str:
    """A sentence about one obstacle, and what to do about it."""
    return f"{text}; {_ADVICE[kind][1]}"
