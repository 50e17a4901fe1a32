"""Session tags: those of a request or a web identity token, and those that a chain of roles passes on.

They become aws:PrincipalTag, and so can give rights. Whoever passes or inherits any needs sts:TagSession.

Source: botocore's model of sts, for AssumeRole's `Tags` and `TransitiveTagKeys`.

Invariants: pure; case does not count in keys; no later session of a chain changes or drops a transitive tag.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from proxy.access.variables import Value
from proxy.iam.protocol import IamError, Parameters, invalid
from proxy.iam.tags import TAGS_MAX, request_keys, requested_tags
from proxy.identity.sessions import Session

_CLAIM: Final = "https://aws.amazon.com/tags"
_KEY: Final = re.compile(r"(?!aws:)[\w .:/=+@-]{1,128}", re.IGNORECASE)
_VALUE: Final = re.compile(r"[\w .:/=+@-]{0,256}")


@dataclass(frozen=True, slots=True)
class SessionTags:
    """The tags of a new session. Raises IamError."""

    pairs: Sequence[tuple[str, str]] = ()
    transitive_keys: Sequence[str] = ()

    def __post_init__(self) -> None:
        if max(len(self.pairs), len(self.transitive_keys)) > TAGS_MAX:
            raise invalid(f"A session has at most {TAGS_MAX} tags, with those that it inherits.")
        if not all(_KEY.fullmatch(key) and _VALUE.fullmatch(value) for key, value in self.pairs):
            raise invalid(
                "Session tags consist of letters, digits, spaces and _ . : / = + - @. A value has up to 256 of them. "
                "A key has 1 to 128, and does not begin with aws:."
            )
        keys = {key.lower() for key, _ in self.pairs}
        if len(keys) < len(self.pairs):
            raise IamError(
                "InvalidParameterValue",
                "Two session tags have the same key. Inherited tags count, and keys are case-insensitive.",
            )
        if not keys.issuperset(map(str.lower, self.transitive_keys)):
            raise IamError("InvalidParameterValue", "Each transitive key must be the key of a session tag.")

    @property
    def condition_keys(self) -> dict[str, Value]:
        """The tags as keys for `Context.given`."""
        return {**request_keys(self.pairs), "sts:transitivetagkeys": tuple(self.transitive_keys) or None}

    def applied_to(self, session: Session) -> Session:
        return replace(session, tags=dict(self.pairs), transitive_keys=self.transitive_keys)


def tags_of_request(parameters: Parameters, caller: Session | None) -> SessionTags:
    """The request's tags, and the transitive ones of the caller's session."""
    tags, transitive = (caller.tags, caller.transitive_keys) if caller else ({}, ())
    inherited = [(key, value) for key, value in tags.items() if key.lower() in map(str.lower, transitive)]
    return SessionTags(
        (*inherited, *requested_tags(parameters)), (*transitive, *parameters.members("TransitiveTagKeys"))
    )


def tags_of_claims(claims: Mapping[str, Any]) -> SessionTags:
    """The tags of a verified token: nested in one claim, or flattened into a claim each."""
    malformed = IamError("InvalidIdentityToken", f"In the claim {_CLAIM}, each tag must have one text as its value.")
    nested = _single(claims.get(_CLAIM, {}))
    if not isinstance(nested, dict) or not isinstance(tags := nested.get("principal_tags", {}), dict):
        raise malformed
    prefix = f"{_CLAIM}/principal_tags/"
    flattened = [(name.removeprefix(prefix), value) for name, value in claims.items() if name.startswith(prefix)]
    pairs = [(key, _single(value)) for key, value in (*tags.items(), *flattened)]
    transitive = [
        key
        for keys in (nested.get("transitive_tag_keys", []), claims.get(f"{_CLAIM}/transitive_tag_keys", []))
        for key in (keys if isinstance(keys, list) else [keys])
    ]
    if not all(isinstance(text, str) for text in (*transitive, *(value for _, value in pairs))):
        raise malformed
    return SessionTags(pairs, transitive)


def _single(value: Any) -> Any:
    return value[0] if isinstance(value, list) and len(value) == 1 else value
