"""The first boot of a new node's system, which gets its join token.

The token is made only when that system calls with the approved installer's secret, and anew for each of its boots. So it is
on no disk, and a power cut in the middle of `node join` is followed by a second try.
"""

from __future__ import annotations

from dataclasses import replace

import trio

from scheduler.formats.installer_protocol import Caller, Join, Order
from scheduler.metal.join_plan import join_options
from scheduler.metal.tasks import marks, sightings
from scheduler.metal.tasks.work import BOOT_S_MAX, POLL_S, MachineStage, Silence, action
from scheduler.records.infrastructure.machines import NodeSetup
from scheduler.tasks.machine_site import SiteNode
from scheduler.tasks.task_data.machines import MachineData
from scheduler.tasks.tools import Outcome
from scheduler.transactions.operations import WrongStateForThis


@action
async def join_cluster(work: MachineStage) -> Outcome:
    setup = work.data.setup or NodeSetup()
    await marks.claim(work.site, work.machine.id, work.data, work.data.key)
    silence, is_told = Silence(), False
    while (installer := await work.installer()).status.caller is not Caller.NODE:
        status, order_id = installer.status, work.order_id(f"join/{installer.status.boot_id}")
        if status.report.order_id == order_id and status.report.error:
            raise WrongStateForThis(f"it is installed, but did not join: {status.report.error}")
        if status.caller is Caller.SYSTEM and installer.order_id != order_id:
            order = Order(order_id, join=Join(join_options(setup), await _invite(work, setup)))
            await work.give(order, work.change(setup=replace(setup, is_invited=True)))
        if silence.measure(installer) >= BOOT_S_MAX:
            advice = _advice(work, setup)
            raise WrongStateForThis(f"its new system did not call within {BOOT_S_MAX / 60:.0f} minutes; {advice}")
        if silence.measure() >= sightings.FIRST_S and status.caller is Caller.RAMDISK and not is_told:
            is_told = True
            await work.tell(f"its new system has not called yet; {_advice(work, setup)}")
        if silence.is_in_doubt() and await work.is_off():
            raise WrongStateForThis("it lost power before it had joined; repeat the command")
        await trio.sleep(POLL_S)
    while (node := _at_address(await work.site.nodes(), setup)) is None or not node.is_up:
        if node is None or silence.measure() >= BOOT_S_MAX:
            raise WrongStateForThis(
                "its node has started, but the cluster does not reach it; see `ringstead node list`"
            )
        await trio.sleep(POLL_S)
    return Outcome(data=MachineData(node=node.name))


def _advice(work: MachineStage, setup: NodeSetup) -> str:
    """Say what to check while the new system is silent."""
    advice = (
        f"look at the machine's screen, and check that it boots from disk {setup.system_disk}, "
        f"and that {setup.address} reaches the nodes"
    )
    return f"{work.data.disk_refusal}; {advice}" if work.data.disk_refusal else advice


def _at_address(nodes: tuple[SiteNode, ...], setup: NodeSetup) -> SiteNode | None:
    return next((node for node in nodes if node.address == setup.address.partition("/")[0]), None)


async def _invite(work: MachineStage, setup: NodeSetup) -> tuple[str, ...]:
    """An earlier try may have left a member that holds nothing. The new one takes its place."""
    if setup.reinstalls:
        return await work.site.invite(reinstalls=setup.reinstalls)
    nodes = await work.site.nodes()
    earlier = [node.name for node in nodes if node.name == setup.replaces]
    unused = [node for node in nodes if not node.is_in_ring]
    earlier += [node.name for node in unused if node == _at_address(nodes, setup) or node.name == work.data.node]
    return await work.site.invite(replaces=next(iter(earlier), ""))
