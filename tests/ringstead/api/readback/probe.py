"""Sends one field at a time, with values that expose normalising, and compares what comes back.

The fields are those that the handler names to `Fields` while it reads a valid request, those that a GET shows, and one that
no API has. Values are variations of the field's sample, or else of what the GET shows.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest.mock import patch

import httpx
import trio

from ringstead.api.app import OPENSTACK_APIS
from ringstead.api.core.fields import Fields
from tests.ringstead.api.support import ServedApi

ROUTES = {(route.method, f"/{api.name}{route.path}") for api in OPENSTACK_APIS for route in api.routes}
UNKNOWN = "no_such_field"
TEXT = " Mixed  Cäse 日本 "
TEXTS = (f"{TEXT}\r\nline\n", TEXT, "Mixed-Case")
"""The plainer ones are for fields that refuse the first."""
POLL_S = 0.05
_PARAMETER = re.compile(r"{(\w+)}")
_HEADERS = {"OpenStack-API-Version": ",".join(f"{api.name} latest" for api in OPENSTACK_APIS)}
_IMAGE_PATCH = {"content-type": "application/openstack-images-v2.1-json-patch"}


@dataclass(frozen=True)
class Resource:
    """One kind. Texts may name the ID of an earlier resource by its path parameter: "{network}".

    path       of the collection, or of a document such as metadata, which has no `base`
    base       the fields of a valid creation
    samples    valid values of other fields
    shown_as   where a GET has a field under another name, with dots between the levels; of a list, its first item
    key        the field that has the ID
    replaces   the method whose update needs all of `base`
    version    a microversion other than the latest
    unsent     if creation is costly: the fields that `base` lacks. Then only `base` is sent, and a new field fails the test
    """

    path: str
    envelope: str = ""
    base: dict[str, Any] | None = None
    samples: dict[str, Any] = field(default_factory=dict)
    shown_as: dict[str, str] = field(default_factory=dict)
    key: str = "id"
    replaces: str = ""
    version: str = ""
    answer_envelope: str = ""
    unsent: tuple[str, ...] = ()

    @property
    def item(self) -> str:
        """The path of one resource."""
        if self.base is None:
            return self.path
        return next(path for _, path in ROUTES if re.fullmatch(re.escape(self.path) + r"/{\w+}", path))

    @property
    def writes(self) -> list[tuple[str, str]]:
        """The routes that create and update it."""
        wanted = [("POST", self.path), ("PUT", self.item), ("PATCH", self.item)]
        return [each for each in wanted if each in ROUTES]


def variations(value: Any) -> Iterator[list[Any]]:
    """Groups of values. Of each group, the first that is accepted is enough."""
    if isinstance(value, bool):
        yield [not value, value]
    elif isinstance(value, int | float):
        yield [value + 1, value - 1, value]
    elif isinstance(value, str):
        yield [*TEXTS]
        yield [value.swapcase(), value] if value and value not in TEXTS else []
    elif isinstance(value, list):
        yield [value[::-1]] if value[1:] else []
        yield [value] if value else [["b", text, "a"] for text in TEXTS]
        yield from ([[each, *value[1:]] for each in group] for first in value[:1] for group in variations(first))
    elif isinstance(value, dict):
        yield [*(value | {text: text} for text in TEXTS), value]
        yield from ([value | {key: each} for each in group] for key in value for group in variations(value[key]))
    else:
        yield [*TEXTS, 7, True]


def differences(sent: Any, shown: Any) -> Iterator[str]:
    """How `shown` differs. An object may gain fields, and all empty values are alike."""
    if not sent and not shown:
        return
    if shown is None:
        yield "lost"
    elif sent in ("", []):
        yield "not-emptied"
    elif isinstance(sent, dict) and isinstance(shown, dict):
        for key, value in sent.items():
            yield from differences(value, shown.get(key))
    elif isinstance(sent, list) and isinstance(shown, list) and len(sent) == len(shown):
        found = [how for pair in zip(sent, shown, strict=True) for how in differences(*pair)]
        is_shuffled = found and all(any(not any(differences(one, other)) for other in shown) for one in sent)
        yield from ["order"] if is_shuffled else found
    elif sent != shown or isinstance(sent, bool) != isinstance(shown, bool):
        one, other = str(sent), str(shown)
        yield "case" if one.lower() == other.lower() else "spaces" if one.split() == other.split() else "changed"


@contextmanager
def named_fields(body: dict[str, Any]) -> Iterator[tuple[dict[str, tuple[str, ...]], dict[str, Any]]]:
    """The fields that a handler looks for in this body meanwhile, with their choices, and those that have a fixed value."""
    named, fixed = {}, {}

    def spy(method: str, note: Callable[..., None]):
        real = getattr(Fields, method)

        def noted(self, *arguments, **more):
            if self.values == body:
                note(*arguments, **more)
            return real(self, *arguments, **more)

        return patch.object(Fields, method, noted)

    with (
        spy(
            "only", lambda *names, **harmless: (named.update(dict.fromkeys(names, ()) | named), fixed.update(harmless))
        ),
        spy("choice", lambda name, choices, *_: named.update({name: choices})),
        spy("_get", lambda name, _: named.setdefault(name, ())),
    ):
        yield named, fixed


@dataclass
class Probe:
    """`found` has an example for each "collection/field:how" that did not read back."""

    api: ServedApi
    client: httpx.AsyncClient
    ids: dict[str, str]
    found: dict[str, str] = field(default_factory=dict)

    async def create(self, kind: Resource) -> None:
        """Make the resource that later ones refer to."""
        if kind.base is not None:
            answer = await self._send(kind, "POST", kind.path, self._filled(kind.base))
            assert answer.is_success, (kind.path, answer.text)

    async def examine(self, kind: Resource) -> None:
        """Try all fields on all its routes. No resource is left."""
        for method, path in kind.writes:
            creates = path != kind.item
            base = self._filled(kind.base if creates or method == kind.replaces else {})
            if not creates:
                await self.create(kind)
            with named_fields(base) as (named, fixed):
                answer = await self._send(kind, method, path, base)
            assert answer.is_success or not creates, (path, answer.text)
            shown = await self._show(kind)
            if creates:
                await self._compare(kind, f"{method} {path}", base, answer)
                await self._delete(kind)
            if creates and kind.unsent:
                assert named.keys() - base.keys() == {*kind.unsent}
                continue
            known = self._filled((kind.base or {}) | kind.samples)
            attempt = partial(self._try, kind, method, path, base)
            takes_any = await attempt(UNKNOWN, ["text"])
            is_listed = named and not takes_any and not path.startswith("/baremetal")  # which has its own tables
            for name in sorted({*named, *known, *(() if is_listed else shown)}):
                seed = known.get(name, _at(shown, kind.shown_as.get(name, name)))
                accepted = [await attempt(name, group) for group in variations(seed)]
                for choice in named.get(name, ()):
                    await attempt(name, [choice])
                if any(accepted) and not creates and isinstance(seed, str | list | None):
                    await attempt(name, [[] if isinstance(seed, list) else ""])
            for name, value in fixed.items():
                if name not in named and any(differences(value, shown.get(name))):
                    await attempt(name, [value])
            if not creates and kind.base is not None:
                await self._delete(kind)

    async def _try(self, kind: Resource, method: str, path: str, base: dict, name: str, values: list[Any]) -> bool:
        for value in values:
            answer = await self._send(kind, method, path, base | {name: value})
            assert answer.status_code < 500, (method, path, name, value, answer.text)
            if answer.is_success:
                await self._compare(kind, f"{method} {path}", {name: value}, answer)
                if path != kind.item:
                    await self._delete(kind)
                return True
        return False

    async def _compare(self, kind: Resource, route: str, sent: dict[str, Any], answer: httpx.Response) -> None:
        """The answer may be brief, but the GET must have every field."""
        answered, shown = _inside(kind, answer), await self._show(kind)
        for name, value in sent.items():
            place = kind.shown_as.get(name, name)
            for view in (shown, answered) if place.partition(".")[0] in answered else (shown,):
                for how in differences(value, _at(view, place)):
                    key = f"{kind.path.removesuffix('/{project}').rpartition('/')[2]}/{name}:{how}"
                    self.found.setdefault(key, f"{route} turned {value!r} into {_at(view, place)!r}")

    async def _send(self, kind: Resource, method: str, path: str, fields: dict[str, Any]) -> httpx.Response:
        body, headers = {kind.envelope: fields} if kind.envelope else fields, {}
        if method == "PATCH" and path.startswith(("/image", "/baremetal")):
            body = [{"op": "add", "path": f"/{name}", "value": value} for name, value in fields.items()]
            headers = _IMAGE_PATCH if path.startswith("/image") else {}
        answer = await self._request(kind, method, path, json=body, headers=headers)
        if answer.is_success and path != kind.item:
            self.ids[_PARAMETER.findall(kind.item)[-1]] = str(_inside(kind, answer)[kind.key]).rpartition("/")[2]
        if answer.is_success:
            await self._settle(kind)
        return answer

    async def _show(self, kind: Resource) -> dict[str, Any]:
        answer = await self._request(kind, "GET", kind.item)
        assert answer.is_success, (kind.item, answer.text)
        return _inside(kind, answer)

    async def _delete(self, kind: Resource) -> None:
        answer = await self._request(kind, "DELETE", kind.item)
        if answer.is_error:  # it is protected, or must be disabled first
            for method, path in kind.writes[1:]:
                for name in ("protected", "enabled"):
                    await self._send(kind, method, path, {name: False})
            answer = await self._request(kind, "DELETE", kind.item)
        assert answer.is_success, (kind.item, answer.text)
        await self._settle(kind)

    async def _settle(self, kind: Resource) -> None:
        while kind.path.startswith(("/orchestration", "/database")):
            shown = _inside(kind, await self._request(kind, "GET", kind.item))
            if not re.search("IN_PROGRESS|BUILD|SHUTDOWN|NEW", shown.get("stack_status", shown.get("status", ""))):
                return
            await trio.sleep(POLL_S)
        if self.api.cloud:
            await self.api.cloud.idle()

    async def _request(self, kind: Resource, method: str, path: str, headers=(), **more: Any) -> httpx.Response:
        headers = ({"OpenStack-API-Version": kind.version} if kind.version else _HEADERS) | dict(headers)
        send = partial(self.client.request, method, headers=headers, **more)
        answer = await send(self._filled(path))
        return await send(answer.headers["location"]) if answer.is_redirect else answer  # to a stack's full path

    def _filled(self, value: Any) -> Any:
        return json.loads(_PARAMETER.sub(lambda match: self.ids[match[1]], json.dumps(value)))


def _inside(kind: Resource, answer: httpx.Response) -> dict[str, Any]:
    body = answer.json() if answer.content else {}
    return body.get(kind.envelope or kind.answer_envelope, body)


def _at(view: Any, place: str) -> Any:
    for key in [place] if place in view else place.split("."):
        view = view[0] if view and isinstance(view, list) else view
        view = view.get(key) if isinstance(view, dict) else None
    return view
