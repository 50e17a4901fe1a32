"""Groups of like resources, and their rolling updates.

Problem: a rolling update can take hours, and may be interrupted, rolled back or overtaken by another update.

Idea: it keeps no position. A group saves a digest of each member's definition, and derives the remaining batches from
those. It also saves the batch that it is working on, until those members are healthy.

Invariant: no batch begins before the members of the previous one are healthy.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

import trio

from scheduler.stacks.hot.limits import check_copies, check_properties_size
from scheduler.stacks.hot.pacing import pace, paced
from scheduler.stacks.hot.schema import BadProperty, Member, Property, Schema, Unknown, Values, first_unknown, follow
from scheduler.stacks.hot.sizes import json_digest
from scheduler.stacks.resource_type import Outcome, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.heat.group_rules import batches

MEMBER_COUNT_MAX: Final = 5000
DEFINITION: Final = Property(
    "map",
    "What each member is.",
    required=True,
    on_change="update",
    fields={
        "type": Property("string", "A resource type or a template.", required=True),
        "properties": Property("map", "The member's properties."),
        "metadata": Property("map", "The member's metadata."),
    },
)
_BATCHES: Final = {
    "max_batch_size": Property("integer", "The members that change at a time.", default=1, minimum=1),
    "pause_time": Property("number", "The seconds between two batches.", default=0, minimum=0),
}
ROLLING: Final = {
    **_BATCHES,
    "min_in_service": Property(
        "integer", "The members that keep serving, with spares if needed.", default=0, minimum=0
    ),
}


class Group(ResourceType):
    """What resource groups and scaling groups share: a nested stack of like members, and rolling updates.

    Its outcome has all that its members have reported, under `members`. The attributes are derived from that.
    """

    secret_attributes = ("members",)
    takes_large_values = True

    def member(self, properties: Values, name: str) -> Member:
        """Return the definition of the member `name`: its type, properties and metadata."""
        given = properties[self.member_property]
        values = {key: each for key, each in (given["properties"] or {}).items() if each is not None}
        return Member(given["type"], values, given["metadata"] or {})

    def is_defined(self, properties: Values) -> bool:
        """Whether enough of the members' definition is known to call `member`. Single properties may still be unknown."""
        given = properties[self.member_property]
        return isinstance(given, dict) and not any(isinstance(each, Unknown) for each in given.values())

    def rolling_policy(self, properties: Values, update_policy: Values) -> Values | None:
        """Return the settings of a rolling update. None if all members change at once, or if that is not known yet."""
        policy = properties.get("rolling_updates") or update_policy.get("rolling_update")
        return None if first_unknown(policy) else policy

    def outcome(self, members: Mapping[str, tuple[Schema, Outcome]], data: Values) -> Outcome:
        """Combine the members' references and attributes into the group's outcome, in the order of their numbers."""
        listed = []
        for name in paced(sorted(members, key=lambda name: (len(name), name))):
            kind, each = members[name]
            is_group = isinstance(kind, Group)
            listed.append({"name": name, "ref": each.reference, "values": dict(each.attributes), "is_group": is_group})
        return Outcome({"members": listed, "is_scaling": self.is_scaling_group, "removed": data.get("removed", [])})

    def attribute(self, values: Values, path: Sequence[Any]) -> Any:
        """Evaluate `get_attr` on a group, from what its members have reported. An empty path gives all attributes."""
        if not path or path[0] == "show":
            return follow({name: _attribute(values, [name]) for name in self.attributes}, path[1:])
        return _attribute(values, path)

    def digest(self, step: Step, name: str) -> str:
        """Return a short hash of a member's present definition, which also covers the files that decide what it is."""
        member = self.member(step.properties, name)
        return json_digest([step.template_digest, member.type, member.properties, member.metadata])[:16]

    async def digests(self, step: Step, names: Collection[str]) -> dict[str, str]:
        """Return the digests of these members' present definitions."""
        return await step.compute(lambda: {name: self.digest(step, name) for name in names})

    async def apply(self, step: Step, changed: Collection[str], kept: Collection[str] = ()) -> Outcome:
        """Give the `changed` members the present definition, and delete all others that are not `kept`."""
        digests = step.data.get("digests", {})
        new_digests = await self.digests(step, changed)
        await step.save(digests=digests | new_digests)
        defined = await step.compute(lambda: {name: self.member(step.properties, name) for name in paced(changed)})
        wanted = {**dict.fromkeys(sorted(kept)), **defined}
        members = await step.apply_members(wanted)
        if step.data["digests"].keys() - wanted.keys():
            await step.save(digests={name: each for name, each in step.data["digests"].items() if name in wanted})
        return await step.compute(partial(self.outcome, members, step.data))

    def spare_names(self, properties: Values, data: Values) -> Iterator[str]:
        """Return an endless sequence of names, from which a rolling update takes those of its spare members."""
        raise NotImplementedError

    async def roll(self, step: Step, names: Sequence[str], policy: Values, healthy_s: float = math.inf) -> None:
        """Create or update these members in batches.

        Each batch has `healthy_s` to become healthy. Raises ResourceFailed.
        """
        states = await step.read_members()
        digests = step.data.get("digests", {})
        unfinished = set(step.data.get("batch", ()))
        wanted = await self.digests(step, states)
        is_current = {name: name not in unfinished and digests.get(name) == wanted[name] for name in states}
        unhealthy = {name for name, each in states.items() if each.fault or name in unfinished}
        spare_names = await step.compute(partial(self.spare_names, step.properties, step.data))
        for index, batch in enumerate(batches(names, is_current, unhealthy, spare_names, policy)):
            await trio.sleep(policy["pause_time"] if index else 0)
            await step.save(batch=list(batch.changed))
            await self.apply(step, batch.changed, batch.kept)
            await _until_healthy(step, batch.changed, healthy_s)
        await step.save(batch=[])

    async def must_roll(self, step: Step, names: Sequence[str]) -> bool:
        """Whether a rolling update is needed: a batch is unfinished, or one of these members has an outdated definition."""
        digests = step.data.get("digests", {})
        wanted = await self.digests(step, [name for name in names if name in digests])
        is_outdated = any(digests[name] != each for name, each in wanted.items())
        return bool(step.data.get("batch")) or is_outdated


