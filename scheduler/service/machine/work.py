"""The requests that start a task on a machine. All that can be refused without the machine is refused here.

Invariant: a machine that may run a system of its own loses its power only if the request is about that system.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.machines import JoinPlan, MachineDetails
from scheduler.bmc.login import BmcLogin
from scheduler.errors import RequestError
from scheduler.first_boot.guest import Guest, check_hostname, hostname_for
from scheduler.first_boot.keys import KEYS_MAX, public_keys
from scheduler.first_boot.user_data import accept_user_data, check_user_data
from scheduler.lifecycle.failover.bmcs import hosts_of
from scheduler.metal import check_report, installers
from scheduler.metal.config_drive import ROOM_BYTES, seal_drives
from scheduler.metal.disks import Consent, seen_as_empty
from scheduler.metal.join_plan import JoinPlanner, dead_node
from scheduler.metal.machines import (
    change_check,
    change_machine,
    find_machine,
    ip_of,
    login_of,
    node_of,
    release_address,
)
from scheduler.metal.power import check_known, check_may_join, services_of
from scheduler.metal.tasks import marks
from scheduler.networks.layout import read_port
from scheduler.records import store
from scheduler.records.infrastructure.machines import FAKE_DRIVER, MachineRecord, MachineState, NodeSetup
from scheduler.records.network.networks import PortRecord
from scheduler.records.types import ImageRecord, ServerRecord, SrRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.requests.machines import (
    BOOT_MINUTES_MAX,
    AbortMachine,
    CheckMachine,
    DeployMachine,
    InspectMachine,
    JoinMachine,
    PlanJoin,
    UndeployMachine,
)
from scheduler.service.machine.details import machine_details
from scheduler.service.machine.enrolment import check_unprotected
from scheduler.service.service import Context, handles
from scheduler.tasks import holds, tasks
from scheduler.tasks.machine_services import BootSetup, ClusterNode, ClusterUnavailable
from scheduler.tasks.task_data.machines import CheckData, Earlier, MachineData
from scheduler.transactions import references
from scheduler.transactions.operations import Busy, TransactionContext, WrongStateForThis

State = MachineState
_WRITTEN: Final = (State.DEPLOYED, State.NODE, State.DEPLOY_FAILED, State.ERASE_FAILED, State.JOIN_FAILED)
_FAILED: Final = (State.INSPECT_FAILED, State.DEPLOY_FAILED, State.ERASE_FAILED, State.JOIN_FAILED)
ABORT_S_MAX: Final = 10.0
NO_PROJECT: Final = ""
"""Of these tasks, so that only administrators see them."""


@dataclass(frozen=True)
class _IdleMachine:
    """An idle machine in its cluster. `shown.record` is the machine's."""

    context: Context
    shown: MachineDetails
    login: BmcLogin | None
    nodes: Sequence[ClusterNode] = ()
    service: BootSetup = BootSetup()  # noqa: RUF009 (it is frozen)

    @classmethod
    async def read(cls, context: Context, name: str) -> _IdleMachine:
        """Read an idle machine, with its cluster's nodes and boot service.

        Raises WrongStateForThis if the cluster cannot install machines.
        """

        def read(transaction: TransactionContext) -> _IdleMachine:
            connection = transaction.connection
            machine = _idle(transaction, name)
            shown = machine_details(connection, machine.id, transaction.now_s)
            return cls(context, shown, login_of(connection, context.secrets, machine))

        subject = await context.request(read)
        if subject.is_fake:
            return subject
        services = services_of(context.tools)
        nodes = await services.nodes()
        if not nodes:
            raise WrongStateForThis(
                "machines are checked and installed only by a cluster of nodes; see docs/start/cluster.md"
            )
        service = await services.boot_service()
        if service.system is None:
            raise WrongStateForThis("the cluster has no installer; build it with `ringstead machine image`")
        return replace(subject, nodes=nodes, service=service)

    @property
    def machine(self) -> MachineRecord:
        return self.shown.record

    @property
    def is_fake(self) -> bool:
        """Whether it has Ironic's fake driver, for which only the record changes."""
        return self.machine.driver == FAKE_DRIVER

    @property
    def running_key(self) -> str:
        """The key of a running installer that a task can use as it is, or empty.

        With a BMC an unapproved one is not used, since the BMC can start one that is approved.
        """
        return self.shown.key if self.shown.is_approved or self.login is None else ""

    def check_no_node(self) -> None:
        """Raise WrongStateForThis if the machine is a node of the cluster."""
        if node := node_of(self.machine, self.nodes):
            advice = f"`ringstead node drain {node.name}` and `node leave` take it out of the cluster"
            raise WrongStateForThis(f"machine {self.machine.name} is node {node.name}; {advice}")

    def check_disks(self, serials: Sequence[str], erase_devices: Sequence[str], bytes_min: int = 0) -> None:
        """Check that these disks may be overwritten, by the last inventory if there is one."""
        consent = Consent.of(self.machine, self.nodes, erase_devices)
        for serial in serials:
            if not serial.strip():
                raise RequestError("name the disk by its serial number; `ringstead machine show` lists them")
            if inventory := self.machine.hardware.inventory:
                consent.approve(inventory, serial, bytes_min)

    async def check_start(self, key: str, *, may_restart: bool) -> None:
        """Raise WrongStateForThis if no installer can be started on the machine. With a `key`, that one runs already."""
        from scheduler.metal.tasks.booting import uses_media

        machine = self.machine
        if key:
            return
        if self.login is None:
            if not (self.shown.macs or machine.system_uuid):
                advice = f"boot the installer on it, and run `ringstead machine approve KEY {machine.name}`"
                raise WrongStateForThis(f"machine {machine.name} has neither a BMC nor a known MAC; {advice}")
            return
        uses_media(machine, self.service)
        await self.check_unused(self.login, "inspect", may_restart=may_restart or machine.state in _FAILED)

    async def check_unused(self, login: BmcLogin, verb: str, *, may_restart: bool) -> None:
        """Refuse to cut the power of a system that may be in use. The advice names the command `verb`."""
        from scheduler.bmc import power  # commands import this module, and need no HTTP client

        machine = self.machine
        if self.shown.key or await power.connect(login).is_off():
            return
        await check_known(self.context.tools, machine)
        if not may_restart:
            advice = f"shut it down, or run `ringstead machine {verb} {machine.name} --restart`"
            raise WrongStateForThis(f"machine {machine.name} is on, and may be in use; {advice}")

    async def submit(
        self, kind: str, state: State, data: MachineData, check: Callable[[TransactionContext], object] = lambda _: None
    ) -> MachineDetails:
        """Start a task on the machine, which has `state` while that runs, and return the machine.

        `check` runs first, in the same transaction. A fake machine gets no task, but its final state at once. Raises Busy if
        the machine has changed since it was read.
        """
        machine = self.machine
        mark = "" if self.is_fake else await services_of(self.context.tools).read_mark(machine.id)

        def submit(transaction: TransactionContext) -> MachineDetails:
            connection = transaction.connection
            now_s = transaction.now_s
            store.lock_name(connection, "machines")
            if _idle(transaction, machine.id).updated_s != machine.updated_s:
                raise Busy(f"machine {machine.name} has just changed; repeat the command")
            if self.is_fake:
                power = {"machine-deploy": "on", "machine-erase": "off"}.get(kind, machine.power)
                change_machine(connection, machine.id, now_s, state=State(data.ends_as), fault="", power=power)
                return machine_details(connection, machine.id, now_s)
            check(transaction)
            self._check_others(connection, data)
            nonce = transaction.new_id()
            earlier = Earlier(state=machine.state, disks=machine.disks, image_id=machine.image_id, setup=machine.setup)
            common = MachineData(nonce=nonce, earlier_mark=mark, has_bmc=self.login is not None, earlier=earlier)
            transaction.submit(kind, machine.id, NO_PROJECT, **{**data, **common})
            nonces = (mark.partition("/")[0], nonce)
            change_machine(connection, machine.id, now_s, state=state, fault="", nonces=nonces)
            return machine_details(connection, machine.id, now_s)

        return await self.context.request(submit)

    def _check_others(self, connection: Connection, data: MachineData) -> None:
        """Raise Busy if the new task conflicts with an open task of another machine.

        Only one node is away at a time, and no two machines get one address or one node's place.
        """
        ours = data.setup
        for task in store.all_of(connection, TaskRecord, state=TaskState.OPEN):
            if not task.kind.startswith("machine-"):
                continue
            other = store.get(connection, MachineRecord, task.subject)
            theirs = MachineData.of(task.data).setup
            other_is_node = any(node.name == other.node for node in self.nodes)
            if other_is_node and node_of(self.machine, self.nodes):
                raise Busy(f"node {other.node} is in the installer; wait until machine {other.name} is done")
            if not (ours and theirs):
                continue
            if ip_of(ours) == ip_of(theirs):
                raise Busy(f"machine {other.name} is being installed at {theirs.address}; give another --address")
            if ours.replaces and ours.replaces == theirs.replaces:
                raise Busy(f"machine {other.name} is replacing node {theirs.replaces} already")


