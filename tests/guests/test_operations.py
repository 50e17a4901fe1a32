"""Every operation on servers and volumes through the command line, checked inside real guests.

After each test its servers and volumes are deleted, and the hosts must hold nothing but cached images.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from pathlib import Path

import pycdlib
import pytest

from tests.support.cluster import GuestCluster
from tests.support.guest import idle_disk
from tests.support.hosts import needs_hosts
from tests.support.operator import XEN_WORDS, Operator, Session
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
UNCACHED = "sync; echo 3 >/proc/sys/vm/drop_caches"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuestCluster]:
    with GuestCluster(tmp_path_factory.mktemp("operations") / "data") as made:
        made.add_demo_image()
        Operator(made).add_idle_image()
        made.run("flavor", "create", "larger", "--memory", "256M", "--vcpus", "2", "--disk", "256M")
        yield made


@pytest.fixture
def ringstead(cluster: GuestCluster) -> Iterator[Operator]:
    yield (operator := Operator(cluster))
    operator.delete_everything()


def host_of(ringstead: Operator, server: str) -> str:
    """Where its domain runs, which must be where the controller says."""
    shown = ringstead.server(server)
    assert [each for each in ringstead.domains() if shown["id"] in each] == [f"{shown['host']}/{shown['id']}"]
    return str(shown["host"])


def size_mib(guest: Session, device: str) -> int:
    return int(guest(f"blockdev --getsize64 {device}")) >> 20


def test_power(ringstead: Operator) -> None:
    """Memory outlasts a pause and a suspension; unsynced files outlast a reboot and a stop, which the guest is asked for."""
    ringstead.do("server create web --flavor demo --image demo")
    with ringstead.session("web") as guest:
        boot = guest(f"kept=yes; {BOOT_ID}")
        for verb, state in (("pause", "paused"), ("suspend", "suspended")):
            ringstead.do(f"server {verb} web")
            assert ringstead.server("web")["state"] == state
            ringstead.assert_consistent()
            ringstead.do("server resume web")
            assert guest("echo $kept") == "yes"
        guest("echo one >/root/note")
    ringstead.do("server reboot web")
    with ringstead.session("web") as guest:
        assert guest(BOOT_ID) != boot
        guest("echo two >>/root/note")
    ringstead.do("server stop web")
    assert ringstead.domains() == {}
    ringstead.do("server start web")
    with ringstead.session("web") as guest:
        assert guest("cat /root/note").split() == ["one", "two"]
        guest("(sleep 1; poweroff) >/dev/null 2>&1 &")
        until(lambda: ringstead.server("web")["state"] == "stopped", "the controller sees the guest's own shutdown")
    assert ringstead("server log web").count("GUEST READY web") == 3


def test_hard_power(ringstead: Operator) -> None:
    """A reset boots the guest again, and a cut ends it from any state."""
    ringstead.do("server create idle --flavor idle --image idle")
    ringstead.await_boots("idle")
    ringstead.do("server reboot idle --hard")
    ringstead.await_boots("idle", 2)
    for verb in ("pause", "suspend"):
        ringstead.do(f"server {verb} idle", "server stop idle --hard")
        assert (ringstead.server("idle")["state"], ringstead.domains()) == ("stopped", {})
        ringstead.do("server start idle")


def test_resize_snapshot_and_revert(ringstead: Operator) -> None:
    """A resized guest has more of everything. A revert brings back its files, and leaves its size."""
    ringstead.do("server create web --flavor demo --image demo")
    with ringstead.session("web") as guest:
        guest("echo before >/root/note; sync")
        ringstead.do("server snapshot web first")
        guest("echo between >>/root/note; sync")
        ringstead.do("server snapshot web second")
        guest("echo after >>/root/note")
    ringstead.do("server resize web --flavor larger")
    with ringstead.session("web") as guest:
        assert (guest("nproc"), size_mib(guest, "/dev/vda")) == ("2", 256)
        assert int(guest("grep MemTotal /proc/meminfo").split()[1]) > 128 << 10
        assert int(guest("df -m / | tail -n 1").split()[1]) > 128
        assert guest("cat /root/note").split() == ["before", "between", "after"]
    ringstead.do("server revert web second")
    with ringstead.session("web") as guest:
        ringstead.do("server snapshot web first --delete", "server snapshot web second --delete")
        ringstead.assert_consistent()
        assert guest(f"{UNCACHED}; cat /root/note").split() == ["before", "between"]
        assert (guest("nproc"), size_mib(guest, "/dev/vda")) == ("2", 256)


def test_rescue_and_rebuild(ringstead: Operator) -> None:
    """A rescue system repairs the server's own disk. A rebuild replaces that disk, and keeps the volume."""
    ringstead.do("volume create data --size 8M", "server create web --flavor demo --image demo --volume data")
    data = ringstead.by_serial("data")
    with ringstead.session("web") as guest:
        root = f"/dev/disk/by-id/virtio-{guest('cat /sys/block/vda/serial')}"
        guest(f"echo broken >/root/note; echo kept >{data}")
    ringstead.do("server rescue web")
    with ringstead.session("web") as guest:
        guest("[ ! -e /root/note ]")
        assert guest(f"mount $(readlink -f {root})1 /mnt && cat /mnt/root/note") == "broken"
        guest("echo repaired >/mnt/root/note; umount /mnt")
    ringstead.do("server unrescue web")
    with ringstead.session("web") as guest:
        assert guest("cat /root/note") == "repaired"
    ringstead.do("server rebuild web --hostname new")
    with ringstead.session("web") as guest:
        assert guest(f"[ ! -e /root/note ] && hostname && head -n 1 {data}").split() == ["new", "kept"]


