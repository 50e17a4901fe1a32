"""Asks the controller how far managed databases have followed a rotation of the cluster key."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from ringstead.commands.access import cluster_settings
from ringstead.commands.cloud.client import Controller, OldController
from ringstead.errors import ClusterDown
from ringstead.settings.cluster_key import load_key_generations
from scheduler.records.key_marks import accepted_mark
from scheduler.requests.cluster_key import ListDatabasesAwaitingKeys

if TYPE_CHECKING:
    from scheduler.answers.cluster_key import DatabaseAwaitingKeys


def databases_awaiting_keys(data: Path) -> tuple[DatabaseAwaitingKeys, ...] | None:
    """Return the databases whose guests do not have what follows from this node's keys; None if no controller answers.

    It blocks, during a failover for up to a minute. Raises RingsteadError with what the controller refuses.
    """
    keys = load_key_generations(cluster_settings(data, None).cluster_key_file).key_set()
    try:
        return Controller(data, None).send(ListDatabasesAwaitingKeys(accepted_mark(keys)), typed=True)
    except (ClusterDown, OldController):
        return None
