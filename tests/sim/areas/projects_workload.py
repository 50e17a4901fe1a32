"""Administrators create and delete one project, and change the roles of two users and a group in it.

Each creation has its own description, by which the model tells projects apart without trusting the product's generations.
A command is *made for* the project that its first call of `change_registry` finds. Until then it has only a name, like a
request that is still in the network.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

import trio

from proxy.identity.identity import Identity, IdentityError
from proxy.identity.members import Members
from proxy.identity.profiles import Profile
from proxy.identity.projects import Projects
from proxy.identity.registry import Project, Registry
from proxy.identity.scopes import role_in
from tests.sim.clients import Action, Clients
from tests.sim.cluster import Lost, Proxy, SimCluster
from tests.sim.guests import Guest
from tests.sim.world import Unsettled, Violation, grid

NAME = "team"
AT_HOME, VISITOR, IN_GROUP = USERS = (f"{NAME}:ada", "@default:bob", "@default:eve")
STEPS_MAX = 40


@dataclass
class Command:
    """What the model knows of one command."""

    kind: str
    user: str
    began_s: float
    project: str | None = None
    """The description of the project that it was made for."""
    acknowledged_s: float = math.inf


class ProjectsWorkload(Clients):
    """Each command is a process of its own, which may stall or crash before each write."""

    expected = (*Clients.expected, IdentityError)
    timeout_s = 300.0  # a deletion writes many records, and may wait for a dead writer's lock on each

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=4, pause_s=1.0)
        self._stalled = self._world.choice("stalled", random.choice(("grant", "revoke delete", "create grant delete")))
        self._interruptions = self._world.choice("interruptions", random.choice((0.0, 0.03, 0.1)))
        self._commands: list[Command] = []
        self._numbers = itertools.count()
        self._group = ""

    async def prepare(self) -> None:
        """The first project is not in the registry: it exists through its user."""
        proxy = self._cluster.proxies[min(self._cluster.proxies)]

        async def make(_: object) -> None:
            members = Members(proxy.identity)
            await proxy.identity.add_user(NAME, "ada")
            await members.create_user("bob", Profile())
            self._group = (await members.create_group("staff")).id
            await members.create_user("eve", Profile(groups=(self._group,)))

        await proxy.call(make)
        self._commands.append(Command("grant", AT_HOME, 0.0, project="", acknowledged_s=0.0))

    def _actions(self) -> list[tuple[int, Action]]:
        return [(5, partial(self._set_role, True)), (2, partial(self._set_role, False)), (2, self._replace)]

    async def _set_role(self, present: bool, random: Random, proxy: Proxy) -> None:
        user = random.choice(USERS)
        holder = {"group_id": self._group} if user == IN_GROUP else {"user_id": user}

        async def work(identity: Identity) -> None:
            await Members(identity).set_role(NAME, "member", present=present, **holder)

        await self._run("grant" if present else "revoke", user, work, random, proxy)

    async def _replace(self, random: Random, proxy: Proxy) -> None:
        later = Project(NAME, f"number {next(self._numbers)}")
        await self._run("delete", "", lambda identity: Projects(identity).delete(NAME), random, proxy)
        await self._run("create", "", lambda identity: Projects(identity).create(later), random, proxy)

    async def _run(
        self, kind: str, user: str, work: Callable[[Identity], Awaitable[object]], random: Random, proxy: Proxy
    ) -> None:
        command = Command(kind, user, self._world.now_s)
        self._commands.append(command)
        guest = Guest(self._cluster, proxy, 200 + next(self._numbers) % 3000)
        for method in ("change_registry", "change_profile"):
            setattr(guest.identity, method, partial(self._write, command, random, getattr(guest.identity, method)))
        interruption = self.draw_interruption(random, self._interruptions, STEPS_MAX, (1.0, 3.0, 20.0))
        outcome = await self.ask(f"{kind} {user or NAME}", guest, lambda _: work(guest.identity), interruption)
        if not isinstance(outcome, Exception):
            command.acknowledged_s = self._world.now_s
            self._world.counts[f"acknowledged: {kind}"] += 1
        await self.ask("check", proxy, lambda _: self._check(proxy.identity))

    async def _write(self, command: Command, random: Random, write: Callable[..., Awaitable[Any]], *what: Any) -> Any:
        """A stall between writes holds no lock, so the other commands get far meanwhile."""
        if self._cluster.faulty and random.random() < 0.03:
            self._world.counts["fault: a command crashes between writes"] += 1
            raise Lost("the command has crashed")
        chance = 0.5 if write.__name__ == "change_profile" else 0.05
        if self._cluster.faulty and command.kind in self._stalled and random.random() < chance:
            self._world.counts["fault: a command stalls between writes"] += 1
            await trio.sleep(grid(random.uniform(2.0, 12.0)))
        written = await write(*what)
        if command.project is None and isinstance(written, Registry) and NAME in written.projects:
            command.project = written.projects[NAME].description
        return written

    async def _check(self, identity: Identity) -> None:
        """Compare everybody's rights with the commands that were made for the present project."""
        began_s, registry = self._world.now_s, await identity.users.registry.read()
        records = [await identity.users.read(user) for user in USERS]
        if registry != await identity.users.registry.read():
            return
        project = registry.project(NAME).description
        holders = [record.user.full_name for record in records if role_in(record, registry, NAME)]
        grants = [one for one in self._commands if one.kind == "grant"]
        for user in holders:
            if not any((one.user, one.project) == (user, project) for one in grants):
                raise Violation(f"{user} has a role in the project {project!r}, for which nobody granted it")
        for grant in grants:
            holds = grant.project == project and grant.user in holders
            if not holds and grant.acknowledged_s < began_s and not any(_ends(one, grant) for one in self._commands):
                raise Violation(f"{grant.user} has lost an acknowledged role in the project {grant.project!r}")

    async def check_healed(self) -> None:
        """Whatever was interrupted, the project can be deleted, and the next one starts without roles."""
        proxy = self._cluster.proxies[min(self._cluster.proxies)]
        await self.ask("check", proxy, lambda _: self._check(proxy.identity))
        await self._replace(self._world.stream("last look"), proxy)
        if self._commands[-1].acknowledged_s == math.inf:
            raise Unsettled("the project can't be deleted and created again")


def _ends(command: Command, grant: Command) -> bool:
    """Whether the command may have taken the grant's role away."""
    revokes = (command.kind, command.user) == ("revoke", grant.user) and command.acknowledged_s >= grant.began_s
    return command.project == grant.project and (revokes or command.kind == "delete")
