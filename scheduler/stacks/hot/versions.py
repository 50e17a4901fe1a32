"""The versions of HOT, and the functions of each. Versions are dates, so they compare as strings."""

from __future__ import annotations

import difflib
from functools import cache
from typing import Final, NamedTuple

from scheduler.stacks.hot.errors import brief, character_advice

ICEHOUSE = "2013-05-23"
JUNO = "2014-10-16"
KILO = "2015-04-30"
LIBERTY = "2015-10-15"
MITAKA = "2016-04-08"
NEWTON = "2016-10-14"
OCATA = "2017-02-24"
PIKE = "2017-09-01"
WALLABY = "2021-04-16"
VERSIONS: Final = dict.fromkeys((ICEHOUSE, JUNO, KILO, LIBERTY, MITAKA), "") | {
    NEWTON: "newton",
    OCATA: "ocata",
    PIKE: "pike",
    "2018-03-02": "queens",
    "2018-08-31": "rocky",
    WALLABY: "wallaby",
}


class Function(NamedTuple):
    """A template function. `until` is the first version without it, where `successor` takes its place."""

    since: str
    description: str
    usage: str
    until: str = "9999"
    successor: str = ""


_REPLACE: Final = "{template: TEXT, params: {NAME: VALUE}}"
FUNCTIONS: Final = {
    "get_param": Function(ICEHOUSE, "A parameter, or a part of it.", "NAME or [NAME, KEY, ...]"),
    "get_resource": Function(ICEHOUSE, "The id of a resource.", "RESOURCE"),
    "get_attr": Function(ICEHOUSE, "An attribute of a resource.", "[RESOURCE, ATTRIBUTE, KEY, ...]"),
    "get_file": Function(ICEHOUSE, "A function for including a file inline.", "FILE"),
    "list_join": Function(ICEHOUSE, "Joins lists into a string.", "[SEPARATOR, LIST, ...]"),
    "str_replace": Function(ICEHOUSE, "Replaces placeholders in a string.", _REPLACE),
    "resource_facade": Function(ICEHOUSE, "A section of the parent resource.", "metadata"),
    "repeat": Function(KILO, "Fills in a template for each item.", "{for_each: {NAME: LIST}, template: VALUE}"),
    "digest": Function(KILO, "The hash of a string.", "[ALGORITHM, TEXT]"),
    "str_split": Function(LIBERTY, "Splits a string.", "[SEPARATOR, TEXT] or [SEPARATOR, TEXT, INDEX]"),
    "map_merge": Function(MITAKA, "Merges maps. Later keys win.", "[MAP, ...]"),
    "map_replace": Function(NEWTON, "Replaces keys and values of a map.", "[MAP, {keys: MAP, values: MAP}]"),
    "if": Function(NEWTON, "Chooses a value by a condition.", "[CONDITION, IF_TRUE, IF_FALSE]"),
    "yaql": Function(NEWTON, "Evaluates an expression in a subset of YAQL.", "{expression: TEXT, data: VALUE}"),
    "filter": Function(OCATA, "Removes values from a list.", "[VALUES, LIST]"),
    "str_replace_strict": Function(OCATA, "Replaces placeholders, which must all occur.", _REPLACE),
    "str_replace_vstrict": Function(PIKE, "Replaces placeholders, which must all occur and have values.", _REPLACE),
    "make_url": Function(PIKE, "Builds a URL.", "{scheme: TEXT, host: TEXT, port: NUMBER, path: TEXT, query: MAP}"),
    "list_concat": Function(PIKE, "Concatenates lists.", "[LIST, ...]"),
    "list_concat_unique": Function(PIKE, "Concatenates lists without duplicates.", "[LIST, ...]"),
    "contains": Function(PIKE, "Whether a list has a value.", "[VALUE, LIST]"),
    "Ref": Function(ICEHOUSE, "A resource's id, or a parameter.", "NAME", JUNO, "get_resource or get_param"),
    "Fn::Select": Function(ICEHOUSE, "An item of a list or map.", "[KEY, LIST]", LIBERTY, "a path in get_param"),
    "Fn::Join": Function(ICEHOUSE, "Joins a list into a string.", "[SEPARATOR, LIST]", JUNO, "list_join"),
    "Fn::Split": Function(ICEHOUSE, "Splits a string.", "[SEPARATOR, TEXT]", JUNO, "str_split"),
    "Fn::Replace": Function(ICEHOUSE, "Replaces placeholders in a string.", "[MAP, TEXT]", JUNO, "str_replace"),
    "Fn::Base64": Function(ICEHOUSE, "The string, unchanged.", "TEXT", JUNO, "the string itself"),
    "Fn::MemberListToMap": Function(ICEHOUSE, "A map from a list of members.", "[KEY, VALUE, LIST]", JUNO, "a map"),
    "Fn::ResourceFacade": Function(ICEHOUSE, "A section of the parent resource.", "Metadata", JUNO, "resource_facade"),
}
CONDITION_FUNCTIONS: Final = {
    "get_param": FUNCTIONS["get_param"],
    "contains": FUNCTIONS["contains"],
    "yaql": FUNCTIONS["yaql"]._replace(since=PIKE),
    "equals": Function(NEWTON, "Whether two values are equal.", "[VALUE, VALUE]"),
    "not": Function(NEWTON, "The opposite of a condition.", "CONDITION"),
    "and": Function(NEWTON, "Whether all conditions hold.", "[CONDITION, CONDITION, ...]"),
    "or": Function(NEWTON, "Whether any condition holds.", "[CONDITION, CONDITION, ...]"),
}
_UNSUPPORTED: Final = {
    "Fn::GetAZs": "the function Fn::GetAZs is not supported; pass the zones as a parameter",
}