def test_iso(ringstead: Operator, tmp_path: Path) -> None:
    """A server boots from an ISO beside an empty disk, and moves with it. An ISO also rescues a server."""
    iso, sector = pycdlib.PyCdlib(), idle_disk(2048)
    iso.new()
    iso.add_fp(io.BytesIO(sector), len(sector), "/BOOT.;1")
    iso.add_eltorito("/BOOT.;1")
    iso.write(str(tmp_path / "installer.iso"))
    ringstead(f"image create installer {tmp_path / 'installer.iso'}")
    ringstead.do("server create new --flavor idle --image installer --storage local")
    ringstead.await_boots("new")
    ringstead.do("server migrate new", "server reboot new --hard")
    ringstead.await_boots("new")
    ringstead.do("server eject new")
    assert not ringstead.server("new")["iso"]
    ringstead.do("server stop new --hard", "server rescue new --image installer")
    ringstead.await_boots("new", 2)
    ringstead.do("server unrescue new")


def test_uefi(ringstead: Operator) -> None:
    """A guest boots through UEFI, and moves."""
    ringstead.do("server create web --flavor larger --image demo --firmware uefi")
    with ringstead.session("web") as guest:
        ringstead.do("server migrate web")
        assert guest("cat /sys/firmware/efi/fw_platform_size") == "64"


def test_volumes_in_a_running_guest(ringstead: Operator) -> None:
    """Volumes come, grow, slow down and go while the guest runs; copies and read-only volumes are what they say."""
    ringstead("volume type create slow --sr shared --iops 10")
    ringstead.do("server create web --flavor demo --image demo", "volume create data --size 8M --type slow")
    data = ringstead.by_serial("data")
    with ringstead.session("web") as guest:

        def seconds_for_40_reads() -> float:
            now = "cut -d ' ' -f 1 /proc/uptime"
            read = f"dd if={data} of=/run/read bs=4k count=40 iflag=direct status=none"  # smaller blocks are cached
            began, ended = guest(f"{now} && {read} && {now}").split()
            return float(ended) - float(began)

        ringstead.do("volume attach data web")
        guest.await_true(f"[ -b {data} ]")
        assert seconds_for_40_reads() > 3
        ringstead("volume type set slow --iops 5")
        until(lambda: seconds_for_40_reads() > 7, "the new limit holds")
        ringstead("volume type set slow --iops 0")
        until(lambda: seconds_for_40_reads() < 3, "the limit is lifted")

        guest(f"echo first >{data}; sync")
        ringstead.do("volume snapshot data monday", "volume extend data 24M")
        until(lambda: size_mib(guest, data) == 24, "the guest sees the growth")
        guest(f"echo second | dd of={data} bs=1M seek=23 conv=fsync")
        ringstead.do("volume snapshot data monday --delete", "volume detach data")
        guest.await_true(f"[ ! -e {data} ]")

        ringstead.do("volume create copy --source data", "volume attach copy web --read-only")
        copy = ringstead.by_serial("copy")
        guest.await_true(f"[ -b {copy} ]")
        assert guest(f"blockdev --getro {copy}") == "1"
        assert guest(f"tr -d '\\0' <{copy}").split() == ["first", "second"]


