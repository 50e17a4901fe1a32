"""proxy.store.replicas.newest, with no local device."""

from __future__ import annotations

from typing import Any

import pytest

from proxy.store.replicas.cluster import Replica
from proxy.store.replicas.newest import find_version
from storage_node.wire.operations import Found, GetObject, ObjectEntry, Status
from tests.support.small_cluster import small_cluster

KEY = b"/a/c/o"
ENTRY = ObjectEntry(1, 1, False, 3, b"", False)


@pytest.mark.parametrize(
    ("second_answer", "data"),
    [
        (Found(Status.FOUND, ENTRY, b"old"), b"old"),
        (Found(Status.FOUND, ENTRY._replace(timestamp=2), b"new"), None),
        (Found(Status.CORRUPT, ENTRY), None),
    ],
)
async def test_data_come_from_the_majority_if_the_first_replica_is_late(
    monkeypatch: pytest.MonkeyPatch, second_answer: Found, data: bytes | None
) -> None:
    """They are taken only if they belong to the version that the majority showed."""
    async with small_cluster(3, local=False) as small:
        late = small.cluster.place(KEY).primaries[0]

        def submit(replica: Replica, operation: GetObject, on_answer: Any, timeout_s: float) -> None:
            _, _, with_data = operation
            if replica is not late:
                on_answer(second_answer if with_data else Found(Status.FOUND, ENTRY))

        monkeypatch.setattr(Replica, "submit", submit)
        version = await find_version(small.cluster, KEY, data=True)
        assert (version.entry, version.data, version.degraded) == (ENTRY, data, False)
        assert late not in version.sources