def _idle(transaction: TransactionContext, name: str) -> MachineRecord:
    """Find and lock a machine. Raises Busy if it has an open task, and RequestError if it is in maintenance."""
    machine = find_machine(transaction.connection, name, lock=True)
    transaction.not_busy("machine", machine.name, machine.id)
    if machine.in_maintenance:
        raise RequestError(f"machine {machine.name} is in maintenance; end that first")
    return machine


def _refuse_deployed(machine: MachineRecord) -> None:
    """Raise WrongStateForThis if the machine is deployed with an image."""
    if machine.state is State.DEPLOYED:
        raise WrongStateForThis(f"machine {machine.name} is deployed; run `ringstead machine undeploy` first")


@handles(InspectMachine)
async def inspect_machine(request: InspectMachine, context: Context) -> MachineDetails:
    """Start the task that boots the installer and records the hardware. A machine that we have written keeps its state."""
    subject = await _IdleMachine.read(context, request.name)
    key = "" if request.restart else subject.running_key
    dead_node(subject.nodes, request.replaces)  # refuses a wrong name before the machine is started
    if not subject.is_fake:
        await subject.check_start(key, may_restart=request.restart)
    during = done = failed = subject.machine.state
    if subject.machine.state not in _WRITTEN:
        during = State.INSPECTING
        done = State.AVAILABLE if request.provide else State.MANAGEABLE
        failed = State.INSPECT_FAILED
    earlier = {subject.shown.key: 0} if request.restart and subject.shown.key else {}
    data = MachineData(key=key, earlier_calls=earlier, ends_as=done.value, fails_as=failed.value)
    return await subject.submit("machine-inspect", during, data)


