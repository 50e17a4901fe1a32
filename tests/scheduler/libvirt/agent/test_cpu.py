"""The CPU that a guest gets under KVM, which no test host has. The hosts here are invented."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from xml.etree.ElementTree import fromstring

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.drivers.cpus import Cpu, GuestCpu, common_cpu, joined, obstacle
from scheduler.drivers.hypervisor import HostFacts
from scheduler.libvirt.agent.cpu import CpuChoice, Offer, choose, guest_cpu, offer_in
from scheduler.libvirt.controller.verbs.hardware import common_cpu_for
from scheduler.libvirt.model import Report, Vm

HOST = HostFacts("h", "h", "", 0, 0, 0, 1, True, True, hypervisor="kvm")
MODELS = {
    "Old": frozenset({"sse2", "aes", "mpx"}),
    "New": frozenset({"sse2", "aes", "mpx", "avx512f", "vmx-ept"}),
}
FLAGS = ["sse2", "aes", "mpx", "avx512f", "md-clear", "gds-no", "ssbd", "amx-tile"]
OLD = Cpu("Intel", "Old", "aes md-clear mpx ssbd sse2")
NEW = Cpu("Intel", "New", "aes avx512f gds-no md-clear ssbd sse2")


def chosen(own, others, *, mode="", setting="common", models=frozenset(MODELS)):
    return choose(mode, setting, "kvm", Offer(own, models), common_cpu(own, others), MODELS.__getitem__)


def features(choice, own):
    """What QEMU makes of a choice."""
    if not choice.model:
        return own.names
    asked = (MODELS[choice.model] | set(choice.required)) - set(choice.disabled)
    return asked & own.names


def test_a_host_offers_its_model_with_the_differences():
    """Without `invtsc`, with which no guest could move."""
    capabilities = """<domainCapabilities><cpu>
        <mode name='host-model' supported='yes'><model>New</model><vendor>Intel</vendor>
          <feature policy='require' name='ssbd'/><feature policy='require' name='invtsc'/>
          <feature policy='disable' name='mpx'/></mode>
        <mode name='custom' supported='yes'><model usable='yes'>Old</model><model usable='no'>New</model></mode>
        </cpu></domainCapabilities>"""
    offer = Offer(Cpu("Intel", "New", "aes avx512f ssbd sse2 vmx-ept"), frozenset(MODELS))
    assert offer_in(capabilities, MODELS.__getitem__) == offer
    assert offer_in("<domainCapabilities/>", MODELS.__getitem__) is None


def test_the_common_cpu_keeps_shared_mitigations_and_drops_what_the_newer_host_lost():
    """A newer CPU is no superset of an older one."""
    assert chosen(OLD, [NEW]) == CpuChoice("Old", {"md-clear", "ssbd"}, {"mpx"}, "Intel")


hosts = st.builds(Cpu, st.just("Intel"), st.sampled_from(sorted(MODELS)), st.sets(st.sampled_from(FLAGS)).map(joined))


@pytest.mark.medium
@given(st.lists(hosts, min_size=1, max_size=4), st.booleans())
def test_a_guest_gets_exactly_what_all_hosts_have(cpus, knows_other_models):
    """On whichever host it starts, and even if that host does not know the oldest one's model."""
    shared = frozenset.intersection(*(each.names for each in cpus))
    for own in cpus:
        choice = chosen(own, cpus, models=frozenset(MODELS if knows_other_models else [own.model]))
        assert features(choice, own) == shared
        guest = GuestCpu(choice.model, joined(own.names - shared), "Intel")
        assert not any(obstacle(guest, own, other) for other in cpus)


def test_the_hosts_own_cpu_stays_where_nothing_asks_for_the_common_one():
    """As in clusters from before this setting, for `--cpu-mode host`, among equal hosts, and beside another vendor."""
    assert chosen(NEW, [OLD], setting="") == CpuChoice()
    assert chosen(NEW, [OLD], mode="host") == CpuChoice()
    assert chosen(NEW, [NEW, Cpu("AMD", "Other", "sse2")]) == CpuChoice()
    assert chosen(NEW, [OLD], setting="", mode="common") == chosen(NEW, [OLD])


def test_a_named_model_gets_the_mitigations_that_all_hosts_have():
    """It loses the features that one of them lacks."""
    assert chosen(NEW, [OLD], setting="Old") == CpuChoice("Old", {"md-clear", "ssbd"}, {"mpx"})


def test_nested_virtualization_outlasts_a_libvirt_that_does_not_name_its_details():
    """Turning them all off would leave guests a `vmx` that does not work."""
    named, unnamed = Cpu("Intel", "New", "aes sse2 vmx vmx-ept"), Cpu("Intel", "New", "aes sse2 vmx")
    assert "vmx-ept" not in chosen(named, [unnamed]).disabled
    assert obstacle(GuestCpu("New"), named, unnamed) == ""


def test_a_named_model_follows_the_hosts_that_name_it():
    """Also those of another vendor, so that guests still move there. A host with another setting takes nothing away."""
    cpus = {
        "new": (NEW, "Old"),
        "amd": (Cpu("AMD", "Other", "aes ssbd sse2"), "Old"),
        "tiny": (Cpu("Intel", "Old", "sse2"), ""),
    }
    hosts = {
        name: SimpleNamespace(report=Report(replace(HOST, cpu=cpu), "", "", knows_changes=True, cpu_model=setting))
        for name, (cpu, setting) in cpus.items()
    }
    vm = Vm("s", "us", "u", "web", 1, 1 << 30, 1)
    assert common_cpu_for(SimpleNamespace(hosts=hosts), vm, "new").features == "aes ssbd sse2"


def test_a_guest_is_bound_to_its_features_and_its_vendor():
    """The obstacle names what the target lacks."""
    domain = (
        "<domain><cpu><model>New</model><vendor>Intel</vendor><feature policy='disable' name='mpx'/></cpu></domain>"
    )
    guest = guest_cpu(fromstring(domain), NEW, MODELS.__getitem__)
    assert guest == GuestCpu("New", "gds-no md-clear ssbd", "Intel")
    assert obstacle(guest, NEW, OLD) == "lacks the CPU feature avx512f"
    assert obstacle(guest, NEW, Cpu("AMD", "Other", NEW.features)) == "has a CPU from AMD, not from Intel"
