"""Requests about stacks. `name` is a stack's name or id. A change is answered once it is recorded and in progress.

Nested stacks can be read, and their resources take signals and marks. A deleted stack can be read by its id for a day.
"""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING, Any, Final

from scheduler.requests.base import AnswerJson, InProject, Request

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from scheduler.answers.as_json.stacks import StackDetailsJson, StackEventJson, StackJson, StackResourceJson
    from scheduler.answers.scaling_stacks import ScalingStack
    from scheduler.answers.stacks import (
        StackDetails,
        StackDocuments,
        StackResource,
        StackSummary,
    )
    from scheduler.records.applications.stack_source import StackSource
    from scheduler.records.applications.stacks import StackEventRecord

CONSENT_TAG: Final = "destroy-data:"
"""With a resource's path after it, a tag that acts like `UpdateStack.destroy_data`. It is not stored."""


def has_consent(path: str, consent: Iterable[str]) -> bool:
    """Tell whether `consent` covers the resource at `path`. Consent for a nested stack covers all that is in it."""
    return any(f"{path}/".startswith(f"{each}/") for each in consent)


class CreateStack(InProject["StackSummary", AnswerJson["StackJson"]], action="stack.create"):
    """Begin to create a stack.

    `timeout_s` 0 is an hour. `api_url` begins the signal URLs: `https://HOST:PORT/orchestration`.
    """

    source: StackSource = field(repr=False)
    tags: tuple[str, ...] = ()
    timeout_s: float = 0.0
    rolls_back: bool = False
    api_url: str = ""
    id: str = field(default="", kw_only=True)


class UpdateStack(InProject["StackSummary", AnswerJson["StackJson"]], action="stack.update"):
    """Begin to update a stack, in place of a creation or update that is in progress. None keeps a setting.

    patch          lay `source` over the stack's present one, without the parameters in `clear_parameters`
    converge       read each resource first, and undo changes that were made outside the stack
    destroy_data   the paths of the resources whose data this update may destroy; a nested stack's covers all in it
    revision       refuse unless the stack is still at this revision
    """

    source: StackSource = field(repr=False)
    patch: bool = False
    clear_parameters: tuple[str, ...] = ()
    converge: bool = False
    destroy_data: tuple[str, ...] = ()
    revision: int | None = None
    tags: tuple[str, ...] | None = None
    timeout_s: float | None = None
    rolls_back: bool | None = None
    api_url: str = ""


class DeleteStack(InProject["StackSummary", AnswerJson["StackJson"]], action="stack.delete"):
    """Delete a stack in any state, with all that it has created."""


class CancelStack(InProject["StackSummary", AnswerJson["StackJson"]], action="stack.cancel"):
    """Stop the operation in progress. Only a creation or an update can be rolled back.

    Without a rollback, the steps that are under way finish. A second such request stops those too.
    """

    roll_back: bool = True


class CheckStack(InProject["StackSummary", AnswerJson["StackJson"]], action="stack.check"):
    """Compare a stack with the cloud.

    Resources that were changed outside it become `CHECK_FAILED`; the next update repairs them.
    """


class SuspendStack(InProject["StackSummary", AnswerJson["StackJson"]], action="stack.suspend"):
    """Suspend the stack's servers and alarms."""


class ResumeStack(InProject["StackSummary", AnswerJson["StackJson"]], action="stack.resume"):
    """Undo `SuspendStack`."""


class ListStacks(Request["tuple[StackSummary, ...]", AnswerJson["list[StackJson]"]], action="stack.list"):
    """List all stacks, or those of a project, by name."""

    project: str = ""
    with_nested: bool = False
    with_deleted: bool = False


class ListScalingStacks(Request["tuple[ScalingStack, ...]"], action="stack.scaling-list"):
    """List the stacks that depend on their user's rights between operations: all, or those of a project."""

    project: str = ""


class FindStack(Request["StackSummary", AnswerJson["StackJson"]], action="stack.state-show"):
    """Show a stack's summary. This is the cheap way to poll a stack: it loads no template."""

    name: str
    project: str = ""


class ShowStack(Request["StackDetails", AnswerJson["StackDetailsJson"]], action="stack.show"):
    """Show a stack with its parameters and outputs.

    Without `resolve_outputs`, outputs have only their keys and descriptions. With `output`, all others do.
    """

    name: str
    project: str = ""
    resolve_outputs: bool = True
    output: str = ""


class ShowStackDocuments(Request["StackDocuments"], action="stack.template-show"):
    """Show the stack's template, environment and files."""

    name: str
    project: str = ""


class ListStackResources(
    Request["tuple[StackResource, ...]", AnswerJson["list[StackResourceJson]"]], action="stack.resource-list"
):
    """List a stack's resources. `with_attributes` reads each one from the cloud."""

    name: str
    project: str = ""
    nested_depth: int = 0
    with_attributes: bool = False


class ShowStackResource(Request["StackResource"], action="stack.resource-show"):
    """Show a resource, by its name or path, with its metadata and present attributes.

    `with_attributes` names further ones.
    """

    name: str
    project: str = ""
    resource_name: str = ""
    with_attributes: tuple[str, ...] = ()


class ListStackEvents(
    Request["tuple[StackEventRecord, ...]", AnswerJson["list[StackEventJson]"]], action="stack.event-list"
):
    """List the events that follow the one whose id is `marker`, in the chosen order. `limit` 0 gives all."""

    name: str
    project: str = ""
    resource_name: str = ""
    nested_depth: int = 0
    marker: str = ""
    limit: int = 0
    newest_first: bool = False


class MarkStackResource(InProject[None], action="stack.mark"):
    """Mark a resource as unhealthy or healthy.

    The next update replaces an unhealthy one. It may be named by path or physical id.
    """

    resource_name: str
    is_unhealthy: bool = True
    reason: str = ""


class SignalStackResource(InProject[None], action="stack.signal"):
    """Signal a resource. The body `{"unset_hook": "pre-create"}` clears a hook. Any other goes to the resource's type."""

    resource_name: str
    body: Mapping[str, Any] = field(default_factory=dict, repr=False)


class SignalWithSecret(Request[None], action="stack.signal-by-url"):
    """A signal to `API_URL/signal/RESOURCE_ID/SECRET`. A wrong secret is NOT_FOUND.

    The secret is the only credential, so the front end asks as an administrator.
    """

    resource_id: str
    secret: str = field(repr=False)
    body: Mapping[str, Any] = field(default_factory=dict, repr=False)
