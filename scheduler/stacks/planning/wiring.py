"""Collects what a plan changes in networks, so that the cloud can try all of it together (`scheduler.networks.trial`)."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace

from scheduler.networks.trial.drafts import Draft, InterfaceDraft, LinkDraft, PortDraft, SubnetDraft, Wiring


@dataclass
class PlannedWiring:
    """What a plan changes in networks. `drafts` is by the paths of resources. The other fields are those of `Wiring`."""

    drafts: dict[str, list[Draft]] = field(default_factory=dict)
    freed: set[str] = field(default_factory=set)
    replaced: set[str] = field(default_factory=set)
    is_complete: bool = True

    def add(self, path: str, drafts: Iterable[Draft], *, is_certain: bool) -> None:
        """Set the drafts of the resource at `path`, and label them with it. Without `is_certain` they are all uncertain."""
        self.drafts[path] = [replace(each, label=path, is_certain=each.is_certain and is_certain) for each in drafts]

    def mark_uncertain(self, path: str) -> None:
        """Mark a resource's drafts as uncertain, so that they take nothing from the others, such as addresses."""
        self.add(path, self.drafts.get(path, ()), is_certain=False)

    def without(self, paths: Collection[str]) -> Wiring:
        """Return the `Wiring` for a trial of all drafts, except those of the resources at these paths."""
        drafts = [each for path, own in self.drafts.items() if path not in paths for each in own]
        return Wiring(
            tuple(each for each in drafts if isinstance(each, SubnetDraft)),
            tuple(each for each in drafts if isinstance(each, PortDraft)),
            tuple(each for each in drafts if isinstance(each, InterfaceDraft)),
            tuple(each for each in drafts if isinstance(each, LinkDraft)),
            tuple(sorted(self.freed)),
            tuple(sorted(self.replaced)),
            self.is_complete,
        )
