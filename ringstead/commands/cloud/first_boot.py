"""`ringstead keypair`, and the options that say what a guest is told at its first boot.

Files are read and checked here, so that a message names the file, and a private key given by mistake is never sent.
"""

from __future__ import annotations

import base64
import os
from pathlib import Path
from typing import Any, BinaryIO

import click

from ringstead.commands.cloud.client import Controller, F, cloud_command, project_option, say, show_list
from ringstead.commands.cloud.when import when_text
from ringstead.errors import RingsteadError, UsageError
from scheduler.errors import RequestError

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


def with_first_boot(controller: Controller, options: dict[str, Any]) -> dict[str, Any]:
    """A command's options as a message, with the content of the files that they name. UsageError."""
    message = dict(options)
    if given := message.pop("ssh_keys"):
        pairs = controller.ask("keypair.list", project=options["project"] or "default")["keypairs"]
        names = {pair[field] for pair in pairs for field in ("name", "id")}
        message["key_pairs"] = [each for each in given if each in names]
        message["public_keys"] = [_keys_of(each) for each in given if each not in names]
    if (file := message.pop("user_data")) is not None:
        message["user_data"] = base64.b64encode(_user_data(file)).decode()
    return message


def _keys_of(given: str) -> str:
    """The keys in a file of that name, or in the text itself."""
    try:
        with open(os.path.expanduser(given), "rb") as file:
            return _keys_in(file)
    except OSError as error:
        if "AAAA" in given or "\n" in given:  # the base64 of every SSH key begins so
            return _checked_keys(os.fsencode(given), "--ssh-key")
        raise UsageError(
            f"--ssh-key {given[:200]!r} is neither a key pair (`ringstead keypair list`) nor a file: {error.strerror}"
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
    from scheduler.first_boot.user_data import USER_DATA_BYTES_MAX, check_user_data

    try:
        data = check_user_data(file.read(USER_DATA_BYTES_MAX + 1))
    except RequestError as error:
        raise UsageError(f"{file.name}: {error}") from None
    if not data:
        raise UsageError(f"{file.name}: the user data is empty")
    return data


@click.group()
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
@project_option
@cloud_command
def create(
    name: str,
    public_key: BinaryIO | None,
    private_key: Path | None,
    project: str | None,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Store a public key as NAME, for `server create --ssh-key NAME`."""
    if public_key is not None and private_key is None:
        line = _keys_in(public_key)
    elif private_key is not None and public_key is None:
        line = _generate(private_key)
    else:
        raise UsageError("give either --public-key FILE to store your key, or --private-key FILE to generate one")
    try:
        answer = Controller(data, config).ask("keypair.create", name=name, project=project, public_key=line)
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
        Controller(data, config).ask("keypair.list", project=project)["keypairs"],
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
@project_option
@cloud_command
def show(name: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Print a key pair's public key."""
    pair = Controller(data, config).ask("keypair.show", name=name, project=project)["keypair"]
    say(pair, pair["public_key"], as_json=as_json)


@keypair.command()
@click.argument("name")
@project_option
@cloud_command
def delete(name: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Delete a key pair. Servers that were given the key keep it."""
    answer = Controller(data, config).ask("keypair.delete", name=name, project=project)
    say(answer, f"key pair {name} is deleted", as_json=as_json)
