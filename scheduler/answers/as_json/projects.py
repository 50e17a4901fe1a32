"""The JSON of quotas and usage."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class OwnedJson(TypedDict):
    """Any resource that belongs to a project."""

    project: str


class QuotaJson(TypedDict):
    project: str
    quota: dict[str, int | None]
    usage: dict[str, int | None]


class NetworkQuotaJson(TypedDict):
    limits: dict[str, int]
    used: dict[str, int]


class UsageJson(TypedDict):
    projects: dict[str, dict[str, float]]
    backups: NotRequired[dict[str, float]]
    """GiB-hours by project."""
