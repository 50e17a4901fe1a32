"""A hidden value that has become a map's key stays out of the path of a message."""

from __future__ import annotations

import pytest

from tests.scheduler.stacks.hot.support import mistake, warning

PARAMETERS = """parameters:
  word: {type: string, hidden: true, default: hunter2}
  table: {type: json, hidden: true, default: {hunter2: x}}
  disks: {type: json, hidden: true, default: [{bus: floppy}]}
"""
RENAMED = "{map_replace: [{a: x}, {keys: {a: %s}}]}"
MAPS = [RENAMED % "{get_param: word}", RENAMED % "{digest: [md5, {get_param: word}]}", "{get_param: table}"]


def thing(properties: str) -> str:
    return f"{PARAMETERS}resources:\n  r: {{type: Thing, properties: {properties}}}\n"


@pytest.mark.parametrize("params", MAPS)
def test_in_a_function(params):
    """Also a key that is made from a hidden value, or is part of one. The line stays."""
    call = f"{{str_replace_strict: {{template: text, params: {params}}}}}"
    expected = "str_replace_strict.params.******: the template has no ******;"
    assert f"app.yaml:7: outputs.o.value.{expected}" in warning(f"{PARAMETERS}outputs:\n  o: {{value: {call}}}\n")
    assert f"app.yaml:7: resources.r.properties.any.{expected}" in mistake(thing(f"{{any: {call}}}"))


@pytest.mark.parametrize("properties", MAPS)
def test_as_a_property(properties):
    """Of a resource, and of a group's member."""
    assert "resources.r.properties.******: unknown property ******" in mistake(thing(properties))
    group = (
        f"{{type: OS::Heat::ResourceGroup, properties: {{resource_def: {{type: Thing, properties: {properties}}}}}}}"
    )
    message = mistake(f"{PARAMETERS}resources:\n  g: {group}\n")
    assert "resource_def.properties.******: unknown property ******" in message


def test_other_keys_are_shown():
    """Those that the template spells out, and those that the type declares."""
    params = "{map_merge: [{plain: {get_param: word}}]}"
    assert "params.plain: " in mistake(thing(f"{{any: {{str_replace_strict: {{template: text, params: {params}}}}}}}"))
    assert "properties.disks.0.bus: " in mistake(thing("{disks: {get_param: disks}}"))
