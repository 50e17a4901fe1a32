"""Who may create servers from a template that the pools have themselves. An imported template is an image."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.records.types import Visibility


@dataclass(frozen=True, slots=True)
class PoolTemplateRecord:
    """`id` is the template's name, in every pool. A private one is for administrators and for `projects`."""

    id: str
    visibility: Visibility
    projects: tuple[str, ...] = ()

    def is_offered_to(self, project: str) -> bool:
        """Whether the project's members may use it."""
        return self.visibility is Visibility.PUBLIC or project in self.projects
