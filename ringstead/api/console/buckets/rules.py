"""Lifecycle, CORS and notification rules, edited one at a time.

S3 replaces all rules at once, so the others are sent back as they were read. A rule is named by a digest of its XML: if
somebody else has changed it meanwhile, the edit is refused.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import quote_plus, unquote_plus
from xml.etree.ElementTree import Element, tostring

from proxy.access.actions import Action
from proxy.s3.settings import CORS_BYTES_MAX
from proxy.s3.xml import document, element
from proxy.store.bucket_settings.cors import S3_METHODS
from proxy.store.events.rules import target_of
from ringstead.api.console.buckets.bucket import bucket_of, client_of
from ringstead.api.console.frame.routes import MEMBER, SIGNED_IN, Routes
from ringstead.api.console.frame.view import Badge, Button, Done, Field, Form, Page, Refused, Table
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import pairs, pairs_field
from ringstead.settings.sizes import exact_size

routes = Routes()

_ROOTS: Final = {
    "lifecycle": "LifecycleConfiguration",
    "cors": "CORSConfiguration",
    "notification": "NotificationConfiguration",
}
_SIZES: Final = {"ObjectSizeGreaterThan": "larger than", "ObjectSizeLessThan": "smaller than"}
_TRANSITIONS: Final = {"Transition": "objects", "NoncurrentVersionTransition": "old versions"}


def _id_of(rule: Element) -> str:
    return hashlib.sha256(tostring(rule)).hexdigest()[:12]


async def _rules(visit: Visit, setting: str) -> dict[str, Element]:
    answer = await client_of(visit).setting(setting)
    rules = {_id_of(rule): rule for rule in answer.xml} if answer else {}
    if visit.exact("rule", "") not in ("", *rules):
        raise Refused("This rule was changed or removed meanwhile. Open it again.", 409)
    return rules


async def _rule(visit: Visit, setting: str) -> Element:
    return (await _rules(visit, setting)).get(visit.exact("rule", ""), Element("Rule"))


async def _replace(visit: Visit, setting: str, new: str) -> None:
    """Replace the rule that the visit names with `new`, or append `new`."""
    rules = await _rules(visit, setting)
    texts = {name: tostring(rule, "unicode").replace("\r", "&#xD;") for name, rule in rules.items()}
    content = "".join((texts | {visit.exact("rule", ""): new}).values())
    if content or setting == "notification":  # which has no DELETE
        await client_of(visit).ask("PUT", "", {setting: ""}, document(_ROOTS[setting], content))
    else:
        await client_of(visit).ask("DELETE", "", {setting: ""})


def _text(rule: Element, tag: str) -> str:
    return ", ".join(node.text or "" for node in rule.iter(tag))


def _given(visit: Visit, *tags: str) -> str:
    """Elements for the fields that are filled in. Fields are named as S3's elements."""
    return "".join(element(tag, visit.text(tag)) for tag in tags if visit.text(tag, ""))


def _within(tag: str, content: str) -> str:
    return content and f"<{tag}>{content}</{tag}>"


# ------------------------------------------------------------------------------------------------------------ lifecycle


@routes.page("/buckets/lifecycle", "Lifecycle", SIGNED_IN)
async def lifecycle(visit: Visit) -> Page:
    rules, bucket = await _rules(visit, "lifecycle"), await bucket_of(visit)
    add = bucket.button(Action.PUT_LIFECYCLE_CONFIGURATION, "/buckets/lifecycle/add", primary=True)
    table = Table(
        list(rules.values()),
        {
            "Rule": lambda rule: _text(rule, "ID"),
            "State": lambda rule: Badge("on", "good") if _text(rule, "Status") == "Enabled" else Badge("off"),
            "Applies to": lambda rule: ", ".join(_scope(rule)) or "all objects",
            "Deletes": lambda rule: "; ".join(_effects(_without_transitions(rule))),
            **({"Moves": lambda rule: "; ".join(_moves(rule))} if any(map(_transitions, rules.values())) else {}),
        },
        empty="No rules. A rule deletes objects, old versions or unfinished uploads when they reach an age.",
        key=lambda rule: {**bucket.query, "rule": _id_of(rule)},
        actions=["/buckets/lifecycle/edit", "/buckets/lifecycle/remove"] if add else [],
    )
    return bucket.page([table], add)


