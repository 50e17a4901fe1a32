"""Reads the secrets and generic containers that stacks hold, for the Key Manager API.

They have no records of their own: each is the sealed data of a stack's resource, and ends with it.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from functools import partial
from typing import Final

from sqlalchemy import Connection, null, select

from scheduler.answers.networks import SecretContainer, StackSecret
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records import store
from scheduler.records.applications.stacks import StackRecord, StackResourceRecord
from scheduler.requests.certificates import ListSecretContainers, ReadStackSecret, ShowStackSecret
from scheduler.service.service import Context, handles
from scheduler.service.stack.sources import refuse_restricted
from scheduler.stacks.hot.schema import Values
from scheduler.stacks.state import data_opener

_SECRET: Final = "OS::Barbican::Secret"
_CONTAINER: Final = "OS::Barbican::GenericContainer"
_RESOURCES: Final = store.TABLES[StackResourceRecord]
_STACKS: Final = store.TABLES[StackRecord]
_Sealed = list[tuple[StackResourceRecord, Callable[[], Values]]]
_Opened = list[tuple[StackResourceRecord, Values]]


async def _resources(context: Context, kind: str, project: str, resource_id: str) -> _Opened:
    """Return the resources of one type with their data, oldest first. An empty project or id stands for any."""
    columns = [null().label(each.name) if each is _RESOURCES.c.sealed else each for each in _RESOURCES.c]
    query = select(*columns).join_from(_RESOURCES, _STACKS, _RESOURCES.c.root_id == _STACKS.c.id)
    query = query.where(_RESOURCES.c.kind == kind).order_by(_RESOURCES.c.created_s, _RESOURCES.c.id)
    if project:
        query = query.where(_STACKS.c.project == project)
    if resource_id:
        query = query.where(_RESOURCES.c.id == resource_id)

    def read(connection: Connection) -> _Sealed:
        records = [store.from_row(StackResourceRecord, row) for row in connection.execute(query)]
        return [(each, data_opener(connection, context.secrets, each)) for each in records]

    sealed = await context.read(read) if resource_id.isprintable() else []
    return await context.service.stacks.scopes.computing.compute(partial(_unsealed, sealed), project)


def _unsealed(sealed: _Sealed) -> _Opened:
    """Open the data, and leave out the resources whose creation has saved none yet."""
    opened = [(record, open_data()) for record, open_data in sealed]
    return [(record, saved) for record, saved in opened if saved]


async def _secret(context: Context, request: ShowStackSecret | ReadStackSecret) -> tuple[StackResourceRecord, Values]:
    """Return the row and the data of the secret that the request names.

    Raises ServiceError, NOT_FOUND, also for one that has expired or is part of a certificate.
    """
    found = await _resources(context, _SECRET, request.project, request.name) if request.name else []
    for record, saved in found:
        has_expired = 0 < saved["expires_s"] <= context.tools.now_s()
        if not has_expired and not saved["is_certificate"]:
            return record, saved
    raise ServiceError(ErrorKind.NOT_FOUND, f"there is no secret {request.name[:80]}")


@handles(ShowStackSecret)
async def show_stack_secret(request: ShowStackSecret, context: Context) -> StackSecret:
    """Return a secret's name, times and labels, without its content."""
    record, saved = await _secret(context, request)
    return StackSecret(record.id, saved["name"], record.created_s, saved["expires_s"], saved["labels"])


@handles(ReadStackSecret)
async def read_stack_secret(request: ReadStackSecret, context: Context) -> bytes:
    """Return a secret's content. It is refused for a private key, and to a restricted application credential."""
    refuse_restricted(context, "this is a stack's secret")
    _, saved = await _secret(context, request)
    content = base64.b64decode(saved["content"])
    if b"PRIVATE KEY-----" in content:
        raise ServiceError(ErrorKind.FORBIDDEN, "a private key can't be read back")
    return content


@handles(ListSecretContainers)
async def list_secret_containers(request: ListSecretContainers, context: Context) -> tuple[SecretContainer, ...]:
    found = await _resources(context, _CONTAINER, context.searched(request.project), request.id)
    return tuple(SecretContainer(each.id, saved["name"], each.created_s, saved["secrets"]) for each, saved in found)
