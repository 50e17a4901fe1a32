"""Past and present failovers of servers, read from their tasks."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime

from sqlalchemy import Connection, select

from scheduler.records import store
from scheduler.records.tables import TASKS
from scheduler.records.types import HostRecord, ServerRecord, TaskRecord, TaskState
from scheduler.tasks.task_data.servers import FAILOVER, FailoverData


@dataclass(frozen=True, slots=True)
class Failover:
    """One attempt to give a server another host. Hosts go by their names."""

    task_id: int
    server_id: str
    server: str
    project: str
    from_host: str
    to_host: str
    began_s: float
    state: TaskState
    error: str

    @property
    def text(self) -> str:
        """A sentence about the server, for people."""
        began = datetime.fromtimestamp(self.began_s, UTC)
        way = f"from host {self.from_host} to {self.to_host} ({began:%Y-%m-%d %H:%M} UTC, task {self.task_id})"
        if self.state is TaskState.FAILED:
            return f"could not fail over {way}: {self.error}"
        return f"failed over {way}" if self.state is TaskState.DONE else f"is failing over {way}"


def failover_tasks(connection: Connection, since_s: float = 0.0, server_id: str = "") -> list[TaskRecord]:
    """The failover tasks of one server or of all, oldest first."""
    query = select(TASKS).where(TASKS.c.kind == FAILOVER, TASKS.c.created_s >= since_s).order_by(TASKS.c.id)
    rows = connection.execute(query.where(TASKS.c.subject == server_id) if server_id else query)
    return [store.from_row(TaskRecord, row) for row in rows]


def failovers(connection: Connection, since_s: float = 0.0, server_id: str = "") -> list[Failover]:
    """Return the failovers that `failover_tasks` finds, with the names of servers and hosts.

    Deleted servers are left out.
    """
    if not (found := failover_tasks(connection, since_s, server_id)):
        return []
    hosts = {host.id: host.name for host in store.all_of(connection, HostRecord)}
    names = {each.id: each.name for each in store.find_all(connection, ServerRecord, {task.subject for task in found})}

    def entry(task: TaskRecord) -> Failover:
        source, target = (hosts.get(key, key) for key in (FailoverData.of(task.data).from_host, task.data.host))
        name = names[task.subject]
        return Failover(
            task.id, task.subject, name, task.project, source, target, task.created_s, task.state, task.error
        )

    return [entry(task) for task in found if task.subject in names]
