"""CORS: which web pages may use a container from a browser, whichever dialect the page speaks.

Problem: S3 says it in a document of up to 100 rules, Swift in three headers of a container. A container has one state: what
one dialect sets, the other shows and obeys, and a page gets the same answer from both.

Idea: one typed value, a tuple of `Rule`, in `ContainerSettings`. It is kept as it was set last: S3's document as the item
`RULES`, Swift's headers as the metadata that they are. Whoever writes one of the two removes the other in the same write.

- Swift's headers are one rule: its origins, every method, every request header; pages may read all headers of an answer.
  Its answers have the form of Swift's (`cors_validation` and `OPTIONS` in swift/proxy/controllers/base.py).
- S3's rules are shown in Swift's headers as far as these go: the origins and exposed headers of all rules, up to what a
  header may hold, and the first time that is given. Sending back what was shown changes nothing; any other value makes the
  headers as shown, with that change, the only rule (`swift_changes`).

Which rule counts is S3's way for both: the first one that fits the origin, the method and, in a preflight, the headers.
Sources: "Elements of a CORS configuration" and "Testing CORS" of the Amazon S3 User Guide, "OPTIONS object" of its API
Reference; "CORS" of Swift's documentation; the Fetch standard for what a browser makes of the answer.

Rejected: S3's rules written into Swift's metadata as well. A long list would exceed Swift's limits there, and the next
change of any metadata would be refused for it.

Invariants: pure; every stored text parses, and what is damaged lets no page in; without rules there is nothing to add to an
answer.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, TypeAlias

import orjson

from proxy.store.model import Metadata

RULES: Final = "sys:cors"
_ORIGINS: Final = "meta:access-control-allow-origin"
_MAX_AGE: Final = "meta:access-control-max-age"
_EXPOSED: Final = "meta:access-control-expose-headers"
SWIFT_ITEMS: Final = (_ORIGINS, _MAX_AGE, _EXPOSED)

S3_METHODS: Final = ("GET", "PUT", "POST", "DELETE", "HEAD")
CACHEABLE: Final = frozenset(("GET", "HEAD"))
VARY: Final = (b"Vary", b"Origin")
_SWIFT_METHODS: Final = (*S3_METHODS, "COPY")
_SWIFT_EXPOSED: Final = (
    *("ETag", "Last-Modified", "Content-Type", "X-Timestamp"),
    *("X-Trans-Id", "X-Openstack-Request-Id"),
)
"""What an answer has in any case; some of it is added after the answer has been looked at."""
_SAFELISTED: Final = ("cache-control", "content-language", "expires", "pragma")
"""Every page may read these. Swift names them all the same."""
_REQUESTED_HEADERS_MAX: Final = 100
"""The headers of one preflight. Each is held against each pattern of a rule, and anybody may ask."""
_OF_PREFLIGHTS: Final = (b"Access-Control-Allow-Methods", b"Access-Control-Max-Age")
_SHOWN_BYTES_MAX: Final = 256
"""The length of one of Swift's headers: as long as its clients may set it."""

Headers: TypeAlias = list[tuple[bytes, bytes]]


@dataclass(frozen=True, slots=True)
class Rule:
    """What pages of some origins may do."""

    origins: tuple[str, ...]
    """`https://example.org`, with at most one `*` for any text, or "*" for every page."""
    methods: tuple[str, ...]
    headers: tuple[str, ...] = ()
    """Request headers that pages may send, with at most one `*` each."""
    exposed: tuple[str, ...] = ()
    """Headers of answers that pages may read, beside the few that every page may."""
    max_age_s: int | None = None
    """How long a browser need not ask again."""
    identifier: str = ""
    exposes_all: bool = False
    """Pages may read every header of an answer."""

    @property
    def allowed_methods(self) -> Sequence[str]:
        """The methods as pages are told them. Swift's rule has OPTIONS too."""
        return sorted((*self.methods, "OPTIONS")) if self.exposes_all else self.methods

    def fits(self, origin: str, method: str, headers: Sequence[str] = ()) -> bool:
        """Whether the rule is about such a request. `headers` are in lower case."""
        return (
            method in self.allowed_methods
            and any(_matches(pattern, origin) for pattern in self.origins)
            and all(any(_matches(pattern.lower(), name) for pattern in self.headers) for name in headers)
        )


