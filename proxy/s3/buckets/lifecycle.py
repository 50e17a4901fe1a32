"""Lifecycle configurations: set, shown, removed.

Problem: by these rules objects are deleted. A configuration that is understood in part would delete too much, or never what
its owner relies on to go.

Idea: the document is read whole, element by element, into the rules of `proxy.store.bucket_settings.lifecycle`. An element
that is none of those named here is refused by its name, and so is a storage class that no storage policy has. The rules that
were in force stay. What concerns noncurrent versions and expired delete markers is accepted and kept: tools write it into
every configuration, AWS accepts it for buckets that never had versions, and has nothing to do there either.

Deleting is the work of `proxy.s3.buckets.expiration`, converting that of `proxy.s3.buckets.transitions`.

Source: PutBucketLifecycleConfiguration in the Amazon S3 API Reference; "Lifecycle configuration elements" of the S3 User
Guide.

Invariants:
- A configuration is stored whole or not at all.
- It reads back as it was written, also what has no effect: Terraform waits until it sees that again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from itertools import islice, pairwise
from typing import Any, Final
from xml.etree.ElementTree import Element

from proxy.http.dates import SECOND_US
from proxy.http.message import Response
from proxy.s3.buckets.changes import change_settings
from proxy.s3.call import Call, Operation
from proxy.s3.dates import iso_date
from proxy.s3.errors import S3Error
from proxy.s3.request.tags import tags_in
from proxy.s3.settings import LIFECYCLE_BYTES_MAX, LIFECYCLE_RULES_MAX, TAG_COUNT_MAX, XML_BODY_BYTES_MAX
from proxy.s3.xml import CONTENT_TYPE, MalformedDocument, child_text, children, document, element, local_name
from proxy.store.bucket_settings.lifecycle import LIFECYCLE, Rule, Rules, Transition, pack, unpack
from proxy.store.bucket_settings.lifecycle_transitions import TARGETS, coldness
from proxy.store.data_format import has_format_3
from proxy.store.model import NoSuchPolicy
from proxy.store.storage_classes.policy_table import PolicyTable
from proxy.store.store import ObjectStore

_ROOT: Final = "LifecycleConfiguration"
_ID_CHARS_MAX: Final = 255
_DAYS_MAX: Final = 2**31 - 1
_BYTES_MAX: Final = 2**63 - 1
_NONCURRENT_VERSIONS_MAX: Final = 100
_DAY_S: Final = 86_400
_MINIMUM_SIZE: Final = b"x-amz-transition-default-minimum-object-size"
"""Terraform waits until the answer has it."""
_ALL_CLASSES: Final = b"all_storage_classes_128K"
_VARIES: Final = b"varies_by_storage_class"
_TRANSITIONS: Final = ("Transition", "NoncurrentVersionTransition")
_CONDITIONS: Final = ("Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan")
_ACTIONS: Final = ("Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload", *_TRANSITIONS)


class Lifecycle:
    """The operations on a bucket's lifecycle configuration."""

    def __init__(self, store: ObjectStore, archives_small_objects: bool = False) -> None:
        self._store = store
        self._default_minimum = _VARIES if archives_small_objects else _ALL_CLASSES

    def operations(self) -> dict[str, Operation]:
        return {
            "DeleteBucketLifecycle": self.delete,
            "GetBucketLifecycleConfiguration": self.get,
            "PutBucketLifecycleConfiguration": self.put,
        }

    async def get(self, call: Call) -> Response:
        """The S3 operation GetBucketLifecycleConfiguration."""
        info = await self._store.head_container(call.account, call.bucket)
        rules = unpack(info.metadata.get(LIFECYCLE, ""))
        if not rules:
            raise S3Error("NoSuchLifecycleConfiguration", fields=(("BucketName", call.bucket_text),))
        return Response(200, [CONTENT_TYPE, _minimum_size(rules)], rules_document(rules))

    async def put(self, call: Call) -> Response:
        """PutBucketLifecycleConfiguration: replaces all rules."""
        await self._store.head_container(call.account, call.bucket)
        rules = read_rules(await call.document(_ROOT, XML_BODY_BYTES_MAX))
        await self._check_classes(rules)
        if call.headers.get(_MINIMUM_SIZE, self._default_minimum) == _VARIES:
            rules = tuple(replace(rule, archives_small_objects=True) for rule in rules)
        if not has_format_3(self._store.cluster):
            rules = tuple(map(_for_earlier_releases, rules))
        packed = pack(rules)
        if len(packed) > LIFECYCLE_BYTES_MAX:
            raise S3Error("InvalidRequest", "The rules are too long to store; shorten or merge some.")
        await change_settings(self._store, call, {LIFECYCLE: packed})
        return Response(200, [_minimum_size(rules)])

    async def _check_classes(self, rules: Rules) -> None:
        """A class has a policy only in a cluster whose nodes all know transitions."""
        for storage_class in sorted({one.storage_class for rule in rules for one in _transitions_of(rule)}):
            try:
                await self._store.policies.choose(partial(PolicyTable.for_class, storage_class=storage_class))
            except NoSuchPolicy as error:
                raise S3Error("InvalidStorageClass", f"Invalid transition: {error}.") from None

    async def delete(self, call: Call) -> Response:
        """The S3 operation DeleteBucketLifecycle."""
        await self._store.update_container(call.account, call.bucket, {LIFECYCLE: ""})
        return Response(204)


