"""Requests about access to guests: consoles, key pairs and passwords."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import ConsoleTokenJson, KeyPairListJson, OneKeyPairJson
    from scheduler.answers.servers import ConsoleToken
    from scheduler.lifecycle.servers.labels import Labels
    from scheduler.records.compute.first_boot import KeyPairRecord


class CreateConsoleToken(InProject["ConsoleToken", "ConsoleTokenJson"], action="server.console-token"):
    """A token for the screen of a server that runs, or for its serial console."""

    serial: bool = False


class ShowConsoleLog(InProject[str, AnswerJson[str]], action="server.console-log", reads=True):
    """What a server wrote to its serial port, as plain text: all that is kept, or the last `lines`.

    Readers may not see it: guests print passwords there.
    """

    lines: int | None = None


class CreateKeyPair(InProject["KeyPairRecord", "OneKeyPairJson"], action="keypair.create"):
    """Store public keys, one on each line. `scheduler.first_boot.keys.generate` makes one for a caller who has none."""

    public_key: str = field(repr=False)
    verbatim: bool = False
    """Keep the text as it is, for clients that compare it with what they sent."""
    x509: bool = False
    """`public_key` is a certificate; see `scheduler.first_boot.certificates`."""
    id: str = field(default="", kw_only=True)
    metadata: Mapping[str, str] = field(default_factory=dict, kw_only=True)


class SetKeyPair(InProject["KeyPairRecord"], action="keypair.set"):
    """Change its metadata."""

    labels: Labels


class ListKeyPairs(Request["tuple[KeyPairRecord, ...]", "KeyPairListJson"], action="keypair.list"):
    """List all key pairs, or those of a project."""

    project: str = ""


class ShowKeyPair(InProject["KeyPairRecord", "OneKeyPairJson"], action="keypair.show"):
    """One key pair."""


class DeleteKeyPair(InProject["KeyPairRecord"], action="keypair.delete"):
    """Servers that were given the key keep it."""


class ShowUserData(InProject[bytes], action="server.user-data", reads=True):
    """The server's user data; during a rebuild, that of the new system."""


class ShowEncryptedPassword(InProject[str], action="server.password", reads=True):
    """Show a server's password for the holder of its first RSA key: PKCS #1 v1.5 in Base64, which Nova's clients decrypt.

    Empty if the server has no password or no such key.
    """


class ForgetPassword(InProject[None], action="server.password-forget"):
    """Remove the password from the database. The guest keeps it, and so does the config drive until it is rewritten."""
