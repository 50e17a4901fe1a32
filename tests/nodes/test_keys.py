"""Nodes with keys of their own: one is revoked, the key is rotated, and nodes that were away return."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
from pathlib import Path

import pytest
import trio
from botocore.exceptions import SSLError

from ringstead.errors import RingsteadError
from ringstead.node import protocol
from ringstead.node.record import Member
from ringstead.node.tokens import Token
from ringstead.processes.sockets import tcp_address
from ringstead.settings.cluster_key import load_key_generations, load_wire_key
from ringstead.settings.wire_tls import client_context
from storage_node.wire.client import DeviceClient
from tests.nodes.checker import BUCKET, Checker
from tests.nodes.site import QUICK, Host, Site, open_site, until
from tests.support.releases import LAST_RELEASE, source_of
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(1800)]


def build(site: Site) -> Checker:
    one, *others = site.hosts
    tokens = one.init(one.disk(), "--no-controller", *QUICK)
    for zone, host in enumerate(others, 2):
        host.join(tokens.pop() if tokens else one.json("node", "token")["token"], f"z{zone}", host.disk())
    one.run("node", "apply", "--yes", "--wait")
    checker = Checker(site.client, one.credentials(), [host.endpoint for host in site.hosts])
    checker.store_first()
    return checker


def keys_of(host: Host) -> dict:
    return host.json("key", "cluster", "status")


def stolen(host: Host, folder: Path) -> Path:
    """Copy a node's folder, and return the copy's cluster key."""
    shutil.copytree(host.state, folder, symlinks=True, ignore=shutil.ignore_patterns("run"))
    return folder / "cluster.key"


def member_of(host: Host) -> Member:
    return Member.of(json.loads((host.state / "node.json").read_text()))


def device_client(key_file: Path, host: Host) -> DeviceClient:
    disk = member_of(host).disks[0]
    address = tcp_address(host.address, disk.port)
    return DeviceClient(address, disk.name, load_wire_key(key_file), ssl_context=client_context(key_file))


def ways_in(site: Site, key_file: Path, host: Host) -> set[str]:
    """Return which of a node's ports take the holder of this folder for a member."""

    async def try_all() -> set[str]:
        found = set()
        client = device_client(key_file, host)
        async with trio.open_nursery() as nursery:
            await nursery.start(client.run)
            if client.connected:
                found.add("disk")
            nursery.cancel_scope.cancel()
        if await protocol.ask_reports([member_of(host)], key_file):
            found.add("agent")
        return found

    return site.client.run(try_all)


def works(call) -> bool:
    try:
        call()
    except SSLError:
        return False
    return True


def test_a_stolen_node_is_shut_out_and_returns_with_another_key(tmp_path: Path) -> None:
    """Its open connections end, it never gets the new key, and clients notice nothing."""
    with open_site(tmp_path, 3) as site:
        one, two, three = site.hosts
        checker = build(site)
        assert len({keys_of(host)["fingerprint"] for host in site.hosts}) == 3
        copy = stolen(three, tmp_path / "stolen")
        old_key = keys_of(three)["fingerprint"]
        unused = Token.parse(one.json("node", "token")["token"])
        assert site.client.run(lambda: protocol.ask_with_token(unused, {"do": "settings"}))
        assert ways_in(site, copy, one) == {"disk", "agent"}
        checker.endpoints = [one.endpoint, two.endpoint]

        async def revoke_while_connected() -> None:
            client = device_client(copy, two)
            async with trio.open_nursery() as nursery:
                await nursery.start(client.run)
                assert client.connected
                await trio.to_thread.run_sync(one.run, "node", "revoke", "n3", "--yes")
                with trio.fail_after(60):
                    await trio.to_thread.run_sync(until, lambda: not client.connected, abandon_on_cancel=True)
                nursery.cancel_scope.cancel()

        with checker.load():
            assert "is running" in one.run("node", "revoke", "n3", code=1)
            site.client.run(revoke_while_connected)
            assert ways_in(site, copy, one) == ways_in(site, copy, two) == set()
            with pytest.raises(RingsteadError, match="has expired"):
                site.client.run(lambda: protocol.ask_with_token(unused, {"do": "settings"}))
            said = two.run("status", code=None)
            assert "revoked n3 still knows the present cluster key" in said
            assert "start it" not in said
            assert [node["shut_out"] for node in two.json("node", "list")["nodes"]] == [False, False, True]
            assert "which has both CAs" in two.run("key", "cluster", "rotate")
            checker.until_written(6)
        assert set(checker.seen) <= {"acknowledged", "read"}, checker.seen
        assert "still knows" not in one.run("status", code=None)
        assert (one.state / "tls" / "ca.pem").read_text().count("BEGIN CERTIFICATE") == 2
        assert not load_key_generations(three.state / "cluster.key").is_rotated

        until((three.state / "node.unlisted").exists)
        until(lambda: keys_of(three)["fingerprint"] != old_key)
        (command,) = re.findall(r"ringstead (node admit n3 \w{40})", three.run("status", code=None).splitlines()[0])
        assert "has another key" in one.run("node", "admit", "n3", old_key, code=1)
        one.run(*command.split())
        assert keys_of(three)["present"] == keys_of(one)["present"]
        assert ways_in(site, copy, three) == set()
        one.until_well()

        def get(s3):
            return s3.get_object(Bucket=BUCKET, Key="small")["Body"].read()

        trusts_old = Checker(site.client, one.credentials() | {"AWS_CA_BUNDLE": str(copy.parent / "tls/ca.pem")}, [])
        assert trusts_old.call(three.endpoint, get) == b"hello"
        one.run("key", "cluster", "finish")
        until(lambda: all((host.state / "tls/ca.pem").read_text().count("BEGIN") == 1 for host in site.hosts))
        fresh = Checker(site.client, one.credentials(), [])
        until(lambda: works(lambda: fresh.call(three.endpoint, get)))
        trusts_old = Checker(site.client, one.credentials() | {"AWS_CA_BUNDLE": str(copy.parent / "tls/ca.pem")}, [])
        assert not works(lambda: trusts_old.call(three.endpoint, get))


