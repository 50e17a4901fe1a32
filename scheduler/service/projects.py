"""The end of a project. The cloud knows projects only by name, so a later one of that name would inherit what is left."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from sqlalchemy import Connection

from scheduler.lifecycle.networking.security_groups import delete_group
from scheduler.records import store
from scheduler.records.networks import SecurityGroupRecord
from scheduler.records.types import TaskRecord
from scheduler.service.errors import ErrorKind, ServiceError
from scheduler.service.flavors import withdraw_flavors
from scheduler.service.image_members import forget_member
from scheduler.service.service import Context, Request, Resource
from scheduler.service.templates import forget_project


@dataclass(frozen=True)
class ClearProject(Request[None]):
    """Delete the project's default security group, which nobody asked for. Refused while it has anything else."""

    action: ClassVar[str] = "project.clear"
    project: str

    @property
    def resource(self) -> Resource:
        return Resource("project", self.project)

    async def perform(self, context: Context) -> None:
        await context.controller.request(lambda desk: self._clear(desk.connection))

    def _clear(self, connection: Connection) -> None:
        kinds = [kind for kind in store.NOUNS if kind is not TaskRecord and "project" in store.TABLES[kind].c]
        counts = {kind: store.count_of(connection, kind, project=self.project) for kind in kinds}
        defaults = store.count_of(connection, SecurityGroupRecord, project=self.project, name="default")
        counts[SecurityGroupRecord] -= defaults
        if left := ", ".join(f"{store.NOUNS[kind]}s ({count})" for kind, count in counts.items() if count):
            raise ServiceError(ErrorKind.CONFLICT, f"project {self.project} still has {left}; delete them first")
        forget_project(connection, self.project)
        withdraw_flavors(connection, self.project)
        forget_member(connection, self.project)
        if defaults:
            delete_group(connection, "default", self.project)
