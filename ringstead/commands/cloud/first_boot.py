"""`ringstead keypair`, and the options that say what a guest is told at its first boot.

Files are read and checked here, so that a message names the file, and a private key given by mistake is never sent.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from old_imports import renamed_in
from ring.messages import short
from ringstead.commands.cloud.client import (
    Controller,
    F,
    cloud_command,
    filled,
    owner_option,
    project_option,
    say,
    show_list,
)
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
from scheduler.errors import RequestError

if TYPE_CHECKING:
    from scheduler.first_boot.servers import FirstBoot

_OPTIONS = (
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


def first_boot_options(function: F) -> F:
    """`--ssh-key`, `--user-data`, `--hostname`."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def take_first_boot(controller: Controller, project: str, options: dict[str, Any]) -> FirstBoot:
    """Remove `first_boot_options` from a command's options, and read the files that they name. UsageError."""
    from scheduler.first_boot.servers import FirstBoot

    return FirstBoot(**take_first_boot_fields(controller, project, options))


def take_first_boot_fields(controller: Controller, project: str, options: dict[str, Any]) -> dict[str, Any]:
    """As `take_first_boot`, but gives the fields, so that `FirstBoot` need not be imported."""
    ssh_keys, user_data = options.pop("ssh_keys"), options.pop("user_data")
    # A key pair comes before a file of its name. Only the service knows the pairs, and only this process the files.
    pairs = controller.send_fields("ListKeyPairs", project=project)["keypairs"] if ssh_keys else ()
    names = {pair[field] for pair in pairs for field in ("name", "id")}
    return {
        "hostname": options.pop("hostname") or "",
        "key_pairs": tuple(each for each in ssh_keys if each in names),
        "public_keys": tuple(_keys_of(each) for each in ssh_keys if each not in names),
        "user_data": b"" if user_data is None else _user_data(user_data),
    }


def _keys_of(written: str) -> str:
    """The keys in a file of that name, or in the text itself."""
    try:
        with open(os.path.expanduser(written), "rb") as file:
            return _keys_in(file)
    except OSError as error:
        if "AAAA" in written or "\n" in written:  # the base64 of every SSH key begins so
            return _checked_keys(os.fsencode(written), "--ssh-key")
        raise UsageError(
            f"--ssh-key {short(written, 200)!r} is neither a key pair (`ringstead keypair list`) "
            f"nor a file: {error.strerror}"
        ) from None


def _keys_in(file: BinaryIO) -> str:
    from scheduler.first_boot.keys import TEXT_BYTES_MAX

    data = file.read(TEXT_BYTES_MAX + 1)
    if len(data) > TEXT_BYTES_MAX:
        raise UsageError(f"{file.name}: a file of SSH keys has at most {TEXT_BYTES_MAX >> 10} KiB")
    return _checked_keys(data, file.name)


def _checked_keys(data: bytes, source: str) -> str:
    from ring.text import NotText, text_of
    from scheduler.first_boot.keys import public_keys

    try:
        return "\n".join(key.line for key in public_keys(text_of(data)))
    except (NotText, RequestError) as error:
        raise UsageError(f"{source}: {error}") from None


def _user_data(file: BinaryIO) -> bytes:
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


__getattr__ = renamed_in(__name__)


@click.group(cls=Group)
def keypair() -> None:
    """SSH keys for logging in to servers."""


@keypair.command()
@click.argument("name")
@click.option("--public-key", type=click.File("rb"), metavar="FILE", help="Store the public key in this file.")
@click.option(
    "--private-key",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Generate an Ed25519 key, and write its private half to this new file.",
)
@owner_option
@cloud_command
def create(
    name: str,
    public_key: BinaryIO | None,
    private_key: Path | None,
    project: str,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Store a public key as NAME, for `server create --ssh-key NAME`."""
    from scheduler.requests.guests import CreateKeyPair

    if public_key is not None and private_key is None:
        line = _keys_in(public_key)
    elif private_key is not None and public_key is None:
        line = _generate(private_key)
    else:
        raise UsageError("give either --public-key FILE to store your key, or --private-key FILE to generate one")
    try:
        answer = Controller(data, config).send(CreateKeyPair(name, project, line))
    except RingsteadError:
        if private_key is not None:
            private_key.unlink()
        raise
    say(answer, f"key pair {name}: {answer['keypair']['fingerprint']}", as_json=as_json)


def _generate(path: Path) -> str:
    """Write a new private key, readable by its owner only; the public key."""
    from scheduler.first_boot.keys import generate

    public, private = generate("ringstead")
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            file.write(private)
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}; --private-key names a new file") from None
    return public.line


@keypair.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List key pairs."""

    show_list(
        Controller(data, config).send_fields("ListKeyPairs", **filled(project=project))["keypairs"],
        {
            "NAME": "name",
            "PROJECT": "project",
            "FINGERPRINT": "fingerprint",
            "CREATED": lambda each: when_text(each["created_s"]),
        },
        as_json=as_json,
    )


@keypair.command()
@click.argument("name")
@owner_option
@cloud_command
def show(name: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Print a key pair's public key."""
    from scheduler.requests.guests import ShowKeyPair

    pair = Controller(data, config).send(ShowKeyPair(name, project))["keypair"]
    say(pair, pair["public_key"], as_json=as_json)


@keypair.command()
@click.argument("name")
@owner_option
@cloud_command
def delete(name: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Delete a key pair. Servers that were given the key keep it."""
    from scheduler.requests.guests import DeleteKeyPair

    answer = Controller(data, config).send(DeleteKeyPair(name, project))
    say(answer, f"key pair {name} is deleted", as_json=as_json)
