"""Options and questions that several machine commands share."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, redirect_stdout
from typing import Any, Final

import click

from ringstead.commands.cloud.compute.first_boot import take_first_boot_fields
from ringstead.commands.cloud.infrastructure.hosts import BMC_PASSWORD_VARIABLE
from ringstead.commands.cloud.logins import FILE, read_password, verify_setting
from ringstead.commands.cloud.options import combined, given
from ringstead.commands.cloud.session import Session
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.messages import short
from scheduler.requests.guests import ShowKeyPair

BOOT_SOURCES: Final = ("network", "media")

wait_option = click.option("--wait/--no-wait", default=True, help="Wait until the task is done.  [wait]")
yes_option = click.option("--yes", "-y", is_flag=True, help="Show the plan, but don't ask.")
erase_device_option = click.option(
    "--erase-device",
    "erase_devices",
    multiple=True,
    metavar="SERIAL",
    help="Overwrite this disk although it holds a Ringstead device or a node's system; may be repeated.",
)
machine_options = combined(
    click.option("--bmc", metavar="URL", help="Its BMC: redfish://HOST[/redfish/v1/Systems/ID] or ipmi://HOST."),
    click.option("--bmc-user", metavar="NAME", help="A user of the BMC who may switch it and set its boot device."),
    click.option("--bmc-password", is_flag=True, help=f"Ask for a new password, or take ${BMC_PASSWORD_VARIABLE}."),
    click.option(
        "--bmc-password-file", type=FILE, help=f"File with its password.  [${BMC_PASSWORD_VARIABLE}, or asked for]"
    ),
    click.option("--fingerprint", metavar="SHA256", help="Redfish: trust this certificate, as openssl prints it."),
    click.option("--ca-file", type=FILE, help="Redfish: trust these authorities, instead of the system's."),
    click.option("--insecure", is_flag=True, help="Redfish: do not verify. An eavesdropper can read the password."),
    click.option("--mac", "macs", multiple=True, metavar="MAC", help="A NIC that identifies it; may be repeated."),
    click.option(
        "--boot-from",
        type=click.Choice(BOOT_SOURCES),
        help="How its BMC starts the installer.  [network, if network boot is on]",
    ),
    click.option("--node", metavar="NODE", help="The node of this cluster that it is already."),
)


def machine_fields(name: str, options: dict[str, Any]) -> dict[str, Any]:
    """Turn `machine_options` into fields of `AddMachine` or `SetMachine`, reading the BMC's password if needed.

    Raises UsageError.
    """
    from scheduler.bmc.login import BmcAddress

    pins = (options["fingerprint"],) if options["fingerprint"] else ()
    verify = verify_setting(pins, options["ca_file"], options["insecure"], options.get("system_ca", False))
    login = given(bmc=options["bmc"], user=options["bmc_user"], verify=verify)
    if "bmc" in login:
        BmcAddress.parse(login["bmc"])  # refuses a wrong URL before the password is asked for
    if login or options["bmc_password"] or options["bmc_password_file"]:
        what = f"password of the BMC of {name}"
        file = options["bmc_password_file"]
        login["password"] = read_password(what, file, BMC_PASSWORD_VARIABLE, "--bmc-password-file")
    return login | given(macs=options["macs"] or None, boot_from=options["boot_from"], node=options["node"])


def parse_key(text: str) -> str:
    """Check an installer's key, and return it in lower case with dashes. Raises UsageError.

    People copy it from a screen, so it may be in either case, with dashes, spaces or neither.
    """
    digits = re.sub(r"[-\s]", "", text.lower())
    if not re.fullmatch("[0-9a-f]{20}", digits):
        raise UsageError(f"{short(text)!r} is no installer's key; that has 20 digits, like 1f0c-9a7e-44b1-0d2e-c3f8")
    return "-".join(digits[at : at + 4] for at in range(0, 20, 4))


def public_keys(session: Session, project: str, written: Sequence[str]) -> tuple[str, ...]:
    """Return the public keys that `--ssh-key` names, a line for each: from key pairs, files or as written. UsageError."""
    from scheduler.first_boot import keys

    fields = take_first_boot_fields(session, project, {"ssh_keys": written, "user_data": None, "hostname": None})
    texts = [session.send(ShowKeyPair(name, project))["keypair"]["public_key"] for name in fields["key_pairs"]]
    texts += fields["public_keys"]
    lines = [key.line for text in texts for key in keys.public_keys(text)]
    return tuple(dict.fromkeys(lines))


@contextmanager
def for_people(session: Session) -> Iterator[None]:
    """Send what the block prints to standard error if the command has `--json`, so that its output stays JSON."""
    with redirect_stdout(sys.stderr if session.as_json else sys.stdout):
        yield


def confirm(question: str, *, yes: bool, remedy: str = "--yes approves the plan") -> None:
    """Ask a question before disks are written, and raise RingsteadError unless the operator agrees.

    Without a terminal, only `yes` agrees, and the error names the `remedy`.
    """
    if yes:
        return
    if not sys.stdin.isatty():
        raise RingsteadError(f"no disk was written; {remedy}")
    if not click.confirm(question, err=True):
        raise RingsteadError("no disk was written")
