"""Scaling groups, and the policies that change their size.

Idea: a signal only writes the wanted size and the cooldown into the group's data, in its own transaction. The engine then
updates the group. That update first saves the names of the wanted members, so a repetition makes no further ones.

A group's data:
    names, serial          the wanted members, oldest first, and the number of the newest
    size, desired          the wanted size, and the `desired_capacity` that it was last set from
    reached                the size before the present scaling, to which a failure falls back
    operation, before      the last update, and `size` and `desired` before it, to which its rollback returns
    scaled_s, cooldown_s   the last scaling, and how long it blocks the next
    zones, unhealthy       what decides who goes first. A plan reads them too, so it names the same members
    reported               the ids of the balancer members that an alarm has found down
    replace, replacement   the member that `heal` has last given up on, and its successor
    healed_s, pause_s      when that was, and how long to wait if the successor fails too
    with_data              the unhealthy members that stay because they hold data

Invariant: scaling and healing only add and delete members. They never change one, and leave no failed one behind.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Mapping, Set
from typing import Any, Final

from scheduler.errors import RequestError
from scheduler.stacks.hot.limits import check_copies
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.schema import BadProperty, Member, Property, Values, first_unknown, follow
from scheduler.stacks.resource_type import MemberState, Outcome, ResourceFailed, ResourceType, Signalled, Step
from scheduler.stacks.types.heat.group_rules import adjusted_size, cooldown_left_s, survivors
from scheduler.stacks.types.heat.groups import DEFINITION, MEMBER_COUNT_MAX, ROLLING, Group

HEAL_PAUSE_S: Final = 60.0
HEAL_PAUSE_S_MAX: Final = 3600.0
_SPARE: Final = "spare-"
_SIZES: Final = ("min_size", "max_size", "desired_capacity")
_PERCENT: Final = "percent_change_in_capacity"
_COOLDOWN: Final = Property(
    "number",
    "The seconds after a scaling in which signals are ignored. The longer of the group's and the policy's counts.",
    minimum=0,
    on_change="update",
)
_HEALTH: Final = {
    "replace": Property("boolean", "Whether unhealthy members are replaced.", default=True),
    "grace_period": Property(
        "number", "The seconds that a member may be unhealthy, also in a rolling update.", default=300, minimum=10
    ),
}


def _size(description: str, *, required: bool = True) -> Property:
    """Declare a property that is a number of members, and changes in place."""
    return Property("integer", description, required=required, minimum=0, maximum=MEMBER_COUNT_MAX, on_change="update")


def _settings(description: str, fields: Mapping[str, Property]) -> Property:
    """Declare a map property with these fields, whose default has the default of each."""
    default = {name: each.default for name, each in fields.items()}
    return Property("map", description, default=default, fields=fields, on_change="update")


class AutoScalingGroup(Group):
    """Like resources whose number scaling policies change. It spreads servers over zones, and replaces unhealthy members.

    `resource.N` and `resource.N.ATTRIBUTE` read one member. The oldest is 0.
    """

    name = "OS::Heat::AutoScalingGroup"
    member_property = "resource"
    is_scaling_group = True
    properties = {
        "resource": DEFINITION,
        "min_size": _size("The fewest members."),
        "max_size": _size("The most members."),
        "desired_capacity": _size("Sets the size at the start, and whenever this value changes.", required=False),
        "cooldown": _COOLDOWN,
        "rolling_updates": _settings("How a new definition reaches the members.", ROLLING),
        "health_check": _settings("What happens to unhealthy members. Heat lacks this property.", _HEALTH),
    }
    attributes = {
        "current_size": "The number of members.",
        "refs": "The members' references, oldest first.",
        "refs_map": "The members' references by name.",
        "outputs": "Followed by an attribute's name: its values by member.",
        "outputs_list": "Followed by an attribute's name: its values, oldest member first.",
    }

    def has_attribute(self, name: str) -> bool:
        """Whether the name is one of the group's attributes, or begins with `resource.` to read a member."""
        return super().has_attribute(name) or name.startswith("resource.")

    def validate(self, properties: Values) -> None:
        """Check that the three sizes fit each other, and that `max_size` members are not too large. Raises BadProperty."""
        sizes = [properties[key] for key in _SIZES]
        least, most, desired = sizes
        if first_unknown(sizes):
            return
        check_copies(properties["resource"], most)
        if least > most:
            raise BadProperty(f"min_size is {least}: make it at most max_size, which is {most}", "min_size")
        if desired is not None and not least <= desired <= most:
            raise BadProperty(f"desired_capacity is {desired}: give {least} to {most}", "desired_capacity")

    def members(self, properties: Values, data: Values, update_policy: Values) -> Mapping[str, Member] | None:
        """Return the members that the group will have after an update. None if an `Unknown` decides it."""
        if first_unknown([properties[key] for key in _SIZES]) or not self.is_defined(properties):
            return None
        names = _resized(properties, data)["names"]
        return {name: self.member(properties, name) for name in paced(names)}

    def spare_names(self, properties: Values, data: Values) -> Iterator[str]:
        """Return `spare-1`, `spare-2` and so on, as names for the spare members of a rolling update."""
        return (f"{_SPARE}{number}" for number in itertools.count(1))

    async def create(self, step: Step) -> Outcome:
        """Bring the group to its wanted members. It serves a user's creation or update, and a scaling or healing too."""
        if step.is_unattended:
            outcome = await self._scale(step)
        else:
            outcome = await self._converge(step)
        await _save_member_states(step, reached=step.data["size"])
        return outcome

    async def _converge(self, step: Step) -> Outcome:
        """Give the group the size and the definition of a user's operation, by a rolling update if members are outdated."""
        await step.save(**_updated(step))
        names = step.data["names"]
        if await self.must_roll(step, names):
            grace_s = step.properties["health_check"]["grace_period"]
            await self.roll(step, names, step.properties["rolling_updates"], grace_s)
        return await self.apply(step, names)

    async def _scale(self, step: Step) -> Outcome:
        """Add and delete members to reach the wanted size, and change none.

        After a failure, delete the incomplete members, fall back to the earlier size, and raise ResourceFailed.
        """
        complete = await _save_member_states(step)
        await step.save(**_resized(step.properties, step.data))
        # After a failed rolling update, its spares may be all that serves.
        names = step.data["names"]
        spares = {name for name in complete if name.startswith(_SPARE)}
        missing = [name for name in names if name not in complete]
        kept = (complete & set(names)) | spares
        try:
            outcome = await self.apply(step, missing, kept)
        except ResourceFailed:
            complete = await _save_member_states(step)
            names = [name for name in names if name in complete]
            earlier_size = min(step.data["size"], step.data.get("reached", 0))
            size = max(len(names), earlier_size)
            await step.save(names=names, size=size, reached=size, scaled_s=step.now_s())
            await self.apply(step, (), {*names, *spares})
            raise
        await step.save(scaled_s=step.now_s())
        return outcome

    def signal(self, resource: Signalled, body: Values) -> str:
        """Save the members that a member-health alarm reports as down, and return the event's text.

        `engine.healing` checks the report, and then grants no grace period. Raises RequestError for any other signal.
        """
        listed = follow(body, ["reason_data", "unhealthy_members"])
        if not isinstance(listed, list):
            raise RequestError("a scaling group takes signals only from a member-health alarm; signal a scaling policy")
        resource.save(reported=[str(follow(each, ["id"])) for each in listed[:MEMBER_COUNT_MAX]])
        return f"An alarm reports unhealthy members: {len(listed)}"


