"""A real guest on joined nodes, whose disk is damaged in one copy after another."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.nodes.cloud_site import SERVER, CloudNode, CloudSite, open_cloud_site
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only, pytest.mark.timeout(1800)]

SECTOR_BYTES, BLOCK_BYTES = 512, 4096
MARK = b"KEEPME!\n"
"""The guest's file has this in each block, so that the test finds that file in a copy."""
FILE_SECTOR_COUNT, OTHER_SECTOR_COUNT = 50, 150
"""How many sectors of a copy are overwritten: in that file, which never changes, and anywhere else."""
DIGESTS = (
    "sync; echo 3 >/proc/sys/vm/drop_caches; find /bin/ /sbin/ /lib/ /root/kept -xdev -type f | sort | xargs md5sum"
)
WRITER = "setsid sh -c 'while sleep 1; do date >>/root/log; sync; done' >/dev/null 2>&1 &"


@pytest.fixture
def site() -> Iterator[CloudSite]:
    with open_cloud_site() as made:
        made.add_guest()
        yield made


def data_file(node: CloudNode) -> Path:
    """Return the node's copy of the root disk, which is larger than the config drive."""
    files = (node.host.local.folder / "lib/ringstead-compute/disks/ring").glob("*/*.data")
    return max(files, key=lambda path: path.stat().st_size)


def overwrite_sectors(path: Path, random: Random) -> dict[int, bytes]:
    """Damage one sector each in some blocks that hold data. Returns the new bytes by offset."""
    content = path.read_bytes()
    blocks = {start: content[start : start + BLOCK_BYTES] for start in range(0, len(content), BLOCK_BYTES)}
    in_file = [start for start, block in blocks.items() if MARK in block]
    others = [start for start, block in blocks.items() if MARK not in block and any(block)]
    chosen = random.sample(in_file, FILE_SECTOR_COUNT) + random.sample(others, OTHER_SECTOR_COUNT)
    offsets = [start + random.randrange(0, BLOCK_BYTES, SECTOR_BYTES) for start in chosen]
    damage = {offset: random.randbytes(SECTOR_BYTES) for offset in offsets}
    with path.open("r+b", buffering=0) as file:
        for offset, sector in damage.items():
            os.pwrite(file.fileno(), sector, offset)
        os.fsync(file.fileno())
    return damage


def damage_in(path: Path, damage: dict[int, bytes]) -> list[int]:
    """List the offsets at which a copy has those bytes."""
    content = path.read_bytes()
    return [offset for offset, sector in damage.items() if content[offset : offset + SECTOR_BYTES] == sector]


def root_disk(site: CloudSite) -> dict[str, Any]:
    disks = site.nodes[0].json(f"server show {SERVER}")["disk_safety"]
    return next(each for each in disks if each["name"] == f"{SERVER} root")


def bad_blocks(site: CloudSite) -> dict[str, int]:
    return {copy["host"]: copy["bad_block_count"] for copy in root_disk(site)["copies"]}


def scrub(site: CloudSite) -> None:
    """Scrub the server's disks, and wait until the root disk is safe afterwards."""
    until(lambda: site.nodes[0].json(f"server show {SERVER}")["safety"]["state"] == "safe", "safe", poll_s=2)
    before_s = root_disk(site)["scrubbed_s"]
    site.nodes[0](f"volume ring scrub {SERVER} --server")
    until(lambda: root_disk(site)["scrubbed_s"] != before_s, "the scrub ends", poll_s=2)
    until(lambda: root_disk(site)["state"] == "safe", "safe after the scrub", poll_s=2)


def test_a_guest_keeps_its_files_while_each_copy_is_damaged(site: CloudSite) -> None:
    """Reads never return the damage, a scrub heals it, and it is counted for that copy alone."""
    random = Random(1)
    with site.session() as guest:
        guest("head -c 4000000 /dev/urandom | base64 | sed 's/$/KEEPME!/' >/root/kept")
        digests = guest(DIGESTS)
        guest(WRITER)
        until(lambda: root_disk(site)["has_checksums"], "the disk has checksums", poll_s=2)
        for node in site.nodes:
            before = bad_blocks(site)
            damage = overwrite_sectors(data_file(node), random)
            assert guest(DIGESTS) == digests
            scrub(site)
            assert [damage_in(data_file(each), damage) for each in site.nodes] == [[], [], []]
            found = {host: count - before[host] for host, count in bad_blocks(site).items()}
            print(f"bad blocks after damage on {node.name}: {found}")
            # The guest may write other blocks anew before anything reads them.
            assert FILE_SECTOR_COUNT <= found.pop(node.name) <= len(damage)
            assert not any(found.values())
            assert guest(DIGESTS) == digests
    assert not root_disk(site)["lost"]
    assert "bad blocks" in site.nodes[0]("status", None)
