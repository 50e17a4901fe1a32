"""`ringstead pool`, `host`, `az`, `quota`, `reconcile`, `task`: where things run, and whether all is as it is recorded."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from ringstead.commands.cloud import passwords
from ringstead.commands.cloud.backups import Duration
from ringstead.commands.cloud.client import (
    LIMIT,
    Controller,
    OldController,
    cloud_command,
    given,
    owner_option,
    say,
    short,
    show_list,
    show_pairs,
    table,
    wait_option,
)
from ringstead.commands.cloud.pool_check import pool_check
from ringstead.commands.cloud.stats import host_stats
from ringstead.commands.output import count_text
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import short_size_text

if TYPE_CHECKING:
    from scheduler.records.bmcs import BmcRecord
    from scheduler.service.fencing import SetHostBmc

F = TypeVar("F", bound=Callable[..., Any])
PASSWORD_VARIABLE: Final = "RINGSTEAD_POOL_PASSWORD"
BMC_PASSWORD_VARIABLE: Final = "RINGSTEAD_BMC_PASSWORD"
_FILE: Final = click.Path(path_type=Path, exists=True, dir_okay=False)
PASSWORD_BYTES_MAX: Final = passwords.PASSWORD_BYTES_MAX
TASK_NUMBER_MAX: Final = (1 << 31) - 1


@click.group()
def pool() -> None:
    """Pools of hosts."""


pool.add_command(pool_check)


def _login_options(function: F) -> F:
    """Where the password comes from, and which certificates to trust."""
    options = [
        click.option(
            "--password-file", type=_FILE, help=f"File with its password.  [${PASSWORD_VARIABLE}, or asked for]"
        ),
        click.option(
            "--fingerprint",
            "pins",
            multiple=True,
            metavar="SHA256",
            help="Trust this certificate, as openssl prints it. The master's is enough.",
        ),
        click.option("--ca-file", type=_FILE, help="Trust these authorities, instead of the system's."),
        click.option(
            "--insecure", is_flag=True, help="Do not verify its certificate. Anybody on the way can read the password."
        ),
    ]
    for option in reversed(options):
        function = option(function)
    return function


@pool.command(name="add")
@click.argument("name")
@click.argument("url")
@click.option("--zone", metavar="ZONE", help="The zone that a XenAPI pool stands in: z2, or r1z2.")
@click.option("--user", help="The user of a XenAPI pool.  [default: root]")
@_login_options
@cloud_command
def pool_add(
    name: str,
    url: str,
    zone: str | None,
    user: str | None,
    password_file: Path | None,
    pins: tuple[str, ...],
    ca_file: Path | None,
    insecure: bool,
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Add the pool at URL. Its hosts and SRs enter the topology.

    A XenAPI pool's URL is https://HOST of any of its hosts; it needs --zone and a password. libvirt://cluster is the pool
    of this cluster's compute nodes, and takes neither.
    """
    from scheduler.drivers.table import is_own_nodes
    from scheduler.service.pools import AddPool

    verify = _verify(pins, ca_file, insecure) or "system"
    if is_own_nodes(url):
        password = _password(name, password_file) if password_file else ""
    elif zone is None:
        raise UsageError("a XenAPI pool is in an availability zone: give --zone z2")
    else:
        user, password = "root" if user is None else user, _password(name, password_file)
    answer = Controller(data, config).send(AddPool(name, url, user or "", password, zone or "", verify))
    found = answer["pool"]
    where = f" in {found['zone']}" if found["zone"] else ""
    say(answer, f"pool {name}: {found['hosts']} hosts{where}, {found['vms']} VMs", as_json=as_json)


def _verify(pins: tuple[str, ...], ca_file: Path | None, insecure: bool) -> str | None:
    """The options as the service takes them; None if none is given."""
    if sum((bool(pins), ca_file is not None, insecure)) > 1:
        raise UsageError("--fingerprint, --ca-file and --insecure: one of them")
    if pins:
        return f"pin:{','.join(pins)}"
    if ca_file is not None:
        return f"ca:{ca_file.absolute()}"
    return "off" if insecure else None


