"""Evaluates the resources of one stack, and finds their order. Everything here raises BadProperty.

Problem: a resource may depend on another without naming it, and under a condition that is not decided yet.

Idea: a dependency is required or optional. `depends_on` and the reads that are certain are required. Reads in an
undecided branch, references by name and `Schema.waits_for` are optional, as are all of a resource that may not exist.
An optional dependency gives way if it would close a cycle.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any, Final

from scheduler.stacks.hot.advice import unsupported_message
from scheduler.stacks.hot.definition import Definition, Evaluated
from scheduler.stacks.hot.errors import BadName, Path, TooLarge, UnknownName, as_list, as_text, prefixed, unknown
from scheduler.stacks.hot.evaluation import Evaluation, Read
from scheduler.stacks.hot.limits import NODE_BYTES, Meter, check_properties_size
from scheduler.stacks.hot.names import CONSTRAINT_OF, names_in, with_values
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.properties import check_fields
from scheduler.stacks.hot.schema import UNKNOWN, BadProperty, Member, Schema, Unknown, Values
from scheduler.stacks.hot.template import NestedSchema, Template

_DEPENDENCY_BYTES: Final = 192
"""A dependency is stored by name and by id, and lists show it in both directions."""


@dataclass(frozen=True, slots=True)
class Draft:
    """A resource before any exists. `is_usable` is False if its values are wrong, but its condition may be false."""

    values: Evaluated
    reads: list[Read]
    size_bytes: int = 0
    is_usable: bool = True


def evaluate_resource(definition: Definition[Any], body: Values, evaluation: Evaluation, *, is_lax: bool) -> Evaluated:
    """Evaluate a resource's properties, metadata and update policy, and check them against its type.

    `is_lax` ignores the properties that a nested template does not declare.
    """
    schema = definition.schema
    at = ("resources", definition.name)
    given = _section(body, (*at, "properties"), evaluation)
    metadata = _section(body, (*at, "metadata"), evaluation)
    policy = _section(body, (*at, "update_policy"), evaluation)
    is_checked_type = definition.type and schema.properties is not None
    policy_fields = schema.update_policy if is_checked_type else None
    if isinstance(schema, NestedSchema) and isinstance(given, dict):
        given = schema.with_empty_values(given, is_lax=is_lax)
    if not schema.takes_large_values:
        try:
            check_properties_size(given)
        except TooLarge as error:
            raise prefixed(error, *at, "properties") from None
    is_own = definition.external_id is None
    evaluation.meter.spend(len(schema.properties or ()) * 16)
    try:
        properties = check_fields(schema.properties, given, (*at, "properties"), require=is_own)
    except UnknownName as error:
        keys = [key for key in error.path[len(at) + 1 :] if isinstance(key, str)]
        if advice := unsupported_message(schema, ".".join(keys)):
            error.args = (advice,)
            error.meant = ""
        raise
    if is_own and not isinstance(given, Unknown):
        try:
            schema.validate(properties)
        except BadProperty as error:
            raise prefixed(error, *at, "properties") from None
    return Evaluated(
        properties,
        check_fields(None, metadata, (*at, "metadata")),
        check_fields(policy_fields, policy, (*at, "update_policy")),
    )


def _section(body: Values, at: Path, evaluation: Evaluation) -> Any:
    """Evaluate the section of a resource that `at` ends in. None if it is missing or empty."""
    key = at[-1]
    if key not in body:
        return None
    return evaluation.value(body[key], at) or None


def draft_resource(definition: Definition[Any], body: Values, evaluation: Evaluation, *, is_lax: bool) -> Draft:
    """Evaluate a resource before any exists, and set its definition's deletion policy and external id.

    If the resource's condition may be false, most mistakes only make the draft unusable.
    """
    at = ("resources", definition.name)
    policies = definition.schema.deletion_policies
    try:
        policy = _setting(body, (*at, "deletion_policy"), evaluation)
        if isinstance(policy, str):
            if policy.title() not in policies:
                problem = f"{definition.type_name} takes the deletion_policy {' or '.join(policies)}"
                raise BadProperty(problem, *at, "deletion_policy")
            definition.deletion_policy = policy.title()
            definition.has_deletion_policy = True
        definition.external_id = _setting(body, (*at, "external_id"), evaluation) or None
        if definition.external_id and definition.type is None:
            raise BadName("a nested template can't be external; remove external_id", *at, "external_id")
        values = evaluate_resource(definition, body, evaluation, is_lax=is_lax)
        return Draft(values, evaluation.reads, evaluation.meter.spent_bytes)
    except BadProperty as error:
        error.path = error.path or at
        if definition.is_certain or isinstance(error, BadName | TooLarge):
            raise
    values = Evaluated(check_fields(definition.schema.properties, UNKNOWN, at), {}, {})
    return Draft(values, evaluation.reads, is_usable=False)


def _setting(body: Values, at: Path, evaluation: Evaluation) -> str | Unknown | None:
    """Evaluate a resource's `deletion_policy` or `external_id`, which can't come from a resource. None if it is unset."""
    if at[-1] not in body:
        return None
    value = evaluation.value(body[at[-1]], at)
    if any(read.resource for read in evaluation.reads):
        raise BadName(f"{at[-1]} can't come from a resource; use a parameter", *at)
    return value if isinstance(value, Unknown | None) else as_text(value, *at)


def sample_members(schema: Schema, values: Evaluated) -> tuple[Mapping[str, Member], int]:
    """Return members that stand for all of a group's, and how many times the group repeats them.

    An empty group gives the member that it would have, and 0, so that its definition is checked too.
    """
    members = schema.members(values.properties, {}, values.update_policy) or {}
    if not schema.member_property:
        return members, int(bool(members))
    if members:
        first = next(iter(members))
        return {first: members[first]}, len(members)
    body = _unknown_where(values.properties.get("index_var"), values.properties[schema.member_property])
    if not isinstance(body, dict) or not isinstance(body.get("type"), str):
        return {}, 0
    member = Member(body["type"], body.get("properties") or {}, body.get("metadata") or {})
    return {"0": member}, 0


def member_attribute(group: Schema, path: Path) -> Path | None:
    """Return the attribute path that a group's `get_attr` asks of its members, as after `resource.NAME` or `outputs`.

    An empty path asks for all attributes. None if it asks for no attribute.
    """
    if not path or path[0] == "show":
        return ()
    if path[0].startswith("resource."):
        return (*path[0].split(".", 2)[2:], *path[1:]) or None
    if path[0] not in group.attributes:
        return path
    return path[1:] if path[0] in ("attributes", "outputs", "outputs_list") else None


def _unknown_where(placeholder: object, value: Any) -> Any:
    """Return a copy of a value in which each string that contains the placeholder is `Unknown`."""
    if isinstance(value, dict):
        return {key: _unknown_where(placeholder, each) for key, each in value.items()}
    if isinstance(value, list):
        return [_unknown_where(placeholder, each) for each in value]
    has_placeholder = isinstance(value, str) and isinstance(placeholder, str) and placeholder in value
    return UNKNOWN if has_placeholder else value


def dependencies(
    template: Template, definitions: Mapping[str, Definition[Any]], drafts: Mapping[str, Draft], path: str, meter: Meter
) -> dict[str, frozenset[str]]:
    """Return what each resource depends on, in an order in which they can be created. `path` is that of their stack.

    Dependencies come from `depends_on`, from functions, from the names of other resources, and from `Schema.waits_for`.
    """
    own = {name: each for name, each in drafts.items() if each.is_usable and definitions[name].external_id is None}
    providers: dict[Hashable, list[str]] = {}
    links = _links_by_name(definitions, own)
    linked: dict[str, Values] = {}
    for name, draft in own.items():
        as_references = {at: Unknown(path + other, is_reference=True) for at, other in links.get(name, {}).items()}
        linked[name] = with_values(draft.values.properties, as_references)
        for key in definitions[name].schema.provides(linked[name]):
            providers.setdefault(key, []).append(name)
    required = {}
    optional = {}
    for name, draft in drafts.items():
        reads = [read for read in draft.reads if read.resource]
        named = {each for each in _depends_on(template, name, meter) if each in definitions}
        certain = named | {read.resource for read in reads if read.is_certain}
        required[name] = certain if definitions[name].is_certain else set()
        optional[name] = named | {read.resource for read in reads}
        optional[name].update(links.get(name, {}).values())
        if name in own:
            for key in definitions[name].schema.waits_for(linked[name]):
                others = providers.get(key, ())
                meter.spend(len(others) * 32)
                optional[name].update(others)
    order = _ordered(required, optional, meter)
    for names in order.values():
        meter.spend(len(names) * _DEPENDENCY_BYTES + sum(map(len, names)))
    return order


def _ordered(required: dict[str, set[str]], optional: dict[str, set[str]], meter: Meter) -> dict[str, frozenset[str]]:
    """Return the dependencies of each resource, in an order that puts a resource after those that it depends on.

    An optional dependency that closes a cycle is dropped. Raises BadProperty for any other cycle. The result does not
    depend on the order within the sets. It uses no recursion.
    """
    edges = {name: sorted(each | (optional[name] - {name})) for name, each in required.items()}
    while True:
        edge_count = sum(map(len, edges.values()))
        meter.spend((len(edges) + edge_count) * NODE_BYTES)
        try:
            return {name: frozenset(edges[name]) for name in TopologicalSorter(edges).static_order()}
        except CycleError as error:
            cycle = error.args[1][::-1]
        for name, other in pairwise(cycle):
            if other not in required[name]:
                edges[name].remove(other)
                break
        else:
            shortened = cycle if len(cycle) <= 12 else [*cycle[:8], "...", *cycle[-2:]]
            shown = " -> ".join(shortened)
            raise BadProperty(f"Circular Dependency Found: {shown}; remove one of these links", "resources", cycle[0])


def _links_by_name(
    definitions: Mapping[str, Definition[Any]], drafts: Mapping[str, Draft]
) -> dict[str, dict[Path, str]]:
    """Find the properties that refer to another resource of the stack by the value of its property `name`.

    Returns, by resource and path, the resource that is referred to.
    """
    named: dict[tuple[str, str], str] = {}
    for name, draft in drafts.items():
        constraint = CONSTRAINT_OF.get(definitions[name].schema.name)
        given = draft.values.properties.get("name")
        if constraint and isinstance(given, str):
            named.setdefault((constraint, given), name)
    links: dict[str, dict[Path, str]] = {}
    if not named:
        return links
    for name, draft in paced(drafts.items()):
        for constraint, value, at in names_in(definitions[name].schema, draft.values.properties):
            other = named.get((constraint, value), name)
            if other != name:
                links.setdefault(name, {})[at] = other
    return links


def _depends_on(template: Template, name: str, meter: Meter) -> list[str]:
    """Return the names in a resource's `depends_on`. Raises BadProperty if one is not in the template."""
    given = template.resources[name].get("depends_on")
    at = ("resources", name, "depends_on")
    meter.weigh(given)
    names = [given] if isinstance(given, str | int | dict) else as_list(given, *at)
    for index, each in enumerate(names):
        if isinstance(each, dict):
            raise BadProperty("depends_on takes no functions; write the resource's name", *at)
        if str(each) not in template.resources:
            others = (other for other in template.resources if other != name)
            raise unknown("resource", each, others, *at, index)
    return list(map(str, names))