async def _save_member_states(step: Step, **more: Any) -> set[str]:
    """Save the members' zones and health, which decide who goes first, and `more`. Return the members that are created."""
    states = await step.read_members()
    zones = {name: each.zone for name, each in states.items()}
    unhealthy = sorted(name for name, each in states.items() if each.fault)
    await step.save(zones=zones, unhealthy=unhealthy, **more)
    return {name for name, each in states.items() if each.is_created}


def _clamped(properties: Values, size: int) -> int:
    """Clamp a size to the group's `min_size` and `max_size`."""
    return int(max(properties["min_size"], min(properties["max_size"], size)))


def _resized(properties: Values, data: Values) -> dict[str, Any]:
    """Return the data keys for the wanted size and members: the surviving names, then new ones.

    Applied to its own result, it changes nothing.
    """
    desired = properties["desired_capacity"]
    serial = data.get("serial", 0)
    has_new_capacity = desired not in (None, data.get("desired"))
    size = _clamped(properties, desired if has_new_capacity else data.get("size", 0))
    names = [name for name in data.get("names", ()) if name != data.get("replace")]
    names = survivors(names, size, set(data.get("unhealthy", ())), data.get("zones", {}))
    new = [f"member-{serial + 1 + index}" for index in range(size - len(names))]
    return {"names": names + new, "serial": serial + len(new), "size": size, "desired": desired}