def _tags(rule: Element) -> dict[str, str]:
    return {_text(tag, "Key"): _text(tag, "Value") for tag in rule.iter("Tag")}


def _size(rule: Element, tag: str) -> str:
    return _text(rule, tag) and exact_size(int(_text(rule, tag)))


def _scope(rule: Element) -> Iterator[str]:
    if prefix := _text(rule, "Prefix"):
        yield f"{prefix}*"
    yield from (f"tag {key} = {value}" for key, value in _tags(rule).items())
    yield from (f"{words} {_size(rule, tag)}" for tag, words in _SIZES.items() if _size(rule, tag))


def _effects(rule: Element) -> Iterator[str]:
    phrases = {
        "Days": "objects after {} days",
        "Date": "objects from {:.10} on",
        "NoncurrentDays": "old versions after {} days",
        "NewerNoncurrentVersions": "but not the newest {}",
        "ExpiredObjectDeleteMarker": "delete markers without versions",
        "DaysAfterInitiation": "unfinished uploads after {} days",
    }
    for tag, phrase in phrases.items():
        if (text := _text(rule, tag)) not in ("", "false"):
            yield phrase.format(text).replace(" 1 days", " 1 day")


def _transitions(rule: Element) -> list[Element]:
    return [child for child in rule if child.tag in _TRANSITIONS]


def _without_transitions(rule: Element) -> Element:
    """Transitions have elements of the same names as expirations."""
    rest = Element(rule.tag)
    rest.extend(child for child in rule if child.tag not in _TRANSITIONS)
    return rest


def _moves(rule: Element) -> Iterator[str]:
    for one in _transitions(rule):
        what = _TRANSITIONS[one.tag]
        yield ", ".join(_effects(one)).replace(what, f"{what} to {_text(one, 'StorageClass')}", 1)


async def _lifecycle_form(visit: Visit) -> Form:
    whole = await _rule(visit, "lifecycle")
    rule = _without_transitions(whole)

    def number(tag: str, label: str, advanced: bool = False) -> Field:
        return Field(tag, label, "number", value=_text(rule, tag), advanced=advanced)

    markers = _text(rule, "ExpiredObjectDeleteMarker") == "true"
    fields = [
        Field("ID", "Name", value=_text(rule, "ID")),
        Field("Prefix", "Prefix", value=_text(rule, "Prefix"), help="Such as logs/. Empty means the whole bucket."),
        number("Days", "Delete objects after days"),
        number("NoncurrentDays", "Delete old versions after days"),
        number("DaysAfterInitiation", "Abort unfinished uploads after days"),
        Field("on", "The rule is on", "checkbox", value=_text(rule, "Status") != "Disabled"),
        Field("Date", "Delete objects from this day on", "date", value=_text(rule, "Date")[:10], advanced=True),
        number("NewerNoncurrentVersions", "Old versions to keep anyway", advanced=True),
        Field("markers", "Remove delete markers without versions", "checkbox", value=markers, advanced=True),
        pairs_field("tags", "Only objects with these tags", _tags(rule), advanced=True),
        *(Field(tag, f"Only objects {words}", value=_size(rule, tag), advanced=True) for tag, words in _SIZES.items()),
    ]
    kept = " Its transitions stay as they are; change them with an S3 client." if _transitions(whole) else ""
    return Form(fields, f"A rule also applies to the objects that exist now.{kept}", submit="Save")


@routes.action("/buckets/lifecycle/add", "Add rule", MEMBER, form=_lifecycle_form)
@routes.action("/buckets/lifecycle/edit", "Edit rule", MEMBER, form=_lifecycle_form)
async def save_lifecycle_rule(visit: Visit) -> Done:
    tags = pairs(visit, "tags")
    scope = [element("Prefix", prefix)] if (prefix := visit.exact("Prefix", "")) else []
    scope += [_within("Tag", element("Key", key) + element("Value", value)) for key, value in tags.items()]
    scope += [element(tag, str(visit.size_bytes(tag))) for tag in _SIZES if visit.text(tag, "")]
    markers = element("ExpiredObjectDeleteMarker", "true") if visit.flag("markers") else ""
    content = (
        _given(visit, "ID")
        + element("Status", "Enabled" if visit.flag("on") else "Disabled")
        + f"<Filter>{_within('And', ''.join(scope)) if len(scope) > 1 else ''.join(scope)}</Filter>"
        + _within("Expiration", _given(visit, "Days", "Date") + markers)
        + _within("NoncurrentVersionExpiration", _given(visit, "NoncurrentDays", "NewerNoncurrentVersions"))
        + _within("AbortIncompleteMultipartUpload", _given(visit, "DaysAfterInitiation"))
        + "".join(tostring(one, "unicode") for one in _transitions(await _rule(visit, "lifecycle")))
    )
    await _replace(visit, "lifecycle", _within("Rule", content))
    return Done("Saved the lifecycle rule")


