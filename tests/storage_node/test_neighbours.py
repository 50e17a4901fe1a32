"""Nodes of the release before speak version 1 of the protocol: they go on working with this one."""

from __future__ import annotations

from pathlib import Path

from storage_node.fragments import REFERENCE, REFERENCE_MARK, fragment_key
from storage_node.wire.connect import Opened, Peer
from storage_node.wire.handshake import HANDSHAKE_BYTES_MAX, NONCE_BYTES, ClientHandshake, Purpose
from storage_node.wire.operations import CheckProgress, GetObject, GetStatistics, Status
from storage_node.wire.sockets import connect
from storage_node.wire.transport import SocketTransport, receive, send_all
from tests.storage_node.served_devices import an_object, connected, hash_of, open_device, serving, until


async def dial_as_version_1(peer: Peer, purpose: Purpose) -> Opened:
    """Connect as a client that knows nothing newer."""
    transport = SocketTransport(await connect(peer.address))
    nonce = peer.random_bytes(NONCE_BYTES)
    handshake = ClientHandshake(peer.cluster_key, peer.device_name, purpose, nonce, versions=(1, 1))
    try:
        await send_all(transport, handshake.start())
        while handshake.agreed is None:
            await send_all(transport, handshake.receive(await receive(transport, HANDSHAKE_BYTES_MAX)))
    except BaseException:
        transport.close()
        raise
    return Opened(transport, handshake.agreed)


async def test_a_client_of_version_1_is_served(memory_path: Path) -> None:
    """It writes, reads and hears the figures that it knows; what it lacks is not sent."""
    address = f"unix:{memory_path}/socket"
    device = open_device(memory_path / "sda")
    async with serving(device, address), connected(address, dial=dial_as_version_1) as client:
        assert (await client.call(an_object(1))).status == Status.APPLIED
        assert (await client.call(GetObject(hash_of(1), b"/a/c/1", True))).data == b"data"
        statistics = (await client.call(GetStatistics())).statistics
        assert statistics is not None
        assert (statistics.object_count, statistics.progress) == (1, b"")
        writing = await client.open_write()
        await writing.send(b"x" * 1000)
        await writing.abort()
        refused = await client.call(CheckProgress(b""))
        assert refused.status == Status.REFUSED
        assert "version 1" in refused.detail
    device.close()


async def test_a_client_of_version_1_takes_nothing_from_an_old_copy(memory_path: Path) -> None:
    """It would bring back what was deleted. It is cut off, and let in again once the device is filled."""
    address = f"unix:{memory_path}/socket"
    device = open_device(memory_path / "sda")
    async with serving(device, address), connected(address, dial=dial_as_version_1) as client:
        device._parts.lose("an opening of which peers know more")
        await until(lambda: not client.connected and "older state" in client.last_error)
        device._parts.end_filling()
        await until(lambda: client.connected)
    device.close()


async def test_an_earlier_release_gets_no_data_of_a_record_that_names_a_body(memory_path: Path) -> None:
    """It would serve or copy the empty data as the object. Fragments make the service refuse such clients altogether."""
    address = f"unix:{memory_path}/socket"
    device = open_device(memory_path / "sda")
    record = an_object(1)._replace(meta=REFERENCE.pack(REFERENCE_MARK, bytes(15), 1000), data=b"")
    device.apply([record])
    async with serving(device, address), connected(address, dial=dial_as_version_1) as old, connected(address) as new:
        question = GetObject(record.hash, record.key, True)
        assert ((await old.call(question)).data, (await new.call(question)).data) == (None, b"")
        assert await old.open_read(record.hash, record.key) == Status.MISSING
    assert not device.has_fragments
    device.apply([record._replace(key=fragment_key(record.key))])
    assert device.has_fragments
    device.close()
