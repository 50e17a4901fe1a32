"""The boot service's record, its stored builds, and its dnsmasq."""

from __future__ import annotations

import base64
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, replace
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest
import trio
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from proxy.store.model import NoSuchObject
from proxy.store.streams import BytesStream, read_all
from ringstead.commands.cloud.machine.netboot import image
from ringstead.errors import RingsteadError, UsageError
from ringstead.health.findings import netboot_findings
from ringstead.node.certificates import Authority
from ringstead.node.netboot import dhcp, scripts
from ringstead.node.netboot.dhcp import RANGE_MAX, SHARE_COUNT, Dhcp
from ringstead.node.netboot.dnsmasq import Dnsmasq
from ringstead.node.netboot.launcher import Start, find_dnsmasq
from ringstead.node.netboot.record import KEEP_S, Netboot
from ringstead.node.netboot.server import Patched
from ringstead.node.netboot.stored import BootStore, download_path, has_valid_ticket
from ringstead.node.record import Member, Place
from ringstead_common.tls import installer_context
from scheduler.metal.image.manifest import FILES
from scheduler.metal.image.ramdisk import KERNEL_OPTIONS
from tests.proxy.store.records.site import site_of
from tests.support.memory import memory_folder
from tests.support.namespaces import Machine, Network, missing
from tests.support.netboot import discover, lease, random_build
from tests.support.rotating_keys import RotatingKeys
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("interface", "addresses", "gateway", "complaint"),
    [
        ("eth0\ndhcp-script=/x", None, None, "not a network interface"),
        ("eth*", None, None, "not a network interface"),
        ("lo", None, None, "not a network interface"),
        ("eth0", None, "10.0.0.1", "need --range"),
        ("eth0", "10.0.0.1,10.0.0.9", None, "write it as in"),
        ("eth0", "10.0.0.9-10.0.0.1", None, "the lowest first"),
        ("eth0", "10.0.0.1-10.1.0.1", None, "3 to 4096 addresses"),
        ("eth0", "fd00::1-fd00::9", None, "no IPv6"),
        ("eth0", "10.0.0.1-10.0.0.9", "0.0.0.0", "no machine can have"),
    ],
)
def test_bad_settings_are_refused(interface: str, addresses: str | None, gateway: str | None, complaint: str) -> None:
    """Each gets one line."""
    with pytest.raises(UsageError, match=complaint) as refusal:
        Dhcp.parse(interface, addresses, gateway, ())
    assert "\n" not in str(refusal.value)


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        ("--from a --usb b", "only one of them"),
        ("--address 10.0.0.5/24", "is for --usb"),
        ("--usb b --address 10.0.0.5", "write it as in"),
        ("--usb b --address 10.0.0.5/24 --gateway 10.1.0.1", "is not in the network"),
        ("--from /nowhere", "/nowhere/manifest.json: No such file"),
    ],
)
def test_bad_options_of_an_image_are_refused(words: str, complaint: str) -> None:
    """That happens before anything is built or asked."""
    with pytest.raises(RingsteadError, match=complaint):
        CliRunner().invoke(image, words, catch_exceptions=False)


@given(st.integers(SHARE_COUNT, RANGE_MAX))
def test_shares_divide_the_range(count: int) -> None:
    """Each address is in exactly one, and none is empty."""
    first = IPv4Address("10.0.0.7")
    shares = [Dhcp("eth0", str(first), str(first + count - 1)).share(index) for index in range(SHARE_COUNT)]
    assert all(start <= end for start, end in shares)
    assert [each for start, end in shares for each in range(int(start), int(end) + 1)] == [
        int(first) + offset for offset in range(count)
    ]


@given(st.lists(st.tuples(st.integers(1, 6), st.sampled_from(["serves", "serves", "cannot", "leaves"]))))
def test_a_node_keeps_its_share_until_it_gives_it_up_or_leaves(steps: list[tuple[int, str]]) -> None:
    """No node has two, and one that can serve is never without one while one is free."""
    record, left = Netboot(), set[int]()
    for number, what in steps:
        if what == "leaves" or number in left:
            left.add(number)
            continue
        before, record = record, record.with_node(number, f"10.0.0.{number}" * (what == "serves"), left.__contains__)
        for old, new in zip(before.shares, record.shares, strict=True):
            assert old in (new, 0, *left) or (old, what) == (number, "cannot")
        assert number in record.shares or 0 not in record.shares or what == "cannot"
        assert record.shares.count(number) <= (what == "serves")
        assert Netboot.loads(record.dumps()) == record


