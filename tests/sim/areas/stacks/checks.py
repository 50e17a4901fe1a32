"""The invariants. They read the tables and the pool directly, and tell resources apart by the names in the templates."""

from __future__ import annotations

from collections import Counter

from scheduler.answers.stack_plans import StackPlan
from scheduler.records.applications.stacks import StackRecord
from scheduler.stacks.state import Node, Tree
from tests.sim.areas.stacks.cloud import SECRETS, Cloud
from tests.sim.areas.stacks.designs import SCALED_DATA, SCRATCH, SECRET, Design, names_of
from tests.sim.world import Violation

UNTOUCHABLE = ("foreign", "kept")
_RESOURCES = " UNION ALL ".join(
    (
        *(
            f"SELECT id, coalesce(display_name, name) FROM {each}"
            for each in ("networks", "subnets", "servers", "volumes")
        ),
        "SELECT id, coalesce(display_name, name) FROM security_groups WHERE name != 'default'",
        "SELECT id, name FROM ports WHERE name IN ('port', 'member', 'scaled', 'foreign')",
        "SELECT id, 'floating' FROM floating_ips",
    )
)


class Checks:
    """`has_consent` holds while an operation that may destroy data can be under way."""

    def __init__(self, cloud: Cloud) -> None:
        self.cloud, self.has_consent = cloud, False
        self.untouchable: set[str] = set()
        self.with_data: set[str] = set()
        self.kept: set[str] = set()
        """The volumes that have outlived their members. No consent to an update covers them."""
        self.is_deleting = False
        self.last_task_id: int | None = None
        """While it is set, the stack may start no further task."""
        self._event_row = 0

    def values(self, query: str) -> list:
        return [row[0] for row in self.cloud.sql.execute(query)]

    def resources(self) -> dict[str, str]:
        """The names by id."""
        return dict(self.cloud.sql.execute(_RESOURCES))

    def stack(self) -> StackRecord | None:
        return next(iter(self.cloud.database.records(StackRecord)), None)

    def nodes(self) -> dict[str, Node]:
        """The stack's present resources, by path."""
        if (stack := self.stack()) is None:
            return {}
        tree = self.cloud.database.ask(lambda transaction: Tree.read(transaction.connection, SECRETS, stack))
        current = (each for each in tree.nodes.values() if all(one.record.is_current for one in tree.lineage(each.id)))
        return {tree.path(each): each for each in current}

    def always(self) -> None:
        self._trace_events()
        found, rows = self.resources(), {*self.values("SELECT id FROM stack_resources")}
        self.untouchable |= {key for key, name in found.items() if name in UNTOUCHABLE}
        _none("no row has", (found[key] for key in found.keys() - rows - self.untouchable))
        _none("foreign or retained, and deleted", self.untouchable - found.keys())
        deleted = {*self.values("SELECT subject FROM tasks WHERE kind = 'volume-delete'")}
        if self.has_consent:
            self.with_data -= deleted
        self.kept |= self._kept_rows()
        if not self.is_deleting:
            _none("kept, and deleted without the stack", self.kept & deleted)
            _none("kept, and no longer listed", self.kept & found.keys() - rows)
        _none("destroyed without consent", self.with_data - {each.disk_id for each in self.cloud.pool.disks.values()})
        if self.last_task_id is not None:
            _none(
                "the stack had to stop, but began",
                self.values(f"SELECT kind FROM tasks WHERE id > {self.last_task_id}"),
            )

    def _kept_rows(self) -> set[str]:
        return {*self.values("SELECT id FROM stack_resources WHERE stack_id = root_id AND name LIKE 'scaling.%'")}

    def _trace_events(self) -> None:
        query = "SELECT rowid, resource_name, action, status, physical_id, reason FROM stack_events WHERE rowid > ?"
        for row, *words in self.cloud.sql.execute(query, (self._event_row,)):
            self._event_row = row
            self.cloud.world.note("     " + " ".join(words))

    def at_rest(self) -> None:
        """No operation is under way. Guests now write to their volumes."""
        self.has_consent = self.is_deleting = False
        scratch = {key for key, name in self.resources().items() if name == SCRATCH}
        usable = {*self.values("SELECT id FROM volumes WHERE state IN ('available', 'in-use')")} - scratch
        self.with_data |= {each.disk_id for each in self.cloud.pool.disks.values()} & usable
        _none("kept, although the template gives them up", scratch & self._kept_rows())
        if SECRET.encode() in self.cloud.sql.serialize():
            raise Violation("the hidden parameter is in an event, or elsewhere unsealed in the database")

    def matches(self, design: Design) -> None:
        """The cloud is what the design describes: nothing is missing, and nothing is there twice."""
        found = Counter(name for name in self.resources().values() if name not in UNTOUCHABLE)
        scaled, has_server = found.pop("scaled", 0), bool(design["server"])
        of_members = {
            name: found.pop(name, 0) - sum(self.resources().get(key) == name for key in self._kept_rows())
            for name in (SCALED_DATA, SCRATCH)
        }
        wanted = {SCALED_DATA: "kept.yaml", SCRATCH: "given up.yaml"}
        for name, count in of_members.items():
            _equal(f"the members' volumes {name!r}", count, scaled if design["scaled type"] == wanted[name] else 0)
        _equal("the resources", found, names_of(design))
        _equal("the group's size", scaled, design["scaling"] and min(3, max(scaled, design["scaling"])))
        port = "(SELECT id FROM ports WHERE name = 'port')"
        server = "(SELECT id FROM servers WHERE coalesce(display_name, name) = 'server')"
        for rows, count in (
            (f"addresses WHERE owner_id = {port} AND address LIKE '10.0.0.{design['address'] or '%'}'", 1),
            (f"ports WHERE id = {port} AND server_id = {server}", has_server),
            (f"ports WHERE server_id = {server}", has_server * (1 + design["own nic"])),
            (f"volumes WHERE server_id = {server}", bool(has_server and design["volume"] and design["attached"])),
            (f"floating_ips WHERE port_id = {port}", design["floating"]),
        ):
            _equal(rows, len(self.values(f"SELECT 1 FROM {rows}")), count)
        _equal(
            "the open ports",
            self.values("SELECT port_min FROM security_group_rules WHERE port_min"),
            [design["open port"]],
        )

    def follows(self, plan: StackPlan, before: dict[str, Node]) -> None:
        """The operation has done no more than its plan said."""
        after = self.nodes()
        for path in sorted(before.keys() | after.keys()):
            old, new = before.get(path), after.get(path)
            if old and new and old.id == new.id:
                allowed = ("update", "replace", "create") + ("keep",) * (old.properties == new.properties)
            elif new and any((each.path, each.physical_id) == (path, new.state.physical_id) for each in plan.resources):
                allowed = ("update", "keep", "replace", "create")  # an earlier creation is used again
            else:
                allowed = ("create", "replace") if new else ("delete", "retain", *[None] * (old.state.phase == "new"))
            planned = [each.action for each in plan.resources if each.path == path] or [None]
            if not {*planned} & {*allowed}:
                raise Violation(f"the plan said {planned} for {path}, but it took {allowed[0]}")

    def nothing_is_left(self, *, in_pool: bool) -> None:
        _none("left over", (name for name in self.resources().values() if name not in UNTOUCHABLE))
        _none("ports are left over", self.values("SELECT id FROM ports"))
        pool = self.cloud.pool
        ids = {
            *pool.vms,
            *(each.network_id for each in pool.networks.values()),
            *(each.disk_id for each in pool.disks.values()),
        }
        _none("left in the pool", ids - self.untouchable - {""} if in_pool else ())


def _none(what: str, found) -> None:
    if found := sorted(found):
        raise Violation(f"{what}: {found}")


def _equal(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Violation(f"{what}: {found} instead of {wanted}")