def _transitions_of(rule: Rule) -> tuple[Transition, ...]:
    return rule.transitions + rule.noncurrent_transitions


def _for_earlier_releases(rule: Rule) -> Rule:
    """A rule with the same effect, without the fields that only say how it was written."""
    archives = rule.archives_small_objects and bool(_transitions_of(rule))
    return replace(rule, archives_small_objects=archives, shows_empty_prefix=False, shows_kept_markers=False)


def _minimum_size(rules: Rules) -> tuple[bytes, bytes]:
    return _MINIMUM_SIZE, _VARIES if any(rule.archives_small_objects for rule in rules) else _ALL_CLASSES


# ------------------------------------------------------------------------------------------------------------- reading


def read_rules(root: Element) -> Rules:
    """The rules of a configuration. Raises MalformedXML, InvalidArgument, InvalidRequest, NotImplemented."""
    if not 1 <= len(root) <= LIFECYCLE_RULES_MAX:
        raise _malformed(f"A lifecycle configuration must have 1 to {LIFECYCLE_RULES_MAX:,} rules.")
    _check_names(root, ("Rule",))
    ids = [child_text(node, "ID") or "" for node in root]
    given = [id_ for id_ in ids if id_]
    if len(set(given)) != len(given):
        raise S3Error("InvalidArgument", "Rule ID must be unique. Found same ID for more than one rule")
    names = _new_names(set(given))
    return tuple(_read_rule(node, id_ or next(names)) for node, id_ in zip(root, ids, strict=True))


def _new_names(taken: set[str]) -> Iterator[str]:
    number = 0
    while True:
        number += 1
        if f"rule-{number}" not in taken:
            yield f"rule-{number}"


def _read_rule(node: Element, id_: str) -> Rule:
    _check_names(node, ("ID", "Status", "Prefix", "Filter", *_ACTIONS))
    if len(id_) > _ID_CHARS_MAX:
        raise S3Error("InvalidArgument", f"ID length should not exceed allowed limit of {_ID_CHARS_MAX}")
    status = (child_text(node, "Status") or "").strip()
    if status not in ("Enabled", "Disabled"):
        raise _malformed("The Status of a rule must be Enabled or Disabled.")
    scope = _read_scope(node)
    actions: dict[str, Any] = {}
    for action in node:
        if local_name(action) == "Expiration":
            actions |= _read_expiration(action)
        elif local_name(action) == "NoncurrentVersionExpiration":
            actions |= _read_noncurrent(action)
        elif local_name(action) == "AbortIncompleteMultipartUpload":
            _check_names(action, ("DaysAfterInitiation",))
            actions["abort_days"] = _number(action, "DaysAfterInitiation", 1, _DAYS_MAX)
        elif local_name(action) in _TRANSITIONS:
            field = "transitions" if local_name(action) == "Transition" else "noncurrent_transitions"
            actions[field] = (*actions.get(field, ()), _read_transition(action))
    if not actions:
        raise S3Error("InvalidRequest", "At least one action needs to be specified in a rule.")
    rule = Rule(id_, status == "Enabled", **scope, **actions)
    sized = rule.above_bytes is not None or rule.below_bytes is not None
    if rule.abort_days and (rule.tags or sized):
        raise S3Error("InvalidRequest", "AbortIncompleteMultipartUpload cannot be specified with tags or object sizes.")
    if rule.expired_delete_marker and rule.tags:
        raise S3Error("InvalidRequest", "ExpiredObjectDeleteMarker cannot be specified with tags.")
    _check_order("Transition", rule.transitions, rule.days, rule.date_s)
    _check_order("NoncurrentVersionTransition", rule.noncurrent_transitions, rule.noncurrent_days, None)
    return rule


def _read_scope(node: Element) -> dict[str, Any]:
    """What a rule is about."""
    filters = [child for child in node if local_name(child) in ("Filter", "Prefix")]
    if len(filters) != 1:
        raise _malformed("A rule needs either one Filter or one Prefix. An empty Filter matches all objects.")
    (found,) = filters
    if local_name(found) == "Prefix":
        return {"scope": "Prefix", "prefix": found.text or ""}
    _check_names(found, (*_CONDITIONS, "And"))
    if len(found) > 1:
        if child_text(found, "And") is not None:
            raise _malformed("If a Filter has an And, all conditions must be inside it.")
        return {"scope": "Filter/And", **_read_conditions(found)}  # AWS wants the And; rules written for Ceph omit it
    if not len(found):
        return {"scope": "Filter"}
    kind = local_name(found[0])
    return {"scope": f"Filter/{kind}", **_read_conditions(found[0] if kind == "And" else found)}


