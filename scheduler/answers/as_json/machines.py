"""The JSON of the answers about machines, as far as commands read it. `scheduler.answers.machines` explains the keys."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class InventoryJson(TypedDict):
    vendor: str
    product: str
    serial: str
    cpu_count: int
    memory_bytes: int
    boot_mac: str
    disks: list[object]


class HardwareJson(TypedDict):
    inventory: NotRequired[InventoryJson]


class MachineRecordJson(TypedDict):
    id: str
    name: str
    state: str
    fault: str
    power: str
    node: str
    in_maintenance: bool
    hardware: HardwareJson


class MachineBmcJson(TypedDict):
    url: str


class MachineWorkJson(TypedDict):
    prompt: str


class MachineJson(TypedDict):
    record: MachineRecordJson
    bmc: MachineBmcJson | None
    image: str
    key: str
    is_approved: bool
    work: MachineWorkJson | None


class NewcomerJson(TypedDict):
    key: str
    inventory: InventoryJson
