"""What a proxy lists at its control socket, for `ringstead user list` and for shell completion.

Only the cluster's own user can connect to that socket. The answers hold no secrets.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from proxy.identity.descriptions import describe_all
from proxy.identity.identity import Identity
from proxy.identity.projects import Projects
from proxy.identity.users import IdentityError
from proxy.sites.registry import SEALING_PURPOSE, Registry
from proxy.store.model import ListedContainer, ListQuery, NoSuchAccount, StoreError
from proxy.store.names import accounts_of
from ringstead.processes.control import Answer, Operation, Refused


def listing_operations(identity: Identity) -> dict[str, Operation]:
    """`users`; `project_id` of a `name`; and `names` of a `kind`, where `project` and `prefix` narrow down buckets."""

    async def users(_: Mapping[str, Any]) -> Answer:
        return {"users": await describe_all(identity)}

    async def names(request: Mapping[str, Any]) -> Answer:
        if request["kind"] == "bucket":
            return {"names": await _buckets(identity, request.get("project", ""), request.get("prefix", ""))}
        return {"names": list(await _names(identity, request["kind"]))}

    async def project_id(request: Mapping[str, Any]) -> Answer:
        return {"id": (await identity.users.registry.read()).project_named(request["name"]) or request["name"]}

    return {operation.__name__: partial(_explained, operation) for operation in (users, names, project_id)}


async def _explained(operation: Operation, request: Mapping[str, Any]) -> Answer:
    try:
        return await operation(request)
    except (StoreError, IdentityError) as error:
        raise Refused(str(error)) from error


async def _names(identity: Identity, kind: str) -> Iterable[str]:
    """Return the names of all users, projects or other things of this kind. Raises Refused for an unknown kind."""
    store = identity.store
    match kind:
        case "user":
            return [user["user"] for user in await describe_all(identity)]
        case "access-key":
            return [key for user in await describe_all(identity) for key in user["access_keys"]]
        case "project":
            return [project.name for project in await Projects(identity).all()]
        case "storage-policy":
            return ["default", *(policy.name for policy in (await store.policies.stored()).policies)]
        case "key":
            return (await store.keys.stored()).keyring.keys
        case "remote":
            return (await Registry(store.records, identity.sealer(SEALING_PURPOSE)).read()).remotes
        case "notify":
            return await store.events.targets.all()
    raise Refused(f"names of the kind {kind!r} are not listed here")


async def _buckets(identity: Identity, project: str, prefix: str) -> list[str]:
    """One page for each project, which is more than a shell can show."""
    names = []
    for owner in [project] if project else await _names(identity, "project"):
        try:
            page = await identity.store.list_containers(accounts_of(owner)[0], ListQuery(prefix=prefix.encode()))
        except NoSuchAccount:
            continue
        names += [item.name.decode(errors="replace") for item in page.items if isinstance(item, ListedContainer)]
    return names
