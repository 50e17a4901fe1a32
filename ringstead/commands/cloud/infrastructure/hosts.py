"""`ringstead host` and `az`: the hosts of the pools, their fencing, and the zones that they are in."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.logins import FILE, read_password, verify_setting
from ringstead.commands.cloud.options import filled, given, wait_option
from ringstead.commands.cloud.printing import say, short, show_list, show_pairs, table
from ringstead.commands.cloud.resources import list_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.cloud.stats import host_stats
from ringstead.commands.cloud.when import Duration
from ringstead.commands.groups import Group
from ringstead.commands.output import count_text, zone_text
from ringstead.errors import RingsteadError, UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.requests.hosts import (
    DisableHost,
    EnableHost,
    EvacuateHost,
    FenceHost,
    ListHosts,
    ListZones,
    Rebalance,
    SetHost,
    SetHostBmc,
    ShowHostFencing,
)
from scheduler.requests.pools import ListPools

if TYPE_CHECKING:
    from scheduler.records.infrastructure.bmcs import BmcRecord

BMC_PASSWORD_VARIABLE: Final = "RINGSTEAD_BMC_PASSWORD"


@click.group(cls=Group, commands=[host_stats])
def host() -> None:
    """Hosts of the pools."""


@host.command(name="set")
@click.argument("name")
@click.option("--vcpu-ratio", type=float, help="vCPUs per processor; 0 uses the value in controller.toml.")
@click.option("--bmc", metavar="URL", help="Its BMC: redfish://HOST[/redfish/v1/Systems/ID] or ipmi://HOST.")
@click.option("--bmc-user", metavar="NAME", help="A user of the BMC who may cut the power.")
@click.option("--bmc-password", is_flag=True, help=f"Ask for a new password, or take ${BMC_PASSWORD_VARIABLE}.")
@click.option(
    "--bmc-password-file", type=FILE, help=f"File with its password.  [${BMC_PASSWORD_VARIABLE}, or asked for]"
)
@click.option("--fingerprint", metavar="SHA256", help="Redfish: trust this certificate, as openssl prints it.")
@click.option("--ca-file", type=FILE, help="Redfish: trust these authorities, instead of the system's.")
@click.option("--insecure", is_flag=True, help="Redfish: do not verify. An eavesdropper can read the password.")
@click.option("--system-ca", is_flag=True, help="Redfish: trust the system's authorities again.")
@click.option("--no-bmc", is_flag=True, help="Forget its BMC.")
@click.option(
    "--fence-after", type=Duration(), help="Fence it when unreachable this long, such as 5m, or never.  [never]"
)
@pass_session
def host_set(session: Session, name: str, vcpu_ratio: float | None, **bmc: Any) -> None:
    """Set a host's vCPU ratio and fencing. A BMC's login is tested before it is stored."""
    request = _bmc_request(name, **bmc)
    if request is None and vcpu_ratio is None:
        raise UsageError("nothing to set: give --vcpu-ratio, --bmc or --fence-after; see --help")
    answer, text = dict[str, Any](), f"host {name} is set"
    if request is not None:
        found = session.send(request, typed=True)
        answer = {"bmc": found.bmc and asdict(found.bmc)}
        text += f"; it is fenced {_fencing_text(found.bmc)}"
    if vcpu_ratio is not None:
        answer |= session.send(SetHost(name, vcpu_ratio))
    session.say(answer, text)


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

    verify = verify_setting((fingerprint,) if fingerprint else (), ca_file, insecure, system_ca)
    new_login = bmc_password or (bmc, bmc_user, bmc_password_file, verify) != (None,) * 4
    if no_bmc:
        if new_login or fence_after:
            raise UsageError("--no-bmc cannot be combined with other BMC options")
        return SetHostBmc(name, url="")
    if not new_login and fence_after is None:
        return None
    if bmc is not None:
        BmcAddress.parse(bmc)
    what = f"password of the BMC of {name}"
    password = (
        read_password(what, bmc_password_file, BMC_PASSWORD_VARIABLE, "--bmc-password-file") if new_login else None
    )
    return SetHostBmc(name, bmc, bmc_user, password, verify, fence_after)


def _fencing_text(bmc: BmcRecord | None) -> str:
    if bmc is None:
        return "only with `host fence --is-off`"
    return f"through {bmc.url}, " + (
        f"after {bmc.fence_after_s:.0f} s of silence" if bmc.fence_after_s else "on request"
    )


@host.command(name="show")
@click.argument("name")
@pass_session
def host_show(session: Session, name: str) -> None:
    """Show a host and its fencing. For a dead host, it shows how to recover servers that have a disk there."""
    fencing = session.send(ShowHostFencing(name), typed=True)
    found = next((each for each in session.send(ListHosts())["hosts"] if each["id"] == fencing.host_id), None)
    if found is None:
        raise RingsteadError(f"host {fencing.host} is in no pool that answers; see `ringstead pool list`")
    found["failover"] = [*(f"server {each.server} {each.text}" for each in fencing.failovers), *fencing.failover_notes]
    if session.as_json:
        click.echo(json.dumps({**found, **{key: asdict(fencing)[key] for key in ("bmc", "obstacle", "stranded")}}))
        return
    advice = f"if it is dead, `ringstead host fence {found['name']}` restarts its servers"
    if fencing.can_evacuate:
        advice = f"`ringstead host evacuate {found['name']}` restarts its servers on the ring; the others need a fence"
    show_pairs(
        [
            *((key, found[key]) for key in ("id", "name")),
            ("zone", zone_text(found["zone"])),
            *((key, found[key]) for key in ("pool", "state", "problem", "servers")),
            ("memory", f"{found['memory_mib']}/{found['memory_limit_mib']}M"),
            ("vCPUs", f"{found['vcpus']}/{found['vcpu_limit']}"),
            ("CPU", found.get("cpu", "")),
            ("tags", ", ".join(found["tags"])),
            ("fencing", _fencing_text(fencing.bmc)),
            ("not fenced", fencing.obstacle),
            *(("failover", line) for line in found["failover"]),
            ("next", advice if found["state"] == "silent" and found["servers"] else ""),
            *(("stranded", f"server {each.name}: {each.recovery.text}") for each in fencing.stranded),
        ]
    )


@host.command()
@click.argument("name")
@click.option("--is-off", is_flag=True, help="You have made sure that it is off; its BMC is not asked.")
@wait_option
@pass_session
def fence(session: Session, name: str, is_off: bool) -> None:
    """Power off a host that does not answer. Its servers restart elsewhere if their disks are shared.

    Never give --is-off for a host that may still run: two hosts would write to one disk.
    """
    if not is_off and not session.as_json:
        click.echo(f"fencing host {name} ...", err=True)
    answer = session.send(FenceHost(name, is_off))
    if not session.as_json:
        click.echo(f"host {name} is fenced; if it does not rejoin after its repair, `ringstead host enable {name}`")
    report_drain(session, answer, f"host {name}", wait=session.wait, as_json=session.as_json)


@host.command(name="list")
@click.option("--zone", metavar="ZONE", help="Only those in this zone, such as z2.")
@pass_session
def host_list(session: Session, zone: str | None) -> None:
    """List hosts with their allocated resources."""
    hosts = session.send(ListHosts(**filled(zone=zone)))["hosts"]
    show_list(
        hosts,
        {
            "ID": lambda each: short(each["id"]),
            "NAME": "name",
            "ZONE": lambda each: zone_text(each["zone"]),
            "POOL": "pool",
            "TYPE": lambda each: each.get("hypervisor", ""),
            "STATE": "state",
            "SERVERS": "servers",
            "MEMORY": lambda each: f"{each['memory_mib']}/{each['memory_limit_mib']}M",
            "VCPUS": lambda each: f"{each['vcpus']}/{each['vcpu_limit']}",
            **({"CPU": "cpu"} if any(each.get("cpu") for each in hosts) else {}),
        },
        right=["SERVERS", "MEMORY", "VCPUS"],
        as_json=session.as_json,
    )
    for each in hosts:
        if each.get("problem") and each["state"] != "pool down" and not session.as_json:
            subject = f"host {each['name']}"
            prefix = "" if each["problem"].startswith(f"{subject} ") else f"{subject}: "
            click.echo(f"ringstead: {prefix}{each['problem']}", err=True)
    for each in () if session.as_json or zone else session.send(ListPools())["pools"]:
        if each["problem"] and not each["hosts"]:
            click.echo(f"ringstead: the hosts of pool {each['name']} are not listed: {each['problem']}", err=True)


def _host_switch(verb: str, help_text: str, done: str) -> None:
    @host.command(name=verb, help=help_text)
    @click.argument("name")
    @pass_session
    def run(session: Session, name: str) -> None:
        answer = session.send(EnableHost(name) if verb == "enable" else DisableHost(name))
        if answer["warning"]:
            click.echo(f"ringstead: {answer['warning']}", err=True)
        session.say(answer, f"host {answer['host']['name']} {done}")


_host_switch("disable", "Stop placing new servers on a host.", "takes no new servers")
_host_switch("enable", "Allow new servers on a host.", "takes servers")


@host.command()
@click.argument("name")
@wait_option
@pass_session
def evacuate(session: Session, name: str) -> None:
    """Move all servers off a host. If the host is up, they migrate live. If it is dead, they restart elsewhere.

    A server with all its disks on the ring also restarts elsewhere if the host only does not answer. Copies of disks on
    the ring move too, if another host can take them.
    """
    report_drain(session, session.send(EvacuateHost(name)), f"host {name}", wait=session.wait, as_json=session.as_json)


@host.command()
@click.option("--zone", metavar="ZONE", help="Only the hosts of this zone.  [all hosts]")
@click.option("--dry-run", is_flag=True, help="Show the plan; move nothing.")
@wait_option
@pass_session
def rebalance(session: Session, zone: str | None, dry_run: bool) -> None:
    """Even out the load of hosts with few migrations. It stops when no host is more than a tenth above the mean.

    Servers that asked for a zone stay in it; those with snapshots or in an affinity group stay where they are.
    """
    answer = session.send(Rebalance(**given(zone=zone), dry_run=dry_run))
    task = answer["task"]
    if not session.as_json:
        _show_plan(answer)
    if session.wait and task is not None:
        answer = {**answer, "task": session.wait_for(int(task))}
    if session.as_json:
        click.echo(json.dumps(answer))
    elif task is not None and session.wait:
        click.echo(f"load is balanced: {count_text(answer['task']['moved'], 'server')} moved")
    elif task is not None:
        click.echo(f"task {task} is running; follow it with `ringstead task wait {task}`")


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


@click.group(cls=Group)
def az() -> None:
    """Availability zones."""


az_list = list_command(
    az,
    ListZones,
    "List availability zones with their capacity.",
    {
        "ZONE": lambda each: zone_text(each["zone"]),
        "POOLS": lambda each: ", ".join(each["pools"]),
        "HOSTS UP": lambda each: f"{each['hosts_up']}/{each['hosts']}",
        "SERVERS": "servers",
        "MEMORY": lambda each: f"{each['memory_mib']}/{each['memory_limit_mib']}M",
        "VCPUS": lambda each: f"{each['vcpus']}/{each['vcpu_limit']}",
    },
    options=[],
    right=["HOSTS UP", "SERVERS", "MEMORY", "VCPUS"],
)