@full_size_only
def test_a_rotation_waits_for_maintenance_and_survives_kill_9(tmp_path: Path) -> None:
    """Another node finishes it. One that was down gets the key before it serves, and one that has left never does."""
    with open_site(tmp_path, 4) as site:
        one, two, three, four = site.hosts
        checker = build(site)
        copy = stolen(four, tmp_path / "stolen")
        one.run("node", "drain", "n4", "--yes", "--wait")
        one.run("node", "leave", "n4", "--yes", "--wait")
        until(lambda: not four.pid())
        until(lambda: not any(ways_in(site, copy, host) for host in (one, two, three)))
        one.until_well()
        assert "removed n4 still knows the present cluster key" in one.run("status")

        one.run("node", "maintenance", "on", "n3")
        three.run("node", "stop")
        with one.started("key", "cluster", "rotate") as rotation:
            assert "waiting for n3, in maintenance" in rotation.stderr.readline()
            rotation.kill()
        three.run("node", "start")
        with one.started("key", "cluster", "rotate", "--now") as rotation:
            assert "Made the key" in rotation.stderr.readline()
            rotation.kill()
        one.run("node", "maintenance", "off", "n3")
        until(lambda: len(keys_of(two)["keys"]) == 2)
        three.kill()
        assert "not reached: n3" in two.run("key", "cluster", "rotate", "--now", with_notes=True)
        assert [key["state"] for key in keys_of(one)["keys"]] == ["only opens", "present"]
        three.run("node", "start")
        assert keys_of(three)["keys"] == keys_of(one)["keys"]
        one.until_well()
        fresh = Checker(site.client, one.credentials(), [])
        fresh.acknowledged = checker.acknowledged
        fresh.verify(three.endpoint)


@full_size_only
def test_a_node_that_was_away_when_the_others_got_keys_returns_with_one_command(tmp_path: Path) -> None:
    """The cluster is of the last release. The agents wait for the node, but a rotation does not."""
    with open_site(tmp_path, 3) as site:
        one, two, three = site.hosts
        for host in site.hosts:
            host.source = source_of(LAST_RELEASE, tmp_path / "old") if host is one else one.source
        checker = build(site)
        for host in site.hosts:
            host.run("node", "stop")
            host.source = None
            host.run("node", "start")
        three.run("upgrade", "finish")
        two.run("upgrade", "finish")
        os.kill(
            next(each["pid"] for each in three.json("status")["services"] if each["name"] == "agent"), signal.SIGSTOP
        )
        one.run("upgrade", "finish")
        three.kill()
        until(lambda: "until they have met n3" in one.run("status", code=None))
        assert "node admit n3" in one.run("key", "cluster", "rotate", with_notes=True)
        three.run("node", "start")
        assert "the nodes have no key of n3" in two.run("status", code=None)
        two.run("node", "admit", "n3", keys_of(three)["fingerprint"])
        assert keys_of(three)["keys"] == keys_of(one)["keys"]
        one.until_well()
        checker.verify(three.endpoint)
