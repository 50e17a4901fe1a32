"""Consoles without the pool's password.

A browser cannot send credentials with a WebSocket. So the caller's rights are checked when a token is made, and the token
alone opens the console: once, for one server, and only for a moment, since URLs end up in logs. The token of a
serial console has a prefix, which its stored hash covers.
"""

from __future__ import annotations

import hashlib
import secrets
from typing import Final

import structlog
import trio
from sqlalchemy import Connection, delete

from scheduler.answers.servers import ConsoleToken
from scheduler.drivers.capabilities import SerialVerbs, console_verbs, serial_verbs
from scheduler.drivers.hypervisor import Gone
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records import store
from scheduler.records.compute.console_tokens import ConsoleTokenRecord
from scheduler.records.tables import CONSOLE_TOKENS
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.guests import CreateConsoleToken, ShowConsoleLog
from scheduler.service.compute.guest_text import plain_text
from scheduler.service.service import Context, handles
from scheduler.tasks.tools import Tools
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, WrongStateForThis

log = structlog.get_logger("scheduler.consoles")

TOKEN_S: Final = 120.0
_SERIAL: Final = "serial."


class NoSerialPort(ServiceError):
    """The server's pool offers neither a serial console nor its log."""


@handles(CreateConsoleToken)
async def create_console_token(request: CreateConsoleToken, context: Context) -> ConsoleToken:
    def create(transaction: TransactionContext) -> ConsoleToken:
        server = references.owned(transaction.connection, ServerRecord, request.name, request.project)
        if server.state in (ServerState.STOPPED, ServerState.SUSPENDED) or not server.pool_id:
            raise WrongStateForThis(f"server {server.name} is {server.state.value}: it has no console")
        if request.serial:
            _serial_ports(context.tools, server)
        transaction.connection.execute(delete(CONSOLE_TOKENS).where(CONSOLE_TOKENS.c.expires_s < transaction.now_s))
        made = ConsoleToken(_SERIAL * request.serial + secrets.token_urlsafe(32), transaction.now_s + TOKEN_S)
        store.add(
            transaction.connection,
            ConsoleTokenRecord(_id_of(made.token), server.id, context.caller.user, made.expires_s),
        )
        return made

    return await context.controller.request(create)


@handles(ShowConsoleLog)
async def show_console_log(request: ShowConsoleLog, context: Context) -> str:
    if request.lines is not None and request.lines < 0:
        raise ServiceError(ErrorKind.INVALID, "the number of lines cannot be negative")
    server = await context.read(lambda c: references.owned(c, ServerRecord, request.name, request.project))
    if not server.pool_id:
        raise WrongStateForThis(f"server {server.name} is {server.state.value}: it has no console log")
    try:
        text = plain_text(await _serial_ports(context.tools, server).log(server.id))
    except Gone:
        if server.state is ServerState.BUILDING:
            return ""
        raise WrongStateForThis(f"server {server.name} has no VM, and so no console log") from None
    lines = text.splitlines(keepends=True)
    return text if request.lines is None else "".join(lines[max(0, len(lines) - request.lines) :])


def _serial_ports(tools: Tools, server: ServerRecord) -> SerialVerbs:
    if (verbs := serial_verbs(tools.pools.hypervisor(server.pool_id))) is None:
        message = f"the pool of server {server.name} offers no console log or serial console; open its screen instead"
        raise NoSerialPort(ErrorKind.CONFLICT, message)
    return verbs


async def open_console(tools: Tools, token: str) -> trio.abc.Stream:
    """Spend a token on a screen (RFB) or a serial port. ServiceError (FORBIDDEN), and what `explain` knows."""

    def spend(connection: Connection) -> tuple[ServerRecord, str]:
        found = store.find(connection, ConsoleTokenRecord, _id_of(token), lock=True)
        if found is None or found.expires_s <= tools.now_s():
            raise ServiceError(ErrorKind.FORBIDDEN, "the token is unknown, used or expired; ask for a new one")
        store.remove(connection, ConsoleTokenRecord, found.id)
        return store.get(connection, ServerRecord, found.server_id), found.user

    server, user = await tools.database.transact(spend)
    serial = token.startswith(_SERIAL)
    verbs = _serial_ports(tools, server) if serial else console_verbs(tools.pools.hypervisor(server.pool_id))
    stream = await verbs.connect(server.id)
    log.info("console opened", server=server.name, project=server.project, user=user, serial=serial)
    return stream


def _id_of(token: str) -> str:
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()
