"""Roles: the weakest one that may send each message, as the datamodel has it.

The six roles form a ladder: each may do all that those below it may. Reading needs none, most changes need the usual
role of their class, and the exceptions are listed. The local superuser is never checked (xapi's `rbac.ml`).
"""

from __future__ import annotations

from typing import Final

from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure

ROLES: Final = ("read-only", "vm-operator", "vm-admin", "vm-power-admin", "pool-operator", "pool-admin")
"""The weakest first."""

_OF_CLASS: Final = {
    **dict.fromkeys(
        ("VM", "VM_metrics", "VM_guest_metrics", "VM_group", "console", "VDI", "VBD", "VIF", "VTPM"), "vm-admin"
    ),
    **dict.fromkeys(("task", "event"), "read-only"),
    "session": "pool-admin",
}
"""The roles for changes. Other classes need pool-operator."""

_EXCEPTIONS: Final = {
    "read-only": """
        host.compute_free_memory host.compute_memory_overhead host.list_methods message.get VM.assert_agile
        VM.assert_can_boot_here VM.assert_operation_valid VM.compute_memory_overhead VM.maximise_memory
        session.login_with_password session.logout http/rrd_updates
    """,
    "vm-operator": """
        pool.add_to_gui_config pool.remove_from_gui_config pool.set_gui_config VM.call_plugin VM.clean_reboot
        VM.clean_shutdown VM.hard_reboot VM.hard_shutdown VM.pause VM.resume VM.shutdown VM.start VM.suspend VM.unpause
        VDI.list_changed_blocks VBD.eject VBD.insert http/connect_console
    """,
    "vm-admin": """
        network.create network.destroy network.set_MTU VDI.get_nbd_info http/put_import_raw_vdi http/get_export_raw_vdi
    """,
    "vm-power-admin": """
        host.migrate_receive SR.scan VDI.pool_migrate VM.assert_can_migrate VM.checkpoint VM.migrate_send
        VM.pool_migrate VM.resume_on VM.revert VM.set_HVM_shadow_multiplier VM.set_affinity VM.set_memory
        VM.set_memory_dynamic_max VM.set_memory_dynamic_min VM.set_memory_dynamic_range VM.set_memory_limits
        VM.set_memory_static_max VM.set_memory_static_min VM.set_memory_static_range VM.snapshot VM.start_on
    """,
    "pool-operator": """
        pool.get_guest_secureboot_readiness host.get_management_interface VIF.set_ipv4_allowed VIF.set_ipv6_allowed
        VIF.set_locking_mode VM.power_state_reset VM.set_ha_restart_priority VM.set_order VM.set_shutdown_delay
        VM.set_start_delay
    """,
    "pool-admin": """
        host.call_plugin host.reset_server_certificate host.sync_data network.add_purpose network.remove_purpose
        VM.update_allowed_operations
    """,
}
_OF_MESSAGE: Final = {name: role for role, names in _EXCEPTIONS.items() for name in names.split()}
HTTP_ACTIONS: Final = tuple(name for name in _OF_MESSAGE if name.startswith("http/"))


def weakest_role(name: str) -> str:
    """The weakest role that may send a message, or do one of HTTP_ACTIONS."""
    cls, _, verb = name.partition(".")
    if name in _OF_MESSAGE:
        return _OF_MESSAGE[name]
    if verb.startswith("get_"):
        return "read-only"
    if verb in ("add_tags", "remove_tags", "set_tags"):
        return "vm-operator"
    return _OF_CLASS.get(cls, "pool-operator")


def roles_for(name: str) -> tuple[str, ...]:
    return ROLES[ROLES.index(weakest_role(name)) :]


def is_permitted(session: Row, name: str) -> bool:
    """Whether a session may send a message. It keeps the permissions that it got at its login."""
    return bool(session["is_local_superuser"]) or name.lower() in session["rbac_permissions"]


def check_permission(session: Row, name: str) -> None:
    """Raise Failure RBAC_PERMISSION_DENIED unless the session may send that message."""
    if not is_permitted(session, name):
        reason = f"No permission in user session. (Roles with this permission: {', '.join(roles_for(name))})"
        raise Failure("RBAC_PERMISSION_DENIED", name.lower(), reason)
