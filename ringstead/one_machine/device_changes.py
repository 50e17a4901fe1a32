"""Single changes to the disks in the topology file of a one-machine cluster. No data moves until a rebalance is started."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from ring.builder.files import BuilderFiles
from ring.builder.topology_file import with_settings
from ring.device_classes import with_class, with_weight
from ring.ring import Ring
from ring.topology import Device, Topology
from ringstead.errors import ClusterDown, UsageError
from ringstead.one_machine.builder import disks_in_force
from ringstead.one_machine.growth import follow_rings, missing_devices
from ringstead.one_machine.layout import DEVICES_PER_ZONE_MAX, NODE, REPLICAS_MAX, DataDirectory, load_shape
from ringstead.processes.control import ask, control_path


class DeviceChanges:
    """`ring` is the one in force. Methods block, and raise RingsteadError, OSError and the builder's errors."""

    def __init__(self, directory: DataDirectory, files: BuilderFiles, ring: Ring) -> None:
        self.directory = directory
        self.files = files
        self.ring = ring

    def add(self, zone: int, weight: float) -> Device:
        """One more in a zone. It never gets the name of a removed device, whose folder may still hold old data."""

        def change(topology: Topology) -> list[Device]:
            disks = _disks(topology)
            if sum(disk.zone == zone for disk in disks) >= DEVICES_PER_ZONE_MAX:
                raise UsageError(f"a zone on one machine has at most {DEVICES_PER_ZONE_MAX} devices; choose another")
            known = [*disks, *disks_in_force(self.files.path)]
            used = [marker.parent.name for marker in self.directory.devices_dir.glob("*/device.json")]
            names = dict.fromkeys([*used, *(disk.name for disk in known)], zone)
            ports = [disk.port for disk in known]
            (new,) = missing_devices(names, 1, len(names) + 1, load_shape(self.directory).port, ports)
            number = topology.next_id(device.id for device in (*known, *self.ring.devices) if device)
            return [*disks, Device(number, 1, zone, NODE, new.port, new.name, weight)]

        return self._change("add a device", change)[-1]

    def set_weight(self, name: str, weight: float) -> None:
        """Set a device's weight. With 0 the device is emptied."""
        self._change(
            f"set_weight {name} {weight:g}",
            lambda topology: [with_weight(one, weight) if one.name == name else one for one in _disks(topology, name)],
        )

    def set_class(self, name: str, device_class: str, *, bodies_only: bool) -> None:
        """An empty class is none."""
        self._change(
            f"set_class {name} {device_class or 'none'}{' --bodies-only' if bodies_only else ''}",
            lambda topology: [
                with_class(one, device_class, bodies_only=bodies_only) if one.name == name else one
                for one in _disks(topology, name)
            ],
        )

    def remove(self, name: str) -> None:
        """What it holds is copied from the other replicas."""
        self._change(f"remove {name}", lambda topology: [one for one in _disks(topology, name) if one.name != name])

    def discard(self) -> None:
        """Back to the disks of the ring in force."""
        self._change("discard changes", lambda _: list(self.ring.disks))

    def _change(self, command: str, change: Callable[[Topology], list[Device]]) -> list[Device]:
        with self.files.lock(command):
            state = self.files.read()
            disks, copies = change(state.design.topology), self.ring.replica_count
            usable = sum(disk.weight > 0 for disk in disks)
            if usable < copies:
                raise UsageError(
                    f"{copies:g} copies need {copies:g} devices, and {usable} would be left; add one first"
                )
            others = [device for device in state.design.topology if device.kind != "disk"]
            design = replace(state.design, topology=Topology.of([*disks, *others]))
            if len(list(self.ring.disks)) < REPLICAS_MAX:  # it was made with too few devices for more copies
                design = with_settings(design, replicas=float(min(REPLICAS_MAX, usable)))
            self.files.change(state, design, state.memory, command, write_ring=False)
        return disks


def start_new_services(directory: DataDirectory) -> None:
    """Have the services of new devices up before anybody writes to them. Blocks."""
    came, _ = follow_rings(directory)
    if came:
        with suppress(ClusterDown):  # nothing runs: `up` starts them with all others
            ask(control_path(directory.run_dir, "supervisor"), "refresh", timeout_s=60.0, within_s=50.0)


def _disks(topology: Topology, required: str = "") -> list[Device]:
    disks = [device for device in topology if device.kind == "disk"]
    if required and all(disk.name != required for disk in disks):
        raise UsageError(f"the topology file has no device {required!r}")
    return disks
