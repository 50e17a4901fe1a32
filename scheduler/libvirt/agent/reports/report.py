"""The host's report, and the calls about the host itself."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import libvirt
import trio

from scheduler.drivers.hypervisor import HostFacts, PowerState, Refused, VmFacts
from scheduler.drivers.limits import DISK_BYTES_MAX
from scheduler.drivers.stalls import Ending, Stall, StallReason
from scheduler.libvirt.agent import tpm
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import is_stalled
from scheduler.libvirt.agent.cpu import setting_problem
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.machine import MIB
from scheduler.libvirt.agent.reports.foreign import with_devices
from scheduler.libvirt.agent.ring import ring_of, service_address
from scheduler.libvirt.calls.file_readers import DOMAIN_PREFIX
from scheduler.libvirt.calls.host import AwaitChange, Describe, DescribeChanges, ReportChanges, SetEnabled
from scheduler.libvirt.model import Guest, Report, SrReport, Vm, VmReport
from scheduler.libvirt.nvram import holds_tpm, lost_tpm
from scheduler.records.types import Firmware

_POWER: Final = {
    libvirt.VIR_DOMAIN_PAUSED: PowerState.PAUSED,
    libvirt.VIR_DOMAIN_PMSUSPENDED: PowerState.PAUSED,
    libvirt.VIR_DOMAIN_SHUTOFF: PowerState.HALTED,
}
"""In every other state a domain has a process, and may write to its disks."""
_PASSING_PAUSES: Final = (
    libvirt.VIR_DOMAIN_PAUSED_MIGRATION,
    libvirt.VIR_DOMAIN_PAUSED_SAVE,
    libvirt.VIR_DOMAIN_PAUSED_SNAPSHOT,
    libvirt.VIR_DOMAIN_PAUSED_SHUTTING_DOWN,
    libvirt.VIR_DOMAIN_PAUSED_STARTING_UP,
)


@dataclass(frozen=True)
class DomainFacts:
    """A domain of any owner."""

    name: str
    power: PowerState
    memory_bytes: int
    vcpu_count: int
    is_stalled: bool = False


def read_domains(connection: Any) -> dict[str, DomainFacts]:
    """The domains by uuid, without Xen's control domain. Blocks."""
    found = {}
    for domain in connection.listAllDomains():
        try:
            (state, reason), (_, memory_kib, _, vcpu_count, _) = domain.state(), domain.info()
            is_transient = state == libvirt.VIR_DOMAIN_SHUTOFF and not domain.isPersistent()
            stalled = state == libvirt.VIR_DOMAIN_PAUSED and is_stalled(domain)
        except libvirt.libvirtError as error:
            if error.get_error_code() == libvirt.VIR_ERR_NO_DOMAIN:
                continue
            raise
        is_passing = state == libvirt.VIR_DOMAIN_PAUSED and reason in _PASSING_PAUSES
        # Xen reboots a guest by making a new domain. Meanwhile the old one is listed, though it is transient.
        is_passing |= is_transient
        power = PowerState.RUNNING if is_passing else _POWER.get(state, PowerState.RUNNING)
        if domain.ID() != 0:
            found[domain.UUIDString()] = DomainFacts(domain.name(), power, memory_kib << 10, vcpu_count, stalled)
    return found


async def memory_of(host: Host, domains: Mapping[str, DomainFacts]) -> tuple[int, int]:
    """The host's memory, and what is left of it for guests."""
    settings, overhead_bytes = host.settings, await host.overhead_bytes()
    total = settings.memory_mib * MIB or (await host.machine()).memory_bytes
    taken = sum(each.memory_bytes + overhead_bytes for each in domains.values() if each.power is not PowerState.HALTED)
    return total, max(0, total - settings.reserved_memory_mib * MIB - taken)


async def describe(host: Host, call: Describe, channel: Channel) -> Report:
    generation, machine, settings = host.generation, await host.machine(), host.settings
    definitions = tuple(each.without_secret() for each in host.definitions.values())
    ring_config = "" if (ring := ring_of(host)) is None else ring.config.digest
    before = {vm.uuid for vm in host.vms}
    domains = await host.libvirt.call(read_domains, host.libvirt.connection)
    vms, overhead_bytes = list(host.vms), await host.overhead_bytes()
    ours = before | {vm.uuid for vm in vms}
    ours |= {uuid for uuid, each in domains.items() if each.name.startswith(DOMAIN_PREFIX)}  # they have claims
    total, free = await memory_of(host, domains)
    facts = HostFacts(
        host.uuid,
        host.name,
        settings.address or host.name,
        total,
        free,
        min(total, settings.reserved_memory_mib * MIB),
        machine.cpu_count,
        enabled=host.identity.enabled,
        live=True,
        tags=frozenset({machine.hypervisor}),
        offers_tpm=not await tpm.obstacle(host),
        booted_s=host.identity.booted_s,
        zone=settings.zone,
        hypervisor=machine.hypervisor,
        machine_types=machine.machine_types,
        cpu=machine.cpu_offer.cpu if machine.cpu_offer else None,
    )
    reports = await trio.to_thread.run_sync(lambda: [_vm_report(host, vm, domains, overhead_bytes) for vm in vms])
    foreign, srs = await with_devices(
        host,
        [_foreign(host, uuid, each, overhead_bytes) for uuid, each in domains.items() if uuid not in ours],
        await host.watch.reports(host.storages.values()),
    )
    return Report(
        facts,
        host.identity.boot,
        generation,
        machine.version,
        await host.bridges(),
        srs,
        tuple(_with_reason(host, each, srs) for each in reports),
        foreign,
        definitions,
        await service_address(host),
        ring_config,
        disk_bytes_max=DISK_BYTES_MAX,
        knows_checksums=True,
        knows_changes=True,
        cpu_model=settings.cpu_model,
        cpu_problem=setting_problem(settings.cpu_model, machine.cpu_offer),
        master_ids=await trio.to_thread.run_sync(_master_ids, host),
        new_disks_master_id=ring.config.master_id if ring and ring.config.encrypts else "",
    )


