"""How the console shows who has access to a bucket. Pure; `proxy.access.granted_rights` works the rights out."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from proxy.access.granted_rights import Right, summarize_rights
from proxy.store.bucket_settings.settings import ContainerSettings
from ringstead.api.console.frame.view import Badge, Tone


@dataclass(frozen=True, slots=True)
class Readers:
    """`public`: anonymous clients or all users of the cluster have some right."""

    sentence: str
    public: bool
    public_rights: tuple[Right, ...] = ()

    @property
    def tone(self) -> Tone:
        """Red if the public can change something."""
        return "bad" if any(right.changes for right in self.public_rights) else "warn" if self.public else "good"

    @property
    def badges(self) -> list[Badge]:
        """One for each public right."""
        return [Badge(f"public {right.label}", "bad" if right.changes else "warn") for right in self.public_rights]


def readers_of(settings: ContainerSettings, names_by_id: Mapping[str, str]) -> Readers:
    """`names_by_id` has the users that the S3 ACL may name."""
    summary = summarize_rights(settings, names_by_id)
    return Readers(summary.text, bool(summary.public), summary.public)
