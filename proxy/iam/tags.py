"""Tags of users, roles, policies and providers. Those of a caller are aws:PrincipalTag in policies, so case is ignored."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from proxy.access.variables import Value
from proxy.iam.call import NOUNS, Call, E, Operation
from proxy.iam.protocol import PAGING, IamError, Parameters, Result, check_limit
from proxy.identity.directory import Entity, IamUser, ManagedPolicy, Provider, Role

TAGS_MAX: Final = 50


def requested_tags(parameters: Parameters) -> list[tuple[str, str]]:
    names = parameters.members("Tags", ".Key", chars_max=128)
    return list(zip(names, parameters.members("Tags", ".Value", "", 256), strict=True))


def request_keys(added: Sequence[tuple[str, str]], removed: Sequence[str] = ()) -> dict[str, Value]:
    """The condition keys aws:RequestTag and aws:TagKeys."""
    values = {f"aws:requesttag/{name.lower()}": value for name, value in added}
    return {**values, "aws:tagkeys": (*dict(added), *removed) or None}


def resource_keys(entity: Entity | None) -> dict[str, Value]:
    """The condition keys aws:ResourceTag and iam:ResourceTag."""
    tags = entity.tags if entity else {}
    return {f"{service}:resourcetag/{name.lower()}": tags[name] for name in tags for service in ("aws", "iam")}


def with_tags(call: Call, entity: E) -> E:
    """The entity with the request's tags added. Tags can give rights, so they need one, also at creation."""
    added = requested_tags(call.parameters)
    names = [name for name, _ in added]
    if not names:
        return entity
    call.require(call.directory.arn(entity), f"iam:Tag{NOUNS[type(entity)]}")
    if len({name.lower() for name in names}) < len(names):
        raise IamError("InvalidInput", "Two tags have the same key. Keys are case-insensitive.")
    tags = _without(entity.tags, names) | dict(added)
    check_limit(len(tags), TAGS_MAX, "tags")
    return replace(entity, tags=tags)


def show_tags(tags: Iterable[tuple[str, str]]) -> list[Result]:
    """Tags as an answer has them."""
    return [{"Key": name, "Value": value} for name, value in sorted(tags)]


def _without(tags: Mapping[str, str], names: Iterable[str]) -> dict[str, str]:
    unwanted = {name.lower() for name in names}
    return {name: value for name, value in tags.items() if name.lower() not in unwanted}


async def _tag(kind: type[Entity], call: Call) -> None:
    await call.save(with_tags(call, call.get(kind)))


async def _untag(kind: type[Entity], call: Call) -> None:
    entity = call.get(kind)
    await call.save(replace(entity, tags=_without(entity.tags, call.parameters.members("TagKeys"))), revokes=True)


async def _list(kind: type[Entity], call: Call) -> Result:
    page, more = call.parameters.page(call.get(kind).tags.items(), lambda tag: tag[0])
    return {"Tags": show_tags(page), **more}


def operations() -> dict[str, Operation]:
    found = {}
    for kind in (IamUser, Role, ManagedPolicy, Provider):
        found[f"Tag{NOUNS[kind]}"] = Operation(partial(_tag, kind), kind, "Tags")
        found[f"Untag{NOUNS[kind]}"] = Operation(partial(_untag, kind), kind, "TagKeys")
        found[f"List{NOUNS[kind]}Tags"] = Operation(partial(_list, kind), kind, PAGING)
    return found
