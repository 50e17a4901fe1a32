"""An access key for some buckets. Its IAM user is named after the resource's id."""

from __future__ import annotations

from typing import Final

from scheduler.requests.buckets import DeleteBucketKey, PutBucketKey, ShowBucketKey
from scheduler.stacks.hot.schema import Property
from scheduler.stacks.resource_type import Outcome, Resource, ResourceType, Step
from scheduler.stacks.types.lookups import or_none


class BucketKey(ResourceType):
    """An S3 access key for the objects in some of the project's buckets. It can't change settings or delete versions.

    `get_resource` gives the access key.
    """

    name = "Ringstead::BucketKey"
    properties = {
        "buckets": Property(
            "list", "Their names.", required=True, items=Property(), minimum=1, maximum=20, on_change="update"
        ),
        "access": Property(
            "string",
            "With `read`, it only reads and lists.",
            default="write",
            allowed=("read", "write"),
            on_change="update",
        ),
        "serial": Property("string", "Change it to replace the key."),
    }
    attributes = {"access_key": "The access key.", "secret_key": "Its secret.", "user": "The name of its IAM user."}
    secret_attributes = ("secret_key",)

    async def create(self, step: Step) -> Outcome:
        """Set the policy of the key's IAM user. Unless a secret is saved already, make a new key and save its secret."""
        # A key whose secret was never saved is of no use, so a repeat replaces it.
        details = await step.ask(PutBucketKey(*_wanted(step), renew="secret_key" not in step.data))
        if details.secret_key:
            await step.save(access_key=details.access_keys[0], secret_key=details.secret_key)
        return Outcome({**step.data, "user": _user(step)}, step.data["access_key"])

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Check that the key still works and has its policy. None if its user is gone."""
        if not resource.data:
            return None
        details = await or_none(resource.ask(ShowBucketKey(*_wanted(resource))))
        if details is None:
            return None
        access_key = resource.data["access_key"]
        differences = {} if details.has_policy else {"buckets": "its policy was changed outside the stack"}
        fault = "" if access_key in details.access_keys else "the key was disabled or deleted"
        return Outcome(last.attributes, access_key, differences=differences, fault=fault)

    async def delete(self, step: Step) -> None:
        """Delete the key together with its IAM user."""
        await step.ask(DeleteBucketKey(_user(step), step.project))


def _user(resource: Resource) -> str:
    """Return the name of the IAM user that owns a resource's key."""
    return f"stack-{resource.id}"


def _wanted(resource: Resource) -> tuple[str, str, tuple[str, ...], bool]:
    """Return the first fields of a request about the key: its user, project and buckets, and whether it may write."""
    properties = resource.properties
    return _user(resource), resource.project, tuple(properties["buckets"]), properties["access"] == "write"


TYPES: Final = (BucketKey(),)