def _master_ids(host: Host) -> tuple[str, ...]:
    """Return the ids of the host's master keys, or none if their files cannot be read. Blocks."""
    try:
        return tuple(host.settings.load_master_keys())
    except Refused:
        return ()


async def describe_changes(host: Host, call: DescribeChanges, channel: Channel) -> ReportChanges:
    generation = host.generation if call.wants_list else host.share_generation
    report = await describe(host, Describe(), channel)
    return host.reporter.answer(call, replace(report, generation=generation))


def _vm_report(host: Host, vm: Vm, domains: Mapping[str, DomainFacts], overhead_bytes: int) -> VmReport:
    files = host.vms.files(vm.server_id)
    if vm.uuid in domains:
        power = PowerState.RUNNING if domains[vm.uuid].is_stalled else domains[vm.uuid].power
    else:
        power = PowerState.SUSPENDED if files.memory.exists() else PowerState.HALTED
    guest = host.guests.get(vm.server_id, Guest()) if vm.uuid in domains else Guest()
    try:
        nvram = host.vms.read_nvram(vm.server_id)
        problem = str(lost_tpm(vm.name)) if vm.hardware.has_tpm and not holds_tpm(nvram) else ""
        problem = problem or _variables_problem(host, vm, has_domain=vm.uuid in domains)
    except OSError as error:  # one VM must not silence its host
        nvram = b""
        problem = f"host {host.name} cannot read the UEFI variables or TPM of server {vm.name}: {error.strerror}"
    except Refused as error:
        nvram = b""
        problem = f"host {host.name} cannot read the UEFI variables or TPM of server {vm.name}: {error}"
    return VmReport(vm, power, overhead_bytes, nvram, guest, nvram_problem=problem, plain_files=_plain_files(host, vm))


def _variables_problem(host: Host, vm: Vm, *, has_domain: bool) -> str:
    if vm.firmware is Firmware.BIOS:
        return ""
    is_in_use = has_domain and not vm.rescue
    problem = host.vms.files(vm.server_id).variables.problem(is_in_use=is_in_use)
    return problem and f"host {host.name} cannot keep the UEFI variables of server {vm.name}: {problem}"


def _plain_files(host: Host, vm: Vm) -> tuple[str, ...]:
    if (ring := ring_of(host)) is None or not ring.config.master_id:
        return ()
    try:
        return host.vms.files(vm.server_id).plain()
    except OSError:
        return ("files that the host cannot read",)


def _with_reason(host: Host, report: VmReport, srs: Sequence[SrReport]) -> VmReport:
    vm, run = report.vm, host.runs.of(report.vm)
    if report.power is not PowerState.HALTED:
        return replace(report, stall=host.stalls.get(vm.server_id))
    stall = host.runs.stall(vm.uuid) or missing_storage(vm, host.uuid, srs)
    return replace(report, stall=stall, ending=run.ending or Ending.UNKNOWN)


def missing_storage(vm: Vm, host: str, srs: Sequence[SrReport]) -> Stall | None:
    """What keeps that host from opening the VM's disks, and may pass. Pure."""
    for slot, sr in ((slot, sr) for slot in vm.media for sr in srs if sr.facts.uuid == slot.sr):
        disk = next((each for each in sr.disks if each.disk_id == slot.disk_id), None)
        if disk is None or (sr.problem and disk.replication is None):
            problem = sr.problem and f"its host cannot use storage {sr.facts.name}"
        elif disk.replication is not None and not disk.replication.has_majority:
            problem = f"too few copies of disk {disk.name} answer"
        else:
            problem = "" if disk.holder in ("", host) else f"another host has disk {disk.name}"
        if problem:
            return Stall(StallReason.NO_STORAGE, f"{problem}; the server starts when its disks are back")
    return None


def _foreign(host: Host, uuid: str, domain: DomainFacts, overhead_bytes: int) -> VmFacts:
    return VmFacts(
        uuid,
        domain.name,
        domain.power,
        "" if domain.power is PowerState.HALTED else host.uuid,
        domain.memory_bytes,
        domain.vcpu_count,
        memory_overhead_bytes=overhead_bytes,
        home=host.uuid,
    )


async def await_change(host: Host, call: AwaitChange, channel: Channel) -> bool:
    def has_changed() -> bool:
        return call.generation not in (host.generation, host.share_generation)

    with trio.move_on_after(call.wait_s):
        while not has_changed():
            await host.next_change.wait()
    return has_changed()


async def set_enabled(host: Host, call: SetEnabled, channel: Channel) -> None:
    await trio.to_thread.run_sync(lambda: host.set_identity(enabled=call.enabled))


HANDLERS: Final[Handlers] = {
    Describe: describe,
    DescribeChanges: describe_changes,
    AwaitChange: await_change,
    SetEnabled: set_enabled,
}
