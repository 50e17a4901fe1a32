"""`ringstead host` and `az`: the hosts of the pools, their fencing, and the zones that they are in."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.logins import FILE, read_password, verify_setting
from ringstead.commands.cloud.options import filled, given, wait_option
from ringstead.commands.cloud.printing import ColumnsOf, say, short, show_list, show_pairs
from ringstead.commands.cloud.resources import list_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.cloud.stats import host_stats
from ringstead.commands.cloud.when import Duration
from ringstead.commands.groups import Group
from ringstead.commands.output import count_text, print_table, zone_text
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
    from scheduler.answers.as_json.hosts import ClaimsJson, DrainJson, HostJson, RebalanceJson, ZoneJson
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
    answer: dict[str, object] = {}
    text = f"host {name} is set"
    if request is not None:
        found = session.send(request, typed=True)
        answer = {"bmc": found.bmc and asdict(found.bmc)}
        text += f"; it is fenced {_fencing_text(found.bmc)}"
    if vcpu_ratio is not None:
        answer.update(session.send(SetHost(name, vcpu_ratio)))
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
    """Return the request that the BMC options of `host set` stand for, or None without any. It may ask for the password."""
    from scheduler.bmc.login import BmcAddress

    verify = verify_setting((fingerprint,) if fingerprint else (), ca_file, insecure, system_ca)
    new_login = bmc_password or any(option is not None for option in (bmc, bmc_user, bmc_password_file, verify))
    if no_bmc:
        if new_login or fence_after:
            raise UsageError("--no-bmc cannot be combined with other BMC options")
        return SetHostBmc(name, url="")
    if not new_login and fence_after is None:
        return None
    if bmc is not None:
        BmcAddress.parse(bmc)
    password = None
    if new_login:
        what = f"password of the BMC of {name}"
        password = read_password(what, bmc_password_file, BMC_PASSWORD_VARIABLE, "--bmc-password-file")
    return SetHostBmc(name, bmc, bmc_user, password, verify, fence_after)


def _fencing_text(bmc: BmcRecord | None) -> str:
    """Return how and when a host with this BMC is fenced."""
    if bmc is None:
        return "only with `host fence --is-off`"
    if bmc.fence_after_s:
        return f"through {bmc.url}, after {bmc.fence_after_s:.0f} s of silence"
    return f"through {bmc.url}, on request"


def _memory_text(claims: ClaimsJson) -> str:
    return f"{claims['memory_mib']}/{claims['memory_limit_mib']}M"


def _vcpus_text(claims: ClaimsJson) -> str:
    return f"{claims['vcpus']}/{claims['vcpu_limit']}"


@host.command(name="show")
@click.argument("name")
@pass_session
def host_show(session: Session, name: str) -> None:
    """Show a host and its fencing. For a dead host, it shows how to recover servers that have a disk there."""
    fencing = session.send(ShowHostFencing(name), typed=True)
    hosts = session.send(ListHosts())["hosts"]
    found = next((each for each in hosts if each["id"] == fencing.host_id), None)
    if found is None:
        raise RingsteadError(f"host {fencing.host} is in no pool that answers; see `ringstead pool list`")
    failovers = [f"server {each.server} {each.text}" for each in fencing.failovers]
    failovers += fencing.failover_notes
    if session.as_json:
        fields = asdict(fencing)
        shown = {key: fields[key] for key in ("bmc", "obstacle", "stranded")}
        click.echo(json.dumps({**found, "failover": failovers, **shown}))
        return
    advice = f"if it is dead, `ringstead host fence {found['name']}` restarts its servers"
    if fencing.can_evacuate:
        advice = f"`ringstead host evacuate {found['name']}` restarts its servers on the ring; the others need a fence"
    show_pairs(
        [
            ("id", found["id"]),
            ("name", found["name"]),
            ("zone", zone_text(found["zone"])),
            ("pool", found["pool"]),
            ("state", found["state"]),
            ("problem", found["problem"]),
            ("servers", found["servers"]),
            ("memory", _memory_text(found)),
            ("vCPUs", _vcpus_text(found)),
            ("CPU", found.get("cpu", "")),
            ("tags", ", ".join(found["tags"])),
            ("fencing", _fencing_text(fencing.bmc)),
            ("not fenced", fencing.obstacle),
            *(("failover", line) for line in failovers),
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
    columns: dict[str, Callable[[HostJson], object]] = {
        "ID": lambda each: short(each["id"]),
        "NAME": lambda each: each["name"],
        "ZONE": lambda each: zone_text(each["zone"]),
        "POOL": lambda each: each["pool"],
        "TYPE": lambda each: each.get("hypervisor", ""),
        "STATE": lambda each: each["state"],
        "SERVERS": lambda each: each["servers"],
        "MEMORY": _memory_text,
        "VCPUS": _vcpus_text,
    }
    if any(each.get("cpu") for each in hosts):
        columns["CPU"] = lambda each: each["cpu"]
    show_list(hosts, columns, right=["SERVERS", "MEMORY", "VCPUS"], as_json=session.as_json)
    if session.as_json:
        return
    for each in hosts:
        if each.get("problem") and each["state"] != "pool down":
            click.echo(f"ringstead: {_problem_text(each)}", err=True)
    if zone:
        return
    for pool in session.send(ListPools())["pools"]:
        if pool["problem"] and not pool["hosts"]:
            click.echo(f"ringstead: the hosts of pool {pool['name']} are not listed: {pool['problem']}", err=True)


def _problem_text(host: HostJson) -> str:
    """Return a host's problem as a line that begins with the host's name, which some problems do already."""
    subject = f"host {host['name']}"
    if host["problem"].startswith(f"{subject} "):
        return host["problem"]
    return f"{subject}: {host['problem']}"


def _host_switch(verb: str, help_text: str, done: str) -> None:
    """Add the command `host enable` or `host disable`. `done` is what it says of the host afterwards."""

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
    plan = session.send(Rebalance(**given(zone=zone), dry_run=dry_run))
    task_id = plan["task"]
    if not session.as_json:
        _show_plan(plan)
    if task_id is None:
        if session.as_json:
            click.echo(json.dumps(plan))
    elif session.wait:
        task = session.wait_for(task_id)
        session.say({**plan, "task": task}, f"load is balanced: {count_text(task['moved'], 'server')} moved")
    else:
        session.say(plan, f"task {task_id} is running; follow it with `ringstead task wait {task_id}`")


def _show_plan(plan: RebalanceJson) -> None:
    """Print the moves of a rebalance, and what they do for the fullest host."""
    if not plan["moves"]:
        click.echo("there is nothing to move: no host is far above the mean, or no move would help")
        return
    rows = [
        [each["server"], each["from"], each["to"], short_size_text(each["copied_bytes"]), each["wave"]]
        for each in plan["moves"]
    ]
    print_table(["SERVER", "FROM", "TO", "COPIED", "WAVE"], rows, right=["COPIED", "WAVE"])
    before = max(plan["before"].values(), default=0.0)
    after = max(plan["after"].values(), default=0.0)
    click.echo(f"the fullest host goes from {before:.0%} to {after:.0%}")


def report_drain(controller: Controller, answer: DrainJson, what: str, *, wait: bool, as_json: bool) -> None:
    """Print the number of the task that empties `what`, a host or zone. With `wait`, follow it and print its result."""
    task_id = answer["task"]
    if not wait:
        say(answer, f"{what} is being emptied: task {task_id}; `ringstead task wait {task_id}` waits", as_json=as_json)
        return
    task = controller.follow(task_id, quiet=as_json)
    say({**answer, "task": task}, f"{what} is empty: {count_text(task['moved'], 'server')} moved", as_json=as_json)


@click.group(cls=Group)
def az() -> None:
    """Availability zones."""


_ZONE_COLUMNS: ColumnsOf[ZoneJson] = {
    "ZONE": lambda each: zone_text(each["zone"]),
    "POOLS": lambda each: ", ".join(each["pools"]),
    "HOSTS UP": lambda each: f"{each['hosts_up']}/{each['hosts']}",
    "SERVERS": lambda each: each["servers"],
    "MEMORY": _memory_text,
    "VCPUS": _vcpus_text,
}
az_list = list_command(
    az,
    ListZones,
    "List availability zones with their capacity.",
    lambda answer: answer["zones"],
    _ZONE_COLUMNS,
    options=[],
    right=["HOSTS UP", "SERVERS", "MEMORY", "VCPUS"],
)