@handles(CheckMachine)
async def check_machine(request: CheckMachine, context: Context) -> MachineDetails:
    """Start the task that tries each thing which an installation needs of the machine's BMC. It writes no disk."""
    all_ways = (check_report.NETWORK, check_report.MEDIA)
    if request.boot_from not in ("", *all_ways):
        raise RequestError(f"a machine boots from `network` or `media`, not from {short(request.boot_from)!r}")
    if not 1 <= request.boot_minutes <= BOOT_MINUTES_MAX:
        raise RequestError(f"a boot may take 1 to {BOOT_MINUTES_MAX} minutes")
    if not context.tools.has_format_5():  # an earlier controller could not run its task
        raise WrongStateForThis("a check needs all nodes to run this release; run `ringstead upgrade finish`")
    subject = await _IdleMachine.read(context, request.name)
    machine = subject.machine
    login = subject.login
    _refuse_deployed(machine)
    subject.check_no_node()
    if login is None or subject.is_fake:
        advice = f"`ringstead machine inspect {machine.name}` tries its boot"
        raise WrongStateForThis(f"machine {machine.name} has no BMC to check; {advice}")
    skipped = check_report.skipped_ways(
        login.address.protocol, machine.boot_from, request.boot_from, has_netboot=bool(subject.service.interface)
    )
    ways = tuple(way for way in all_ways if way not in skipped)
    if not ways:
        raise WrongStateForThis(f"its BMC has no way to start the installer: {', and '.join(skipped.values())}")
    await subject.check_unused(login, "check", may_restart=request.restart)
    data = CheckData(
        ways=ways,
        boot_s_max=request.boot_minutes * 60.0,
        may_restart=request.restart,
        is_known=bool(subject.shown.macs or machine.system_uuid),
        had_installer=bool(subject.shown.key),
        ends_as=machine.state.value,
        fails_as=machine.state.value,
    )

    def begin_report(transaction: TransactionContext) -> None:
        report = check_report.new_check(skipped, transaction.now_s)
        change_check(transaction.connection, machine.id, lambda _: report)

    return await subject.submit(check_report.KIND, machine.state, data, begin_report)


