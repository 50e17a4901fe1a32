"""The commands that talk to a machine's BMC, and the one that stops its task."""

from __future__ import annotations

from typing import Final

import click

from ringstead.commands.cloud.machine.following import failure_text, follow_all
from ringstead.commands.cloud.machine.text import say
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.errors import RingsteadError, UsageError
from scheduler.requests.machines import AbortMachine, PowerMachine, SetBootDevice, ShowBootDevice

_CHANGES: Final = ("on", "off", "cycle", "shutdown")


class _PowerCommand(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, taking `power on NAME` as `power NAME on`."""
        if len(args) > 1 and args[0] in _CHANGES and args[1] not in _CHANGES and not args[1].startswith("-"):
            args = [args[1], args[0], *args[2:]]
        return super().parse_args(ctx, args)


@click.command(cls=_PowerCommand)
@click.argument("name")
@click.argument("change", type=click.Choice(_CHANGES), required=False)
@click.option("--force", is_flag=True, help="Switch it off even if it is a node that the cluster needs.")
@pass_session
def power(session: Session, name: str, change: str | None, force: bool) -> None:
    """Show or switch a machine's power.

    `off` and `cycle` cut the power; `shutdown` asks its system to stop. You can also write `power on NAME`.
    """
    details = session.send(PowerMachine(name, change or "", force), typed=True)
    state = f"is {details.record.power or 'in an unknown power state'}"
    if change == "shutdown" and details.record.power != "off":
        state = "was asked to shut down, but is still on"
    say(session, details, "is restarted" if change == "cycle" else state)


@click.command(name="boot-device")
@click.argument("name")
@click.argument("boot_device", type=click.Choice(["pxe", "disk", "cdrom", "bios"]), required=False)
@click.option("--persistent", is_flag=True, help="For all later boots, not only the next.")
@pass_session
def boot_device(session: Session, name: str, boot_device: str | None, persistent: bool) -> None:
    """Show or set what a machine boots from."""
    if boot_device:
        session.send(SetBootDevice(name, boot_device, persistent))
        if persistent:  # some BMCs have only an override for the next boot
            persistent = _read_boot_device(session, name) != (boot_device, False)
            if not persistent:
                click.echo("ringstead: its BMC takes no lasting override; set the boot order in the firmware", err=True)
    elif persistent:
        raise UsageError("--persistent needs a device: pxe, disk, cdrom or bios")
    else:
        boot_device, persistent = _read_boot_device(session, name)
    if not boot_device:
        text = "in its firmware's order"
    elif persistent:
        text = f"from {boot_device}"
    else:
        text = f"from {boot_device} the next time"
    session.say({"device": boot_device, "is_persistent": persistent}, f"machine {name} boots {text}")


def _read_boot_device(session: Session, name: str) -> tuple[str, bool]:
    """Return the boot device that a machine's BMC shows, or empty for none, and whether it is persistent."""
    device, is_persistent = session.send(ShowBootDevice(name))["answer"]
    return str(device), bool(is_persistent)


@click.command()
@click.argument("name")
@pass_session
def abort(session: Session, name: str) -> None:
    """Stop a machine's task. What it has written stays written."""
    aborting = session.send(AbortMachine(name), typed=True)
    (details,) = follow_all(session, [aborting])
    if details.work:
        raise RingsteadError(failure_text(details))
    say(session, details, f"has no task any more; its state is: {details.record.state.value}")


COMMANDS = (power, boot_device, abort)
