"""Templates that are bound and evaluated without a cloud."""

from __future__ import annotations

from typing import Any

import pytest

from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.hot.errors import TemplateError
from scheduler.stacks.hot.mistakes import checked
from scheduler.stacks.hot.quoting import with_quotes
from scheduler.stacks.hot.schema import Property, Schema
from scheduler.stacks.hot.scope import Scope

HEAD = "heat_template_version: wallaby\n"


class Thing(Schema):
    """A type with one property of each kind."""

    name = "Thing"
    properties = {
        "any": Property("any"),
        "size": Property("integer", default=1, minimum=1),
        "flavor": Property(refers_to="nova.flavor", old_names=("flavor_id",)),
        "disks": Property("list", items=Property("map", fields={"bus": Property(required=True, allowed=("ide",))})),
        "gives": Property(),
        "needs": Property(),
    }
    attributes = {"address": "", "password": ""}
    secret_attributes = ("password",)

    def provides(self, properties):
        return filter(None, [properties["gives"]])

    def waits_for(self, properties):
        return [properties["needs"]]


def bound(text: str, head: str = HEAD, **source: Any) -> Scope:
    """Quoted and validated as by a request, with the real types and `Thing`."""
    types = {**resource_types(), "Thing": Thing()}
    quoted = with_quotes(StackSource(head + text, "app.yaml", **source), types)
    return checked(quoted.source, types)[0]


def warning(text: str, **source: Any) -> str:
    """The only warning about a valid template."""
    (found,) = bound(text, **source).library.warnings
    return found


def mistake(text: str, head: str = HEAD, **source: Any) -> str:
    """The message, which is one short line."""
    with pytest.raises(TemplateError) as caught:
        bound(text, head, **source)
    assert str(caught.value).isprintable()
    assert len(str(caught.value)) < 1000
    return str(caught.value)
