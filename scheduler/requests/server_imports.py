"""Requests about importing servers from files."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request, Resource

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import ImportBegunJson, ImportPlanJson, ServerWorkJson
    from scheduler.answers.servers import ImportBegun, ImportPlan, ServerDetails, ServerWork
    from scheduler.lifecycle.servers.import_operations import NewImport
    from scheduler.server_import.machine import Machine


class PlanImport(Request["ImportPlan", AnswerJson["ImportPlanJson"]], action="server.import-plan"):
    """What an import would do. Nothing is created or claimed."""

    wanted: NewImport
    machine: Machine

    @property
    def resource(self) -> Resource:
        return Resource("server", self.wanted.name, self.wanted.project)


class BeginImport(Request["ImportBegun", AnswerJson["ImportBegunJson"]], action="server.import"):
    """Have the server built with blank disks, or find the one of an earlier attempt."""

    wanted: NewImport
    machine: Machine
    id: str = field(default="", kw_only=True)

    @property
    def resource(self) -> Resource:
        return Resource("server", self.wanted.name, self.wanted.project)


class FindImportHost(InProject[tuple[str, str], AnswerJson[list[str]]], action="server.import-host", reads=True):
    """See `ImportVerbs.agent`."""


class EndImport(InProject["ServerWork", "ServerWorkJson"], action="server.import-end"):
    """Make the server a usual one, or delete it if its file was damaged. The task starts or deletes it; 0 for none."""

    start: bool = False


class UploadImport(Request["ServerDetails"], action="server.import-upload"):
    """A whole import from a stream. After an interruption, the same request finishes the same server."""

    wanted: NewImport
    size_bytes: int
    pieces: AsyncIterator[bytes]
    start: bool = False

    @property
    def resource(self) -> Resource:
        return Resource("server", self.wanted.name, self.wanted.project)
