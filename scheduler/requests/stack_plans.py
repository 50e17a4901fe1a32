"""Requests for the plans of stacks. They change nothing, but a plan tells whether a guess at a secret is right.

So only those who may change a stack may plan it.
"""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject

if TYPE_CHECKING:
    from scheduler.answers.as_json.stacks import PlanJson
    from scheduler.answers.stack_plans import StackPlan
    from scheduler.records.applications.stack_source import StackSource


class PlanStack(InProject["StackPlan", AnswerJson["PlanJson"]], action="stack.plan", reads=True):
    """What `UpdateStack` would do. If there is no such stack, or with `is_new`, what `CreateStack` would."""

    source: StackSource = field(repr=False)
    patch: bool = False
    clear_parameters: tuple[str, ...] = ()
    converge: bool = False
    is_new: bool = False
    with_properties: bool = False


class PlanStackDeletion(InProject["StackPlan", AnswerJson["PlanJson"]], action="stack.plan-deletion", reads=True):
    """What `DeleteStack` would do."""
