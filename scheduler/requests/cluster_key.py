"""What an administrator asks during and after a rotation of the cluster key. See `scheduler.service.cluster_key`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.answers.cluster_key import DatabaseAwaitingKeys, EarlierSecret, ExpiredSignalUrls


class ListEarlierSecrets(Request["tuple[EarlierSecret, ...]"], action="cluster-key.secret-list"):
    """The secrets that an earlier generation of the key and a copy of the database reveal, by kind, project and name."""


class ExpireSignalUrls(Request["ExpiredSignalUrls"], action="cluster-key.expire"):
    """Replace the signal URLs that are older than the present generation, in their stacks and in the project's alarms."""


class ListDatabasesAwaitingKeys(Request["tuple[DatabaseAwaitingKeys, ...]"], action="cluster-key.database-list"):
    """The databases whose guests lack the present access key, or trust other authorities than the accepted ones.

    `mark` is the `accepted_mark` of the keys to compare with. By default those are the controller's.
    """

    mark: str | None = None
