"""The options that choose a server's virtual hardware."""

from __future__ import annotations

from typing import Any

import click

from ringstead.commands.cloud.options import combined, given
from scheduler.records.hardware import CHOICES, PROPERTIES, VirtualHardware


def _choice(name: str, help_text: str) -> Any:
    """Return the option for one field of `VirtualHardware` that has a fixed set of values."""
    choice = click.Choice(CHOICES[name], case_sensitive=False)
    return click.option(f"--{name.replace('_', '-')}", type=choice, help=help_text)


hardware_options = combined(
    _choice("os_type", "Windows gets a TPM, two CD drives, Hyper-V enlightenments and local time."),
    _choice("disk_bus", "The bus of all its disks."),
    _choice("scsi_model", "The controller for --disk-bus scsi."),
    _choice("nic_model", "The model of all its NICs."),
    click.option("--machine-type", metavar="TYPE", help="pc, q35, or a version such as pc-q35-7.2."),
    click.option("--tpm/--no-tpm", default=None, help="Whether it has a TPM 2.0. Removing one deletes its keys."),
    click.option("--multiqueue/--no-multiqueue", default=None, help="Whether virtio NICs have a queue for each vCPU."),
    _choice("cpu_mode", "The CPU that all hosts can run; or its host's own, with which it may not move while it runs."),
)


def take_hardware(options: dict[str, Any]) -> VirtualHardware:
    """Remove the `hardware_options` from a command's options, and return the hardware that they choose."""
    values = {name: options.pop(name, None) for name in PROPERTIES}
    return VirtualHardware(**given(**values))