@routes.action("/buckets/lifecycle/remove", "Remove rule", MEMBER, danger=True, bulk=True)
async def remove_lifecycle_rule(visit: Visit) -> Done:
    visit.exact("rule")
    await _replace(visit, "lifecycle", "")
    return Done("Removed the lifecycle rule")


# ----------------------------------------------------------------------------------------------------------------- CORS


@routes.page("/buckets/cors", "CORS", SIGNED_IN)
async def cors(visit: Visit) -> Page:
    rules, bucket = await _rules(visit, "cors"), await bucket_of(visit)
    add = bucket.button(Action.PUT_BUCKET_CORS, "/buckets/cors/add", primary=True)
    table = Table(
        list(rules.values()),
        {
            "Origins": lambda rule: _text(rule, "AllowedOrigin"),
            "Methods": lambda rule: _text(rule, "AllowedMethod"),
            "Request headers": lambda rule: _text(rule, "AllowedHeader"),
            "Exposed headers": lambda rule: _text(rule, "ExposeHeader"),
        },
        empty="No rules. A rule lets the scripts of a web site use this bucket. The console needs none.",
        key=lambda rule: {**bucket.query, "rule": _id_of(rule)},
        actions=["/buckets/cors/edit", "/buckets/cors/remove"] if add else [],
    )
    return bucket.page([table], add)


async def _cors_form(visit: Visit) -> Form:
    rule = await _rule(visit, "cors")

    def value(tag: str, default: str = "") -> str:
        return _text(rule, tag) if len(rule) else default

    methods, example = value("AllowedMethod", "GET, HEAD").split(", "), "Such as https://www.example.org, or *."
    fields = [
        Field("AllowedOrigin", "Origins", value=value("AllowedOrigin"), required=True, help=example),
        Field("AllowedMethod", "Methods", "checkboxes", value=methods, choices={name: name for name in S3_METHODS}),
        Field("AllowedHeader", "Request headers", value=value("AllowedHeader", "*")),
        Field("ExposeHeader", "Exposed headers", value=value("ExposeHeader", "ETag")),
        Field("MaxAgeSeconds", "Seconds that browsers cache it", "number", value=value("MaxAgeSeconds"), advanced=True),
        Field("ID", "Name", value=value("ID"), advanced=True),
    ]
    return Form(fields, "Separate several values with commas.", submit="Save")


@routes.action("/buckets/cors/add", "Add rule", MEMBER, form=_cors_form)
@routes.action("/buckets/cors/edit", "Edit rule", MEMBER, form=_cors_form)
async def save_cors_rule(visit: Visit) -> Done:
    if not visit.all("AllowedMethod"):
        raise Refused("Choose at least one method.", field="AllowedMethod")
    content = _given(visit, "ID", "MaxAgeSeconds")
    for tag in ("AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader"):
        text = " ".join(visit.all(tag))
        if len(text) > CORS_BYTES_MAX:
            raise Refused(f"A bucket's CORS rules must fit into {CORS_BYTES_MAX >> 10} KiB. Enter less.", field=tag)
        values = re.findall(r"[^\s,]+", text)
        content += "".join(element(tag, value.rstrip("/")) for value in values)  # no origin ends with a slash
    await _replace(visit, "cors", _within("CORSRule", content))
    return Done("Saved the CORS rule")


@routes.action("/buckets/cors/remove", "Remove rule", MEMBER, danger=True, bulk=True)
async def remove_cors_rule(visit: Visit) -> Done:
    visit.exact("rule")
    await _replace(visit, "cors", "")
    return Done("Removed the CORS rule")