Rules: TypeAlias = tuple[Rule, ...]


def _matches(pattern: str, text: str) -> bool:
    before, star, after = pattern.partition("*")
    if not star:
        return pattern == text
    return len(text) >= len(before) + len(after) and text.startswith(before) and text.endswith(after)


# --------------------------------------------------------------------------------------------------------------- answers


def first_rule(rules: Rules, origin: bytes, method: str, headers: Sequence[str] = ()) -> Rule | None:
    """The rule that counts for a request; None where it comes from a page that is not let in."""
    text = origin.decode("latin-1")
    return next((rule for rule in rules if rule.fits(text, method, headers)), None)


def preflight_headers(rules: Rules, origin: bytes, method: bytes, requested: bytes) -> Headers | None:
    """The answer to a browser that asks before it sends `method` with the headers `requested`; None: it may not."""
    given = [name for name in (part.strip() for part in requested.decode("latin-1").split(",")) if name]
    names = [name.lower() for name in given]
    if len(names) > _REQUESTED_HEADERS_MAX:
        return None
    rule = first_rule(rules, origin, method.decode("latin-1"), names)
    if rule is None:
        return None
    if rule.exposes_all:
        return _swift_preflight(rule, origin, given)
    headers = _granted(rule, origin, rule.exposed)
    if names:
        headers.append((b"Access-Control-Allow-Headers", ", ".join(names).encode("latin-1")))
    headers.append((b"Vary", b"Origin, Access-Control-Request-Method, Access-Control-Request-Headers"))
    return headers


def _swift_preflight(rule: Rule, origin: bytes, requested: Sequence[str]) -> Headers:
    headers = _granted(rule, origin, rule.exposed)
    varying = [] if rule.origins == ("*",) else [b"Origin"]
    if requested:
        headers.append((b"Access-Control-Allow-Headers", ", ".join(dict.fromkeys(requested)).encode("latin-1")))
        varying.append(b"Access-Control-Request-Headers")
    return [*headers, (b"Vary", b", ".join(varying))] if varying else headers


def answer_headers(rules: Rules, origin: bytes, method: str, sent: Iterable[tuple[bytes, bytes]]) -> Headers:
    """What lets the page at `origin` read an answer that has the headers `sent`.

    Where S3's rules let in some pages and not this one, a cache must still keep the answers to them apart.
    """
    if not rules:
        return []
    rule = first_rule(rules, origin, method)
    if rule is None:
        return [] if rules[0].exposes_all else [(b"Vary", b"Origin")]
    if not rule.exposes_all:
        return [*_granted(rule, origin, rule.exposed), (b"Vary", b"Origin")]
    names = (*rule.exposed, *_SAFELISTED, *(name.decode("latin-1") for name, _ in sent))
    granted = _granted(rule, origin, sorted({name.lower() for name in names}))
    headers = [header for header in granted if header[0] not in _OF_PREFLIGHTS]
    return headers if rule.origins == ("*",) else [*headers, (b"Vary", b"Origin")]


def add_headers(headers: Headers, rules: Rules, origin: bytes | None, method: str) -> None:
    """Add to an answer what the rules say, whether or not the request has an origin.

    A read varies by origin under any rules, `*` too. Otherwise a cache would give the answer to an `<img>`, which has no
    CORS headers, to a later `fetch()`. See "CORS protocol and HTTP caches" in the Fetch standard.
    """
    added = answer_headers(rules, origin, method, headers) if origin else []
    headers.extend(header for header in added if header != VARY)
    if VARY in added or (rules and method in CACHEABLE):
        vary_by_origin(headers)


def vary_by_origin(headers: Headers) -> None:
    """Name Origin in the answer's one Vary header: some caches read only one."""
    for at, (name, value) in enumerate(headers):
        if name == b"Vary":
            if b"Origin" not in value:
                headers[at] = (name, value + b", Origin")
            return
    headers.append(VARY)