@handles(DeployMachine)
async def deploy_machine(request: DeployMachine, context: Context) -> MachineDetails:
    """Check the request, and start the task that writes a cloud image and its config drives to a disk of the machine."""
    from scheduler.metal.tasks.writing import check_image

    subject = await _IdleMachine.read(context, request.name)
    machine = subject.machine
    data = MachineData(ends_as=State.DEPLOYED.value, fails_as=State.DEPLOY_FAILED.value)
    if not request.rebuild:
        _refuse_deployed(machine)
    check_unprotected(machine)
    if subject.is_fake:
        return await subject.submit("machine-deploy", State.DEPLOYING, data)
    subject.check_no_node()
    has_secrets = request.user_data or request.config_drive
    will_be_approved = subject.login or subject.shown.is_approved
    if has_secrets and not will_be_approved:
        advice = f"boot the installer, and run `ringstead machine approve KEY {machine.name}`"
        raise WrongStateForThis(f"user data goes only to an approved installer; {advice}")
    image = await context.read(lambda connection: _image(connection, request, context.caller.project))
    check_image(image, machine.hardware.inventory)
    subject.check_disks([request.disk], request.erase_devices, image.disk_bytes + ROOM_BYTES)
    await accept_user_data(request.user_data, request.project)
    guest = await context.read(lambda connection: _guest(connection, request, subject.shown, context.tools.new_id()))
    drives = seal_drives(context.secrets, guest, request.network_data, request.config_drive)
    await subject.check_start(subject.running_key, may_restart=machine.state is State.DEPLOYED)
    data = replace(
        data,
        key=subject.running_key,
        disks=(request.disk,),
        erase_devices=request.erase_devices,
        empty_disks=seen_as_empty(machine, [request.disk]),
        image=image.id,
        drives=drives,
    )

    def lock_image(transaction: TransactionContext) -> None:
        references.find_image(transaction.connection, image.id, None, lock=True)

    return await subject.submit("machine-deploy", State.DEPLOYING, data, lock_image)


def _image(connection: Connection, request: DeployMachine, own_project: str) -> ImageRecord:
    """Find the image to deploy. Any member can give an image any name, so only a whole id reaches into every project."""
    may_be_id = not request.project and request.image.isprintable()
    if may_be_id and (image := store.find(connection, ImageRecord, request.image)):
        return image
    return references.find_image(connection, request.image, request.project or own_project)


