"""Evaluates the functions and conditions in a part of a template.

Idea: one evaluator serves validation, plans and the engine. Without a resolver, whatever comes from a resource is
`Unknown`. What it reads on the way gives the dependencies and the secrets, so no second walk can disagree with it.

Invariant: the result of a function is data. A parameter or attribute that looks like a call is never evaluated.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, NamedTuple

from scheduler.stacks.hot.advice import unsupported_message
from scheduler.stacks.hot.definition import Definition, Resolver
from scheduler.stacks.hot.errors import (
    BadCall,
    BadName,
    LeftOut,
    Path,
    TooLarge,
    brief,
    correction,
    suggestion,
    unknown,
)
from scheduler.stacks.hot.functions import PURE, BadArguments, Undecided, expect, known, positional
from scheduler.stacks.hot.limits import DEPTH_MAX, NODE_BYTES, Meter
from scheduler.stacks.hot.pacing import pace
from scheduler.stacks.hot.properties import mismatch
from scheduler.stacks.hot.schema import BadProperty, Unknown, Values, first_unknown
from scheduler.stacks.hot.template import Template
from scheduler.stacks.hot.versions import CONDITION_FUNCTIONS, FUNCTIONS, WALLABY, calls, mistaken_call, needs

_OMITTED: Final = object()
"""The result of an `if` of two arguments whose condition is false. Its list or map leaves the entry out."""
_FACADE: Final = {"Metadata": "metadata", "DeletionPolicy": "deletion_policy", "UpdatePolicy": "update_policy"}


class _MaybeOmitted(NamedTuple):
    """The result of an `if` of two arguments whose condition is unknown. A list with it has no known length."""

    value: Unknown


class Read(NamedTuple):
    """The call at `at` has used a resource, or a hidden value if `resource` is empty.

    attribute    None for `get_resource`
    is_certain   False in a branch that an `Unknown` may not choose
    """

    at: Path
    resource: str = ""
    attribute: list[Any] | None = None
    is_certain: bool = True


@dataclass(slots=True)
class Context:
    """What the functions of one stack can see. `facade` has the sections of the parent resource."""

    template: Template
    path: str
    parameters: Values
    hidden: Set[str]
    resources: Mapping[str, Definition[Any]]
    read_file: Callable[[str], str]
    facade: Values | None
    is_facade_secret: bool
    conditions: dict[str, bool | Unknown] = field(default_factory=dict)


class Evaluation:
    """Evaluates parts of a template in one context, and records what they read.

    It raises BadProperty, with a path from the top of the template. A `node` is a part as written, and `at` is its path.
    """

    def __init__(self, context: Context, resolver: Resolver | None = None) -> None:
        self.meter = Meter()
        self.reads: list[Read] = []
        self.results: dict[Path, Any] = {}
        """The result of each call, by its place."""
        self._context = context
        self._resolver = resolver
        self._version = context.template.version
        self._calls = calls(self._version, False) if self._version else {}
        self._is_certain = True
        self._open_conditions: dict[str, int] = {}

    def value(self, node: Any, at: Path) -> Any:
        """Return a node with all of its functions evaluated. None if an `if` omits the whole of it."""
        value = self._walk(node, at)
        if value is _OMITTED:
            return None
        return value.value if type(value) is _MaybeOmitted else value

    def holds(self, body: Values, at: Path) -> bool | Unknown:
        """Return whether the condition of a resource or output holds. True if its body has none."""
        return body.get("condition") is None or self.condition(body["condition"], (*at, "condition"))

    def output(self, name: str) -> Any:
        """Return the value of an output. None if its condition is false, and `Unknown` if that is undecided."""
        body = self._context.template.outputs[name]
        node = body["value"]
        at = ("outputs", name, "value")
        holds = self.holds(body, ("outputs", name))
        if isinstance(holds, Unknown):
            self._evaluate_uncertain(node, at, holds)
            return holds
        # An output may be any map, so no type reveals a misspelt function.
        key = next(iter(node)) if isinstance(node, dict) and len(node) == 1 else ""
        is_suspect = key.startswith(("get", "str_", "list_")) and key not in self._calls
        if is_suspect and (mistake := mistaken_call(node)):
            raise BadName(mistake, *at)
        return self.value(node, at) if holds else None

    def _walk(self, node: Any, at: Path) -> Any:
        """Evaluate a node recursively. Unlike `value`, it may return `_OMITTED` or a `_MaybeOmitted`."""
        if isinstance(node, str):
            self.meter.spend(len(node))
        elif isinstance(node, dict):
            if len(node) == 1 and (name := next(iter(node))) in self._calls:
                return self._call(name, node[name], at)
            self.meter.spend(NODE_BYTES * len(node) + sum(map(len, node)))
            found = {}
            for key, each in node.items():
                value = self._walk(each, (*at, key))
                if value is not _OMITTED:
                    found[key] = value.value if type(value) is _MaybeOmitted else value
            return found
        elif isinstance(node, list):
            self.meter.spend(NODE_BYTES * len(node))
            items = [self._walk(each, (*at, index)) for index, each in enumerate(node)]
            for item in items:
                if type(item) is _MaybeOmitted:
                    return item.value
            return [item for item in items if item is not _OMITTED]
        return node

    def _call(self, name: str, node: Any, at: Path) -> Any:
        """Evaluate a call of the function `name`, whose arguments are `node`. `Unknown` if they don't decide it."""
        if refusal := self._calls[name]:
            raise BadCall(refusal, *at, name)
        self.meter.spend(NODE_BYTES * 2)
        pace()
        if name == "if":
            return self._if(node, (*at, name))
        if name in ("not", "and", "or"):
            return self._logic(name, node, (*at, name))
        arguments = self.value(node, (*at, name))
        try:
            if name in PURE:
                result = PURE[name](arguments, self.meter)
            else:
                result = self._READERS[name](self, arguments, at)
            self.meter.weigh(result)
        except Undecided as undecided:
            return undecided.result
        except BadArguments as error:
            raise _usage(name, str(error), at) from None
        except BadProperty as error:
            error.path = (*at, name, *error.path) if error.path else at
            raise
        self.results[at] = result
        return result

    def condition(self, node: Any, at: Path) -> bool | Unknown:
        """Evaluate a condition: a boolean, a condition's name, or a call such as `equals`.

        What it reads is not recorded, because which branch a hidden parameter chooses is no secret.
        """
        outer_calls = self._calls
        outer_reads = self.reads
        self._calls = calls(self._version, True)
        self.reads = []
        try:
            value = self.value(node, at)
        finally:
            self._calls = outer_calls
            self.reads = outer_reads
        if isinstance(value, str):
            return self._named_condition(value, at)
        if not isinstance(value, bool | Unknown):
            raise mismatch("a condition's name, true, false or a function such as equals", value, *at)
        return value

    def _named_condition(self, name: str, at: Path) -> bool | Unknown:
        """Return the value of a declared condition, which is evaluated only once. Raises BadName for a cycle."""
        decided = self._context.conditions
        declared = self._context.template.conditions
        if name not in decided:
            if name not in declared:
                raise unknown("condition", name, declared, *at)
            if name in self._open_conditions:
                raise BadName(f"the condition {name} depends on itself; remove this use of it", *at)
            if sum(self._open_conditions.values()) > DEPTH_MAX:
                raise TooLarge("conditions refer to each other too deeply; define each after those that it uses", *at)
            self._open_conditions[name] = len(at)
            try:
                decided[name] = self.condition(declared[name], ("conditions", name))
            finally:
                del self._open_conditions[name]
        return decided[name]

    def _logic(self, name: str, node: Any, at: Path) -> bool | Unknown:
        """Evaluate `not`, `and` or `or`. The result is `Unknown` only if the known operands don't decide it."""
        if name == "not":
            value = self.condition(node, at)
            return value if isinstance(value, Unknown) else not value
        if not isinstance(node, list) or not node:
            raise _usage(name, "needs a list", at)
        values = [self.condition(each, (*at, index)) for index, each in enumerate(node)]
        decisive = name == "or"
        if decisive in values:
            return decisive
        return first_unknown(values) or not decisive

    def _if(self, node: Any, at: Path) -> Any:
        """Evaluate `if`.

        Under an unknown condition both branches are checked, and the result is known only if they agree.
        """
        if not isinstance(node, list) or len(node) not in (2, 3):
            raise _usage("if", "needs a condition and its values", at)
        if len(node) == 2 and self._version < WALLABY:
            raise BadName(needs("`if` without a third argument", WALLABY), *at)
        holds = self.condition(node[0], (*at, 0))
        arguments = [*node, _OMITTED]
        if not isinstance(holds, Unknown):
            index = 1 if holds else 2
            return self._walk(arguments[index], (*at, index))
        result = Unknown(holds.resource)
        first = self._evaluate_uncertain(arguments[1], (*at, 1), result)
        second = self._evaluate_uncertain(arguments[2], (*at, 2), result)
        if first == second and repr(first) == repr(second):  # 1 equals True
            return first
        may_omit = any(each is _OMITTED or type(each) is _MaybeOmitted for each in (first, second))
        return _MaybeOmitted(result) if may_omit else result

    def _evaluate_uncertain(self, node: Any, at: Path, fallback: Unknown) -> Any:
        """Evaluate a branch that may never be used, and return `fallback` if that fails.

        Only a wrong name or size is raised, because it is a mistake for certain.
        """
        was_certain = self._is_certain
        self._is_certain = False
        try:
            return self._walk(node, at)
        except (BadName, TooLarge):
            raise
        except BadProperty:
            return fallback
        finally:
            self._is_certain = was_certain

    def _get_param(self, arguments: Any, at: Path) -> Any:
        """Evaluate `get_param`: a parameter, or the part of it that a path leads to. A wrong path gives an empty string."""
        name, *path = positional(arguments, 1) if isinstance(arguments, list) else [arguments]
        parameters = self._context.parameters
        hidden = self._context.hidden
        if hidden and (not isinstance(name, str) or name in hidden):
            self.reads.append(Read(at))
        if expect(str, name) not in parameters:
            error = BadName(f"The Parameter ({brief(name)}) was not provided.")
            advice = correction(name, parameters)
            error.hint = advice[0].upper() + advice[1:] if advice else "Declare it under `parameters`."
            raise error
        value = parameters[name]
        for key in path:
            if isinstance(value, Unknown):
                raise Undecided(value)
            try:
                convert = str if isinstance(value, dict) else int
                value = value[convert(known(key))]
            except (LookupError, TypeError, ValueError):
                return ""  # as Heat
        return value

    def _resource(self, name: Any, attribute: list[Any] | None, at: Path) -> Definition[Any]:
        """Return the definition of the resource that a call names, and record the read.

        `attribute` is None for `get_resource`. Raises BadProperty if there is no such resource, or the name comes from one.
        """
        where = (*at, "get_attr", 0) if attribute is not None else at
        # The latest reads are those of this call's own arguments.
        for read in reversed(self.reads):
            if read.at[: len(at)] != at:
                break
            if read.resource and read.at[: len(where)] == where[: len(read.at)]:
                raise BadName("a resource's name can't come from a resource; write the name itself")
        if isinstance(name, Unknown):
            self.reads.append(Read(at))  # it may turn out to be a secret
        if expect(str, name) not in self._context.resources:
            if name in self._context.template.resources:
                raise LeftOut(f"the condition of {name} is false; use it within `if`, or under the same condition")
            kind = BadName if attribute is None else BadCall
            if name in self._context.parameters:
                raise kind(f"{name} is a parameter, not a resource; write {{get_param: {name}}}")
            raise kind(str(unknown("resource", name, self._context.resources)))
        self.reads.append(Read(at, name, attribute, self._is_certain))
        return self._context.resources[name]

    def _get_resource(self, name: Any, at: Path) -> Any:
        """Evaluate `get_resource`: the resource's reference, or `Unknown` without a resolver."""
        self._resource(name, None, at)
        if self._resolver:
            return self._resolver.reference(name)
        return Unknown(self._context.path + name, is_reference=True)

    def _get_attr(self, arguments: Any, at: Path) -> Any:
        """Evaluate `get_attr`, and check that the type has the attribute. `Unknown` without a resolver."""
        name, *path = positional(arguments, 1)
        schema = self._resource(name, path, at).schema
        if path and not schema.has_attribute(expect(str, path[0])):
            if advice := unsupported_message(schema, path[0], is_attribute=True):
                raise BadName(advice)
            raise BadCall(f"{name} has no attribute {brief(path[0])}; {suggestion(path[0], schema.attributes)}")
        if not all(isinstance(key, str | int) for key in known(path)):
            raise BadArguments("takes only strings and whole numbers")
        if self._resolver:
            return self._resolver.attribute(name, path)
        return Unknown(self._context.path + name)

    def _ref(self, name: Any, at: Path) -> Any:
        """Evaluate `Ref`: as `get_resource` for the name of a resource, else as `get_param`."""
        is_resource = expect(str, name) in self._context.resources
        return self._get_resource(name, at) if is_resource else self._get_param(name, at)

    def _get_file(self, name: Any, _: Path) -> str:
        """Evaluate `get_file`: the text of a file that was sent with the template."""
        return self._context.read_file(expect(str, name))

    def _facade(self, name: Any, at: Path) -> Any:
        """Evaluate `resource_facade`: the metadata, update policy or deletion policy of the parent resource."""
        section = _FACADE.get(expect(str, name), name)
        if section not in _FACADE.values():
            raise unknown("section", name, _FACADE.values())
        if self._context.facade is None:
            raise BadProperty("resource_facade works only in a nested template; use a parameter")
        if self._context.is_facade_secret:
            self.reads.append(Read(at))
        return self._context.facade[section]

    _READERS: ClassVar[dict[str, Callable[[Any, Any, Path], Any]]] = {
        "get_param": _get_param,
        "get_resource": _get_resource,
        "get_attr": _get_attr,
        "get_file": _get_file,
        "resource_facade": _facade,
        "Ref": _ref,
        "Fn::ResourceFacade": _facade,
    }


def _usage(name: str, problem: str, at: Path) -> BadProperty:
    """Make the error for a wrong call of a function, which says how to call it."""
    function = (FUNCTIONS | CONDITION_FUNCTIONS)[name]
    return BadProperty(f"{name} {problem}; write {name}: {function.usage}", *at)