def test_leases_merge_by_their_ends() -> None:
    """A line that dnsmasq is still writing, an ended lease and one outside the share are left out."""
    own = dhcp.parse_leases("90 aa 10.0.0.1 * *\n200 bb 10.0.0.2 * *\n300 cc 10.0.0.3 * *\n300 dd 10.0.0.4")
    leases = dhcp.merged({"10.0.0.2": (250, "ee"), "10.0.0.3": (150, "ff"), "10.0.0.9": (500, "gg")}, own, 100)
    share = IPv4Address("10.0.0.1"), IPv4Address("10.0.0.5")
    assert sorted(dhcp.lease_file(leases, share).splitlines()) == ["250 ee 10.0.0.2 * *", "300 cc 10.0.0.3 * *"]


async def test_a_patch_lands_in_any_range() -> None:
    """Whichever part of the file is asked for."""
    for start in range(9):
        for stop in range(start, 9):
            patched = Patched(BytesStream(b"abcdefgh"[start:stop]), start, 3, b"XYZ")
            assert bytes(await patched.read()) == b"abcXYZgh"[start:stop]


def test_only_a_missing_interface_on_all_nodes_is_a_finding() -> None:
    """Nodes that do not use the service, or run an earlier release, report nothing."""
    without = {"interface": "eth1", "has_interface": False, "has_installer": True}
    assert not list(netboot_findings({"a": {}, "b": without, "c": {**without, "has_interface": True}}))
    assert [each.subject for each in netboot_findings({"a": {}, "b": without})] == ["interface"]


@pytest.mark.medium
async def test_replaced_and_unfinished_builds_are_deleted_hours_later() -> None:
    """Until then they can be read, and an unfinished one never becomes the installer."""

    def interrupt(name: str) -> None:
        if name == FILES[1]:
            raise InterruptedError

    async def save(version: str, on_file: object = len) -> None:
        manifest = random_build(folder / version, version)
        with ExitStack() as stack:
            files = {name: stack.enter_context((folder / version / name).open("rb")) for name in FILES}
            await store.save(manifest, files, on_file)

    with memory_folder() as folder:
        async with site_of() as site:
            store = BootStore(await site.proxy())
            await save("1")
            await save("2")
            with pytest.raises(InterruptedError):
                await save("3", interrupt)
            await store.delete_expired(await store.read())
            record = await store.read()
            assert [each.manifest.version for each in (record.installer, *record.other_builds)] == ["2", "1", "3"]
            for build in record.other_builds:
                await store.open(build.object_name(FILES[0]))
            with pytest.raises(RingsteadError, match="took hours"):
                record.with_installer(record.other_builds[1], record.other_builds[1].until_s)

            later = BootStore(await site.proxy(ahead_s=KEEP_S + 60))
            await later.delete_expired(record)
            assert await later.read() == Netboot(record.installer)
            for build in record.other_builds:
                with pytest.raises(NoSuchObject):
                    await later.open(build.object_name(FILES[0]))
            found = await later.open(record.installer.object_name("initrd"))
            assert await read_all(found.stream(0, found.info.size_bytes)) == (folder / "2/initrd").read_bytes()


@pytest.mark.slow
def test_an_agent_loads_no_boot_service_by_itself() -> None:
    """Only the keeper is imported until the cluster has the record."""
    code = "import sys, ringstead.node.agent; print([name for name in sys.modules if 'netboot.' in name])"
    said = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert said == "['ringstead.node.netboot.keeper']\n"


START = Start(
    asdict(Dhcp("eth0", "10.213.0.10", "10.213.0.18")),
    "10.213.0.1/24",
    6302,
    0,
    dict.fromkeys(dhcp.LOADERS.values(), "aVBYRQ=="),
    {"10.213.0.11": (2**32, "02:00:00:00:00:07"), "10.213.0.12": (2**32, "x\ndhcp-script=/x")},
    ["10.213.0.10", "fd00::1"],
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        {"settings": {**START.settings, "interface": "lo\ndhcp-script=/x"}},
        {"settings": {**START.settings, "dns": ["1.1.1.1\ndhcp-script=/x"]}},
        {"address": "10.213.0.1/24\ndhcp-script=/x"},
        {"http_port": "1\ndhcp-script=/x"},
        {"reserved": ["10.213.0.10,set\n"]},
        {"share": 3},
    ],
)
async def test_the_launcher_takes_no_text_for_dnsmasq(change: dict[str, Any]) -> None:
    """It refuses before dnsmasq starts."""
    async with trio.open_nursery() as nursery:
        assert "its launcher has failed" in await Dnsmasq(None).start(replace(START, **change), nursery)


