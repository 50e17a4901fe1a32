"""Which kind of NBD the driver uses: its export's name holds a session."""

from __future__ import annotations

from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import DiskSpec
from tests.scheduler.xen.simulated import MIB, Image, shared_sr, simulation


@pytest.mark.parametrize("tls", [False, True])
async def test_plain_nbd_is_used_only_with_plain_http(tmp_path: Path, tls: bool) -> None:
    """A session that HTTPS protects is not sent in the clear."""
    async with simulation(tmp_path, hosts=1, tls=tls) as sim:
        sim.pool().database.set(sim.rows("network")[0], purpose=("insecure_nbd",))
        pool = sim.xen_pool()
        await pool.create_disk(DiskSpec("v1", "x", MIB, shared_sr(await pool.inventory()).uuid, Image(b"x" * MIB)))
        assert ("NBD over TLS" in await pool.backups.track_changes("v1")) is tls
        if not tls:
            await pool.snapshot_disk("v1", "still", "x")
            async with pool.backups.open_snapshot("still") as read:
                assert await read(0, 512) == b"x" * 512
        await pool.close()