def _read_conditions(node: Element) -> dict[str, Any]:
    _check_names(node, _CONDITIONS)
    if not len(node):
        raise _malformed("An And has conditions.")
    conditions: dict[str, Any] = {"prefix": child_text(node, "Prefix") or ""}
    conditions["shows_empty_prefix"] = local_name(node) == "And" and child_text(node, "Prefix") == ""
    keys = [child_text(tag, "Key") for tag in islice(children(node, "Tag"), TAG_COUNT_MAX)]
    try:
        conditions["tags"] = tuple(sorted(tags_in(node, TAG_COUNT_MAX), key=lambda tag: keys.index(tag[0])))
    except MalformedDocument as error:
        raise _malformed(f"{error}.") from error
    if (above := _optional(node, "ObjectSizeGreaterThan", 0, _BYTES_MAX)) is not None:
        conditions["above_bytes"] = above
    if (below := _optional(node, "ObjectSizeLessThan", 1, _BYTES_MAX)) is not None:
        conditions["below_bytes"] = below
    if above is not None and below is not None and below <= above:
        raise S3Error("InvalidRequest", "No size is between ObjectSizeGreaterThan and ObjectSizeLessThan.")
    return conditions


def _read_expiration(node: Element) -> dict[str, Any]:
    _check_names(node, ("Days", "Date", "ExpiredObjectDeleteMarker"))
    marker = (child_text(node, "ExpiredObjectDeleteMarker") or "false").strip().lower()
    if marker not in ("true", "false"):
        raise _malformed("ExpiredObjectDeleteMarker is true or false.")
    days, date = (child_text(node, name) for name in ("Days", "Date"))
    if (days is not None) + (date is not None) + (marker == "true") > 1 or not len(node):
        raise _malformed("An Expiration needs exactly one of Days, Date and ExpiredObjectDeleteMarker.")
    if marker == "true":
        return {"expired_delete_marker": True}
    return {
        "date_s": None if date is None else _read_date(date),
        "days": _optional(node, "Days", 1, _DAYS_MAX) or 0,
        "shows_kept_markers": child_text(node, "ExpiredObjectDeleteMarker") is not None,
    }


def _read_noncurrent(node: Element) -> dict[str, Any]:
    _check_names(node, ("NoncurrentDays", "NewerNoncurrentVersions"))
    kept = _optional(node, "NewerNoncurrentVersions", 1, _NONCURRENT_VERSIONS_MAX)
    return {
        "noncurrent_days": _number(node, "NoncurrentDays", 1, _DAYS_MAX),
        "newer_noncurrent_versions": kept or 0,
    }


def _read_transition(node: Element) -> Transition:
    action, current = local_name(node), local_name(node) == "Transition"
    days = "Days" if current else "NoncurrentDays"
    _check_names(node, ("StorageClass", days, "Date" if current else "NewerNoncurrentVersions"))
    storage_class, date = (child_text(node, "StorageClass") or "").strip(), child_text(node, "Date")
    if (child_text(node, days) is None) == (date is None):
        raise _malformed(f"A {action} has {'either Days or a Date' if current else days}.")
    date_s = None if date is None else _read_date(date)
    if storage_class not in TARGETS:
        raise _malformed(f"The StorageClass of a {action} is one of {', '.join(TARGETS)}, not {storage_class[:64]!r}.")
    if date_s is not None:
        return Transition(storage_class, date_s=date_s)
    age = _number(node, days, 0, _DAYS_MAX)
    kept = _optional(node, "NewerNoncurrentVersions", 1, _NONCURRENT_VERSIONS_MAX)
    return Transition(storage_class, age, newer_versions=kept or 0)


def _check_order(action: str, transitions: Sequence[Transition], end_days: int, end_date_s: int | None) -> None:
    """Raise unless each colder class comes later than the one before it, and the expiration last."""
    if len({one.storage_class for one in transitions}) < len(transitions):
        raise S3Error("InvalidRequest", f"'StorageClass' must be different for the {action} actions of a rule.")
    steps = sorted(transitions, key=lambda one: coldness(one.storage_class))
    if end_days or end_date_s is not None:
        steps.append(Transition("the expiration", end_days, end_date_s))
    if len({one.date_s is None for one in steps}) > 1:
        raise S3Error("InvalidRequest", "The Expiration and Transition actions of a rule can't mix 'Date' and 'Days'.")
    for first, then in pairwise(steps):
        if (then.date_s or then.days) <= (first.date_s or first.days):
            raise S3Error(
                "InvalidArgument",
                f"In a rule, {then.storage_class} must come later than the {action} to {first.storage_class}",
            )


