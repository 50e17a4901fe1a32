"""Who may do what in a simulated pool, and the certificates by which its hosts are known."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest
import trio

from scheduler.xen.api.errors import NotPermitted
from scheduler.xen.api.session import PoolSession
from scheduler.xensim.model.roles import ROLES
from scheduler.xensim.network.certificate import HostCertificates, certificate
from tests.scheduler.xen.simulated import simulation


@pytest.mark.parametrize(
    ("method", "weakest"),
    [("host.call_plugin", "pool-admin"), ("VLAN.create", "pool-operator"), ("Async.VLAN.destroy", "pool-operator"),
     ("pool.get_guest_secureboot_readiness", "pool-operator"), ("VM.snapshot", "vm-power-admin")],
)  # fmt: skip
async def test_a_message_needs_its_role(tmp_path: Path, method: str, weakest: str) -> None:
    """The role below is refused, and a session lists in lower case what its role allows."""
    permission = method.removeprefix("Async.").lower()
    count = {"host.call_plugin": 4, "VLAN.create": 3, "VM.snapshot": 2}.get(method, 1)
    async with simulation(tmp_path, hosts=1) as sim:
        for role, allowed in ((weakest, True), (ROLES[ROLES.index(weakest) - 1], False)):
            sim.add_user("ann", role)
            session = PoolSession(sim.pool_settings(username="ann"))
            _, handle = await session.login()
            assert (permission in await session.call("session.get_rbac_permissions", handle)) is allowed
            with pytest.raises(Exception, match=r"HANDLE_INVALID" if allowed else permission) as caught:
                await session.call(method, *["OpaqueRef:none"] * count)
            assert isinstance(caught.value, NotPermitted) is not allowed
            await session.close()


async def test_each_host_has_its_own_certificate_until_it_is_renewed(tmp_path: Path) -> None:
    """The master reports what each host shows; a renewal changes that host's alone."""
    async with simulation(tmp_path, tls=True) as sim:
        session = PoolSession(sim.pool_settings(fingerprints=(sim.fingerprint(0),)))

        async def shown() -> list[str]:
            found = []
            for host in sim.rows("host"):
                found.append(await trio.to_thread.run_sync(ssl.get_server_certificate, (host["address"], sim.port)))
                assert await session.call("host.get_server_certificate", host.ref) == found[-1]
            return found

        before = await shown()
        await session.call("host.reset_server_certificate", sim.host(1).ref)
        after = await shown()
        assert before[0] == after[0]
        assert len({*before, *after}) == 3
        await session.close()


async def test_certificates_in_a_folder_outlast_a_restart(tmp_path: Path) -> None:
    """Renewed ones too, and the first host keeps the one that an earlier version left there."""
    earlier = certificate(tmp_path, ["127.0.10.1"])[0].read_text()
    async with simulation(tmp_path) as sim:
        sim.pool().renew_certificate(sim.host(1))
        first, second = ([HostCertificates(tmp_path).pem(host) for host in sim.rows("host")] for _ in range(2))
    assert first == second
    assert first[0] == earlier != first[1]
