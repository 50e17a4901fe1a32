"""The plugins' test modules that are run, and the outcomes that the manual explains."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

MANUAL = Path(__file__).parents[2] / "docs/reference/orchestration.md"
_ROW = re.compile(r"^\| (`.*`) \| (skipped|failed) \| \S.* \|$", re.MULTILINE)


class Module(NamedTuple):
    """`test_count` of its tests match `pattern`. The count shows a module that loads only in part."""

    name: str
    test_count: int
    hypervisor: str = "simulator"
    pattern: str = ""


_HEAT = "heat_tempest_plugin.tests"
_TELEMETRY = "telemetry_tempest_plugin"
MODULES = (
    Module(f"{_HEAT}.functional.test_nova_server_networks", 10),
    Module(f"{_HEAT}.api.test_heat_api", 37, pattern="^(?!.*softwareconfig)"),
    Module(f"{_HEAT}.functional.test_create_update_neutron_port", 2),
    Module(f"{_HEAT}.functional.test_create_update_neutron_subnet", 6),
    Module(f"{_HEAT}.functional.test_encrypted_parameter", 1),
    Module(f"{_HEAT}.functional.test_external_ref", 3),
    Module(f"{_HEAT}.functional.test_extra_route_set", 6, "libvirt"),
    Module(f"{_HEAT}.functional.test_hooks", 6),
    Module(f"{_HEAT}.functional.test_preview", 4),
    Module(f"{_HEAT}.functional.test_resources_list", 2),
    Module(f"{_HEAT}.functional.test_stack_events", 1),
    Module(f"{_HEAT}.functional.test_stack_outputs", 3),
    Module(f"{_HEAT}.functional.test_stack_tags", 2),
    Module(f"{_HEAT}.functional.test_template_validate", 9),
    Module(f"{_HEAT}.functional.test_templates", 3),
    Module(f"{_HEAT}.functional.test_unicode_template", 4),
    Module(f"{_HEAT}.scenario.test_base_resources", 1),
    Module(f"{_TELEMETRY}.aodh.api.test_alarming_api", 11),
    Module(f"{_TELEMETRY}.aodh.api.test_alarming_api_negative", 8),
    Module(f"{_TELEMETRY}.scenario.test_telemetry_integration", 1, "libvirt", "test_autoscaling"),
)


def explained() -> dict[str, str]:
    """Outcomes by the name of a test or a class, from the manual's table."""
    rows = _ROW.findall(MANUAL.read_text())
    return {name: outcome for names, outcome in rows for name in re.findall(r"`(\w+)`", names)}