async def _until_healthy(step: Step, names: Sequence[str], timeout_s: float) -> None:
    """Wait until these members are healthy. Raises ResourceFailed after the timeout."""
    problems = ["its state could not be read"]

    async def poll() -> bool | None:
        """Note the members' problems. Return True if there are none, else None."""
        states = await step.read_members(names)
        problems.clear()
        for name, each in states.items():
            if problem := each.fault or each.doubt:
                problems.append(f"{name}: {problem}")
        return None if problems else True

    with trio.move_on_after(timeout_s):
        await step.until(poll)
    if problems:
        raise ResourceFailed(
            f"the update has stopped at a member that is not healthy after {timeout_s:g} s: {problems[0]}"
        )


def _attribute(values: Values, path: Sequence[Any]) -> Any:
    """Evaluate `get_attr` on a group's outcome: an attribute of the group, of one member, or of each member."""
    members = values.get("members", [])
    key = str(path[0])
    rest = path[1:]
    is_scaling = values.get("is_scaling")
    if key.startswith("resource."):
        _, name, *inner = key.split(".", 2)
        member = _member_named(values, name)
        return _of_member(member, [*inner, *rest]) if inner or rest else member["ref"]
    map_attribute = "outputs" if is_scaling else "attributes"
    match key:
        case "refs":
            whole: Any = [each["ref"] for each in members]
        case "refs_map":
            whole = {each["name"]: each["ref"] for each in members}
        case "removed_rsrc_list":
            whole = values.get("removed", [])
        case "current_size" if is_scaling:
            whole = len(members)
        case _ if key == map_attribute:
            return {each["name"]: _of_member(each, rest) for each in members} if rest else None
        case _:
            asked = rest if is_scaling else path
            return [_of_member(each, asked) for each in members] if asked else None
    return follow(whole, rest)


def _member_named(values: Values, name: str) -> Any:
    """Return the member that `resource.NAME` means. In a scaling group the name is a position. Raises BadProperty."""
    members = values.get("members", [])
    if values.get("is_scaling"):
        found = follow(members, [name])
    else:
        found = next((each for each in members if each["name"] == name), None)
    if found is None:
        raise BadProperty(f"Member '{name}' not found in the group, which has {len(members)}")
    return found


def _of_member(member: Values, path: Sequence[Any]) -> Any:
    """Evaluate `get_attr` on one member, which may be a group itself."""
    pace()
    if member["is_group"]:
        return _attribute(member["values"], path)
    return Schema().attribute(member["values"], path)


