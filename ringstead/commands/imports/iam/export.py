"""The archive of `mc admin cluster iam export`, as typed values.

Source: `ExportIAM` in MinIO's cmd/admin-handlers-users.go.

Invariants:
- An export is read whole or refused: a missing file or field could have held a Deny.
- No message repeats a value of the archive, which has secret keys in clear.
"""

from __future__ import annotations

import json
import zipfile
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, TypeVar

from ringstead.errors import UsageError
from ringstead_common.text import BadJson, json_document

FILE_BYTES_MAX: Final = 16 * 1024 * 1024
_FILES: Final = tuple(
    f"{name}.json"
    for name in ("policies", "users", "groups", "svcaccts", "user_mappings", "group_mappings", "stsuser_mappings")
)
_ADVICE: Final = "give the file that `mc admin cluster iam export ALIAS` writes"
_ELEMENTS: Final = frozenset(("Sid", "Effect", "Action", "NotAction", "Resource", "NotResource", "Condition"))
_ENABLED: Final = {"enabled": True, "on": True, "": True, "disabled": False, "off": False}
_OF_PROVIDERS: Final = ("ldapUser", "roleArn", "sub", "iss")
"""Claims of service accounts whose user is in LDAP or at an OpenID provider."""
T = TypeVar("T")


class Condition(NamedTuple):
    """One operator on one key."""

    operator: str
    key: str
    values: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Statement:
    """A statement of a policy."""

    allows: bool
    actions: tuple[str, ...]
    not_actions: tuple[str, ...] = ()
    resources: tuple[str, ...] = ()
    not_resources: tuple[str, ...] = ()
    conditions: tuple[Condition, ...] = ()


@dataclass(frozen=True, slots=True)
class Key:
    """The access key of a user, which is the user's name, or of a service account."""

    user: str
    secret: str = field(repr=False)
    enabled: bool
    note: str = ""
    expires_us: int = 0
    policy: tuple[Statement, ...] | None = None
    """None: all that the user may do."""
    groups: tuple[str, ...] = ()
    """Those that a service account carries itself."""
    is_external: bool = False


class Members(NamedTuple):
    """A group."""

    names: frozenset[str]
    enabled: bool


@dataclass(frozen=True, slots=True)
class Export:
    """Everything by its name in MinIO."""

    policies: Mapping[str, tuple[Statement, ...]]
    users: Mapping[str, Key]
    groups: Mapping[str, Members]
    service_accounts: Mapping[str, Key]
    user_policies: Mapping[str, tuple[str, ...]]
    group_policies: Mapping[str, tuple[str, ...]]
    external_policies: Mapping[str, tuple[str, ...]]


def read_export(path: Path) -> Export:
    """An archive, or the folder that it was unpacked to. Raises UsageError."""
    try:
        files = _read_folder(path) if path.is_dir() else _read_archive(path)
    except OSError as error:
        raise UsageError(f"cannot read {error.filename or path}: {error.strerror}; {_ADVICE}") from None
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, ValueError):
        raise UsageError(f"{path} is not a ZIP archive, or is damaged or encrypted; {_ADVICE}") from None

    def entries(name: str, parse: Callable[[str, Any], T]) -> dict[str, T]:
        try:
            found = json_document(files[f"{name}.json"])
            json.dumps(found, ensure_ascii=False).encode()  # JSON can escape what is no character
            return {key: parse(key, value) for key, value in sorted(found.items())}
        except BadJson as error:
            raise UsageError(f"{name}.json in {path} is damaged: {error}; {_ADVICE}") from None
        except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError):
            raise UsageError(f"{name}.json in {path} is damaged or has an unknown format; {_ADVICE}") from None

    return Export(
        entries("policies", lambda _, policy: statements_of(policy)),
        entries("users", lambda name, user: Key(name, _text(user["secretKey"]), _ENABLED[user["status"]])),
        entries("groups", lambda _, group: Members(frozenset(_texts(group["members"])), _ENABLED[group["status"]])),
        entries("svcaccts", _service_account),
        entries("user_mappings", _mapping),
        entries("group_mappings", _mapping),
        entries("stsuser_mappings", _mapping),
    )


def _read_folder(path: Path) -> dict[str, bytes]:
    folder = path / "iam-assets" if (path / "iam-assets").is_dir() else path
    return {name: _read((folder / name).open("rb"), name) for name in _FILES}


def _read_archive(path: Path) -> dict[str, bytes]:
    files = {}
    with zipfile.ZipFile(path) as archive:
        for name in _FILES:
            found = [one for one in archive.namelist() if one.replace("\\", "/").rpartition("/")[2] == name]
            if len(found) != 1:
                raise UsageError(f"{path} has {'more than one' if found else 'no'} {name}; {_ADVICE}")
            files[name] = _read(archive.open(found[0]), name)
    return files


def _read(file: IO[bytes], name: str) -> bytes:
    with file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise UsageError(f"{name} is larger than {FILE_BYTES_MAX >> 20} MiB; remove unused entries and export again")
    return data


def _mapping(_: str, mapping: Any) -> tuple[str, ...]:
    return tuple(sorted({name for name in mapping["policy"].split(",") if name}))


def _service_account(_: str, account: Any) -> Key:
    claims, policy = account["claims"], account["sessionPolicy"]
    is_blank = not policy or not (policy.get("Version") or policy.get("Statement"))
    expires_s = datetime.fromisoformat(account["expiration"]).timestamp() if account.get("expiration") else 0
    return Key(
        _text(account["parent"]),
        _text(account["secretKey"]),
        _ENABLED[account["status"]],
        note=": ".join(filter(None, (account.get("name"), account.get("description")))),
        expires_us=max(int(expires_s), 0) * 1_000_000,  # "never" is the year 1 or 1970
        policy=None if is_blank or claims["sa-policy"] == "inherited-policy" else statements_of(policy),
        groups=_texts(account.get("groups")),
        is_external=any(name in claims for name in _OF_PROVIDERS),
    )


def statements_of(policy: Any) -> tuple[Statement, ...]:
    """The statements of a decoded policy document."""
    return tuple(map(_statement, _list(policy["Statement"])))


def _statement(written: Any) -> Statement:
    if not _ELEMENTS.issuperset(written) or not (written.get("Action") or written.get("NotAction")):
        raise ValueError("an unknown element, or no action")
    return Statement(
        {"Allow": True, "Deny": False}[written["Effect"]],
        _texts(written.get("Action")),
        _texts(written.get("NotAction")),
        _texts(written.get("Resource")),
        _texts(written.get("NotResource")),
        tuple(
            Condition(
                operator, key, _texts([json.dumps(one) if isinstance(one, int) else one for one in _list(values)])
            )
            for operator, keys in (written.get("Condition") or {}).items()
            for key, values in keys.items()
        ),
    )


def _list(value: Any) -> list[Any]:
    return [] if value is None else value if isinstance(value, list) else [value]


def _texts(value: Any) -> tuple[str, ...]:
    """Sorted, because MinIO writes its sets in another order each time."""
    return tuple(sorted(map(_text, _list(value))))


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError("no text")
    return value
