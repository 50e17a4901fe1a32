"""What a bucket and a Swift container share.

Idea: the bucket carries its resource's id as a mark, so a bucket of the same name is never taken for it. After each change
the resource saves a digest of the settings that it has set. A digest that differs later shows an outside change.

Invariant: objects are deleted only if the template asks for a purge and the user has agreed to lose the data.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Set
from typing import Any, Final
from urllib.parse import urlsplit

from scheduler.answers.buckets import BucketDetails
from scheduler.errors import ErrorKind
from scheduler.requests.buckets import CheckBucket, DeleteBucket, PutBucket, ShowBucket
from scheduler.stacks.hot.schema import BadProperty, Values, first_unknown
from scheduler.stacks.resource_type import Demand, Outcome, Preview, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.lookups import ignoring, or_none

_IN_THE_WAY: Final = "the bucket {} has objects; empty it, or give its replacement another name"


class BucketType(ResourceType):
    """The steps of a bucket or container. A subclass translates its properties into settings, and names its attributes.

    for_s3          whether it is an S3 bucket rather than a Swift container
    purge_property  the property that lets a deletion remove the objects
    """

    for_s3: bool
    purge_property: str

    def settings(self, key: str, properties: Values, name: str) -> Values:
        """Return the settings of `PutBucket` that the property `key` decides, for the bucket `name`."""
        raise NotImplementedError

    def describe(self, name: str, project: str, details: BucketDetails) -> Values:
        """Return the resource's attributes, from the bucket's details."""
        raise NotImplementedError

    def _settings(self, keys: Iterable[str], properties: Values, name: str) -> dict[str, Any]:
        """Return the settings of `PutBucket` that these properties decide, in the order in which the type declares them."""
        wanted = set(keys)
        found: dict[str, Any] = {}
        for key in self.properties or ():
            if key in wanted:
                found.update(self.settings(key, properties, name))
        return found

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Raise BadProperty if the store would refuse the name or a setting, or a bucket with objects is in the way."""
        if first_unknown(properties["name"]):
            return Demand()
        name = _name(old) if old else (properties["name"] or "generated-name")
        known = {key: None if first_unknown(each) else each for key, each in properties.items()}
        settings = json.dumps(self._settings(known, known, name))
        problems = await preview.ask(CheckBucket(name, preview.project, preview.predecessor_id, settings, self.for_s3))
        if properties["name"] and not old:
            if "name" in problems:
                raise BadProperty(problems["name"], "name")
            replaced = await or_none(preview.ask(ShowBucket(name, preview.project)))
            if replaced and replaced.object_count:
                raise BadProperty(_IN_THE_WAY.format(name), "name")
        for key in known:
            for setting in self.settings(key, known, name).keys() & problems:
                raise BadProperty(problems[setting], key)
        return Demand()

    async def create(self, step: Step) -> Outcome:
        """Save the bucket's name, and create it with the settings that are set."""
        name = step.data.get("name") or step.properties["name"] or step.default_name
        await step.save(name=name)
        wanted = self._settings(step.properties, step.properties, name)
        return await self._put(step, {setting: value for setting, value in wanted.items() if value})

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Set the settings of the changed properties, and remove those that they no longer give."""
        name = _name(step)
        if await _find(step) is None:
            raise ResourceFailed(f"the bucket {name} is gone; check the stack, then update it again")
        old_properties = dict.fromkeys(step.properties) | dict(old)
        before = self._settings(changed, old_properties, name)
        # Others may rely on the account's metadata by now.
        dropped = dict.fromkeys(each for each in before if not each.startswith("x-account-"))
        wanted = self._settings(changed, step.properties, name)
        return await self._put(step, dropped | wanted)

    async def _put(self, step: Step, settings: Values) -> Outcome:
        """Create or change the bucket with these settings, save their digests, and return its outcome."""
        name = _name(step)
        await step.ask(PutBucket(name, step.project, step.id, json.dumps(settings), self.for_s3))
        details = await _find(step)
        if details is None:
            raise ResourceFailed(f"somebody has just deleted the bucket {name}")
        digests = {each: details.digests.get(each) for each in settings}
        await step.save(digests=step.data.get("digests", {}) | digests)
        return Outcome(self.describe(name, step.project, details), name)

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the bucket, and report the properties whose settings were changed outside the stack. None if it is gone."""
        details = await _find(resource)
        if details is None:
            return None
        name = _name(resource)
        saved = resource.data.get("digests")
        differences = {}
        for key in resource.properties:
            for setting in self.settings(key, resource.properties, name):
                if saved is not None and not details.has_digest(setting, saved.get(setting)):
                    differences[key] = "it was changed outside the stack"
        return Outcome(self.describe(name, resource.project, details), name, differences=differences)

    async def data_at_risk(self, resource: Resource) -> str:
        """Describe the objects that a deletion would destroy. Empty if the bucket is empty or gone."""
        details = await _find(resource)
        if details is None or not (details.object_count or details.size_bytes):
            return ""
        noun = "object" if details.object_count == 1 else "objects"
        return f"bucket {_name(resource)} with {details.object_count:,} {noun}"

    def refusal_to_destroy(self, properties: Values) -> str:
        """Say why a bucket with objects can't be deleted. Empty if the template asks for a purge."""
        if properties[self.purge_property]:
            return ""
        return f"a bucket with objects is not deleted; empty it, or first apply {self.purge_property}: true"

    async def delete(self, step: Step) -> None:
        """Delete the bucket. Its objects go too if a purge is asked for and agreed to; else they raise ResourceFailed."""
        if "name" not in step.data:  # its creation has not begun
            return
        wants_purge = bool(step.properties[self.purge_property])
        purge = wants_purge and step.may_destroy_data
        while not await _delete(step, purge=purge):
            if not purge:
                advice = "" if wants_purge else f", or first set {self.purge_property}: true"
                raise ResourceFailed(f"the bucket {_name(step)} has objects or older versions; empty it{advice}")

    async def release(self, step: Step, successor: Values) -> None:
        """Delete the bucket if its replacement takes its name. Raises ResourceFailed if it has objects.

        It is never purged, because the update may still be rolled back.
        """
        if successor.get("name") == _name(step) and not await _delete(step, purge=False):
            raise ResourceFailed(_IN_THE_WAY.format(_name(step)))

    async def reclaim(self, step: Step) -> None:
        """Create a named bucket again, because `release` may have deleted it."""
        if "digests" in step.data and step.properties["name"]:
            await self.create(step)


def _name(resource: Resource) -> str:
    """Return the name of a resource's bucket. An external bucket has no data, and its name as its id."""
    return str(resource.data.get("name", resource.id))


async def _find(resource: Resource) -> BucketDetails | None:
    """Return the details of a resource's bucket, or None if it is gone.

    Once the resource has saved its bucket's name, only a bucket with the resource's own mark counts.
    """
    with ignoring(ErrorKind.NOT_FOUND, ErrorKind.INVALID):
        hostname = urlsplit(resource.service_url).hostname or ""
        details = await resource.ask(ShowBucket(_name(resource), resource.project, hostname))
        if details.mark == resource.id or "name" not in resource.data:
            return details
    return None


async def _delete(step: Step, *, purge: bool) -> bool:
    """Ask for the bucket's deletion, and return whether it is gone. With `purge`, its objects are deleted too."""
    request = DeleteBucket(_name(step), step.project, step.id, purge)
    is_gone = await or_none(step.ask(request))  # None if somebody else deletes it during the request
    if is_gone is None:
        is_gone = await step.ask(request)
    return is_gone
