"""What all stacks of a tree share: the files, each parsed once, the environment, the types and the limits."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from typing import Any, Generic

from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.hot import limits
from scheduler.stacks.hot.advice import type_advice
from scheduler.stacks.hot.definition import S
from scheduler.stacks.hot.document import Document
from scheduler.stacks.hot.environment import Environment
from scheduler.stacks.hot.errors import BadName, TemplateError, brief, unknown
from scheduler.stacks.hot.limits import Meter, Total
from scheduler.stacks.hot.pacing import Overrun, paced
from scheduler.stacks.hot.patches import Patches
from scheduler.stacks.hot.references import TEMPLATE_ENDINGS, find_file
from scheduler.stacks.hot.schema import UNKNOWN, BadProperty, Values
from scheduler.stacks.hot.template import NestedSchema, Template, parse_template


class Library(Generic[S]):
    """The parsed templates, the environment and the limits that a tree of stacks shares.

    Its methods raise TemplateError.

    Without `need_values`, a parameter that lacks a value is `Unknown`.

    patches    hide the mistakes that are already known, so that further ones can be found
    warnings   what a plan says about the source without refusing it, as the keys of a map
    resources  the counts of resources, by whether their stacks are samples
    """

    root: Template
    environment: Environment

    def __init__(
        self, source: StackSource, types: Mapping[str, S], *, need_values: bool, patches: Patches | None = None
    ) -> None:
        self._source = source
        self._source_chars = checked_chars(source)
        self._patches = patches or Patches()
        self.warnings: dict[str, None] = {}
        self.files = source.files
        self.types = types
        self.need_values = need_values
        self.work = Total(limits.WORK_BYTES_MAX, limits.TOO_MUCH)
        self.resources = {is_sample: Total(limits.RESOURCES_MAX, limits.TOO_MANY) for is_sample in (False, True)}
        self.nested: dict[str, NestedSchema] = {}
        self._meter = Meter(limits.PARSED_BYTES_MAX)

    def read(self) -> None:
        """Parse the top template and the environments."""
        source = self._source
        self.root = self._parse(source.name, source.template)
        self.environment = Environment(self.root.parameters)
        for each in source.environments:
            looks_like_file_name = each.endswith((*TEMPLATE_ENDINGS, ".env")) and len(each.split()) == 1
            if looks_like_file_name and each not in self.files:
                raise TemplateError(f"the environment {brief(each)} was not sent; add it to the request's files")
            name = each if each in self.files else "environment"
            text = self.files.get(each, each)
            self.environment.add(self._document(name, text), self.files, self._meter)
        for name, value in source.parameters.items():
            if value is not None:
                self.environment.parameters[name] = value
                self.environment.origins.pop(("parameters", name), None)

    def _document(self, name: str, text: str) -> Document:
        """Parse a file, and apply the patches that hide its known mistakes."""
        document = Document(name, text, self._meter)
        document.data = self._patches.applied(name, document.data)
        return document

    def _parse(self, name: str, text: str) -> Template:
        """Parse a template, and add its harmless mistakes to the warnings."""
        template = parse_template(self._document(name, text), self._meter)
        for mistake in template.harmless:
            self.warn(mistake, "It has no effect.")
        return template

    def warn(self, mistake: TemplateError, consequence: str = "") -> None:
        """Note a mistake that does not keep the stack from working."""
        if len(self.warnings) < limits.WARNINGS_MAX:
            text = str(mistake)
            stop = "" if text.endswith((".", "?")) else "."
            self.warnings[f"{text}{stop} {consequence}".strip()] = None

    @property
    def size_bytes(self) -> int:
        """Return roughly how much memory the library and its stacks take."""
        return self._source_chars + self._meter.spent_bytes + self.work.used

    def parameters(
        self, template: Template, given: Values, locate: Callable[[str, BadProperty], TemplateError], total: Meter
    ) -> dict[str, Any]:
        """Return the checked values of a template's parameters: those given, else the environment's defaults, else its own.

        `locate` gives a mistake its file and line, and `total` is charged for the work. Raises TemplateError.
        """
        found = {}
        meter = Meter()
        mistaken: Container[str] = self._patches.parameters
        for name in given:
            if name not in template.parameters and name not in mistaken:
                problem = f"The Parameter ({brief(name)}) was not defined in template"
                raise locate(name, unknown("parameter", name, template.parameters, problem=problem))
        for name, parameter in paced(template.parameters.items()):
            value = given.get(name)
            if value is None:
                value = self.environment.parameter_defaults.get(name)
            if value is None:
                value = parameter.default
            if name in mistaken or (value is None and not self.need_values):
                value = UNKNOWN
            if value is None:
                raise locate(name, BadName(f"The Parameter ({name}) was not provided. Give it a value or a default."))
            try:
                found[name] = parameter.check(value, meter)
            except BadProperty as error:
                raise locate(name, error) from None
        total.spend(meter.spent_bytes + len(found) * limits.NODE_BYTES * 2)
        return found

    def file_key(self, reference: str, referrer: str) -> str:
        """Return the key in `files` of a file that the file `referrer` refers to. Raises BadName if it was not sent."""
        key = find_file(reference, referrer, self.files)
        if key is None:
            advice = "the controller fetches no URL, so send" if "://" in reference else "send"
            raise BadName(f"the file {brief(reference)} is missing; {advice} it with the template")
        return key

    def read_file(self, reference: str, referrer: str) -> str:
        """Return the text of a file that the file `referrer` refers to. Raises BadName if it was not sent."""
        return self.files[self.file_key(reference, referrer)]

    def template(self, reference: str, referrer: str) -> NestedSchema:
        """Return the schema of the nested template that a resource's type names, if that is none of `types`.

        Raises BadProperty for an unknown type or a missing file, and TemplateError.
        """
        if not reference.endswith(TEMPLATE_ENDINGS) and not find_file(reference, referrer, self.files):
            advice = type_advice(reference, [*self.types, *self.environment.registry])
            raise BadName(f"unknown resource type {brief(reference)}; {advice}")
        key = self.file_key(reference, referrer)
        return self.parsed(key, self.files[key])

    def parsed(self, key: str, text: str) -> NestedSchema:
        """Parse a nested template, unless one of that name has been parsed. Raises TemplateError."""
        if key not in self.nested:
            spent_bytes = self._meter.spent_bytes
            try:
                template = self._parse(key, text)
            except Overrun:  # each member of a group may try this file before one has finished it
                self._meter.rewind(spent_bytes)
                raise
            self.nested[key] = NestedSchema(template, self.environment.parameter_defaults)
        return self.nested[key]


def checked_chars(source: StackSource) -> int:
    """Return the number of characters in a source. Raises TemplateError beyond a limit."""
    if len(source.parameters) > limits.DECLARED_COUNT_MAX:
        raise TemplateError(f"a template can have {limits.DECLARED_COUNT_MAX:,} parameters; combine some in a map")
    if len(source.files) + len(source.environments) > limits.FILES_MAX:
        raise TemplateError(f"a stack can have {limits.FILES_MAX:,} files; combine some")
    environments = (source.files.get(each, each) for each in source.environments)
    chars = sum(map(len, (source.template, *source.files, *source.files.values(), *environments)))
    if chars > limits.SOURCE_BYTES_MAX:
        raise TemplateError(
            f"a template and its files can have {limits.SOURCE_BYTES_MAX // limits.MIB} MiB; "
            "let servers download large files from a bucket"
        )
    return chars