def _guest(connection: Connection, request: DeployMachine, shown: MachineDetails, instance_id: str) -> Guest:
    """Gather what cloud-init is told on the deployed machine: host name, SSH keys, user data and network interface."""
    machine = shown.record
    interfaces = []
    lines = [key.line for text in request.ssh_keys for key in public_keys(text)]
    keys = tuple(dict.fromkeys(lines))
    if len(keys) > KEYS_MAX:
        raise RequestError(f"a machine takes at most {KEYS_MAX} SSH keys")
    if request.port:
        port = read_port(connection, references.owned(connection, PortRecord, request.port, request.project))
        inventory = machine.hardware.inventory
        mac = inventory.boot_mac if inventory else next(iter(shown.macs), "")
        if port.record.server_id or port.network.vni or not mac:
            raise RequestError(
                "a machine needs a known MAC for a port, and the port must be free and on a plain network"
            )
        interfaces.append(replace(port.guest_interface(), mac=mac))
    hostname = check_hostname(request.hostname) if request.hostname else hostname_for(machine.name)
    user_data = check_user_data(request.user_data) if request.user_data else b""
    return Guest(instance_id, hostname, keys, user_data, tuple(interfaces), name=machine.name)


@handles(UndeployMachine)
async def undeploy_machine(request: UndeployMachine, context: Context) -> MachineDetails:
    """Start the task that erases the disks which we have written, and those that the request names.

    If nothing is to be erased, the machine is released at once.
    """
    subject = await _IdleMachine.read(context, request.name)
    machine = subject.machine
    done = State.AVAILABLE if request.provide else State.MANAGEABLE
    check_unprotected(machine)
    subject.check_no_node()
    written = list(machine.disks)
    if inventory := machine.hardware.inventory:
        present = {disk.serial for disk in inventory.disks}
        written = [serial for serial in written if serial in present]
    disks = tuple(dict.fromkeys((*written, *request.disks)))
    if not (disks or subject.is_fake):
        if machine.state not in _FAILED and not machine.disks:
            raise RequestError(f"no disk of machine {machine.name} was written; name the disks to erase with --disk")
        return await context.request(lambda transaction: _release(transaction, machine, done))
    if not subject.is_fake:
        subject.check_disks(disks, request.erase_devices)
        await subject.check_start(subject.running_key, may_restart=machine.state in _WRITTEN)
    data = MachineData(
        key=subject.running_key,
        disks=disks,
        erase_devices=request.erase_devices,
        is_quick=request.is_quick,
        ends_as=done.value,
        fails_as=State.ERASE_FAILED.value,
    )
    return await subject.submit("machine-erase", State.ERASING, data)


def _release(transaction: TransactionContext, machine: MachineRecord, state: State) -> MachineDetails:
    """Record a machine as unused, in `state`, without a task.

    That is for when nothing is to be erased: its task failed before it wrote, or the disks were taken out.
    """
    connection = transaction.connection
    now_s = transaction.now_s
    if _idle(transaction, machine.id).updated_s != machine.updated_s:
        raise Busy(f"machine {machine.name} has just changed; repeat the command")
    change_machine(
        connection, machine.id, now_s, state=state, fault="", disks=(), image_id="", node="", setup=NodeSetup()
    )
    return machine_details(connection, machine.id, now_s)


async def _planner(subject: _IdleMachine, erase_devices: Sequence[str], replaces: str) -> JoinPlanner:
    """Check that the machine may be installed as a node, and return the planner of its join."""
    machine = subject.machine
    _refuse_deployed(machine)
    check_unprotected(machine)
    if subject.is_fake or machine.hardware.inventory is None:
        raise WrongStateForThis(
            f"the disks of machine {machine.name} are unknown; run `ringstead machine inspect` first"
        )
    await check_may_join(services_of(subject.context.tools))
    planner = JoinPlanner(machine, machine.hardware.inventory, subject.nodes, subject.service, erase_devices, replaces)
    if own := planner.own:
        await subject.context.read(lambda connection: _check_empty(connection, own.name))
    return planner