# -------------------------------------------------------------------------------------------------------- notifications

_EVENTS: Final = {
    "s3:ObjectCreated:*": "created",
    "s3:ObjectRemoved:*": "deleted",
    "s3:LifecycleExpiration:*": "expired",
    "s3:LifecycleTransition": "moved to another storage class",
    "s3:ObjectTagging:*": "tags changed",
    "s3:ObjectAcl:Put": "ACL changed",
    "s3:ObjectAccessed:*": "read",
}


def _target(rule: Element) -> str:
    return target_of(_text(rule, "Queue") or _text(rule, "Topic"))


def _events(rule: Element) -> dict[str, str]:
    return {node.text: _EVENTS.get(node.text, node.text) for node in rule.iter("Event") if node.text}


def _ends(rule: Element) -> tuple[str, str]:
    """Prefix and suffix, which S3 keeps URL-encoded."""
    ends = {_text(one, "Name").lower(): unquote_plus(_text(one, "Value")) for one in rule.iter("FilterRule")}
    return ends.get("prefix", ""), ends.get("suffix", "")


@routes.page("/buckets/events", "Events", SIGNED_IN)
async def events(visit: Visit) -> Page:
    rules, bucket = await _rules(visit, "notification"), await bucket_of(visit)
    add = bucket.button(Action.PUT_BUCKET_NOTIFICATION, "/buckets/events/add", primary=True)
    table = Table(
        list(rules.values()),
        {
            "Target": _target,
            "Events": lambda rule: ", ".join(_events(rule).values()),
            "Applies to": lambda rule: "*".join(_ends(rule)) if any(_ends(rule)) else "all objects",
        },
        empty="No rules. A rule reports changes of objects to a webhook or a message broker.",
        key=lambda rule: {**bucket.query, "rule": _id_of(rule)},
        actions=["/buckets/events/edit", "/buckets/events/remove"] if add else [],
    )
    return bucket.page([table], [*add, Button("/buckets/targets")])


async def _event_form(visit: Visit) -> Form:
    bucket = (await bucket_of(visit)).require(Action.PUT_BUCKET_NOTIFICATION)
    rule, targets = await _rule(visit, "notification"), await visit.backend.store.events.targets.all()
    choices = {name: name for name, one in targets.items() if one.is_open_to(bucket.settings.account)}
    if not choices:
        raise Refused("This project has no webhook or broker yet. An administrator adds one under Event targets.", 409)
    chosen, (prefix, suffix) = _events(rule), _ends(rule)
    fields = [
        Field("target", "Target", "select", value=_target(rule), choices=choices),
        Field("Event", "Events of objects", "checkboxes", value=[*chosen] or [*_EVENTS][:2], choices=_EVENTS | chosen),
        Field("prefix", "Prefix", value=prefix, help="Such as photos/."),
        Field("suffix", "Suffix", value=suffix, help="Such as .jpg."),
        Field("Id", "Name", value=_text(rule, "Id"), advanced=True),
    ]
    return Form(fields, "Saving takes five seconds. All later changes are reported.", submit="Save")


@routes.action("/buckets/events/add", "Add rule", MEMBER, form=_event_form)
@routes.action("/buckets/events/edit", "Edit rule", MEMBER, form=_event_form)
async def save_event_rule(visit: Visit) -> Done:
    if not visit.all("Event"):
        raise Refused("Choose at least one event.", field="Event")
    ends = "".join(
        _within("FilterRule", element("Name", end) + element("Value", quote_plus(visit.exact(end), safe="/")))
        for end in ("prefix", "suffix")
        if visit.exact(end, "")
    )
    content = _given(visit, "Id") + element("Queue", f"arn:aws:sqs:::{visit.text('target')}")
    content += "".join(element("Event", one) for one in visit.all("Event")) + _within("Filter", _within("S3Key", ends))
    await _replace(visit, "notification", _within("QueueConfiguration", content))
    return Done("Saved the notification rule")


@routes.action("/buckets/events/remove", "Remove rule", MEMBER, danger=True, bulk=True)
async def remove_event_rule(visit: Visit) -> Done:
    visit.exact("rule")
    await _replace(visit, "notification", "")
    return Done("Removed the notification rule")
