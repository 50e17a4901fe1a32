"""Checks a whole tree of stacks before anything is changed, and lists what only the cloud can check.

Problem: a few nested groups can stand for very many resources, and only the cloud knows whether a name exists.

Idea: a nested stack is checked through its sample, so a group costs one member whatever its size. A name or id of
something in the cloud becomes a `Lookup`, which the caller resolves.

Invariants:
- Nothing here does I/O.
- A sample counts toward `RESOURCES_MAX` once for each member that it stands for.
- A resource that is not certain to exist causes no lookup, and the error of a secret lookup does not show its value.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from scheduler.stacks.hot.advice import unsupported_message
from scheduler.stacks.hot.constraints import FORMATS, format_problem
from scheduler.stacks.hot.environment import MASK
from scheduler.stacks.hot.errors import BadCall, Path, TemplateError, TooLarge, character_advice, unknown
from scheduler.stacks.hot.evaluation import Read
from scheduler.stacks.hot.limits import RESOURCES_MAX, TOO_MANY, WARNINGS_MAX
from scheduler.stacks.hot.names import names_in, references
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.resources import member_attribute
from scheduler.stacks.hot.schema import BadProperty, Property
from scheduler.stacks.hot.scope import Scope


@dataclass(frozen=True, slots=True, repr=False)
class Lookup:
    """A name or id that must exist in the cloud, as a resource of a kind such as `nova.flavor`.

    is_parameter   it comes from a parameter's constraint. A property may name what the stack itself creates
    """

    constraint: str
    value: str
    is_parameter: bool
    is_secret: bool
    locate: Callable[[BadProperty], TemplateError]
    path: Path = ()

    def error(self, problem: str) -> TemplateError:
        """Return the error for a failed lookup, with its file and line. For a secret, a masked text replaces `problem`."""
        if self.is_secret:
            problem = f"{MASK} is no valid {self.constraint}"
        return self.locate(BadProperty(problem, *self.path))


def validate(scope: Scope[Any]) -> list[Lookup]:
    """Check a stack and all below it, and return the names and ids that only the cloud can check.

    Raises TemplateError for the first mistake. `mistakes.checked` reports all.
    """
    _check_outputs(scope)
    _check_defaults(scope)
    found: list[Lookup] = []
    _visit(scope, found)
    distinct: dict[tuple[str, str, bool], Lookup] = {}
    for each in paced(found):
        if each.constraint not in FORMATS:
            distinct.setdefault((each.constraint, each.value, each.is_parameter), each)
        elif problem := format_problem(each.constraint, each.value):
            raise each.error(problem)
    return list(distinct.values())


def _check_outputs(scope: Scope[Any]) -> None:
    """Warn of wrong outputs, and refuse those that Heat refuses. One of a nested template fails only when it is read."""
    wrong_count = 0
    for name in scope.outputs:
        try:
            scope.output(name, None)
            _check_member_attributes(scope, scope.output_reads(name))
        except TemplateError as error:
            wrong_count += 1
            if isinstance(error.cause, BadCall | TooLarge) or wrong_count > WARNINGS_MAX:
                raise
            scope.library.warn(error, f"The output {name} will have no value.")


def _check_defaults(scope: Scope[Any]) -> None:
    """Warn of `parameter_defaults` that no template can declare. Others may be meant for other templates."""
    for (section, name), document in paced(scope.environment.origins.items()):
        if not name.isprintable() and len(scope.library.warnings) < WARNINGS_MAX:
            advice = character_advice(name) or "rename it"
            problem = BadProperty(f"no parameter can have this name; {advice}")
            scope.library.warn(document.error(problem, section, name), "It has no effect.")


def _check_effects(scope: Scope[Any], name: str) -> None:
    """Warn of the properties of a resource that have no effect."""
    fields = scope.resources[name].schema.properties or {}
    for key, value in scope.drafts[name].values.properties.items():
        is_ignored = value and key in fields and not fields[key].has_effect
        if is_ignored and len(scope.library.warnings) < WARNINGS_MAX:
            problem = BadProperty(fields[key].description, "resources", name, "properties", key)
            scope.library.warn(scope.error(problem))


def _visit(scope: Scope[Any], found: list[Lookup]) -> int:
    """Check a stack and its nested stacks, add their lookups to `found`, and return the number of their resources."""
    found += _parameter_lookups(scope)
    count = len(scope.resources)
    for name, definition in paced(scope.resources.items()):
        if definition.is_certain and definition.external_id is None:
            locate = partial(scope.locate, name)
            for kind, value, path in names_in(definition.schema, scope.drafts[name].values.properties):
                is_secret = path[0] in definition.secret
                found.append(Lookup(kind, value, is_parameter=False, is_secret=is_secret, locate=locate, path=path))
        _check_effects(scope, name)
        _check_member_attributes(scope, scope.drafts[name].reads)
        if sample := scope.sample(name):
            nested, times = sample
            if times or not scope.is_off(name):
                will_exist = times and definition.is_certain
                count += times * _visit(nested, found if will_exist else [])
        if count > RESOURCES_MAX:
            raise scope.error(BadProperty(TOO_MANY, "resources", name))
    return count


def _check_member_attributes(scope: Scope[Any], reads: list[Read]) -> None:
    """Check that the members of groups have the attributes that these reads ask of them. Raises TemplateError.

    A group itself takes any attribute, because only its members can tell. A group that is off gets only a warning.
    """
    for read in reads:
        if not read.attribute or not isinstance(read.attribute[0], str):
            continue
        group = scope.resources[read.resource].schema
        sample = scope.sample(read.resource) if group.member_property else None
        if not sample:
            continue
        nested, times = sample
        path = member_attribute(group, tuple(read.attribute))
        name = path[0] if path else None
        (member,) = nested.resources.values()
        if not isinstance(name, str) or member.schema.has_attribute(name):
            continue
        error: BadProperty = unknown("attribute", name, [*member.schema.attributes, *group.attributes], *read.at)
        if advice := unsupported_message(member.schema, name, is_attribute=True):
            error = BadProperty(advice, *read.at)
        if times or not scope.is_off(read.resource):
            raise scope.error(error)
        scope.library.warn(scope.error(error), f"This matters once the group {read.resource} has members.")


def _parameter_lookups(scope: Scope[Any]) -> Iterator[Lookup]:
    """Yield a lookup for each value of a parameter that has a custom constraint."""
    for name, value in scope.parameters.items():
        for constraint in scope.template.parameters[name].constraints:
            if constraint.kind == "custom_constraint":
                locate = partial(scope.parameter_error, name)
                for kind, each, _ in references(Property(refers_to=constraint.rule), value, ()):
                    yield Lookup(kind, each, is_parameter=True, is_secret=name in scope.hidden, locate=locate)
