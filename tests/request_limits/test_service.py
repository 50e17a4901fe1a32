"""Each text, list and map of each request to the cloud service, at the largest size that is not refused for its size.

A field is first sent at the limit of all requests. If the refusal states a lower limit, it is sent again at that one. The
work that an accepted request starts is measured too.
"""

from __future__ import annotations

import dataclasses
import itertools
import re
import types
import typing
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from functools import cache
from typing import Any

import pytest

from ringstead.api.core.rights import may
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.self_service import SelfService
from scheduler.lifecycle.servers.labels import Labels
from scheduler.networks.rules import NewRule
from scheduler.records.network.networks import Protection
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests.base import Request
from scheduler.requests.guests import SetKeyPair
from scheduler.requests.network_batches import CreatePorts
from scheduler.requests.networks import ListNetworks
from scheduler.requests.ports import CreatePort
from scheduler.requests.security_groups import AddRule, CreateSecurityGroup
from scheduler.requests.servers import ListServers
from scheduler.service.request_limits import ALL_ITEMS_MAX, CHARACTERS_MAX, ITEMS_MAX, check_limits
from scheduler.service.service import Caller, CloudService
from tests.request_limits import largest
from tests.request_limits.stopwatch import Stopwatch
from tests.scheduler.service.fields import KIND_OF
from tests.scheduler.service.test_isolation import BOB, FILLED, add_network, furnish, own_objects
from tests.scheduler.service.test_service import REQUESTS
from tests.scheduler.site import MIB, Site, running_site
from tests.support.balancers import allow_balancers
from tests.support.resources.database_instances import allow_databases
from tests.support.resources.stacks import TEMPLATE
from tests.support.sizes import FULL_SIZE
from tests.support.stacks import running_stacks

ROOT = Caller("root", admin=True)
TEXT_CHARACTERS = CHARACTERS_MAX - 1000
"""The other fields need some too."""
COPIES = 200
"""Of a list inside a list. Batches take about so many items."""
Path = tuple[str, ...]
NEEDED: dict[str, dict[str, Any]] = {
    "Machine": {"firmware": "bios", "vcpus": 1},
    "NewMember": {"address": "10.2.0.9"},
    "StackSource": {"template": TEMPLATE},
}
"""By class, beside `FILLED`: what else a request needs to get as far as its large field."""
LAST = ("AddMemberPool|AddListener|Create(Project)?Networks?$", "Delete|Remove|Clear|Forget|Purge|Disown", "Lock")
"""Requests after which others would be refused early, in their order."""


def bare(hint: Any) -> Any:
    """The type without None."""
    return typing.get_args(hint)[0] if typing.get_origin(hint) in (types.UnionType, typing.Union) else hint


@cache
def is_list(hint: Any) -> bool:
    return typing.get_origin(hint) in (Sequence, list, frozenset) or typing.get_args(hint)[-1:] == (...,)


def is_map(hint: Any) -> bool:
    return typing.get_origin(hint) in (Mapping, dict)


@cache
def hints_of(owner: type) -> dict[str, Any]:
    hints = typing.get_type_hints(owner)
    return {field.name: bare(hints[field.name]) for field in dataclasses.fields(owner) if field.name != "stored"}


def sized_fields(owner: type) -> Iterator[tuple[Path, Any]]:
    """The texts, lists and maps at any depth, each with its type. A type that is not known here fails the test."""
    for name, hint in hints_of(owner).items():
        inner = typing.get_args(hint)[0] if is_list(hint) else hint
        if hint in (str, bytes) or is_list(hint) or is_map(hint):
            yield (name,), hint
        elif not dataclasses.is_dataclass(hint):
            assert has_fixed_size(hint), f"teach {__name__} how large {owner.__name__}.{name} can be"
        if dataclasses.is_dataclass(inner):
            yield from (((name, *path), each) for path, each in sized_fields(inner))


def owner_of(owner: Any, path: Path) -> type:
    """The class that has the path's last field."""
    for name in path[:-1]:
        hint = hints_of(owner)[name]
        owner = typing.get_args(hint)[0] if is_list(hint) else hint
    return owner


def is_ours(kind: type[Request[Any]], path: Path) -> bool:
    """Whether no user writes the field: it comes from a token, a manifest or an export's description."""
    return path[-1] == "project" or (owner_of(kind, path) is BackupRecord) or path == ("machine", "firmware")


def has_fixed_size(hint: Any) -> bool:
    """Functions and streams do not come from a user as they are; the tests of the APIs reach those."""
    origin = getattr(typing.get_origin(hint), "__name__", "")
    is_enum = isinstance(hint, type) and issubclass(hint, Enum)
    return (
        is_enum
        or hint in (int, float, bool, range, tuple[int, int])
        or origin in ("Literal", "Callable", "AsyncIterator")
    )


