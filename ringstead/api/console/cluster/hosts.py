"""Hosts and their pools."""

from __future__ import annotations

from typing import Final

from ring.topology import tier_name
from ringstead.api.console.cluster.fencing import FENCEABLE, failure_notices
from ringstead.api.console.cluster.host_certificates import chosen_trust, trust_fields
from ringstead.api.console.frame.routes import CLOUD_ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Done,
    Field,
    Form,
    Link,
    Meter,
    Notice,
    Page,
    Size,
    Table,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from scheduler.answers.hosts import HostDetails
from scheduler.answers.pools import Reconciled
from scheduler.drivers.access import OPENSSL_COMMAND
from scheduler.drivers.table import LIBVIRT
from scheduler.formats.public_names import zone_label
from scheduler.requests.hosts import DisableHost, EnableHost, EvacuateHost, ListHosts, Rebalance, SetHost
from scheduler.requests.pools import AddPool, ListPools, Reconcile, RemovePool

ACTIONS: Final = ("/hosts/enable", "/hosts/disable", "/hosts/ratio", "/hosts/bmc", "/hosts/evacuate", "/hosts/fence")

routes = Routes()


def offers(host: HostDetails, path: str) -> bool:
    if path == "/hosts/fence":
        return host.state in FENCEABLE
    return path != ("/hosts/enable" if host.state == "up" else "/hosts/disable")


def host_state(host: HostDetails) -> Badge:
    """Red if it does not answer, yellow if it takes no servers."""
    return Badge(host.state, "good" if host.state == "up" else "bad" if host.is_down else "warn")


def host_memory(host: HostDetails) -> Meter:
    """What servers have claimed."""
    text = f"{size_text(host.memory_mib << 20)} of {size_text(host.memory_limit_mib << 20)}"
    return Meter(host.memory_mib / (host.memory_limit_mib or 1), text)


def host_vcpus(host: HostDetails) -> Meter:
    """What servers have claimed."""
    return Meter(host.vcpus / (host.vcpu_limit or 1), f"{host.vcpus} of {host.vcpu_limit}")


@routes.page("/hosts", "Hosts", CLOUD_ADMIN, menu=Menu("Virtualization", "cpu-chip", 40))
async def hosts(visit: Visit) -> Page:
    found = await visit.ask(ListHosts())
    table = Table(
        found,
        {
            "Host": lambda host: Link(host.name, "/hosts/show", {"name": host.id}),
            "State": host_state,
            "Zone": lambda host: Link(zone_label(host.zone), "/topology", {"zone": host.zone}),
            "Pool": lambda host: host.pool,
            "Hypervisor": lambda host: host.hypervisor,
            "Servers": lambda host: host.servers,
            "Memory": host_memory,
            "vCPUs": host_vcpus,
        },
        empty="No hosts yet. Add a pool to see its hosts.",
        key=lambda host: {"name": host.id},
        actions=ACTIONS,
        offers=offers,
    )
    buttons = [Button("/pools/add", primary=True), Button("/hosts/level")]
    notices = [Notice(f"Host {host.name}: {host.problem}", "bad") for host in found if host.state == "unverified"]
    notices += await failure_notices(visit, found)
    return Page("Hosts", [*notices, table], subtitle="The machines that run servers.", buttons=buttons)


@routes.action("/hosts/enable", "Enable", CLOUD_ADMIN, bulk=True)
async def enable(visit: Visit) -> Done:
    host = await visit.ask(EnableHost(visit.exact("name")))
    return Done(f"{host.record.name} takes servers. {host.warning}".strip())


@routes.action("/hosts/disable", "Disable", CLOUD_ADMIN, bulk=True)
async def disable(visit: Visit) -> Done:
    host = await visit.ask(DisableHost(visit.exact("name")))
    return Done(f"{host.record.name} takes no new servers. {host.warning}".strip())


_RATIO_FORM: Final = Form(
    [Field("ratio", "vCPUs per processor", "number", required=True, help="0 means the cluster's default.")]
)


@routes.action("/hosts/ratio", "Set vCPU ratio", CLOUD_ADMIN, form=_RATIO_FORM, bulk=True)
async def set_ratio(visit: Visit) -> Done:
    host = await visit.ask(SetHost(visit.exact("name"), visit.number("ratio")))
    return Done(f"Set the vCPU ratio of {host.name} to {visit.number('ratio'):g}")


_EVACUATE_FORM: Final = Form(intro="The servers move to other hosts. If the host is dead, they are restarted there.")


@routes.action("/hosts/evacuate", "Evacuate", CLOUD_ADMIN, form=_EVACUATE_FORM, danger=True, bulk=True)
async def evacuate(visit: Visit) -> Done:
    drain = await visit.ask(EvacuateHost(visit.exact("name")))
    return Done(f"Evacuating {', '.join(drain.hosts)}", task_id=drain.task_id)