def _updated(step: Step) -> dict[str, Any]:
    """Return the data keys for the wanted size and members in a user's operation, with the size before it.

    A rollback returns to that size. It takes the newest members away, which the update has added.
    """
    data = dict(step.data)
    if data.get("operation") != step.operation:
        data["before"] = {key: data[key] for key in ("size", "desired") if key in data}
    if step.is_rollback:
        data |= data["before"]
        size = _resized(step.properties, data)["size"]
        data["names"] = data.get("names", [])[:size]
    return _resized(step.properties, data) | {"operation": step.operation, "before": data["before"]}


def is_unfinished(data: Values, states: Mapping[str, MemberState]) -> bool:
    """Whether a failure has left too few members, too many, or incomplete ones."""
    members = [each for name, each in states.items() if not name.startswith(_SPARE)]
    return len(members) != data["size"] or not all(each.is_created for each in members)


def heal(group: Signalled, states: Mapping[str, MemberState], down_s: Mapping[str, float], with_data: Set[str]) -> str:
    """Ask for the replacement of at most one unhealthy member, or for the retry of a failed scaling.

    Returns the event's text, which is empty if there is nothing to do now. `down_s` says how long each member has been
    unhealthy. Those in `with_data` hold data, and are not replaced.
    """
    data = group.data
    settings = group.properties["health_check"]
    reported = set(data.get("reported", ()))
    grace_s = settings["grace_period"] if settings["replace"] else math.inf
    due = {name for name, each in down_s.items() if each >= grace_s or states[name].ids & reported}
    group.save(unhealthy=sorted(down_s), reported=[], with_data=sorted(due & with_data))
    if new := (due & with_data) - set(data.get("with_data", ())):
        return f"Not replaced: {min(new)} is unhealthy, but holds data. Repair it, or mark it unhealthy and update"

    is_retry = is_unfinished(data, states)
    name = "" if is_retry else _next_to_replace(data, states, due, with_data)
    if name is None:
        return ""

    # The pause grows while the same trouble goes on.
    healed_s = data.get("healed_s", -math.inf)
    is_same_trouble = is_retry or name == data.get("replacement", "")
    is_recent = cooldown_left_s(group.now_s, healed_s, grace_s + 2 * HEAL_PAUSE_S_MAX)
    pause_s = data["pause_s"] if is_same_trouble and is_recent else HEAL_PAUSE_S
    if cooldown_left_s(group.now_s, healed_s, pause_s):
        return ""

    group.save(replace=name, replacement=f"member-{data['serial'] + 1}", cooldown_s=group.properties["cooldown"] or 0)
    group.save(healed_s=group.now_s, pause_s=min(2 * pause_s, HEAL_PAUSE_S_MAX))
    group.request_update()
    if name:
        return f"Replacing {name}: {states[name].fault}"
    return f"Trying again to reach the size {data['size']}"


