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
    for_s3: bool
    purge_property: str

    def settings(self, key: str, properties: Values, name: str) -> Values:
        """The settings of `PutBucket` that one property decides."""
        raise NotImplementedError

    def describe(self, name: str, project: str, details: BucketDetails) -> Values:
        """The attributes."""
        raise NotImplementedError

    def _settings(self, keys: Iterable[str], properties: Values, name: str) -> dict[str, Any]:
        ordered = filter(set(keys).__contains__, self.properties or ())
        return {setting: value for key in ordered for setting, value in self.settings(key, properties, name).items()}

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        if first_unknown(properties["name"]):
            return Demand()
        name = _name(old) if old else properties["name"] or "generated-name"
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
        await step.save(name=(name := step.data.get("name") or step.properties["name"] or step.default_name))
        wanted = self._settings(step.properties, step.properties, name)
        return await self._put(step, {setting: value for setting, value in wanted.items() if value})

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        if await _find(step) is None:
            raise ResourceFailed(f"the bucket {_name(step)} is gone; check the stack, then update it again")
        before = self._settings(changed, dict.fromkeys(step.properties) | dict(old), _name(step))
        # Others may rely on the account's metadata by now.
        dropped = dict.fromkeys(each for each in before if not each.startswith("x-account-"))
        return await self._put(step, dropped | self._settings(changed, step.properties, _name(step)))

    async def _put(self, step: Step, settings: Values) -> Outcome:
        name = _name(step)
        await step.ask(PutBucket(name, step.project, step.id, json.dumps(settings), self.for_s3))
        if (details := await _find(step)) is None:
            raise ResourceFailed(f"somebody has just deleted the bucket {name}")
        await step.save(digests=step.data.get("digests", {}) | {each: details.digests.get(each) for each in settings})
        return Outcome(self.describe(name, step.project, details), name)

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        if (details := await _find(resource)) is None:
            return None
        name, saved = _name(resource), resource.data.get("digests")
        differences = {
            key: "it was changed outside the stack"
            for key in resource.properties
            for setting in self.settings(key, resource.properties, name)
            if saved is not None and saved.get(setting) != details.digests.get(setting)
        }
        return Outcome(self.describe(name, resource.project, details), name, differences=differences)

    async def data_at_risk(self, resource: Resource) -> str:
        details = await _find(resource)
        if details is None or not (details.object_count or details.size_bytes):
            return ""
        return f"bucket {_name(resource)} with {details.object_count:,} object{'s' * (details.object_count != 1)}"

    def refusal_to_destroy(self, properties: Values) -> str:
        if properties[self.purge_property]:
            return ""
        return f"a bucket with objects is not deleted; empty it, or first apply {self.purge_property}: true"

    async def delete(self, step: Step) -> None:
        purge = bool(step.properties[self.purge_property]) and step.may_destroy_data
        while "name" in step.data and not await _delete(step, purge=purge):
            if not purge:
                advice = "" if step.properties[self.purge_property] else f", or first set {self.purge_property}: true"
                raise ResourceFailed(f"the bucket {_name(step)} has objects or older versions; empty it{advice}")

    async def release(self, step: Step, successor: Values) -> None:
        """Never a purge, because the update may still be rolled back."""
        if successor.get("name") == _name(step) and not await _delete(step, purge=False):
            raise ResourceFailed(_IN_THE_WAY.format(_name(step)))

    async def reclaim(self, step: Step) -> None:
        if "digests" in step.data and step.properties["name"]:
            await self.create(step)


def _name(resource: Resource) -> str:
    """An external bucket has no data, and its name as its id."""
    return str(resource.data.get("name", resource.id))


async def _find(resource: Resource) -> BucketDetails | None:
    with ignoring(ErrorKind.NOT_FOUND, ErrorKind.INVALID):
        hostname = urlsplit(resource.signal_url()).hostname or ""
        details = await resource.ask(ShowBucket(_name(resource), resource.project, hostname))
        if details.mark == resource.id or "name" not in resource.data:
            return details
    return None


async def _delete(step: Step, *, purge: bool) -> bool:
    request = DeleteBucket(_name(step), step.project, step.id, purge)
    is_gone = await or_none(step.ask(request))  # None if somebody else deletes it during the request
    return await step.ask(request) if is_gone is None else is_gone
