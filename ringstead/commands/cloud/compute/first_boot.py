"""The options that say what a guest is told at its first boot.

Files are read and checked here, so that a message names the file, and a private key given by mistake is never sent.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.options import combined
from ringstead.errors import UsageError
from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.requests.guests import ListKeyPairs

if TYPE_CHECKING:
    from scheduler.first_boot.servers import FirstBoot

first_boot_options = combined(
    click.option(
        "--ssh-key",
        "ssh_keys",
        multiple=True,
        metavar="KEY",
        help="A key pair's name, a file of public keys, or a public key; may be repeated.",
    ),
    click.option(
        "--user-data", type=click.File("rb"), metavar="FILE", help="A cloud-config or script for the first boot."
    ),
    click.option("--hostname", metavar="NAME", help="The guest's host name.  [from the server's name]"),
)


def take_first_boot(controller: Controller, project: str, options: dict[str, Any]) -> FirstBoot:
    """Remove `first_boot_options` from a command's options, and read the files that they name. UsageError."""
    from scheduler.first_boot.servers import FirstBoot

    return FirstBoot(**take_first_boot_fields(controller, project, options))


def take_first_boot_fields(controller: Controller, project: str, options: dict[str, Any]) -> dict[str, Any]:
    """Do what `take_first_boot` does, but return the fields, so that `FirstBoot` need not be imported."""
    ssh_keys = options.pop("ssh_keys")
    user_data = options.pop("user_data")
    # A key pair comes before a file of its name. Only the service knows the pairs, and only this process the files.
    pairs = controller.send(ListKeyPairs(project=project))["keypairs"] if ssh_keys else ()
    names = {pair["name"] for pair in pairs} | {pair["id"] for pair in pairs}
    return {
        "hostname": options.pop("hostname") or "",
        "key_pairs": tuple(each for each in ssh_keys if each in names),
        "public_keys": tuple(_keys_of(each) for each in ssh_keys if each not in names),
        "user_data": b"" if user_data is None else _user_data(user_data),
    }


def _keys_of(written: str) -> str:
    """Return the public keys in the file of that name, or else in the text itself. Raises UsageError."""
    try:
        with open(os.path.expanduser(written), "rb") as file:
            return keys_in(file)
    except OSError as error:
        if "AAAA" in written or "\n" in written:  # the base64 of every SSH key begins so
            return _checked_keys(os.fsencode(written), "--ssh-key")
        raise UsageError(
            f"--ssh-key {short(written, 200)!r} is neither a key pair (`ringstead keypair list`) "
            f"nor a file: {error.strerror}"
        ) from None


def keys_in(file: BinaryIO) -> str:
    """Return the public keys in a file, one on each line. Raises UsageError."""
    from scheduler.first_boot.keys import TEXT_BYTES_MAX

    data = file.read(TEXT_BYTES_MAX + 1)
    if len(data) > TEXT_BYTES_MAX:
        raise UsageError(f"{file.name}: a file of SSH keys has at most {TEXT_BYTES_MAX >> 10} KiB")
    return _checked_keys(data, file.name)


def _checked_keys(data: bytes, source: str) -> str:
    """Return the public keys in `data`, one on each line. For anything else, raise a UsageError that names `source`."""
    from ringstead_common.text import NotText, text_of
    from scheduler.first_boot.keys import public_keys

    try:
        return "\n".join(key.line for key in public_keys(text_of(data)))
    except (NotText, RequestError) as error:
        raise UsageError(f"{source}: {error}") from None


def _user_data(file: BinaryIO) -> bytes:
    """Read and check user data, and warn if cloud-init would ignore it. Raises UsageError."""
    from scheduler.first_boot.first_line import lacks_header
    from scheduler.first_boot.user_data import USER_DATA_BYTES_MAX, check_user_data

    try:
        data = check_user_data(file.read(USER_DATA_BYTES_MAX + 1))
    except RequestError as error:
        raise UsageError(f"{file.name}: {error}") from None
    if not data:
        raise UsageError(f"{file.name}: the user data is empty")
    if lacks_header(data):
        click.echo(
            f"note: cloud-init ignores {file.name} unless it starts with #cloud-config or a line like #!/bin/sh",
            err=True,
        )
    return data