def _granted(rule: Rule, origin: bytes, exposed: Sequence[str]) -> Headers:
    anybody = "*" in rule.origins
    starred = rule.origins == ("*",) if rule.exposes_all else anybody
    headers: Headers = [
        (b"Access-Control-Allow-Origin", b"*" if starred else origin),
        (b"Access-Control-Allow-Methods", ", ".join(rule.allowed_methods).encode()),
    ]
    if not anybody:  # browsers refuse the two together
        headers.append((b"Access-Control-Allow-Credentials", b"true"))
    if exposed:
        headers.append((b"Access-Control-Expose-Headers", ", ".join(exposed).encode("latin-1", "replace")))
    if rule.max_age_s is not None:
        headers.append((b"Access-Control-Max-Age", b"%d" % rule.max_age_s))
    return headers


# -------------------------------------------------------------------------------------------------------------- metadata


def rules_of(metadata: Metadata) -> Rules:
    """The rules that a container's metadata makes."""
    stored = metadata.get(RULES)
    if stored:
        return parse_rules(stored)
    origins = metadata.get(_ORIGINS)
    if not origins:
        return ()
    exposed = tuple(dict.fromkeys((*_SWIFT_EXPOSED, *metadata.get(_EXPOSED, "").replace(",", " ").split())))
    max_age_s = parse_seconds(metadata.get(_MAX_AGE, ""))
    return (Rule(tuple(origins.split()), _SWIFT_METHODS, ("*",), exposed, max_age_s, exposes_all=True),)


def rules_changes(rules: Rules) -> dict[str, str]:
    """The change of a container's metadata that makes these its rules; none: no page is let in."""
    return {RULES: pack_rules(rules) if rules else "", **dict.fromkeys(SWIFT_ITEMS, "")}


def pack_rules(rules: Rules) -> str:
    """Rules that S3 set, as they are stored: a list of texts for each. None of the names in them has white space."""
    return orjson.dumps(
        [
            [
                rule.identifier,
                *(" ".join(names) for names in (rule.origins, rule.methods, rule.headers, rule.exposed)),
                "" if rule.max_age_s is None else str(rule.max_age_s),
            ]
            for rule in rules
        ]
    ).decode()


@lru_cache(maxsize=64)
def parse_rules(stored: str) -> Rules:
    """Rules from what is stored; none from what is damaged. Cached: each look at a container parses its settings."""
    try:
        return tuple(
            Rule(
                tuple(origins.split()),
                tuple(methods.split()),
                tuple(headers.split()),
                tuple(exposed.split()),
                parse_seconds(max_age),
                identifier,
            )
            for identifier, origins, methods, headers, exposed, max_age in orjson.loads(stored)
        )
    except (AttributeError, TypeError, ValueError):
        return ()


def parse_seconds(text: str) -> int | None:
    """A number of seconds, which may be negative ("do not remember it"); None for what is none."""
    digits = text.strip().removeprefix("-")
    return int(text) if digits.isascii() and digits.isdecimal() and len(digits) <= 10 else None


def swift_metadata(metadata: Metadata) -> Metadata:
    """A container's metadata as Swift shows it: with the headers that say what S3's rules say."""
    if RULES not in metadata:
        return metadata
    rules = parse_rules(metadata[RULES])
    ages = [str(rule.max_age_s) for rule in rules if rule.max_age_s is not None]
    shown = {
        _ORIGINS: _joined(name for rule in rules for name in rule.origins),
        _MAX_AGE: ages[0] if ages else "",
        _EXPOSED: _joined(name for rule in rules for name in rule.exposed),
    }
    return {**metadata, **{name: value for name, value in shown.items() if value}}


def swift_changes(metadata: Metadata, changes: Mapping[str, str]) -> dict[str, str]:
    """Changes that a Swift client asks for, made such that its CORS headers replace S3's rules if they change anything."""
    asked = {name: changes[name] for name in SWIFT_ITEMS if name in changes}
    if not asked:
        return dict(changes)
    shown = swift_metadata(metadata)
    if RULES in metadata and all(shown.get(name, "") == value for name, value in asked.items()):
        return {name: value for name, value in changes.items() if name not in asked}
    # RULES is removed even where there is none: one that is being set at this moment must not outlive a later write.
    return {**{name: shown[name] for name in SWIFT_ITEMS if name in shown}, **changes, RULES: ""}


def _joined(names: Iterable[str]) -> str:
    """Each name once, as many as fit into a header."""
    text = ""
    for name in dict.fromkeys(names):
        longer = f"{text} {name}" if text else name
        if len(longer) <= _SHOWN_BYTES_MAX:
            text = longer
    return text
