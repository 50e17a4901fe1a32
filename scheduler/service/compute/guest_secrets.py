"""What a server's guest was told in confidence: its user data and its password. Readers may see neither."""

from __future__ import annotations

import base64
from contextlib import suppress

from sqlalchemy import Connection

from scheduler.first_boot.servers import first_boot_of, forget_password, newest_first_boot
from scheduler.records.types import ServerRecord
from scheduler.requests.guests import ForgetPassword, ShowEncryptedPassword, ShowUserData
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext


@handles(ShowUserData)
async def show_user_data(request: ShowUserData, context: Context) -> bytes:
    return await context.tools.database.look_up(lambda c: _user_data(c, request.name, request.project))


def _user_data(connection: Connection, name: str, project: str) -> bytes:
    record = newest_first_boot(connection, references.owned(connection, ServerRecord, name, project))
    return record.sent_user_data or record.user_data


@handles(ShowEncryptedPassword)
async def show_encrypted_password(request: ShowEncryptedPassword, context: Context) -> str:
    from cryptography.hazmat.primitives.asymmetric import padding, rsa
    from cryptography.hazmat.primitives.serialization import load_ssh_public_key

    record = await context.read(
        lambda c: first_boot_of(c, references.owned(c, ServerRecord, request.name, request.project))
    )
    password = context.secrets.open_guest_password(record.sealed_password).encode()
    for line in record.public_keys if password else ():
        key = load_ssh_public_key(line.encode())
        if isinstance(key, rsa.RSAPublicKey):
            with suppress(ValueError):  # the key is too short for the password, or OpenSSL refuses its numbers
                return base64.b64encode(key.encrypt(password, padding.PKCS1v15())).decode()
    return ""


@handles(ForgetPassword)
async def handle_forget_password(request: ForgetPassword, context: Context) -> None:
    def forget(transaction: TransactionContext) -> None:
        server = references.owned(transaction.connection, ServerRecord, request.name, request.project, lock=True)
        transaction.not_locked(server)
        transaction.not_busy("server", server.name, server.id)  # a build may not have written the drive yet
        forget_password(transaction.connection, server.id)

    await context.request(forget)