async def _level_form(visit: Visit) -> Form:
    moves = Table(
        (await visit.ask(Rebalance(dry_run=True))).moves,
        {
            "Server": lambda move: move.server,
            "From": lambda move: move.source,
            "To": lambda move: move.target,
            "Copies": lambda move: Size(move.copied_bytes),
        },
        empty="The load is level already.",
    )
    return Form(intro="Servers move from full hosts to emptier ones.", blocks=[moves])


@routes.action("/hosts/level", "Level the load", CLOUD_ADMIN, form=_level_form)
async def level(visit: Visit) -> Done:
    plan = await visit.ask(Rebalance())
    return Done("Levelling the load" if plan.moves else "The load is level already", task_id=plan.task_id)


@routes.page("/pools", "Pools", CLOUD_ADMIN, menu=Menu("Virtualization", "rectangle-group", 50))
async def pools(visit: Visit) -> Page:
    found = await visit.ask(ListPools())
    table = Table(
        found,
        {
            "Pool": lambda pool: pool.name,
            "State": lambda pool: (
                Badge("connected", "good") if pool.connected else Badge("down", "bad"),
                pool.problem,
            ),
            "Zone": lambda pool: tuple(Link(zone_label(zone), "/topology", {"zone": zone}) for zone in pool.zones),
            "Address": lambda pool: pool.record.url,
            "Version": lambda pool: pool.inventory.version if pool.inventory else "",
            "Hosts": lambda pool: len(pool.inventory.hosts) if pool.inventory else "",
        },
        empty="Add a pool to run servers.",
        key=lambda pool: {"name": pool.name},
        actions=["/pools/remove"],
    )
    own = [] if any(pool.record.url == LIBVIRT.url for pool in found) else [Button("/pools/add-own")]
    buttons = [Button("/pools/add", primary=True), *own, Button("/pools/reconcile")]
    return Page("Pools", [table], subtitle="Groups of hosts that are managed together.", buttons=buttons)


async def _add_form(visit: Visit) -> Form:
    zones = {tier_name(one.device.tiers[1]) for one in visit.backend.cluster.replicas.values()}
    zones |= {zone for pool in await visit.ask(ListPools()) for zone in pool.zones}
    choices = {zone: zone for zone in sorted(map(zone_label, zones))}
    fields = [
        Field("name", "Name", required=True),
        Field("address", "Address of the pool's master", required=True, help="Such as https://xcp1.example.com."),
        Field("user", "User", value="root", required=True),
        Field("password", "Password", "password", required=True, autocomplete="new-password"),
        Field("zone", "Zone", value=next(iter(choices), ""), choices=choices, required=True),
        *trust_fields(),
    ]
    return Form(fields, "The pool's existing VMs are not changed.")


@routes.action("/pools/add", "Add pool", CLOUD_ADMIN, form=_add_form)
async def add_pool(visit: Visit) -> Done:
    name, address, user, zone = map(visit.text, ("name", "address", "user", "zone"))
    verify = await chosen_trust(visit, "address", OPENSSL_COMMAND)
    if isinstance(verify, Done):
        return verify
    await visit.ask(AddPool(name, address, user, visit.exact("password"), zone, verify))
    return Done(f"Added the pool {name}")


_ADD_OWN_FORM: Final = Form(
    [Field("name", "Name", value="hosts", required=True)],
    "The compute nodes of this cluster become one pool. Each host is in the zone of its node.",
)


@routes.action("/pools/add-own", "Add compute nodes", CLOUD_ADMIN, form=_ADD_OWN_FORM)
async def add_own_pool(visit: Visit) -> Done:
    return Done(f"Added the pool {(await visit.ask(AddPool(visit.text('name'), LIBVIRT.url))).name}")


@routes.action("/pools/remove", "Remove", CLOUD_ADMIN, form=Form(intro="The pool's VMs are not changed."), danger=True)
async def remove_pool(visit: Visit) -> Done:
    return Done(f"Removed the pool {(await visit.ask(RemovePool(visit.exact('name')))).name}")


def _differences(found: Reconciled) -> list[Block]:
    table = Table(
        [one for one in found.findings if not one.repaired],
        {"Difference": lambda one: (one.difference.text, one.obstacle), "Pool": lambda one: one.pool},
        empty="No differences.",
    )
    return [*(Notice(f"Pool {name} does not answer", "warn") for name in found.silent_pools), table]


async def _reconcile_form(visit: Visit) -> Form:
    blocks = _differences(await visit.ask(Reconcile()))
    return Form(intro="Compares Ringstead's database with the pools.", blocks=blocks, submit="Repair")


@routes.action("/pools/reconcile", "Reconcile", CLOUD_ADMIN, form=_reconcile_form)
async def reconcile(visit: Visit) -> Done:
    found = await visit.ask(Reconcile(fix=True))
    repaired = sum(one.repaired for one in found.findings)
    return Done(f"Repaired {repaired} of {len(found.findings)} differences", show=_differences(found))
