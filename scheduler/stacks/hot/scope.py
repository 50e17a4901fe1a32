"""A template with the values of its parameters: one stack of a tree. The way into this package.

Idea: binding evaluates each resource once, with `Unknown` for whatever comes from another. These drafts give the mistakes,
the order and the secrets before anything exists. A nested stack is bound when its properties are known; until then a
`sample` of it, bound to the draft, answers for it.

Invariant: public methods raise only TemplateError, which shows no hidden value.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Generic, NamedTuple

from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.hot.definition import Definition, Evaluated, Identity, Resolver, S
from scheduler.stacks.hot.environment import MASK
from scheduler.stacks.hot.errors import Path, TemplateError, TooLarge, as_text, prefixed
from scheduler.stacks.hot.evaluation import Context, Evaluation, Read
from scheduler.stacks.hot.inline import INLINE_TYPE, inline_schema
from scheduler.stacks.hot.library import Library
from scheduler.stacks.hot.limits import NESTING_MAX, NODE_BYTES, TYPE_LENGTH_MAX, WARNINGS_MAX, WORK_BYTES_MAX, Meter
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.registry import Registry, marks
from scheduler.stacks.hot.resources import Draft, dependencies, draft_resource, evaluate_resource, sample_members
from scheduler.stacks.hot.schema import UNKNOWN, BadProperty, Member, Schema, Unknown, Values, first_unknown
from scheduler.stacks.hot.secrets import Secrets, below, redact, secret_keys
from scheduler.stacks.hot.template import NestedSchema, Template


class _Parent(NamedTuple):
    """The resource whose nested stack a scope is."""

    scope: Scope[Any]
    name: str
    values: Evaluated


def bind(
    source: StackSource, types: Mapping[str, S], identity: Identity | None = None, *, need_values: bool = True
) -> Scope[S]:
    """Parse a source, and return its top stack. `validation.validate` checks the outputs and what is nested."""
    return bind_library(Library(source, types, need_values=need_values), identity)


def bind_library(library: Library[S], identity: Identity | None = None) -> Scope[S]:
    """Read a new library, and return its top stack."""
    library.read()
    return Scope(library, library.root, identity or Identity(), None)


class Scope(Generic[S]):
    """One stack.

    path        empty, or the names of the resources above it, each followed by `/`
    given       the values that the user or the parent gave, before conversion
    hidden      the parameters that are declared hidden, or were given a secret
    resources   those whose conditions hold, each after its dependencies
    outputs     descriptions by name
    schema      of the resource whose nested template it is; None for the top stack and for a group
    """

    def __init__(
        self,
        library: Library[S],
        template: Template,
        identity: Identity,
        parent: _Parent | None,
        is_sample: bool = False,
    ) -> None:
        self.library = library
        self.template = template
        self.environment = library.environment
        self.path: str = f"{parent.scope.path}{parent.name}/" if parent else ""
        self.given: Values = {} if parent else self.environment.parameters
        self.schema: NestedSchema | None = None
        passed: Set[str] = frozenset()
        if parent:
            definition = parent.scope.resources[parent.name]
            if isinstance(definition.schema, NestedSchema):
                self.schema = definition.schema
                self.given = self.schema.arguments(parent.values.properties)
                places = parent.scope.secrets.places[parent.name]
                passed = self.schema.secret_arguments(definition.secret, places)
        self.hidden = frozenset(name for name, each in template.parameters.items() if each.hidden or name in passed)
        self.outputs = {
            name: str(each.get("description") or "No description given") for name, each in template.outputs.items()
        }
        self.parameters: dict[str, Any] = {}
        self.resources: dict[str, Definition[S]] = {}
        self.drafts: dict[str, Draft] = {}
        self.secrets: Secrets = Secrets(self)
        self._parent = parent
        self._identity = identity
        self._is_sample = is_sample
        # Heat's /validate does not look at properties below the top stack, and its tests rely on that.
        self._is_lax = bool(parent and template.version and not library.need_values)
        self._sample_identity = Identity(project_id=identity.project_id)
        self._grouped: set[str] = set()
        self._mapped_by: dict[str, str] = {}
        self._samples: dict[str, tuple[Scope[S], int] | None] = {}
        meter = Meter(WORK_BYTES_MAX)
        try:
            self.parameters = library.parameters(template, self.given, self.parameter_error, meter)
            self._registry: Registry = self._make_registry(meter)
            self._context = self._make_context()
            self._define_resources(meter)
            self._draft_resources(meter)
        except BadProperty as error:
            raise self.error(error) from None

    def _make_registry(self, meter: Meter) -> Registry:
        """Return the resource registry as this stack sees it."""
        if not self._parent:
            return self.environment.top_registry(meter)
        scope, name, _ = self._parent
        return scope._registry.below(name, scope._mapped_by.get(name, ""), meter)

    def _make_context(self) -> Context:
        """Collect what the stack's functions can see: parameters, resources, files, and the parent resource's sections."""
        library = self.library
        file = self.template.document.name
        facade: Values | None = None
        is_secret = False
        if self._parent:
            scope, name, values = self._parent
            policy = {key: each for key, each in values.update_policy.items() if each is not None}
            deletion = scope.resources[name].deletion_policy
            facade = {"metadata": values.metadata, "update_policy": policy, "deletion_policy": deletion}
            is_secret = any(path[:1] != ("properties",) for path in scope.secrets.places[name])
        elif not library.need_values:
            facade = dict.fromkeys(("metadata", "update_policy", "deletion_policy"), UNKNOWN)
        return Context(
            self.template,
            self.path,
            self._identity.parameters() | self.parameters,
            self.hidden,
            self.resources,
            partial(library.read_file, referrer=file),
            facade,
            is_secret,
        )

    def _decide_conditions(self, evaluation: Evaluation) -> None:
        """Decide each condition in the order of the template. A wrong one stays undecided, and fails where it is used."""
        wrong_count = 0
        for name in self.template.conditions:
            try:
                evaluation.condition(name, ("conditions", name))
            except BadProperty as error:
                wrong_count += 1
                if isinstance(error, TooLarge) or wrong_count > WARNINGS_MAX:
                    raise
                self.library.warn(self.error(error), "Nothing may use this condition.")

    def _define_resources(self, meter: Meter) -> None:
        """Decide the conditions, and fill `resources` with the definition of each resource that may exist."""
        evaluation = Evaluation(self._context)
        types = self.library.types
        self._decide_conditions(evaluation)
        for name, body in paced(self.template.resources.items()):
            holds = evaluation.holds(body, ("resources", name))
            if holds is False:
                continue
            try:
                if len(as_text(body["type"])) > TYPE_LENGTH_MAX:
                    raise TooLarge(f"a type can have {TYPE_LENGTH_MAX:,} characters; shorten the file's name")
                entries = self._registry.entries(name)
                target, key = self._registry.resolve(body["type"], entries, types)
                kind = types.get(target)
                referrer = "" if key else self.template.document.name
                schema: Schema = kind or self.library.template(target, referrer)
            except BadProperty as error:
                raise prefixed(error, "resources", name, "type") from None
            if kind and target == INLINE_TYPE:
                kind = None
                schema = inline_schema(self.library, self._context, name, meter)
            self._mapped_by[name] = "" if target in types else key
            definition = Definition(name, body["type"], kind, schema, is_certain=holds is True)
            self.resources[name] = definition
            if entries:
                definition.hooks = marks(entries, "hooks")
                definition.restricted_actions = marks(entries, "restricted_actions")
        count = len(self.template.resources) + len(self.template.conditions) + len(self.outputs)
        meter.spend(evaluation.meter.spent_bytes + count * NODE_BYTES * 8)
        self.library.resources[self._is_sample].set((self.path,), len(self.resources))

    def _draft_resources(self, meter: Meter) -> None:
        """Evaluate a draft of each resource. Then sort `resources` by their dependencies, and trace their secrets."""
        for name, definition in self.resources.items():
            with self._evaluating(None, "resources", name) as evaluation:
                body = self.template.resources[name]
                self.drafts[name] = draft_resource(definition, body, evaluation, is_lax=self._is_lax)
        inherited: set[Path] = set()
        if self._parent and not self.template.version:
            scope, group, _ = self._parent
            key = scope.resources[group].schema.member_property
            places = scope.secrets.places[group]
            inherited = below(places, "properties", key) if key else {() for _ in places}
        order = dependencies(self.template, self.resources, self.drafts, self.path, meter)
        meter.spend(len(inherited) * len(order) * NODE_BYTES)
        self.library.work.set((self.path,), meter.spent_bytes)
        for name, depends_on in paced(order.items()):
            definition = self.resources.pop(name)
            self.resources[name] = definition  # moves it to the end
            secret = self.secrets.trace(name, inherited)
            definition.depends_on = depends_on
            definition.secret = secret

    def evaluate(self, name: str, resolver: Resolver) -> Evaluated:
        """Return a resource's values, with what it reads from others. The resolver is asked only about its dependencies."""
        draft = self.drafts[name]
        definition = self.resources[name]
        used = {read.resource for read in draft.reads if read.resource}
        if not used or not draft.is_usable or not used <= definition.depends_on:
            return draft.values
        with self._evaluating(resolver, "resources", name) as evaluation:
            return evaluate_resource(definition, self.template.resources[name], evaluation, is_lax=self._is_lax)

    def output(self, name: str, resolver: Resolver | None) -> Any:
        """Return the value of an output. None if its condition is false."""
        with self._evaluating(resolver, "outputs", name) as evaluation:
            return evaluation.output(name)

    def output_values(self, names: Iterable[str], resolver: Resolver) -> tuple[dict[str, Any], dict[str, str]]:
        """Evaluate outputs. Return their values by name, and the errors of those that have none."""
        values = {}
        errors = {}
        for name in names:
            try:
                values[name] = self.output(name, resolver)
            except TemplateError as error:
                errors[name] = error.problem
        return values, errors

    def as_attributes(self, resolver: Resolver) -> tuple[dict[str, Any], dict[str, str]]:
        """Return all that `get_attr` can read of this nested stack, and the errors of the outputs that have no value.

        That is its outputs, `resource.NAME` and `resource.NAME.ATTRIBUTE`.
        """
        values, errors = self.output_values(self.outputs, resolver)
        if self.schema:
            values = self.schema.as_attributes(values, errors, self._identity.stack_name)
        for name, definition in paced(self.resources.items()):
            own = resolver.attribute(name, []) or {}
            if isinstance(own, Unknown):
                own = dict.fromkeys(definition.schema.attributes, own)
            values[f"resource.{name}"] = resolver.reference(name)
            values |= {f"resource.{name}.{key}": each for key, each in own.items()}
        return values, errors

    def output_reads(self, name: str) -> list[Read]:
        """Return the resources and hidden values that an output reads, up to its first mistake."""
        with self._evaluating(None, "outputs", name) as evaluation, suppress(BadProperty):
            evaluation.output(name)
        return evaluation.reads

    def is_secret_output(self, name: str) -> bool:
        """Whether an output reads a hidden parameter or a secret attribute."""
        return self.secrets.in_output(name)

    def is_secret_attribute(self, name: str, path: Sequence[Any] | None) -> bool:
        """Whether an attribute of a resource is secret. An empty path asks about any, and None about `get_resource`."""
        return self.secrets.in_attribute(name, path)

    def child(self, name: str, evaluated: Evaluated, identity: Identity, *, is_sample: bool = False) -> Scope[S]:
        """Bind and return the nested stack of a resource whose type is a template."""
        schema = self.resources[name].schema
        assert isinstance(schema, NestedSchema)
        return self._nest(schema.template, identity, _Parent(self, name, evaluated), is_sample)

    def group(
        self, name: str, members: Mapping[str, Member], identity: Identity, *, is_sample: bool = False
    ) -> Scope[S]:
        """Bind and return the nested stack whose resources are the members of the group `name`."""
        if not is_sample and name in self._grouped:  # or members that come and go would use up the limits
            for total in (self.library.work, *self.library.resources.values()):
                total.forget(f"{self.path}{name}/")
        if not is_sample:
            self._grouped.add(name)
        bodies = {
            key: {"type": each.type, "properties": each.properties, "metadata": each.metadata}
            for key, each in members.items()
        }
        parent = _Parent(self, name, Evaluated({}, {}, {}))
        return self._nest(Template(self.template.document, bodies), identity, parent, is_sample)

    def _nest(self, template: Template, identity: Identity, parent: _Parent, is_sample: bool) -> Scope[S]:
        """Bind a template as a stack below this one. Raises TemplateError if stacks are nested too deeply."""
        if self.path.count("/") >= NESTING_MAX:
            problem = f"stacks are nested more than {NESTING_MAX} deep; check that no template includes itself"
            raise self.error(TooLarge(problem, "resources", parent.name, "type"))
        return Scope(self.library, template, identity, parent, is_sample)

    def sample(self, name: str) -> tuple[Scope[S], int] | None:
        """Return a resource's nested stack as far as it is known now, and how many times the real one repeats it.

        None if the resource has no nested stack. A group's sample has one member, which stands for all.
        """
        if name not in self._samples:
            self._samples[name] = self._bind_sample(name)
        return self._samples[name]

    def _bind_sample(self, name: str) -> tuple[Scope[S], int] | None:
        """Bind a resource's nested stack to the resource's draft. Returns what `sample` does, without its cache."""
        definition = self.resources[name]
        draft = self.drafts[name]
        if definition.type is None:
            return self.child(name, draft.values, self._sample_identity, is_sample=True), 1
        if not draft.is_usable or definition.external_id is not None:
            return None
        try:
            members, count = sample_members(definition.schema, draft.values)
            self.library.work.set((self.path, "members", name), count * draft.size_bytes // 4)
        except BadProperty as error:
            raise self.locate(name, error) from None
        if not members:
            return None
        if self.is_off(name):
            return self._sample_of_none(name, members)
        return self.group(name, members, self._sample_identity, is_sample=True), count

    def is_off(self, name: str) -> bool:
        """Whether a resource is a group that certainly has no members until the stack is updated."""
        schema = self.resources[name].schema
        values = self.drafts[name].values
        return schema.is_off_when_empty and schema.members(values.properties, {}, values.update_policy) == {}

    def _sample_of_none(self, name: str, members: Mapping[str, Member]) -> tuple[Scope[S], int] | None:
        """Bind the member that an empty group would have, with all below it. None, and a warning, if that fails."""
        try:
            sample = self.group(name, members, self._sample_identity, is_sample=True)
            sample._sample_all()
        except TemplateError as error:
            if isinstance(error.cause, TooLarge):
                raise
            self.library.warn(error, f"This matters once the group {name} has members.")
            return None
        return sample, 0

    def _sample_all(self) -> None:
        """Bind the samples of all nested stacks, at any depth, so that their mistakes are raised."""
        for name in paced(self.resources):
            if sample := self.sample(name):
                sample[0]._sample_all()

    def shown_parameters(self) -> dict[str, str]:
        """Return the parameters and pseudo parameters as the API shows them: as text, with the hidden ones masked."""
        shown = {name: "" if isinstance(each, Unknown) else each for name, each in self._identity.parameters().items()}
        for name, value in paced(self.parameters.items()):
            shown[name] = MASK if name in self.hidden else self.template.parameters[name].as_text(value)
        return shown

    def check_immutable(self, old: Values) -> None:
        """Raise TemplateError if an immutable parameter differs from `old`, the `parameters` before an update."""
        changed = [
            name
            for name, value in self.parameters.items()
            if self.template.parameters[name].immutable and not first_unknown(value) and old.get(name, value) != value
        ]
        if changed:
            problem = f"The following parameters are immutable and may not be updated: {', '.join(changed)}"
            raise self.parameter_error(changed[0], BadProperty(problem))

    def redact(self, text: str, name: str = "", properties: Values | None = None) -> str:
        """Mask secrets in a message: the hidden parameters, and the secret ones among these properties of a resource."""
        text = redact(text, self._secret_values(name, properties or {}))
        return self._parent.scope.redact(text) if self._parent else text

    def _secret_values(self, name: str, properties: Values) -> list[Any]:
        """Return the values of the hidden parameters, and of the secret properties of the resource `name`."""
        secret = self.resources[name].secret if name in self.resources else frozenset()
        return [self.parameters.get(key) for key in self.hidden] + [properties.get(key) for key in secret]

    def _mask_keys(self, error: BadProperty, secrets: list[Any]) -> None:
        """Mask the keys of a mistake's path that come from these secrets, also in its message."""
        schema = None
        if len(error.path) > 1 and error.path[0] == "resources" and error.path[1] in self.resources:
            schema = self.resources[str(error.path[1])].schema
        if keys := secret_keys(error.path, self.template.data, schema, secrets):
            error.masks |= dict.fromkeys(keys, MASK)
            error.args = (redact(str(error), keys),)

    def locate(self, name: str, error: BadProperty, properties: Values | None = None) -> TemplateError:
        """Give a file and line to a mistake in a resource's properties."""
        properties = properties or self.drafts[name].values.properties
        problem = self.redact(str(error), name, properties)
        located = BadProperty(problem, "resources", name, "properties", *error.path)
        self._mask_keys(located, self._secret_values(name, properties))
        return self.error(located)

    def parameter_error(self, name: str, error: BadProperty) -> TemplateError:
        """Return the TemplateError for a wrong parameter, with the file and line where its value was written."""
        is_given = self.given.get(name) is not None
        if is_given and self._parent:
            within = self.schema.arguments_at if self.schema else ()
            error.path = ("resources", self._parent.name, "properties", *within, name)
            return self._parent.scope.error(error)
        section = "parameters" if is_given else "parameter_defaults"
        if document := self.environment.origins.get((section, name)):
            return document.error(error, section, name)
        return self.template.document.error(error, "parameters", name)

    def error(self, error: BadProperty) -> TemplateError:
        """Turn a mistake into a TemplateError with its file and line, and without secrets.

        Its path begins at the top of the template. A member's mistake is reported in its group.
        """
        error.args = (self.redact(str(error)),)
        is_in_resource = len(error.path) > 1 and error.path[0] == "resources"
        name = str(error.path[1]) if is_in_resource else ""
        properties = self.drafts[name].values.properties if name in self.drafts else {}
        secrets = self._secret_values(name, properties)
        if below(self.secrets.places.get(name, ()), "properties") and not self.resources[name].secret:
            secrets.append(properties)  # a group's sample is bound before its secret properties are known
        self._mask_keys(error, secrets)
        if self._parent and not (self.template.version and error.path):
            scope, name, _ = self._parent
            key = scope.resources[name].schema.member_property
            if key and error.path:
                error.path = ("resources", name, "properties", key, *error.path[2:])
            else:
                error.path = ("resources", name)
            return scope.error(error)
        return self.template.document.error(error)

    @contextmanager
    def _evaluating(self, resolver: Resolver | None, *at: str) -> Iterator[Evaluation]:
        """Give the block a new evaluation of the part at `at`, and count its work toward the stack's limit.

        A BadProperty from the block becomes a TemplateError without secrets.
        """
        evaluation = Evaluation(self._context, resolver)
        try:
            self.library.work.set((self.path, *at), 0)
            try:
                yield evaluation
            finally:
                self.library.work.set((self.path, *at), evaluation.meter.spent_bytes)
        except BadProperty as error:
            error.path = error.path or at
            secrets = self.secrets.among(evaluation)
            error.args = (redact(str(error), secrets),)
            self._mask_keys(error, secrets)
            raise self.error(error) from None
