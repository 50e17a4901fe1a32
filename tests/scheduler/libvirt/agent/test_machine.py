"""The choice of a hypervisor."""

import pytest

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.machine import choose_hypervisor, has_virtualization


def capabilities(*types):
    domains = "".join(f"<domain type='{each}'/>" for each in types)
    return f"<capabilities><guest><arch name='x86_64'>{domains}</arch></guest></capabilities>"


@pytest.mark.parametrize(
    ("types", "can_virtualize", "chosen"),
    [(("qemu", "kvm"), True, "kvm"), (("qemu", "kvm"), False, "emulation"), (("xen",), False, "xen")],
)
def test_the_best_hypervisor_that_works_is_chosen(types, can_virtualize, chosen):
    """A /dev/kvm without the CPU's support does not count."""
    assert choose_hypervisor(capabilities(*types), can_virtualize) == chosen


def test_a_hypervisor_that_was_asked_for_is_never_replaced():
    """Guests would silently be ten times slower."""
    with pytest.raises(Refused, match="set to kvm, but this machine offers only emulation"):
        choose_hypervisor(capabilities("qemu"), True, "kvm")


def test_virtualization_is_read_from_the_cpu_flags():
    """`svm_lock` and `vmx flags` alone say nothing."""
    assert has_virtualization("model\t: 1\nflags\t\t: fpu vmx sse\n")
    assert not has_virtualization("flags\t\t: fpu svm_lock hypervisor\nvmx flags\t: ept\n")