def _check_empty(connection: Connection, node: str) -> None:
    """Raise WrongStateForThis if the node is a host that still has servers or local volumes, by the records.

    A host keeps those on its system disk, and may be unable to tell of them.
    """
    for host in hosts_of(connection, node):
        stores = store.all_of(connection, SrRecord, pool_id=host.pool_id, node=host.node)
        volume_count = sum(store.count_of(connection, VolumeRecord, sr_id=each.id) for each in stores)
        server_count = store.count_of(connection, ServerRecord, host_id=host.id)
        if server_count or volume_count:
            raise WrongStateForThis(
                f"node {node} still has servers ({server_count}) or local volumes ({volume_count}); "
                f"run `ringstead host evacuate {node} --wait`, and move or delete the rest"
            )


@handles(PlanJoin)
async def plan_join(request: PlanJoin, context: Context) -> JoinPlan:
    """Return what a join with these options would do, for the operator to confirm. Nothing is changed."""
    subject = await _IdleMachine.read(context, request.name)
    planner = await _planner(subject, request.erase_devices, request.replaces)
    setup = planner.complete(request)
    key = subject.running_key
    is_approved = subject.shown.is_approved or subject.login is not None
    return JoinPlan(subject.machine.name, setup, planner.inventory, key, is_approved, planner.warnings(setup))


@handles(JoinMachine)
async def join_machine(request: JoinMachine, context: Context) -> MachineDetails:
    """Check a confirmed plan again, and start the task that installs the machine and makes it a node."""
    setup = request.setup
    subject = await _IdleMachine.read(context, request.name)
    machine = subject.machine
    planner = await _planner(subject, request.erase_devices, setup.replaces)
    planner.check(setup)
    needs_running_installer = request.key or subject.login is None
    if needs_running_installer and request.key != subject.shown.key:
        raise WrongStateForThis(f"machine {machine.name} has restarted since the plan was made; repeat the command")
    if not request.key and subject.login is None:
        raise WrongStateForThis(f"machine {machine.name} has no BMC, and its installer does not run; inspect it first")
    await subject.check_start(request.key, may_restart=planner.own is not None)
    disks = (setup.system_disk, *setup.data_disks)
    data = MachineData(
        key=request.key,
        setup=setup,
        disks=disks,
        erase_devices=request.erase_devices,
        empty_disks=seen_as_empty(machine, disks),
        node=planner.own.name if planner.own else "",
        ends_as=State.NODE.value,
        fails_as=State.JOIN_FAILED.value,
    )

    def approve(transaction: TransactionContext) -> None:
        change_machine(transaction.connection, machine.id, transaction.now_s, approved_key=request.key)
        release_address(transaction.connection, machine.id, ip_of(setup), transaction.now_s)

    return await subject.submit("machine-join", State.JOINING, data, approve)


def _tidies_up(task: TaskRecord) -> bool:
    """Tell whether an aborted task ends by itself, after it has restored the machine. Each of those stages has a limit."""
    return task.kind == check_report.KIND and task.stage != "finish" and not holds.is_held(task)


@handles(AbortMachine)
async def abort_machine(request: AbortMachine, context: Context) -> MachineDetails:
    """Abort a machine's open task, and wait a few seconds for it to end. A check first restores what it has changed."""

    def abort(transaction: TransactionContext) -> TaskRecord:
        machine = find_machine(transaction.connection, request.name)
        task = tasks.open_task(transaction.connection, machine.id)
        if task is None:
            raise RequestError(f"machine {machine.name} is {machine.state.value}, and has no task to abort")
        if _tidies_up(task):
            change_check(transaction.connection, machine.id, lambda check: replace(check, is_stopping=True))
            return task
        tasks.cancel_open(transaction.connection, machine.id)
        installers.withdraw_order(transaction.connection, MachineData.of(task.data).key)
        return task

    task = await context.request(abort)
    if not _tidies_up(task):
        with suppress(ClusterUnavailable):  # the abort holds all the same
            await marks.close(services_of(context.tools), task.subject, MachineData.of(task.data))
    await context.controller.await_task(task.id, ABORT_S_MAX)
    return await context.read(lambda connection: machine_details(connection, task.subject, context.tools.now_s()))