def _read_date(text: str) -> int:
    """A midnight, in seconds since 1970."""
    try:
        moment = datetime.fromisoformat(text.strip())
        at_s = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except (ValueError, OverflowError):
        raise _malformed("Date must be in ISO 8601 format.") from None
    if at_s < 0 or at_s % _DAY_S:
        raise S3Error("InvalidArgument", "'Date' must be at midnight GMT")
    return int(at_s)


def _number(node: Element, name: str, least: int, most: int) -> int:
    text = (child_text(node, name) or "").strip()
    if not (text.isascii() and text.removeprefix("-").isdigit()):
        raise _malformed(f"{name} is a whole number.")
    if len(text) > 20 or not least <= int(text) <= most:
        raise S3Error("InvalidArgument", f"'{name}' for {local_name(node)} must be from {least} to {most}")
    return int(text)


def _optional(node: Element, name: str, least: int, most: int) -> int | None:
    return None if child_text(node, name) is None else _number(node, name, least, most)


def _check_names(node: Element, allowed: tuple[str, ...]) -> None:
    """Refuse a child that is not allowed, or is there twice."""
    seen = set()
    for name in map(local_name, node):
        if name not in allowed:
            raise S3Error("NotImplemented", f"{name[:64]} in the {local_name(node)} of a lifecycle is not implemented.")
        if name in seen and name not in ("Rule", "Tag", *_TRANSITIONS):
            raise _malformed(f"{local_name(node)} has more than one {name}.")
        seen.add(name)


def _malformed(message: str) -> S3Error:
    return S3Error("MalformedXML", message)


# ----------------------------------------------------------------------------------------------------------- rendering


def rules_document(rules: Rules) -> bytes:
    return document(_ROOT, "".join(map(_render, rules)))


def _render(rule: Rule) -> str:
    actions = [_render_transition("Transition", "Days", one) for one in rule.transitions]
    actions.append(_render_expiration(rule))
    actions += [
        _render_transition("NoncurrentVersionTransition", "NoncurrentDays", one) for one in rule.noncurrent_transitions
    ]
    if rule.noncurrent_days:
        kept = rule.newer_noncurrent_versions
        content = element("NoncurrentDays", str(rule.noncurrent_days)) + (
            element("NewerNoncurrentVersions", str(kept)) if kept else ""
        )
        actions.append(f"<NoncurrentVersionExpiration>{content}</NoncurrentVersionExpiration>")
    if rule.abort_days:
        content = element("DaysAfterInitiation", str(rule.abort_days))
        actions.append(f"<AbortIncompleteMultipartUpload>{content}</AbortIncompleteMultipartUpload>")
    status = element("Status", "Enabled" if rule.enabled else "Disabled")
    return f"<Rule>{element('ID', rule.id)}{_render_scope(rule)}{status}{''.join(actions)}</Rule>"


def _render_scope(rule: Rule) -> str:
    prefix = element("Prefix", rule.prefix)
    if rule.scope == "Prefix":
        return prefix
    conditions = [prefix] if rule.prefix or rule.shows_empty_prefix or rule.scope == "Filter/Prefix" else []
    conditions += [f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in rule.tags]
    if rule.above_bytes is not None:
        conditions.append(element("ObjectSizeGreaterThan", str(rule.above_bytes)))
    if rule.below_bytes is not None:
        conditions.append(element("ObjectSizeLessThan", str(rule.below_bytes)))
    content = "".join(conditions)
    return f"<Filter>{f'<And>{content}</And>' if rule.scope == 'Filter/And' else content}</Filter>"


def _render_transition(action: str, days: str, transition: Transition) -> str:
    if transition.date_s is None:
        content = element(days, str(transition.days))
    else:
        content = element("Date", iso_date(transition.date_s * SECOND_US))
    if transition.newer_versions:
        content += element("NewerNoncurrentVersions", str(transition.newer_versions))
    return f"<{action}>{content}{element('StorageClass', transition.storage_class)}</{action}>"


def _render_expiration(rule: Rule) -> str:
    if rule.days:
        content = element("Days", str(rule.days))
    elif rule.date_s is not None:
        content = element("Date", iso_date(rule.date_s * SECOND_US))
    elif rule.expired_delete_marker:
        content = element("ExpiredObjectDeleteMarker", "true")
    else:
        content = ""
    does_nothing = not (content or rule.noncurrent_days or rule.abort_days or _transitions_of(rule))
    if rule.shows_kept_markers or does_nothing:  # a rule without any action could not be sent back
        content += element("ExpiredObjectDeleteMarker", "false")
    return content and f"<Expiration>{content}</Expiration>"
