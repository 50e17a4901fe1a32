"""`ringstead keypair`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import click

from ringstead.commands.cloud.compute.first_boot import keys_in
from ringstead.commands.cloud.printing import ColumnsOf
from ringstead.commands.cloud.resources import delete_command, list_command
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
from scheduler.requests.guests import CreateKeyPair, DeleteKeyPair, ListKeyPairs, ShowKeyPair

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import KeyPairJson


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
@owner_command
def create(session: Session, name: str, public_key: BinaryIO | None, private_key: Path | None, project: str) -> None:
    """Store a public key as NAME, for `server create --ssh-key NAME`."""
    if public_key is not None and private_key is None:
        line = keys_in(public_key)
    elif private_key is not None and public_key is None:
        line = _generate(private_key)
    else:
        raise UsageError("give either --public-key FILE to store your key, or --private-key FILE to generate one")
    try:
        answer = session.send(CreateKeyPair(name, project, line))
    except RingsteadError:
        if private_key is not None:
            private_key.unlink()
        raise
    session.say(answer, f"key pair {name}: {answer['keypair']['fingerprint']}")


def _generate(path: Path) -> str:
    """Write a new private key to a file that only its owner can read, and return the public key."""
    from scheduler.first_boot.keys import generate

    public, private = generate("ringstead")
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            file.write(private)
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}; --private-key names a new file") from None
    return public.line


_COLUMNS: ColumnsOf[KeyPairJson] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "FINGERPRINT": lambda each: each["fingerprint"],
    "CREATED": lambda each: when_text(each["created_s"]),
}
list_ = list_command(
    keypair,
    ListKeyPairs,
    "List key pairs.",
    lambda answer: answer["keypairs"],
    _COLUMNS,
)


@keypair.command()
@click.argument("name")
@owner_command
def show(session: Session, name: str, project: str) -> None:
    """Print a key pair's public key."""
    pair = session.send(ShowKeyPair(name, project))["keypair"]
    session.say(pair, pair["public_key"])


delete = delete_command(keypair, DeleteKeyPair, "Delete a key pair. Servers that were given the key keep it.")