class Builder:
    """Makes requests about the things of one project, in which one field has a given value."""

    def __init__(self, own: dict[Any, Any]) -> None:
        self._own = own
        self._numbers = itertools.count(1)

    def request(self, kind: type[Request[Any]], path: Path, value: Any, copies: int) -> Any:
        """If the field is inside a list, that list has `copies` items."""
        filled = FILLED.get(kind.__name__, {}) | FILLED.get(".".join((kind.__name__, *path)), {})
        given = {tuple(field.split(".")): each for field, each in filled.items()}
        return self._made(kind, given | {path: value}, copies)

    def values(self, kind: type[Request[Any]], path: Path, hint: Any) -> list[Callable[[int], Any]]:
        """The makers of a field's values, which take the size."""
        if hint in (str, bytes):
            encode = str if hint is str else lambda text: text.encode()[: len(text)]
            return [lambda size, at=at: encode(largest.texts(size)[at]) for at in range(len(largest.texts(1)))]
        owner, inner = owner_of(kind, path), typing.get_args(hint)[-1 if is_map(hint) else 0]
        if is_map(hint):
            return [lambda size: {f"n{at}": self._plain(bare(inner), "value") for at in range(size)}]
        return [lambda size: tuple(self._item(owner, path[-1], inner) for _ in range(size))]

    def _item(self, owner: type, name: str, hint: Any) -> Any:
        if not dataclasses.is_dataclass(hint):
            return self._value(owner, name, hint)
        distinct = [each for each in hints_of(hint) if each in ("address", "remote_cidr")]
        return self._made(hint, {(each,): self._plain(str, each) for each in distinct})

    def _made(self, owner: type, given: Mapping[Path, Any], copies: int = 1) -> Any:
        given = {(name,): each for name, each in NEEDED.get(owner.__name__, {}).items()} | dict(given)
        values, hints = {}, hints_of(owner)
        for field in (each for each in dataclasses.fields(owner) if each.name in hints):
            name, hint = field.name, hints[field.name]
            below = {path[1:]: each for path, each in given.items() if path[0] == name}
            inner = typing.get_args(hint)[0] if is_list(hint) else hint
            if () in below:
                values[name] = below[()]
            elif below or name == "project" or field.default is field.default_factory is dataclasses.MISSING:
                if not dataclasses.is_dataclass(inner):
                    made = self._value(owner, name, inner)
                    values[name] = (made,) if is_list(hint) else made
                elif is_list(hint):
                    values[name] = tuple(self._made(inner, below) for _ in range(copies if below else 1))
                else:
                    values[name] = self._made(inner, below, copies)
        return owner(**values)

    def _value(self, owner: type, name: str, hint: Any) -> Any:
        """The project's own thing, where the field refers to one."""
        kind = KIND_OF.get(f"{owner.__name__}.{name}", KIND_OF.get(name))
        if kind is None and name == "name" and hasattr(owner, "action") and not owner.__name__.startswith("Create"):
            kind = owner.action.partition(".")[0]
        if hint is int:
            return MIB if name.endswith("bytes") else 256 if name.endswith("mib") else next(self._numbers) % 1000 + 1
        if name == "cidr":
            return f"172.{16 + (number := next(self._numbers)) // 256 % 16}.{number % 256}.0/24"
        if kind == "id":
            return str(uuid.UUID(int=next(self._numbers) << 90))
        return self._own.get((kind or name) if hint is str else hint) or self._plain(hint, name)

    def _plain(self, hint: Any, name: str) -> Any:
        if hint == tuple[str, str]:
            return self._plain(str, "destination" if name != "keys" else ""), self._plain(str, "nexthop")
        if isinstance(hint, type) and issubclass(hint, Enum):
            return next(iter(hint))
        if hint in (str, Any):
            return largest.item(name, next(self._numbers))
        if typing.get_origin(hint) is Callable:
            return lambda unchanged: unchanged
        if typing.get_origin(hint) is typing.AsyncIterator.__origin__:
            return no_pieces()
        return {} if is_map(hint) else {bytes: b"", range: range(1), bool: True, tuple[int, int]: (1, 1)}.get(hint, 1)


async def no_pieces():
    return
    yield


def rank(kind: type[Request[Any]]) -> int:
    return next((at for at, pattern in enumerate(LAST) if re.match(pattern, kind.__name__)), -1)


def is_inside_list(owner: type, path: Path) -> bool:
    hint = hints_of(owner)[path[0]]
    return len(path) > 1 and (is_list(hint) or is_inside_list(hint, path[1:]))