def test_image_of_a_server_and_boot_volume(ringstead: Operator) -> None:
    """A running server becomes an image, the image a volume, and a server boots from that. The volume outlives it."""
    ringstead.do("server create web --flavor demo --image demo")
    with ringstead.session("web") as guest:
        guest("echo golden >/root/note; sync")
    ringstead.do("image create golden --server web", "server delete web")
    ringstead.do("volume create root --image golden --size 160M")
    ringstead.do("server create twin --flavor demo --boot-volume root --hostname twin")
    with ringstead.session("twin") as guest:
        assert guest("hostname; cat /root/note").split() == ["twin", "golden"]
        assert size_mib(guest, "/dev/vda") == 160
    ringstead.do("server delete twin")
    assert ringstead.json("volume show root")["state"] == "available"


@pytest.mark.parametrize("storage", ["shared", "local"])
def test_migration_and_drain(ringstead: Operator, storage: str) -> None:
    """A guest that keeps writing moves across zones and off an emptied host, and loses no line and no session."""
    ringstead.do(
        f"server create web --flavor demo --image demo --zone z1 --storage {storage}",
        f"volume create data --size 8M --near web --storage {storage}",
        "volume attach data web",
    )
    data = ringstead.by_serial("data")
    with ringstead.session("web") as guest:
        guest.await_true(f"[ -b {data} ]")
        guest(f"mkfs.ext4 -q {data} && mount {data} /mnt")
        line = "n=$((n + 1)); echo $n | tee -a /root/lines >>/mnt/lines; sync; sleep 0.2"
        guest(f"(n=0; until [ -e /run/enough ]; do {line}; done; echo $n >/run/count) >/dev/null 2>&1 &")
        ringstead.do("server migrate web --zone z2")
        assert (host_of(ringstead, "web"), ringstead.server("web")["zone"]) == ("host-2", "r1z2")
        ringstead.assert_consistent()
        ringstead.do("server migrate web --zone z1", "zone drain z1")
        assert host_of(ringstead, "web") != "host-1"
        ringstead("zone enable z1")
        guest("touch /run/enough")
        guest.await_true("[ -s /run/count ]")
        guest(f"{UNCACHED}; seq $(cat /run/count) >/run/lines; cmp /run/lines /root/lines && cmp /run/lines /mnt/lines")


def test_evacuation_moves_servers_in_every_state(ringstead: Operator) -> None:
    """Running, stopped and suspended servers leave a live host, and go on afterwards."""
    ringstead("host disable host-2")
    ringstead("host disable host-3")
    for name in ("running", "stopped", "suspended"):
        ringstead.do(f"server create {name} --flavor idle --image idle --storage local")
    ringstead.do("server stop stopped --hard", "server suspend suspended")
    ringstead("host enable host-2")
    ringstead("host enable host-3")
    ringstead.do("host evacuate host-1")
    ringstead("host enable host-1")
    ringstead.assert_consistent()
    ringstead.do("server start stopped", "server resume suspended")
    assert "host-1" not in {host_of(ringstead, name) for name in ("running", "stopped", "suspended")}


def test_nothing_that_users_read_speaks_of_xen(ringstead: Operator) -> None:
    """Tables, details and refusals on libvirt hosts."""
    ringstead.do("volume create data --size 8M", "server create idle --flavor idle --image idle --volume data")
    lists = ("server", "volume", "host", "pool", "az", "image", "network", "backup")
    others = ("server show idle", "volume show data", "host show host-1", "image show idle", "zone show z1")
    text = "".join(ringstead(line) for line in (*(f"{each} list" for each in lists), *others, "volume storage"))
    for line in (
        "server create huge --flavor large --image idle",
        "server create other --flavor idle --template none",
        "server create other --flavor idle --image idle --network none",
        "server migrate idle --host none",
        "volume delete data",
        "volume extend data 4M",
    ):
        text += ringstead.refusal(line)
    assert not XEN_WORDS.findall(text), text