@contextmanager
def dhcp_unit(server: Machine, capabilities: str) -> Iterator[Path]:
    """Do what ringstead-dhcp.socket does. The user can read this checkout and its Python, wherever they are."""
    sets = (f"--{kind}=-all,+dac_read_search,{capabilities}" for kind in ("bounding-set", "inh-caps", "ambient-caps"))
    user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--no-new-privs", *sets]
    with memory_folder() as folder:
        unit = ["ip", "netns", "exec", server.namespace, "systemd-socket-activate", "--inetd", "-a", f"-l{folder}/sock"]
        with subprocess.Popen([*unit, *user, sys.executable, "-I", "-m", Start.__module__]) as systemd:
            try:
                until((folder / "sock").exists, "nothing listens")
                yield folder / "sock"
            finally:
                systemd.kill()


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.skipif(
    not find_dnsmasq() or not shutil.which("systemd-socket-activate"), reason="needs dnsmasq and systemd"
)
async def test_the_packages_unit_leases_addresses_until_the_connection_ends(tmp_path: Path) -> None:
    """Its two capabilities suffice. Without them, or without the interface, the problem is named."""
    if reason := missing():
        pytest.skip(reason)
    with Network(tmp_path, 2) as network:
        server, client = network.machines
        with dhcp_unit(server, "+net_admin") as path:
            async with trio.open_nursery() as nursery:
                assert "start ringstead-dhcp.socket" in await Dnsmasq(path).start(START, nursery)
        with dhcp_unit(server, "+net_admin,+net_bind_service") as path:
            async with trio.open_nursery() as nursery:
                elsewhere = replace(START, settings={**START.settings, "interface": "eth9"})
                assert await Dnsmasq(path).start(elsewhere, nursery) == "dnsmasq does not start: unknown interface eth9"
                dnsmasq = Dnsmasq(path)
                assert await dnsmasq.start(START, nursery) == ""
                (offer,) = discover(client, 1)
                assert (offer.address, offer.options.get(3)) == ("10.213.0.12", None)
                lease(client, offer, 1)
                discover(client, 1)  # its log then has a line that follows the lease
                await dnsmasq.stop()
        assert sorted(dnsmasq.leases) == ["10.213.0.11", "10.213.0.12"]
        assert (
            b":67 " not in (await trio.run_process(["ss", "-N", server.namespace, "-lun"], capture_stdout=True)).stdout
        )


def test_a_ticket_counts_until_its_key_has_ended() -> None:
    keys = RotatingKeys()
    old = download_path(keys().present, "image").encode()
    keys.rotate()
    new = download_path(keys().present, "image").encode()
    assert [has_valid_ticket(keys(), "image", path) for path in (old, new)] == [True, True]
    keys.end_earlier()
    assert [has_valid_ticket(keys(), "image", path) for path in (old, new)] == [False, True]
    assert not has_valid_ticket(keys(), "other", new)


def test_during_rotations_an_installer_trusts_the_oldest_and_the_newest_ca() -> None:
    """They fit into the kernel's command line, with the longest addresses of the most servers."""
    authorities = [Authority(bytes([number]) * 32).certificate() for number in range(3)]
    members = [Member(number, number, Place(f"192.168.100.{100 + number}", 60000, 1, 1)) for number in range(20)]
    record = Netboot(addresses={number: f"192.168.200.{100 + number}" for number in range(20)})
    options = scripts.cluster_options(record, members, members[0], "".join(authorities))
    trusted = installer_context(base64.b64decode(options.partition("ringstead.ca=")[2])).get_ca_certs(binary_form=True)
    assert {ssl.DER_cert_to_PEM_cert(each) for each in trusted} == {authorities[0], authorities[2]}
    others = (
        "BOOT_IMAGE=/vmlinuz initrd=initrd BOOTIF=01-02-00-00-00-00-01 ringstead.ip=192.168.200.200/24,192.168.200.254"
    )
    assert len(f"{KERNEL_OPTIONS} {options} {others}") < 2048
