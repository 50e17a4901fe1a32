"""A step that kills every controller that takes it, for the areas with controllers."""

from __future__ import annotations

from collections.abc import Collection

from tests.sim.world import Violation, World

TASK_VERBS = ("create_server", "create_disk", "destroy_server", "delete_disk")
"""Changes of a pool that only tasks make."""


class DeadlyStep:
    """The next step with one of these verbs, and each later one with the same verb and subject.

    Its work must be held before more than `deaths_max` controllers have died.
    """

    def __init__(self, world: World, verbs: Collection[str], deaths_max: float) -> None:
        self._world, self._verbs, self.deaths_max = world, verbs, deaths_max
        self.verb, self.subject, self.death_count = "", "", 0

    def kills(self, verb: str, subject: str) -> bool:
        if not self.verb and verb in self._verbs:
            self.verb, self.subject = verb, subject
        if (verb, subject) != (self.verb, self.subject):
            return False
        self.death_count += 1
        self._world.note(f"     {verb} kills controller number {self.death_count}")
        self._world.counts["fault: a step has killed its controller"] += 1
        if self.death_count > self.deaths_max:
            self._world.fail(Violation(f"{verb} is tried again after it has killed {self.deaths_max} controllers"))
        return True