async def send(site: Site, stopwatch: Stopwatch, case: str, request: Request[Any]) -> str:
    """Send it as a member, and as an administrator if that is forbidden. Returns the refusal, if there is one."""
    with stopwatch.case(case) as cost:
        for caller in (BOB, ROOT):
            try:
                await site.service.ask(caller, request)
            except ServiceError as error:
                cost.outcome = str(error)
                if error.kind is ErrorKind.FORBIDDEN:
                    continue
            else:
                cost.outcome = ""
                await site.settle()
            break
    return cost.outcome


async def try_field(site: Site, stopwatch: Stopwatch, builder: Builder, kind: Any, path: Path, hint: Any) -> None:
    """Go down to the field's stated limit. Then repeat it in the list around it, if there is one."""
    is_text, name = hint in (str, bytes), f"{kind.__name__}.{'.'.join(path)}"
    for make in builder.values(kind, path, hint):
        size = lower = TEXT_CHARACTERS if is_text else ITEMS_MAX
        while lower:
            size = lower
            refusal = await send(site, stopwatch, f"{name} of {size:,}", builder.request(kind, path, make(size), 1))
            lower = largest.stated_limit(refusal, size)
        if is_inside_list(kind, path) and not is_text:
            size = min(size, ALL_ITEMS_MAX // COPIES - 2)
            request = builder.request(kind, path, make(size), COPIES)
            await send(site, stopwatch, f"{name} of {size:,}, {COPIES} times", request)


@pytest.mark.slow
async def test_no_field_of_any_request_holds_the_loop(tmp_path, monkeypatch, stopwatch):
    """Neither while it is checked, nor in the work that follows. The usual size tries a shared class's texts once."""
    allow_balancers(monkeypatch)
    allow_databases(monkeypatch)
    async with running_site(tmp_path, may) as site, running_stacks(site.service):
        site.controller.self_service = SelfService(range(100, 110))
        await add_network(site, "public", "admin", 9, external=True)
        await furnish(site, "bob", 2)
        builder, tried = Builder(await own_objects(site)), set()
        for kind in sorted(REQUESTS, key=rank):
            for path, hint in sized_fields(kind):
                field = (owner_of(kind, path), path[-1])
                is_repetition = hint is str and field in tried and not FULL_SIZE
                tried.add(field)
                if not (is_repetition or is_ours(kind, path)):
                    await try_field(site, stopwatch, builder, kind, path, hint)
    stopwatch.check()
    assert sum(not cost.outcome for cost in stopwatch.costs) > 200, "too few requests get past their first checks"


@pytest.mark.slow
async def test_the_largest_batch_of_ports_in_different_groups(tmp_path, stopwatch):
    """The test above repeats one group. Here each has a rule of its own."""
    async with running_site(tmp_path, may) as site:
        await add_network(site, "net", "bob", 2, protection=Protection.SECURITY_GROUPS)
        groups = [await site.ask(CreateSecurityGroup(f"g{at}", "bob")) for at in range(ALL_ITEMS_MAX // COPIES - 2)]
        for port, group in enumerate(groups, 1):
            await site.ask(AddRule(group.id, "bob", NewRule(ports=(port, port))))
        for field in ("id", "name"):
            wanted = CreatePort("", "bob", "net", security_groups=tuple(getattr(each, field) for each in groups))
            batch = CreatePorts("bob", (dataclasses.replace(wanted, no_addresses=True),) * COPIES)
            with stopwatch.case(f"groups by {field}"):
                made = await site.service.ask(BOB, batch)
            assert [port.group_ids for port in made] == [tuple(each.id for each in groups)] * COPIES
    stopwatch.check()


@pytest.mark.parametrize(
    ("request_", "limit"),
    [
        (ListServers(tags=("a",) * (ITEMS_MAX + 1)), "tags can have at most 2,000 items"),
        (SetKeyPair("a", "b", Labels(metadata=dict.fromkeys(map(str, range(2001)), ""))), "metadata can have at most"),
        (CreatePorts("b", (CreatePort("a", "b", "c", security_groups=("d",) * 100),) * 200), "20,000 items together"),
        (ListServers(tags=("a" * 2000,) * 2000), "2 MiB together"),
    ],
    ids=["list", "map", "lists together", "texts together"],
)
async def test_every_request_of_a_project_has_limits(request_, limit):
    """The service refuses it before any handler runs."""
    service = CloudService(None, None, None, None, lambda *_: True)
    with pytest.raises(ServiceError, match=limit) as refused:
        await service.ask(BOB, request_)
    assert refused.value.kind is ErrorKind.INVALID


async def test_a_list_may_ask_for_any_number_of_records():
    """The APIs find those ids themselves."""
    await check_limits(ListNetworks(keys=(("id", "a"),) * 50_000))
