"""What a request sends to the devices does not grow with the cluster."""

from __future__ import annotations

from collections import Counter

import pytest

from storage_node.wire.client import DeviceClient
from tests.storage_node.served_devices import until
from tests.support.bodies import ACCOUNT, BUCKET, MIB, get, make_bucket, put, some_bytes
from tests.support.small_cluster import small_cluster


@pytest.mark.slow
async def test_a_request_sends_as_many_messages_to_24_devices_as_to_6(monkeypatch: pytest.MonkeyPatch) -> None:
    """That holds for small and coded objects, while all devices answer."""
    sent: list[str] = []
    submit = DeviceClient.submit

    def counting(client, operation, *arguments, **options):
        sent.append(type(operation).__name__)
        submit(client, operation, *arguments, **options)

    monkeypatch.setattr(DeviceClient, "submit", counting)

    async def messages(device_count: int) -> list[Counter[str]]:
        async with small_cluster(device_count, local=False) as small:
            await make_bucket(small)
            await put(small, b"first", b"data")
            counts = []
            for request in (
                lambda: put(small, b"small", b"data"),
                lambda: get(small, b"small"),
                lambda: small.store.delete_object(ACCOUNT, BUCKET, b"small"),
                lambda: put(small, b"coded", some_bytes(MIB)),
            ):
                await until(lambda: not any(one.client.in_flight for one in small.cluster.replicas.values()))
                sent.clear()
                await request()
                counts.append(Counter(sent))
            return counts

    few = await messages(6)
    assert all(few)
    assert await messages(24) == few
