"""What the loss of devices, or their removal from the ring, would do to the objects of storage policies. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from proxy.monitoring.health.availability import DeviceState
from proxy.monitoring.health.bodies import Census, LayoutHealth, layout_health, unit_of
from ring.layouts import Groups, Layout, left_without_a_zone
from ring.ring import Ring

UNKNOWN = "the fragments of storage policies could not be compared in time, so objects may be worse off than shown"


def destroyed(census: Census, lost: Collection[int]) -> list[Layout]:
    """The layouts in which bodies would be lost for good with these devices."""
    hit = (one for one in census.spreads if not one.lost)
    return sorted({one.layout for one in hit if not one.readable_on((one.holders | one.away) - set(lost))}, key=str)


def removal_warnings(census: Census, before: Ring, after: Ring) -> list[str]:
    """What the operator must know before devices leave the ring."""
    removed = {disk.id for disk in before.disks} - {disk.id for disk in after.disks}
    said = [
        f"some objects of {layout} have too few {unit_of(layout)} on the other disks, and are lost if the removed ones are"
        for layout in destroyed(census, removed)
    ]
    return [*said, UNKNOWN] if removed and not census.finished else said


def loss_texts(census: Census, ring: Ring, states: Mapping[int, DeviceState], lost: Collection[int]) -> list[str]:
    """A sentence for each layout. Devices that are down already are taken to come back."""
    rest = {number: state for number, state in states.items() if number not in lost}
    gone = destroyed(census, lost)
    survivors = Groups((disk for disk in ring.disks if disk.id not in lost), ring.seed)
    said = [
        f"{one.title}: {'; '.join(_fate(one, survivors, gone=one.layout in gone))}"
        for one in layout_health(census, ring, rest)
    ]
    return said if census.finished else [*said, UNKNOWN]


def _fate(health: LayoutHealth, survivors: Groups, *, gone: bool) -> list[str]:
    layout, unit = health.layout, unit_of(health.layout)
    left = f"{health.fragments} of {layout.width} {unit}"
    if health.fragments is None:
        said = [
            "holds no large objects that could be lost"
            if health.compared
            else f"its {unit} could not be compared in time"
        ]
    elif gone:
        said = [f"OBJECTS WOULD BE LOST, with {left} left and {layout.data_count} needed"]
    elif not health.readable:
        said = [f"objects could not be read until the devices that are down come back, with {left} left"]
    elif health.fragments < layout.data_count:
        said = [f"objects stay readable only from the files of devices whose processes are down; {left} answer"]
    else:
        spare = " and none to spare" if health.spare == 0 else ""
        said = [f"objects stay readable, with at least {left}{spare}"]
    if health.diverted:
        said.append("new large objects would be stored replicated")
    home = survivors.home(layout.groups[0])
    if health.degraded and len(home) < layout.width:
        said.append(f"a full rebuild needs {layout.width} devices, and {len(home)} would be left")
    elif health.degraded and left_without_a_zone(home) < layout.data_count:
        said.append("once rebuilt, they would not survive the loss of another zone")
    return said