def version_named(text: object) -> str | None:
    """Return the version, as a date, that a date or a release's name stands for. None if there is no such version."""
    for date, release in VERSIONS.items():
        if text and text in (date, release):
            return date
    return None


def functions_of(version: str, with_conditions: bool = False) -> dict[str, str]:
    """Return the descriptions of the functions that a version has, by name."""
    table = CONDITION_FUNCTIONS | FUNCTIONS if with_conditions else FUNCTIONS
    return {name: each.description for name, each in table.items() if each.since <= version < each.until}


def needs(what: str, version: str) -> str:
    """Return the message that a feature needs at least this version."""
    return f"{what} needs heat_template_version {version} or later"


@cache
def calls(version: str, in_condition: bool) -> dict[str, str]:
    """Return the keys that make a map of one entry a function call in this version.

    Each has the reason why the call is refused, or an empty string if it is allowed.
    """
    found = dict(_UNSUPPORTED)
    table = FUNCTIONS | CONDITION_FUNCTIONS if in_condition else FUNCTIONS
    for name, each in table.items():
        if version >= each.until:
            found[name] = f"the function {name} was removed in version {each.until}; use {each.successor}"
        elif in_condition and name not in CONDITION_FUNCTIONS:
            found[name] = f"a condition can't use {name}; use {', '.join(CONDITION_FUNCTIONS)}"
        elif version >= each.since:
            found[name] = ""
        elif "_" in name or name == "yaql" or in_condition:
            # In an older template, a plain word such as `filter` may be data.
            found[name] = needs(f"the function {name}", each.since)
    return found


def mistaken_call(value: object) -> str:
    """Return why a map that was probably meant as a function call is none. Empty for any other value."""
    if not isinstance(value, dict):
        return ""
    if len(value) != 1:
        for key in value:
            if key in FUNCTIONS:
                return f"the function {key} must be the only key of its map; indent its arguments below it"
        return ""
    (name,) = value
    if name in FUNCTIONS:
        return needs(f"the function {name}", FUNCTIONS[name].since)
    if name in CONDITION_FUNCTIONS:
        return f"the function {name} works only in a condition; write if: [{{{name}: ...}}, true, false]"
    near = difflib.get_close_matches(name[:40], FUNCTIONS | CONDITION_FUNCTIONS, 1, 0.75)
    if not near:
        return ""
    advice = character_advice(name) or f"did you mean {near[0]}?"
    return f"unknown function {brief(name)}; {advice}"