def _password(name: str, file: Path | None, *, of_bmc: bool = False) -> str:
    if of_bmc:
        what = f"password of the BMC of {name}"
        return passwords.read_password(what, file, BMC_PASSWORD_VARIABLE, "--bmc-password-file")
    return passwords.read_password(f"password of pool {name}", file, PASSWORD_VARIABLE, "--password-file")


@pool.command(name="list")
@cloud_command
def pool_list(data: Path, config: Path | None, as_json: bool) -> None:
    """List pools."""
    from scheduler.service.pools import ListPools

    show_list(
        Controller(data, config).send(ListPools())["pools"],
        {
            "ID": lambda each: short(each["id"]),
            "NAME": "name",
            "ZONE": "zone",
            "URL": "url",
            "VERIFY": lambda each: each["verify"].partition(":")[0],
            "STATE": "state",
            "HOSTS": "hosts",
            "VMS": "vms",
            "VERSION": "version",
            "PROBLEM": "problem",
        },
        right=["HOSTS", "VMS"],
        as_json=as_json,
    )


@pool.command(name="set")
@click.argument("name")
@click.option("--url", metavar="URL", help="Reach it at this address: https://HOST of any of its hosts.")
@click.option("--user", help="Log in as this user. Needs the password too.")
@click.option("--password", "new_password", is_flag=True, help=f"Ask for a new password, or take ${PASSWORD_VARIABLE}.")
@_login_options
@click.option("--system-ca", is_flag=True, help="Trust the system's authorities.")
@click.option(
    "--network",
    "pairs",
    multiple=True,
    metavar="NAME=THERE",
    help="The network that other pools call NAME is called THERE in this one; NAME= takes that back. May be repeated.",
)
@cloud_command
def pool_set(
    name: str,
    url: str | None,
    user: str | None,
    new_password: bool,
    password_file: Path | None,
    pins: tuple[str, ...],
    ca_file: Path | None,
    insecure: bool,
    system_ca: bool,
    pairs: tuple[str, ...],
    data: Path,
    config: Path | None,
    as_json: bool,
) -> None:
    """Change a pool's address, login or trusted certificates, or say what its networks are called.

    A new login is tried first, and stored only if the same pool accepts it. What is not given stays as it is.
    """
    from scheduler.service.pools import SetPool

    networks = {}
    for pair in pairs:
        known, sign, there = pair.partition("=")
        if not known or not sign:
            raise UsageError(f"--network {pair!r}: write NAME=THERE")
        networks[known] = there
    verify = _verify(pins, ca_file, insecure)
    if system_ca and verify is not None:
        raise UsageError("--fingerprint, --ca-file, --system-ca and --insecure: one of them")
    verify = "system" if system_ca else verify
    # The variable alone changes the password, but naming networks must not fail because it is set for another pool.
    only_networks = bool(networks) and url is None and verify is None
    from_variable = PASSWORD_VARIABLE in os.environ and not only_networks
    wants_password = new_password or from_variable or password_file is not None or user is not None
    password = _password(name, password_file) if wants_password else None
    request = SetPool(name, networks, url, user, password, verify)
    if request == SetPool(name):
        raise UsageError("nothing to set: give --url, --user, --password, --fingerprint or --network; see --help")
    answer = Controller(data, config).send(request)
    say(answer, f"pool {name} is set", as_json=as_json)


