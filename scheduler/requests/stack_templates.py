"""Requests about the template language, which need no stack."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.answers.stack_templates import ResourceTypeDetails, TemplateReport, TemplateVersion
    from scheduler.records.applications.stack_source import StackSource


class ValidateTemplate(Request["TemplateReport"], action="stack.validate", reads=True):
    """Check a template without the cloud. Its parameters need no values."""

    project: str
    source: StackSource = field(repr=False)
    show_nested: bool = False


class ListResourceTypes(Request["tuple[ResourceTypeDetails, ...]"], action="stack.type-list"):
    """List the types by name. An old name has an entry of its own."""


class ListTemplateVersions(Request["tuple[TemplateVersion, ...]"], action="stack.version-list"):
    """List the versions of HOT, oldest first."""

    with_conditions: bool = False