def _next_to_replace(data: Values, states: Mapping[str, MemberState], due: Set[str], with_data: Set[str]) -> str | None:
    """Choose the newest of the `due` members that holds no data, or None.

    While the last replacement is not healthy, no other is chosen. So if the cause lies outside the members, only the
    replacement is replaced again.
    """
    candidates = due - with_data
    last = data.get("replacement", "")
    is_unproven = last in states and last not in with_data and (states[last].fault or states[last].doubt)
    if is_unproven:
        candidates &= {last}
    return next((each for each in reversed(data["names"]) if each in candidates), None)


class ScalingPolicy(ResourceType):
    """Changes the size of a scaling group whenever it gets a signal, as from an alarm."""

    name = "OS::Heat::ScalingPolicy"
    properties = {
        "auto_scaling_group_id": Property("string", "The group's reference.", required=True),
        "adjustment_type": Property(
            "string",
            "What the adjustment means.",
            required=True,
            allowed=("change_in_capacity", "exact_capacity", _PERCENT),
            on_change="update",
        ),
        "scaling_adjustment": Property(
            "number",
            "Members or percent; negative to shrink.",
            required=True,
            minimum=-1e6,
            maximum=1e6,
            on_change="update",
        ),
        "min_adjustment_step": _size("The fewest members that a percentage adds or removes.", required=False),
        "cooldown": _COOLDOWN,
    }
    attributes = {
        "alarm_url": "A POST to this URL runs the policy. It includes a secret, and needs no token.",
        "signal_url": "The same URL.",
    }
    secret_attributes = tuple(attributes)
    signal_url_attribute = "signal_url"

    def validate(self, properties: Values) -> None:
        """Check that only a percentage has a minimal step or a fraction. Raises BadProperty."""
        kind = properties["adjustment_type"]
        amount = properties["scaling_adjustment"]
        if first_unknown([kind, amount, properties["min_adjustment_step"]]) or kind == _PERCENT:
            return
        if properties["min_adjustment_step"] is not None:
            raise BadProperty(f"min_adjustment_step needs the adjustment_type {_PERCENT}", "min_adjustment_step")
        if amount != int(amount):
            raise BadProperty(f"{amount} is not a number of members: give a whole number", "scaling_adjustment")

    async def create(self, step: Step) -> Outcome:
        """Check that the policy refers to a scaling group, and return its signal URL as both attributes."""
        group_data = await step.data_of(step.properties["auto_scaling_group_id"])
        if "serial" not in group_data:
            raise ResourceFailed(f"auto_scaling_group_id must be `get_resource` of an {AutoScalingGroup.name}")
        return Outcome(dict.fromkeys(self.attributes, step.signal_url()))

    def signal(self, resource: Signalled, body: Values) -> str:
        """Set the group's new size and ask for its update, unless it is busy or cooling down. Return the event's text."""
        group = resource.other(resource.properties["auto_scaling_group_id"])
        if group.is_busy:
            return "Not scaled: the group or its stack is being changed, or is suspended"
        if "serial" not in group.data:
            raise RequestError("the policy has no scaling group; update its stack")
        if left_s := cooldown_left_s(group.now_s, group.data.get("scaled_s", 0), group.data.get("cooldown_s", 0)):
            return f"Not scaled: the cooldown ends in {math.ceil(left_s)} s"
        old = len(group.data["names"])
        new = _clamped(group.properties, adjusted_size(old, resource.properties))
        if new == old:
            return f"Not scaled: the size stays {old}"
        cooldown_s = max(each.properties["cooldown"] or 0 for each in (resource, group))
        group.save(size=new, scaled_s=group.now_s, cooldown_s=cooldown_s)
        group.request_update()
        return f"Scaling from {old} to {new}"


TYPES: Final = (AutoScalingGroup(), ScalingPolicy())
