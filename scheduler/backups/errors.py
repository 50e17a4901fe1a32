"""Why a backup can't be read."""

from __future__ import annotations

from scheduler.errors import SchedulerError


class Damaged(SchedulerError):
    """The store's: a part of a backup is missing or wrong. Use another backup."""


class Missing(Damaged):
    """The store's: an object of a backup does not exist."""


class MissingKey(SchedulerError):
    """The operator's: the keyring lacks the key of a backup. The recovery key brings it back."""
