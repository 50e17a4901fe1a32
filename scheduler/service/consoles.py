"""Consoles without the pool's password.

A browser cannot send credentials with a WebSocket. So the caller's rights are checked when a token is made, and the token
alone opens the console: once, for one server, and only for a moment, since URLs end up in logs.
"""

from __future__ import annotations

import hashlib
import secrets
from dataclasses import dataclass, field
from typing import ClassVar, Final

import structlog
import trio
from sqlalchemy import Connection, delete

from scheduler import references
from scheduler.drivers.capabilities import console_verbs
from scheduler.lifecycle.operations import TransactionContext, WrongStateForThis
from scheduler.lifecycle.tools import Tools
from scheduler.records import store
from scheduler.records.console_tokens import CONSOLE_TOKENS, ConsoleTokenRecord
from scheduler.records.types import ServerRecord, ServerState
from scheduler.service.errors import ErrorKind, ServiceError
from scheduler.service.service import Context, InProject

log = structlog.get_logger("scheduler.consoles")

TOKEN_S: Final = 120.0


@dataclass(frozen=True, slots=True)
class ConsoleToken:
    """For `open_console`."""

    token: str = field(repr=False)
    expires_s: float


@dataclass(frozen=True)
class CreateConsoleToken(InProject[ConsoleToken]):
    """For the console of a server that runs."""

    action: ClassVar[str] = "server.console-token"

    async def perform(self, context: Context) -> ConsoleToken:
        def create(desk: TransactionContext) -> ConsoleToken:
            server = references.owned(desk.connection, ServerRecord, self.name, self.project)
            if server.state in (ServerState.STOPPED, ServerState.SUSPENDED) or not server.pool_id:
                raise WrongStateForThis(f"server {server.name} is {server.state.value}: it has no console")
            desk.connection.execute(delete(CONSOLE_TOKENS).where(CONSOLE_TOKENS.c.expires_s < desk.now_s))
            made = ConsoleToken(secrets.token_urlsafe(32), desk.now_s + TOKEN_S)
            store.add(
                desk.connection, ConsoleTokenRecord(_id_of(made.token), server.id, context.caller.user, made.expires_s)
            )
            return made

        return await context.controller.request(create)


async def open_console(tools: Tools, token: str) -> trio.abc.Stream:
    """Spend a token on a connection that speaks RFB. ServiceError (FORBIDDEN), and what `explain` knows."""

    def spend(connection: Connection) -> tuple[ServerRecord, str]:
        found = store.find(connection, ConsoleTokenRecord, _id_of(token), lock=True)
        if found is None or found.expires_s <= tools.now_s():
            raise ServiceError(ErrorKind.FORBIDDEN, "the token is unknown, used or expired; ask for a new one")
        store.remove(connection, ConsoleTokenRecord, found.id)
        return store.get(connection, ServerRecord, found.server_id), found.user

    server, user = await tools.database.transact(spend)
    stream = await console_verbs(tools.pools.hypervisor(server.pool_id)).connect(server.id)
    log.info("console opened", server=server.name, project=server.project, user=user)
    return stream


def _id_of(token: str) -> str:
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()
