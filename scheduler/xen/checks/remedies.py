"""What an operator can do about each error of a Xen pool, and errors' texts without secrets. Pure.

`scheduler.xen.api.errors` sorts codes by what a *program* does next. People need more: the command that shows or removes
the cause. A code is looked up first, then the error's class, so every error has a remedy.
"""

from __future__ import annotations

import re
from typing import Final

from ringstead_common.control_characters import replace_unprintable
from scheduler.drivers.access import OPENSSL_COMMAND
from scheduler.drivers.hypervisor import Gone, MigrationFailed, NextHost, NextSr, TryAgain, Unreachable, WrongState
from scheduler.xen.api.errors import (
    CertificateRefused,
    CredentialsRefused,
    NoAnswer,
    NotAXenPool,
    NotPermitted,
    Unsupported,
)
from scheduler.xen.verbs.traffic import NOT_ENFORCED

_HOST_LOG: Final = "/var/log/xensource.log"
_STORAGE_LOG: Final = "/var/log/SMlog"
INSTALL_PLUGIN: Final = (
    "Security groups need XCP-ng with Open vSwitch; run `yum update xcp-ng-xapi-plugins` on the host."
    " Without them, protect networks with anti-spoofing."
)
PLUG_SR: Final = "Find the PBD with `xe pbd-list currently-attached=false`, and run `xe pbd-plug uuid=PBD`."
FREE_SR: Final = "Delete disks or snapshots on the SR, or enlarge it. `xe sr-scan uuid=SR` reclaims deleted space."
SUSPEND_SR: Final = "Name an SR with room for it: `xe pool-param-set uuid=POOL suspend-image-SR=SR`."
PIN: Final = (
    f"Run `{OPENSSL_COMMAND}` on the master, and give its answer to `ringstead pool set {{pool}} --fingerprint`."
)
_UNTRUSTED: Final = (
    f"Run `{OPENSSL_COMMAND}` on that host. If it shows another certificate, something else answers at the host's address."
    " Otherwise give its answer, and the master's, to `ringstead pool set {pool} --fingerprint`."
)
LOG_IN_AGAIN: Final = "Then have the controller log in again: `ringstead pool set {pool} --password`."

_FOR_CODES: Final = {
    "RBAC_PERMISSION_DENIED PERMISSION_DENIED": (
        f"Give the user a role that has this permission, with `xe subject-role-add`. {LOG_IN_AGAIN}"
    ),
    "LICENCE_RESTRICTION LICENSE_EXPIRED FEATURE_RESTRICTED": (
        "The pool's licence does not cover this. Check it with `xe host-license-view`."
    ),
    "SR_FULL OUT_OF_SPACE SR_BACKEND_FAILURE_44 SR_SOURCE_SPACE_INSUFFICIENT PROVISION_FAILED_OUT_OF_SPACE": FREE_SR,
    "SR_NOT_ATTACHED SR_HAS_NO_PBDS SR_ATTACH_FAILED SR_BACKEND_FAILURE_47 VM_REQUIRES_SR": PLUG_SR,
    "SR_OPERATION_NOT_SUPPORTED UNIMPLEMENTED_IN_SM_BACKEND SR_DOES_NOT_SUPPORT_MIGRATION": (
        "This type of SR lacks the feature; `xe sm-list params=type,features` shows what each type has."
        " Use another SR for servers that need it."
    ),
    "SR_BACKEND_FAILURE_109": (
        f"The disk's chain of snapshots is too long. Run `xe sr-scan uuid=SR`, and see in {_STORAGE_LOG} why it is not"
        " coalesced."
    ),
    "VM_NO_SUSPEND_SR SR_SUSPEND_SPACE_INSUFFICIENT": f"A suspended server's memory is written to an SR. {SUSPEND_SR}",
    "VDI_IO_ERROR VDI_COPY_FAILED": (
        f"The host could not read or write the disk. Check the SR's storage, and read {_STORAGE_LOG} on the host."
    ),
    "VDI_IN_USE": (
        "A VM or a control domain still has the disk; `xe vbd-list vdi-uuid=DISK` shows which."
        " Unplug a stale one with `xe vbd-unplug uuid=VBD`."
    ),
    "HOST_NOT_ENOUGH_FREE_MEMORY": (
        "Stop or move VMs of that host; `xe host-compute-free-memory host=HOST` shows what is free."
    ),
    "HA_OPERATION_WOULD_BREAK_FAILOVER_PLAN": (
        "High availability reserves the remaining memory. Free some, or lower the pool's ha-host-failures-to-tolerate."
    ),
    "HOST_DISABLED HOST_DISABLED_INDEFINITELY": "End the host's maintenance: `xe host-enable host=HOST`.",
    "HOST_DISABLED_UNTIL_REBOOT": "The host stays disabled until a reboot. Empty it, and run `xe host-reboot host=HOST`.",
    "CANNOT_CONTACT_HOST HOST_OFFLINE HOST_NOT_LIVE HOST_STILL_BOOTING": (
        "The master does not reach the host. Check its power and management network, or run `xe-toolstack-restart` on it."
    ),
    "VM_HVM_REQUIRED": "Enable hardware virtualization (VT-x or AMD-V) in the host's firmware.",
    "FAILED_TO_START_EMULATOR DOMAIN_BUILDER_ERROR": (
        "The host could not start the VM. Check that its control domain has free memory and disk space, and read"
        " /var/log/daemon.log there."
    ),
    "VM_INCOMPATIBLE_WITH_THIS_HOST VM_HOST_INCOMPATIBLE_VERSION VM_HOST_INCOMPATIBLE_VERSION_MIGRATE": (
        "The hosts differ in version or CPU features. Update and reboot all hosts of the pool."
    ),
    "VM_MISSING_PV_DRIVERS VM_OLD_PV_DRIVERS VM_LACKS_FEATURE": "Install current guest tools in the image.",
    "VM_SHUTDOWN_TIMEOUT VM_FAILED_SHUTDOWN_ACKNOWLEDGMENT VM_SUSPEND_TIMEOUT VM_FAILED_SUSPEND_ACKNOWLEDGMENT": (
        "The guest did not respond. Update the image's guest tools, or try another image."
    ),
    "DEVICE_DETACH_REJECTED DEVICE_DETACH_TIMEOUT": "The guest keeps the device. Use an image that mounts no new disks.",
    "XENAPI_MISSING_PLUGIN XENAPI_PLUGIN_FAILURE OPENVSWITCH_NOT_ACTIVE": INSTALL_PLUGIN,
    NOT_ENFORCED: ("Check Open vSwitch on the host with `ovs-vsctl show`, and run `yum update xcp-ng-xapi-plugins`."),
    "HOST_CANNOT_ATTACH_NETWORK VM_REQUIRES_NETWORK PIF_VLAN_EXISTS REQUIRED_PIF_IS_UNPLUGGED": (
        "Check the host's interfaces with `xe pif-list params=device,VLAN,currently-attached,carrier`."
    ),
    "OPERATION_BLOCKED": "Another tool has blocked the operation; see the VM's `blocked-operations`.",
}
_BY_CODE: Final = {code: remedy for codes, remedy in _FOR_CODES.items() for code in codes.split()}

