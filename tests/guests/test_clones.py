"""`ringstead server clone` on real libvirt hosts, checked inside the guests."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

IDENTITY = "hostname; cat /sys/class/dmi/id/product_uuid /sys/class/net/eth0/address"


def test_a_clone_has_the_data_but_not_the_identity(tmp_path: Path) -> None:
    """A running guest is cloned to the ring while the controller is killed, and from there to shared storage."""
    with GuestCluster(tmp_path / "data") as cluster:
        cluster.add_demo_image()
        ringstead = Operator(cluster)
        ringstead.do("volume create data --size 4G --storage local")
        ringstead.do("server create web --flavor demo --image demo --storage local --volume data")
        with ringstead.session("web") as guest:
            identity = guest(IDENTITY).split()
            guest(f"echo root >/root/note; echo volume >{ringstead.by_serial('data')}; sync")
        task = ringstead.json("server clone web first --storage ring")["task"]
        cluster.kill("controller")
        ringstead(f"task wait {task}")
        ringstead.do("server delete web", "volume delete data")
        ringstead.do("server clone first second --storage shared --start")
        ringstead.do("server delete first", "volume delete first-data")
        with ringstead.session("second") as guest:
            data = ringstead.by_serial("second-first-data")
            assert guest(f"cat /root/note; head -n 1 {data}").split() == ["root", "volume"]
            assert not set(guest(IDENTITY).split()) & set(identity)
        assert sum(path.stat().st_blocks * 512 for path in cluster.folder.shared.glob("layers/*")) < 128 << 20
        ringstead.delete_everything()
