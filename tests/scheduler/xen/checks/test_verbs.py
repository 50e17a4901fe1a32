"""`pool check` without options: it changes nothing, and says what is wrong with a pool and what to do."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from scheduler.drivers.checks import Status
from scheduler.requests.pools import CheckPool
from scheduler.xen.api.session import is_read
from scheduler.xen.api.settings import Address
from scheduler.xen.checks import verbs
from scheduler.xen.verbs.traffic import cookie_prefix
from scheduler.xensim.layout import BRANDS
from scheduler.xensim.model import storage
from scheduler.xensim.model.pool import Account
from scheduler.xensim.network import certificate, server
from tests.scheduler.checked import CheckedCloud, checked_cloud, only_steps, with_status
from tests.scheduler.xen.simulated import GIB, free_port, server_spec

AREAS = ["connection", "versions", "roles", "certificates", "plugins", "storage", "networks"]


@pytest.fixture
async def cloud(tmp_path: Path) -> AsyncIterator[CheckedCloud]:
    """A pool over TLS of which only the master's fingerprint was given."""
    async with checked_cloud(tmp_path, tls=True) as made:
        yield made


@pytest.mark.medium
async def test_a_check_changes_nothing(cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every call reads, logs in or out, or is refused; even where a look by the controller would write a missing tag."""
    pool = cloud.tools.pools.hypervisor("p1")
    inventory = await pool.inventory()
    await pool.create_server(server_spec(inventory, name="a user's secret project"), inventory.hosts[0].uuid)
    await cloud.controller.unlink("p1")
    monkeypatch.setattr(cloud.controller, "link", lambda *_: None)
    cloud.change(cloud.sim.rows("VBD")[0], other_config={})
    answered, serve = set(), server.serve

    def noting(pool: Any, host: Any, method: str, *more: Any) -> Any:
        answer = serve(pool, host, method, *more)
        answered.add(method)
        return answer

    monkeypatch.setattr(server, "serve", noting)
    findings = await cloud.inspect()
    changing = {method for method in answered if not is_read(method) or method in ("SR.scan", "event.inject")}
    assert changing == {"session.login_with_password", "session.logout"}
    assert list(dict.fromkeys(each.area for each in findings)) == AREAS
    assert {each.status for each in findings} == {Status.OK}
    assert [each.subject for each in findings if "expires" in each.seen] == ["host pool1-h1", "host pool1-h2"]
    assert "secret project" not in repr(findings)


def second_host(change: Callable[[Any], dict[str, Any]]) -> Callable[[CheckedCloud], None]:
    """Fields of the host that is not the master."""
    return lambda cloud: cloud.change(cloud.sim.host(1), **change(cloud.sim.host(1)))


def software(**values: str) -> Callable[[CheckedCloud], None]:
    """Other software on that host."""
    return second_host(lambda host: {"software_version": {**host["software_version"], **values}})


def unplugged(cloud: CheckedCloud) -> None:
    """The second host has lost the shared SR."""
    cloud.change(cloud.sim.pool().database.get("PBD", cloud.named("SR", "Shared")["PBDs"][1]), currently_attached=False)


def unverified(cloud: CheckedCloud) -> None:
    """The second host has a new certificate, and the master cannot say so."""
    cloud.sim.fault("host.get_server_certificate", argument=cloud.sim.host(1).ref, error=["CANNOT_CONTACT_HOST"])
    cloud.sim.pool().renew_certificate(cloud.sim.host(1))


def half_a_vlan(cloud: CheckedCloud) -> None:
    """A network that only the master has."""
    database = cloud.sim.pool().database
    network = database.add("network", name_label="DMZ", bridge="xapi0")
    database.add("PIF", network=network.ref, host=cloud.sim.host(0).ref, device="eth0", VLAN=7)


PROBLEMS: dict[str, tuple[Callable[[CheckedCloud], object], str, str, str]] = {
    "dead host": (lambda c: c.sim.site.kill(c.sim.pool(), c.sim.host(1)), "failure connection host pool1-h2", "", "443"),
    "disabled host": (second_host(lambda _: {"enabled": False}), "warning connection host pool1-h2", "disabled",
                      "xe host-enable"),
    "old version": (software(product_version="8.2.1"), "warning versions host pool1-h2", "8.2.1", "Upgrade"),
    "half updated": (software(xapi="25.6"), "warning versions host pool1-h2", "another version", "Finish updating"),
    "read-only user": (lambda c: c.sim.add_user("root", "read-only"), "failure roles vm-power-admin", "VM.create",
                       "role-name=vm-power-admin"),
    "operator": (lambda c: c.sim.add_user("root", "pool-operator"), "warning roles pool-admin", "security groups",
                 "role-name=pool-admin"),
    "unverified host": (unverified, "failure certificates host pool1-h2", "unknown fingerprint", "on that host"),
    "insecure": (lambda c: c.settings.update(verify=False, fingerprints=()), "warning certificates verification", "off",
                 "pool set p1 --fingerprint"),
    "no UEFI certificates": (lambda c: c.change(c.sim.pool().row, other_config={"sim:no-uefi-certificates": ""}),
                             "warning certificates secure boot", "no UEFI", "secureboot-certs"),
    "no plugin": (software(**BRANDS["XenServer"]), "warning plugins host pool1-h2", "no security groups", "yum update"),
    "unplugged SR": (unplugged, "failure storage Shared storage", "pool1-h2", "xe pbd-plug"),
    "full SR": (lambda c: c.change(c.named("SR", "Shared"), physical_utilisation=63 * GIB),
                "warning storage Shared storage", "1 of 64 GiB free", "enlarge"),
    "half a VLAN": (half_a_vlan, "warning networks DMZ", "pool1-h2", "xe pif-list"),
    "no NBD": (lambda c: c.change(c.named("network", "Pool-wide"), purpose=()), "warning networks NBD", "whole disks",
               "param-key=nbd"),
    "plain NBD": (lambda c: c.change(c.named("network", "Pool-wide"), purpose=("insecure_nbd",)), "warning networks NBD",
                  "whole disks", "network-param-remove uuid=NETWORK param-name=purpose param-key=insecure_nbd"),
}  # fmt: skip
"""How each is caused; status, area and subject of its finding; words of what is seen and of the remedy."""


@pytest.mark.medium
@pytest.mark.parametrize("problem", PROBLEMS)
async def test_a_problem_is_found_with_its_remedy(problem: str, cloud: CheckedCloud) -> None:
    """All other areas are still checked."""
    cause, which, seen, remedy = PROBLEMS[problem]
    cause(cloud)
    findings = await cloud.inspect()
    (found,) = (each for each in findings if f"{each.status.value} {each.area} {each.subject}" == which)
    assert (seen in found.seen, remedy in found.remedy) == (True, True), found
    assert {each.area for each in findings} == set(AREAS)


@pytest.mark.medium
@pytest.mark.parametrize(("days", "status"), [(10, Status.WARNING), (0, Status.FAILURE)])
async def test_a_certificate_near_its_end_is_reported(
    days: int, status: Status, cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For that host alone."""
    monkeypatch.setattr(certificate, "_DAYS", days)
    cloud.change(cloud.sim.host(1), name_label="rack 2")
    cloud.sim.pool().renew_certificate(cloud.sim.host(1))
    (found,) = with_status(await cloud.inspect(), Status.WARNING, Status.FAILURE).values()
    assert (found.status, found.area, found.subject) == (status, "certificates", "host rack 2")
    assert f"xe host-reset-server-certificate host={cloud.sim.host(1).uuid}`" in found.remedy


@pytest.mark.medium
async def test_a_users_disk_that_passes_for_the_metadata_backup_is_reported(cloud: CheckedCloud) -> None:
    """By its name or, after a rename, by its UUID. The pool's own backup disk is not."""
    pool, name, ours = cloud.sim.pool(), "Pool Metadata Backup", {"ringstead-cluster": "c"}
    shared, local = cloud.named("SR", "Shared"), cloud.named("SR", "Local")

    def disk(sr: Any, *, created_as: str, **fields: Any) -> str:
        special = storage.special_uuid(pool, sr, {"type": "user", "name_label": created_as})
        return pool.database.add("VDI", SR=sr.ref, managed=True, **special, **fields).uuid

    disk(local, created_as=name, name_label=name)
    disk(local, created_as="x", name_label=f"{name} (Ringstead)", other_config=ours)
    renamed = disk(shared, created_as=name, name_label="a user's secret", other_config=ours)
    named = disk(shared, created_as="x", name_label=name, other_config=ours)
    cloud.sim.settle()
    findings = await cloud.inspect()
    found = with_status(findings, Status.WARNING, Status.FAILURE)
    assert {subject: each.status for subject, each in found.items()} == {
        f"disk {renamed}": Status.FAILURE,
        f"disk {named}": Status.WARNING,
    }
    assert "Copy" in found[f"disk {renamed}"].remedy
    assert f"xe vdi-param-set uuid={named} name-label=" in found[f"disk {named}"].remedy
    assert "user's secret" not in repr(findings)


@pytest.mark.medium
async def test_a_renewed_master_is_trusted_as_the_controller_trusts_it(
    cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By the check and by an exercise, although the pool's record has the old fingerprint."""
    only_steps(monkeypatch, "import a raw image")
    access = cloud.tools.pools.hypervisor("p1").access
    cloud.sim.pool().renew_certificate(cloud.sim.host(0))
    cloud.sim.settle()
    await cloud.until(lambda: cloud.sim.fingerprint(0) in access.known.trusted())
    assert with_status((*await cloud.inspect(), *await cloud.exercise()), Status.FAILURE) == {}


@pytest.mark.medium
async def test_a_hung_host_costs_one_time_out(cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """The other findings still come."""
    monkeypatch.setattr(verbs, "PART_S_MAX", 3.0)
    cloud.sim.site.hang(cloud.sim.host(1))
    findings = await cloud.inspect()
    assert with_status(findings, Status.FAILURE).keys() == {"host pool1-h2"}
    assert "Shared storage" in with_status(findings, Status.OK)


def unknown_master(cloud: CheckedCloud) -> None:
    """The master shows a certificate of which no controller has heard."""
    cloud.sim.fault("host.get_server_certificate", error=["INTERNAL_ERROR"])
    cloud.sim.pool().renew_certificate(cloud.sim.host(0))


def nobody_there(cloud: CheckedCloud) -> None:
    """Nothing listens at the pool's address, nor at those of its hosts."""
    cloud.settings["addresses"] = (Address("https", "127.0.0.1", free_port(["127.0.0.1"])),)


NO_LOGIN: dict[str, tuple[Callable[[CheckedCloud], object], str, str]] = {
    "password": (lambda c: setattr(c.sim.pool(), "account", Account("root", "new")), "password", "p1 --password"),
    "certificate": (unknown_master, "fingerprint", "p1 --fingerprint"),
    "address": (nobody_there, "cannot connect", "TCP port 443"),
    "CA file": (lambda c: c.settings.update(fingerprints=(), ca_file="/no/ca.pem"), "/no/ca.pem", "pool set p1"),
}


@pytest.mark.parametrize("cause", NO_LOGIN)
async def test_a_pool_without_a_login_says_why(cause: str, cloud: CheckedCloud) -> None:
    """As a finding, not as an error, and also while the controller's own session still works."""
    change, seen, remedy = NO_LOGIN[cause]
    change(cloud)
    checked = await cloud.ask(CheckPool("p1"))
    (found,) = with_status(checked.findings, Status.FAILURE).values()
    assert (checked.usable, seen in found.seen, remedy in found.remedy) == (False, True, True), found


def test_checks_never_share_their_clusters_cookies() -> None:
    """Not even for the one cluster in 65,536 whose usual name for checks would."""
    cluster = next(name for n in range(1 << 20) if cookie_prefix(name := f"c{n}") == cookie_prefix(f"{name}-check"))
    assert cookie_prefix(verbs.scratch_identity(cluster)) != cookie_prefix(cluster)