_BY_CLASS: Final[tuple[tuple[type[Exception], str], ...]] = (
    (CredentialsRefused, "Store the current password: `ringstead pool set {pool} --password`."),
    (CertificateRefused, _UNTRUSTED),
    (NotAXenPool, "Something else answers at the pool's address. Check the address, and any proxy on the way."),
    (NoAnswer, f"Check for firewalls or proxies that cut long connections, and read {_HOST_LOG} on the master."),
    (
        Unreachable,
        "Check that the host is up, and that the controller reaches it on TCP port 443 (and on 10809 for NBD).",
    ),
    (NotPermitted, "The user's role, the licence or a block forbids this. Ask the pool's administrator."),
    (Unsupported, "The pool's version lacks this. Update its hosts."),
    (
        MigrationFailed,
        f"Check that the hosts reach each other over their management network, and read {_HOST_LOG} on both.",
    ),
    (NextSr, f"Check the SR's storage, and read {_STORAGE_LOG} on its host. `--sr` tries another SR."),
    (NextHost, f"The host cannot do this now; {_HOST_LOG} on it says why."),
    (TryAgain, "The pool is busy. Wait until `xe task-list` shows no long task, and run the check again."),
    (WrongState, "Another tool may have changed the scratch objects. Leave them alone, and run the check again."),
    (Gone, "Another tool may have deleted the scratch objects. Leave them alone, and run the check again."),
    (Exception, f"Read {_HOST_LOG} on the master, and send the report to Ringstead's maintainers."),
)
"""The first that fits."""

_REFERENCE: Final = re.compile(r"OpaqueRef:[\w-]+")
"""A session's reference looks like any other."""
_LABELLED: Final = re.compile(
    r"""((?:passw|secret|token|session)\w*['"]?\s*[=:]\s*)("[^"]*"|'[^']*'|[^\s&,;)]+)|(?<=://)[^/\s@]+(?=@)""",
    re.IGNORECASE,
)
"""Storage plugins quote their configuration and URLs in their errors."""
_TEXT_CHARS_MAX: Final = 600


def remedy(error: Exception, pool: str) -> str:
    """Return what an operator can do about the error. It is never empty."""
    found = _BY_CODE.get(getattr(error, "code", "")) or next(
        text for kind, text in _BY_CLASS if isinstance(error, kind)
    )
    return found.format(pool=pool)


def without_secrets(text: str, password: str) -> str:
    """One printable line. A short password is replaced only as a whole word, or it would garble the text."""
    if password:
        edge = "" if len(password) >= 8 else r"\w"
        text = re.sub(rf"(?<![\0{edge}]){re.escape(password)}(?![\0{edge}])", "***", text)
    text = _LABELLED.sub(lambda found: f"{found[1] or ''}***", _REFERENCE.sub("OpaqueRef:***", text))
    return replace_unprintable(" ".join(text.split()), "?")[:_TEXT_CHARS_MAX]
