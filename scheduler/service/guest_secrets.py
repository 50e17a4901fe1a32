"""What a server's guest was told in confidence: its user data and its password. Readers may see neither."""

from __future__ import annotations

import base64
from contextlib import suppress
from dataclasses import dataclass
from typing import ClassVar

from sqlalchemy import Connection

from scheduler import references
from scheduler.first_boot.servers import first_boot_of, forget_password, newest_first_boot
from scheduler.lifecycle.operations import TransactionContext
from scheduler.records.types import ServerRecord
from scheduler.service.service import Context, InProject


@dataclass(frozen=True)
class ShowUserData(InProject[bytes]):
    """The server's user data; during a rebuild, that of the new system."""

    action: ClassVar[str] = "server.user-data"

    async def perform(self, context: Context) -> bytes:
        return await context.controller.tools.database.look_up(lambda c: _user_data(c, self.name, self.project))


def _user_data(connection: Connection, name: str, project: str) -> bytes:
    return newest_first_boot(connection, references.owned(connection, ServerRecord, name, project)).user_data


@dataclass(frozen=True)
class ShowEncryptedPassword(InProject[str]):
    """Its password for the holder of its first RSA key: PKCS #1 v1.5 in Base64, which Nova's clients decrypt.

    Empty if the server has no password or no such key.
    """

    action: ClassVar[str] = "server.password"

    async def perform(self, context: Context) -> str:
        from cryptography.hazmat.primitives.asymmetric import padding, rsa
        from cryptography.hazmat.primitives.serialization import load_ssh_public_key

        record = await context.controller.read(
            lambda c: first_boot_of(c, references.owned(c, ServerRecord, self.name, self.project))
        )
        password = context.secrets.open_guest_password(record.sealed_password).encode()
        for line in record.public_keys if password else ():
            key = load_ssh_public_key(line.encode())
            if isinstance(key, rsa.RSAPublicKey):
                with suppress(ValueError):  # the key is too short for the password, or OpenSSL refuses its numbers
                    return base64.b64encode(key.encrypt(password, padding.PKCS1v15())).decode()
        return ""


@dataclass(frozen=True)
class ForgetPassword(InProject[None]):
    """Remove the password from the database. The guest keeps it, and so does the config drive until it is rewritten."""

    action: ClassVar[str] = "server.password-forget"

    async def perform(self, context: Context) -> None:
        def forget(desk: TransactionContext) -> None:
            server = references.owned(desk.connection, ServerRecord, self.name, self.project, lock=True)
            desk.not_locked(server)
            desk.not_busy("server", server.name, server.id)  # a build may not have written the drive yet
            forget_password(desk.connection, server.id)

        await context.request(forget)