class ResourceGroup(Group):
    """A number of like resources, named 0, 1, 2 and so on.

    A member's attribute gives a list with each member's value. `resource.N` and `resource.N.ATTRIBUTE` read one member.
    """

    name = "OS::Heat::ResourceGroup"
    member_property = "resource_def"
    is_off_when_empty = True
    properties = {
        "count": Property("integer", "How many.", default=1, minimum=0, maximum=MEMBER_COUNT_MAX, on_change="update"),
        "resource_def": DEFINITION,
        "index_var": Property(
            "string", "In properties, the member's name replaces this text.", default="%index%", minimum=3
        ),
        "removal_policies": Property(
            "list",
            "Members to delete. Their names are not used again.",
            items=Property("map", fields={"resource_list": Property("list", "Their names or references.")}),
            on_change="update",
        ),
        "removal_policies_mode": Property(
            "string",
            "With `update`, names that are no longer listed are used again.",
            default="append",
            allowed=("append", "update"),
            on_change="update",
        ),
    }
    update_policy = {
        "rolling_update": Property("map", "Change the members in batches.", fields=ROLLING),
        "batch_create": Property("map", "Create the group in batches.", fields=_BATCHES),
    }
    attributes = {
        "refs": "The members' references.",
        "refs_map": "The members' references by name.",
        "attributes": "Followed by an attribute's name: its values by member.",
        "removed_rsrc_list": "The names that `removal_policies` has removed.",
    }

    def has_attribute(self, name: str) -> bool:
        """Accept any attribute, because one that the group lacks is passed on to its members."""
        return True

    def validate(self, properties: Values) -> None:
        """Check that the copies of the definition and the removal policies are not too large. Raises TooLarge."""
        if isinstance(properties["count"], int):
            check_copies(properties["resource_def"], properties["count"])
        check_properties_size(properties["removal_policies"])

    def member(self, properties: Values, name: str) -> Member:
        """Return the definition of a member, with its name in place of `index_var` in its properties."""
        plain = super().member(properties, name)
        return Member(plain.type, _indexed(plain.properties, properties["index_var"], name), plain.metadata)

    def members(self, properties: Values, data: Values, update_policy: Values) -> Mapping[str, Member] | None:
        """Return the `count` members that the group will have, without removed names. None if an `Unknown` decides it."""
        if first_unknown({**properties, "resource_def": None}) or not self.is_defined(properties):
            return None
        names = itertools.islice(_names(_removed(properties, data)), properties["count"])
        return {name: self.member(properties, name) for name in paced(names)}

    def spare_names(self, properties: Values, data: Values) -> Iterator[str]:
        """Return the numbers that no removal policy has removed, as names for spare members."""
        return _names(_removed(properties, data))

    async def create(self, step: Step) -> Outcome:
        """Create, update and delete members until they match the properties, in batches if a policy says so.

        It serves as the update too.
        """
        removed = await step.compute(partial(_removed, step.properties, step.data))
        await step.save(removed=removed)
        names = list(itertools.islice(_names(removed), step.properties["count"]))
        is_new = "refs" not in step.data
        policy = step.update_policy.get("batch_create" if is_new else "rolling_update")
        if policy and (is_new or await self.must_roll(step, names)):
            await self.roll(step, names, policy)
        outcome = await self.apply(step, names)
        # A removed member's reference stays known, because the template may go on listing it.
        known = step.data.get("refs", {})
        earlier = {name: known[name] for name in removed if name in known}
        present = _attribute(outcome.attributes, ["refs_map"])
        await step.save(refs=earlier | present, batch=[])
        return outcome


def _names(removed: Collection[str]) -> Iterator[str]:
    """Return the endless sequence of members' names "0", "1", "2" and so on, without the removed ones."""
    skipped = set(removed)
    return (name for name in map(str, itertools.count()) if name not in skipped)


def _removed(properties: Values, data: Values) -> list[str]:
    """Return the names that `removal_policies` removes, with the earlier ones in the mode `append`.

    An entry is a member's name or reference. As in Heat, an update skips an entry that names no member.
    """
    listed: set[str] = set()
    for policy in properties["removal_policies"] or ():
        listed.update(map(str, policy["resource_list"] or ()))
    earlier = set(data.get("removed", ()))
    refs = data.get("refs")
    if refs is not None:
        known = {*earlier, *data.get("digests", ())}
        listed = {name for name in known if name in listed or str(refs.get(name, name)) in listed}
    if properties["removal_policies_mode"] == "append":
        listed |= earlier
    return sorted(listed)


def _indexed(value: Any, variable: str, name: str) -> Any:
    """Return a copy of a value with `name` in place of `variable` in all of its strings. Keys stay as they are."""
    pace(len(value) if isinstance(value, str) else 0)
    if isinstance(value, dict):
        return {key: _indexed(each, variable, name) for key, each in value.items()}
    if isinstance(value, list):
        return [_indexed(each, variable, name) for each in value]
    return value.replace(variable, name) if isinstance(value, str) else value


TYPES: Final = (ResourceGroup(),)