@pool.command(name="remove")
@click.argument("name")
@cloud_command
def pool_remove(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Forget a pool that holds nothing of ours. What runs in it is not touched."""
    from scheduler.service.pools import RemovePool

    answer = Controller(data, config).send(RemovePool(name))
    say(answer, f"pool {name} is forgotten", as_json=as_json)


# ----------------------------------------------------------------------------------------------------------------- hosts


@click.group()
def host() -> None:
    """Hosts of the pools."""


host.add_command(host_stats)


@host.command(name="set")
@click.argument("name")
@click.option("--vcpu-ratio", type=float, help="vCPUs given out per processor; 0: as controller.toml has it.")
@click.option("--bmc", metavar="URL", help="Its BMC: redfish://HOST[/redfish/v1/Systems/ID] or ipmi://HOST.")
@click.option("--bmc-user", metavar="NAME", help="A user of the BMC who may cut the power.")
@click.option("--bmc-password", is_flag=True, help=f"Ask for a new password, or take ${BMC_PASSWORD_VARIABLE}.")
@click.option(
    "--bmc-password-file", type=_FILE, help=f"File with its password.  [${BMC_PASSWORD_VARIABLE}, or asked for]"
)
@click.option("--fingerprint", metavar="SHA256", help="Redfish: trust this certificate, as openssl prints it.")
@click.option("--ca-file", type=_FILE, help="Redfish: trust these authorities, instead of the system's.")
@click.option("--insecure", is_flag=True, help="Redfish: do not verify. Anybody on the way can read the password.")
@click.option("--system-ca", is_flag=True, help="Redfish: trust the system's authorities again.")
@click.option("--no-bmc", is_flag=True, help="Forget its BMC.")
@click.option("--fence-after", type=Duration(), help="Fence it after this silence, such as 5m, or never.  [never]")
@cloud_command
def host_set(name: str, vcpu_ratio: float | None, data: Path, config: Path | None, as_json: bool, **bmc: Any) -> None:
    """Say how many vCPUs a host gives out, and how it is fenced. A BMC's login is tested before it is stored."""
    from scheduler.service.hosts import SetHost

    request = _bmc_request(name, **bmc)
    if request is None and vcpu_ratio is None:
        raise UsageError("nothing to set: give --vcpu-ratio, --bmc or --fence-after; see --help")
    controller, answer, text = Controller(data, config), dict[str, Any](), f"host {name} is set"
    if request is not None:
        found = controller.call(request)
        answer = {"bmc": found.bmc and asdict(found.bmc)}
        text += f"; it is fenced {_fencing_text(found.bmc)}"
    if vcpu_ratio is not None:
        answer |= controller.send(SetHost(name, vcpu_ratio))
    say(answer, text, as_json=as_json)


def _bmc_request(
    name: str,
    bmc: str | None,
    bmc_user: str | None,
    bmc_password: bool,
    bmc_password_file: Path | None,
    fingerprint: str | None,
    ca_file: Path | None,
    insecure: bool,
    system_ca: bool,
    no_bmc: bool,
    fence_after: int | None,
) -> SetHostBmc | None:
    from scheduler.bmc.login import BmcAddress
    from scheduler.service.fencing import SetHostBmc

    verify = _verify((fingerprint,) if fingerprint else (), ca_file, insecure)
    if system_ca and verify is not None:
        raise UsageError("--fingerprint, --ca-file, --system-ca and --insecure: one of them")
    verify = "system" if system_ca else verify
    new_login = bmc_password or (bmc, bmc_user, bmc_password_file, verify) != (None,) * 4
    if no_bmc:
        if new_login or fence_after:
            raise UsageError("--no-bmc goes with no other option of the BMC")
        return SetHostBmc(name, url="")
    if not new_login and fence_after is None:
        return None
    if bmc is not None:
        BmcAddress.parse(bmc)
    password = _password(name, bmc_password_file, of_bmc=True) if new_login else None
    return SetHostBmc(name, bmc, bmc_user, password, verify, fence_after)


def _fencing_text(bmc: BmcRecord | None) -> str:
    if bmc is None:
        return "on your word only"
    return f"through {bmc.url}, " + (
        f"after {bmc.fence_after_s:.0f} s of silence" if bmc.fence_after_s else "on request"
    )


@host.command(name="show")
@click.argument("name")
@cloud_command
def host_show(name: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Show a host, how it is fenced, and what can be done for servers with a disk on it if it is dead."""
    from scheduler.service.fencing import ShowHostFencing
    from scheduler.service.hosts import ListHosts

    controller = Controller(data, config)
    fencing = controller.call(ShowHostFencing(name))
    found = next((each for each in controller.send(ListHosts())["hosts"] if each["id"] == fencing.host_id), None)
    if found is None:
        raise RingsteadError(f"host {fencing.host} is in no pool that answers; see `ringstead pool list`")
    if as_json:
        click.echo(json.dumps({**found, **{key: asdict(fencing)[key] for key in ("bmc", "obstacle", "stranded")}}))
        return
    advice = f"if it is dead, `ringstead host fence {found['name']}` restarts its servers"
    show_pairs(
        [
            *((key, found[key]) for key in ("id", "name", "zone", "pool", "state", "problem", "servers")),
            ("memory", f"{found['memory_mib']}/{found['memory_limit_mib']}M"),
            ("vCPUs", f"{found['vcpus']}/{found['vcpu_limit']}"),
            ("tags", ", ".join(found["tags"])),
            ("fencing", _fencing_text(fencing.bmc)),
            ("not fenced", fencing.obstacle),
            ("next", advice if found["state"] == "silent" else ""),
            *(("stranded", f"server {each.name}: {each.recovery.text}") for each in fencing.stranded),
        ]
    )


@host.command()
@click.argument("name")
@click.option("--is-off", is_flag=True, help="You have made sure that it is off; its BMC is not asked.")
@wait_option
@cloud_command
def fence(name: str, is_off: bool, data: Path, config: Path | None, as_json: bool, wait: bool) -> None:
    """Cut the power of a host that does not answer, and restart its servers elsewhere if their disks are shared.

    Never give --is-off for a host that may still run: two hosts would write to one disk.
    """
    from scheduler.service.fencing import FenceHost

    controller = Controller(data, config)
    if not is_off and not as_json:
        click.echo(f"fencing host {name} ...", err=True)
    answer = controller.send(FenceHost(name, is_off))
    if not as_json:
        click.echo(f"host {name} is fenced; after its repair, `ringstead host enable {name}`")
    report_drain(controller, answer, f"host {name}", wait=wait, as_json=as_json)


@host.command(name="list")
@click.option("--zone", metavar="ZONE", help="Only those in this zone, z2 or r1z2.")
@cloud_command
def host_list(zone: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List hosts with what is claimed of them."""
    from scheduler.service.hosts import ListHosts
    from scheduler.service.pools import ListPools

    controller = Controller(data, config)
    hosts = controller.send(ListHosts(**given(zone=zone)))["hosts"]
    show_list(
        hosts,
        {
            "ID": lambda each: short(each["id"]),
            "NAME": "name",
            "ZONE": "zone",
            "POOL": "pool",
            "TYPE": lambda each: each.get("hypervisor", ""),
            "STATE": "state",
            "SERVERS": "servers",
            "MEMORY": lambda each: f"{each['memory_mib']}/{each['memory_limit_mib']}M",
            "VCPUS": lambda each: f"{each['vcpus']}/{each['vcpu_limit']}",
        },
        right=["SERVERS", "MEMORY", "VCPUS"],
        as_json=as_json,
    )
    for each in hosts:
        if each.get("problem") and each["state"] != "pool down" and not as_json:
            subject = f"host {each['name']}"
            prefix = "" if each["problem"].startswith(f"{subject} ") else f"{subject}: "
            click.echo(f"ringstead: {prefix}{each['problem']}", err=True)
    for each in () if as_json or zone else controller.send(ListPools())["pools"]:
        if each["problem"] and not each["hosts"]:
            click.echo(f"ringstead: the hosts of pool {each['name']} are not listed: {each['problem']}", err=True)


def _host_switch(verb: str, help_text: str, done: str) -> None:
    def run(name: str, data: Path, config: Path | None, as_json: bool) -> None:
        from scheduler.service.hosts import DisableHost, EnableHost

        answer = Controller(data, config).send(EnableHost(name) if verb == "enable" else DisableHost(name))
        if answer["warning"]:
            click.echo(f"ringstead: {answer['warning']}", err=True)
        say(answer, f"host {answer['host']['name']} {done}", as_json=as_json)

    run.__doc__ = help_text
    command: Any = cloud_command(run)
    host.command(name=verb)(click.argument("name")(command))


_host_switch("disable", "Let no new server come to a host.", "takes no new servers")
_host_switch("enable", "Let a host take servers (again).", "takes servers")


@host.command()
@click.argument("name")
@wait_option
@cloud_command
def evacuate(name: str, data: Path, config: Path | None, as_json: bool, wait: bool) -> None:
    """Empty a host. Servers of a live one move while they run; those of a dead one are started elsewhere."""
    from scheduler.service.hosts import EvacuateHost

    controller = Controller(data, config)
    report_drain(controller, controller.send(EvacuateHost(name)), f"host {name}", wait=wait, as_json=as_json)


@host.command()
@click.option("--zone", metavar="ZONE", help="The hosts of this zone among themselves.  [all hosts]")
@click.option("--dry-run", is_flag=True, help="Show the plan; move nothing.")
@wait_option
@cloud_command
def rebalance(zone: str | None, dry_run: bool, data: Path, config: Path | None, as_json: bool, wait: bool) -> None:
    """Level the load of hosts in few moves, until none is more than a tenth above the mean.

    Servers that asked for a zone stay in it; those with snapshots or in an affinity group stay where they are.
    """
    from scheduler.service.hosts import Rebalance

    controller = Controller(data, config)
    answer = controller.send(Rebalance(**given(zone=zone), dry_run=dry_run))
    task = answer["task"]
    if not as_json:
        _show_plan(answer)
    if wait and task is not None:
        answer = {**answer, "task": controller.follow(int(task), quiet=as_json)}
    if as_json:
        click.echo(json.dumps(answer))
    elif task is not None and wait:
        click.echo(f"load is level: {count_text(answer['task']['moved'], 'server')} moved")
    elif task is not None:
        click.echo(f"task {task} carries it out; `ringstead task wait {task}` waits")


def _show_plan(plan: dict[str, Any]) -> None:
    if not plan["moves"]:
        click.echo("there is nothing to move: no host is far above the mean, or no move would help")
        return
    rows = [
        [each["server"], each["from"], each["to"], short_size_text(each["copied_bytes"]), each["wave"]]
        for each in plan["moves"]
    ]
    table(["SERVER", "FROM", "TO", "COPIED", "WAVE"], rows, right=["COPIED", "WAVE"])
    highest = [max(plan[when].values(), default=0.0) for when in ("before", "after")]
    click.echo(f"the fullest host goes from {highest[0]:.0%} to {highest[1]:.0%}")


def report_drain(controller: Controller, answer: dict[str, Any], what: str, *, wait: bool, as_json: bool) -> None:
    """Print what becomes of emptying hosts."""
    if not wait:
        text = f"{what} is being emptied: task {answer['task']}; `ringstead task wait {answer['task']}` waits"
        say(answer, text, as_json=as_json)
        return
    state = controller.follow(int(answer["task"]), quiet=as_json)
    text = f"{what} is empty: {count_text(state['moved'], 'server')} moved"
    click.echo(json.dumps({**answer, "task": state}) if as_json else text)


@click.group()
def az() -> None:
    """Availability zones."""


@az.command(name="list")
@cloud_command
def az_list(data: Path, config: Path | None, as_json: bool) -> None:
    """List availability zones with their room."""
    from scheduler.service.hosts import ListZones

    show_list(
        Controller(data, config).send(ListZones())["zones"],
        {
            "ZONE": "zone",
            "POOLS": lambda each: ", ".join(each["pools"]),
            "HOSTS UP": lambda each: f"{each['hosts_up']}/{each['hosts']}",
            "SERVERS": "servers",
            "MEMORY": lambda each: f"{each['memory_mib']}/{each['memory_limit_mib']}M",
            "VCPUS": lambda each: f"{each['vcpus']}/{each['vcpu_limit']}",
        },
        right=["HOSTS UP", "SERVERS", "MEMORY", "VCPUS"],
        as_json=as_json,
    )


# ----------------------------------------------------------------------------------------------- reconcile, quotas, tasks


@click.command()
@click.option("--fix", is_flag=True, help="Mend what can be mended.")
@cloud_command
def reconcile(fix: bool, data: Path, config: Path | None, as_json: bool) -> None:
    """Hold what is recorded and claimed against what the pools really run.

    Each difference is seen twice, a moment apart, before it is reported. What is not this cluster's is listed as
    foreign and never touched, copies of its servers included. Exit code 1 if differences are left.
    """
    from scheduler.service.pools import Reconcile

    answer = Controller(data, config).send(Reconcile(fix))
    found = answer["differences"]
    left = [each for each in found if not each["mended"]]
    if as_json:
        click.echo(json.dumps(answer))
    else:
        for name in answer["silent_pools"]:
            click.echo(f"pool {name} does not answer; nothing is said about what is in it")
        if not found:
            click.echo("all is as it is recorded")
        for each in found:
            end = "mended" if each["mended"] else each["obstacle"] or _prospect(each["remedy"])
            click.echo(f"{each['kind']}: {each['text']} [{end}]")
        for each in answer["foreign"]:
            copy = f", a copy of {each['copy_of']}" if each["copy_of"] else ""
            click.echo(f"foreign: {each['noun']} {each['name']} ({each['uuid']}) in {each['pool']}{copy} [left alone]")
    if left:
        click.get_current_context().exit(1)


def _prospect(remedy: str) -> str:
    """What would become of a difference that nobody has tried to mend yet."""
    from scheduler.lifecycle.observed.reconcile import Remedy

    return f"left {remedy}" if remedy == Remedy.LOOK.value else f"--fix would {remedy}"


@click.command()
@owner_option
@click.option("--servers", type=int, help="Servers; -1 is no limit.")
@click.option("--vcpus", type=int, help="vCPUs of all servers.")
@click.option("--memory", type=LIMIT, metavar="SIZE", help="Memory of all servers, such as 64G.")
@click.option("--volumes", type=int, help="Number of volumes.")
@click.option("--disk", type=LIMIT, metavar="SIZE", help="Disks and volumes together, such as 2T.")
@click.option("--networks", type=int, help="Number of networks.")
@click.option("--subnets", type=int, help="Number of subnets.")
@click.option("--ports", type=int, help="Number of ports (network cards).")
@click.option("--routers", type=int, help="Number of routers.")
@click.option("--floating-ips", type=int, help="Number of floating IPs.")
@click.option("--security-groups", type=int, help="Number of security groups.")
@click.option("--rules", type=int, help="Number of rules in all security groups.")
@cloud_command
def quota(
    project: str,
    servers: int | None,
    vcpus: int | None,
    memory: int | None,
    volumes: int | None,
    disk: int | None,
    data: Path,
    config: Path | None,
    as_json: bool,
    **networking: int | None,
) -> None:
    """Show what a project may hold and holds; with options, set it."""
    from scheduler.service.network_quotas import SetNetworkQuota, ShowNetworkQuota
    from scheduler.service.quotas import SetQuota, ShowQuota

    wanted = {
        "servers": servers,
        "vcpus": vcpus,
        "memory_mib": None if memory is None else max(-1, memory >> 20),
        "volumes": volumes,
        "disk_bytes": disk,
    }
    limits = given(**networking)
    for kind, limit in limits.items():
        if limit < -1:  # before the other limits are set
            raise UsageError(f"{kind} {limit}: a quota is a number, or -1 for none")
    controller = Controller(data, config)
    try:
        network = controller.send(ShowNetworkQuota(project))
    except OldController:
        if limits:
            raise
        network = {"used": {}}
    answer = controller.send(SetQuota(project, **wanted) if given(**wanted) else ShowQuota(project))
    if limits:
        network = controller.send(SetNetworkQuota(project, limits))
    answer["usage"] |= network["used"]
    answer["quota"] |= {kind: network["limits"].get(kind) for kind in network["used"]}
    if as_json:
        click.echo(json.dumps(answer))
        return
    rows = []
    for field, label in (
        ("servers", "servers"),
        ("vcpus", "vCPUs"),
        ("memory_mib", "memory"),
        ("volumes", "volumes"),
        ("disk_bytes", "disk"),
        *((kind, kind.replace("_ips", " IPs").replace("_", " ")) for kind in network["used"]),
    ):
        used, limit = answer["usage"][field], answer["quota"][field]
        rows.append([label, _amount(field, used), "no limit" if limit is None else _amount(field, limit)])
    click.echo(f"project {answer['project']}")
    table(["", "HOLDS", "MAY HOLD"], rows, right=["HOLDS", "MAY HOLD"])


def _amount(field: str, value: int) -> str:
    if field == "memory_mib":
        return f"{value}M"
    return short_size_text(value) if field == "disk_bytes" else str(value)


@click.group()
def task() -> None:
    """Work on servers and volumes."""


@task.command(name="list")
@click.option("--all", "ended", is_flag=True, help="What has ended, too.")
@cloud_command
def task_list(ended: bool, data: Path, config: Path | None, as_json: bool) -> None:
    """List open work."""
    from scheduler.service.tasks import ListTasks

    show_list(
        Controller(data, config).send(ListTasks(ended))["tasks"],
        {
            "ID": "id",
            "WORK": "verb",
            "ON": lambda each: short(each["subject"]),
            "STATE": lambda each: "held" if each.get("held") else each["state"],
            "STAGE": "stage",
            "DONE": lambda each: f"{each['progress']:.0%}",
            "TROUBLE": "error",
        },
        right=["ID", "DONE"],
        as_json=as_json,
    )


@task.command(name="wait")
@click.argument("number", type=int)
@cloud_command
def task_wait(number: int, data: Path, config: Path | None, as_json: bool) -> None:
    """Wait for a task; exit code 1 if it failed, or cannot go on before you do something."""
    state = Controller(data, config).follow(number, quiet=as_json)
    say(state, f"task {number}, {state['verb']}: {state['state']}", as_json=as_json)


@task.command(name="run")
@click.argument("number", type=click.IntRange(1, TASK_NUMBER_MAX))
@wait_option
@cloud_command
def task_run(number: int, wait: bool, data: Path, config: Path | None, as_json: bool) -> None:
    """Continue a held task. If it has run already, it runs again, and may destroy what was written since."""
    from scheduler.service.tasks import RunTask

    controller = Controller(data, config)
    state = controller.send(RunTask(number))["task"]
    if wait:
        state = controller.follow(number, quiet=as_json)
    say(state, f"task {number}, {state['verb']}: {state['state'] if wait else 'continues'}", as_json=as_json)


@task.command(name="drop")
@click.argument("number", type=click.IntRange(1, TASK_NUMBER_MAX))
@cloud_command
def task_drop(number: int, data: Path, config: Path | None, as_json: bool) -> None:
    """End a held task without changing any pool."""
    from scheduler.service.tasks import DropTask

    state = Controller(data, config).send(DropTask(number))["task"]
    text = f"task {number}, {state['verb']}: dropped; `ringstead reconcile` compares the records with the pools"
    say(state, text, as_json=as_json)
