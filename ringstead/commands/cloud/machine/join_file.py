"""The file of `ringstead machine join --file`: a table `[defaults]`, and a table `[machines.NAME]` for each machine.

The keys are the options of `machine add` and `machine join`. Paths are relative to the file. The file holds no password, so
that it can be kept in version control.

Invariant: an unknown key or a value of the wrong type is refused, before any machine is touched.
"""

from __future__ import annotations

import difflib
import os
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ringstead.commands.cloud.infrastructure.hosts import BMC_PASSWORD_VARIABLE
from ringstead.commands.cloud.logins import read_password, verify_setting
from ringstead.commands.cloud.machine.options import BOOT_SOURCES, parse_key
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.messages import short
from ringstead_common.text import text_of, toml_document
from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.requests.machines import AddMachine, PlanJoin

FILE_BYTES_MAX: Final = 256 << 10
MACHINES_MAX: Final = 100
_OF_ONE_MACHINE: Final = ("bmc", "mac", "address", "key", "replace", "system_disk", "erase_devices")
_LISTS: Final = ("dns", "data_disks", "ssh_keys", "erase_devices")
_FLAGS: Final = ("compute", "insecure")
_PASSWORD: Final = ("bmc_password_file", "bmc_password_env")
_TRUST: Final = ("fingerprint", "ca_file", "insecure")
_KEYS: Final = frozenset(
    {*_OF_ONE_MACHINE, *_LISTS, *_FLAGS, *_PASSWORD, *_TRUST, "zone", "gateway", "bridge", "bmc_user", "boot_from"}
)


@dataclass(frozen=True, slots=True)
class Entry:
    """One machine of the file. `wanted.ssh_keys` are as written: key pairs, files or keys."""

    wanted: PlanJoin
    key: str
    values: Mapping[str, Any]
    source: str

    def enrolment(self) -> AddMachine:
        """Make the request that enrols this machine. Raises UsageError.

        Only this reads the BMC's password, since a machine that is enrolled already does not need it.
        """
        values = self.values
        name = self.wanted.name
        if not any(values.get(each) for each in ("bmc", "mac", "key")):
            raise UsageError(f"{self.source}: there is no such machine; give its bmc, mac or key to enrol it")
        try:
            login = _login(name, values) if "bmc" in values else {}
        except (RingsteadError, ValueError) as error:
            raise UsageError(f"{self.source}: {error}") from None
        macs = (self.wanted.mac,) if self.wanted.mac else ()
        return AddMachine(name, boot_from=values.get("boot_from", ""), macs=macs, key=self.key, **login)


def read_entries(path: Path) -> list[Entry]:
    """Read and check a file of machines, and return an entry for each. Raises UsageError, which names file and cause."""
    with path.open("rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    try:
        if len(content) > FILE_BYTES_MAX:
            raise ValueError(f"it is larger than {FILE_BYTES_MAX >> 10} KiB; split it")
        return _entries(toml_document(text_of(content)), path)
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from None


def _entries(document: dict[str, Any], path: Path) -> list[Entry]:
    """Check the parsed file, and return an entry for each machine, with the defaults filled in. Raises ValueError."""
    for name in document.keys() & _KEYS:
        raise ValueError(f"{name} belongs below [defaults] or [machines.NAME]")
    _refuse_unknown(document, ("defaults", "machines"), "table")
    machines = document.get("machines")
    if not machines or not isinstance(machines, dict):
        raise ValueError("it needs a table [machines.NAME] for each machine")
    if len(machines) > MACHINES_MAX:
        raise ValueError(f"it has {len(machines)} machines, and at most {MACHINES_MAX} are installed at once; split it")
    defaults = _values(document.get("defaults", {}), "[defaults]", path.parent)
    for name in defaults.keys() & _OF_ONE_MACHINE:
        raise ValueError(f"[defaults]: {name} differs between machines; move it to [machines.NAME]")
    entries = []
    for name, table in machines.items():
        where = f"[machines.{short(name)}]"
        if not name:
            raise ValueError("a machine needs a name")
        own = _values(table, where, path.parent)
        values = _with_defaults(own, defaults)
        entries.append(Entry(_wanted(name, values), values.get("key", ""), values, f"{path}: {where}"))
    for key in ("bmc", "mac", "address", "key", "replace"):
        by_machine = [(each.wanted.name, each.values.get(key, "")) for each in entries]
        refuse_shared(key, by_machine)
    return entries


def _with_defaults(own: dict[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Add the defaults to a machine's values. Its own source of the password, or of trust, replaces all default ones."""
    replaced: list[str] = []
    for group in (_PASSWORD, _TRUST):
        if own.keys() & group:
            replaced += group
    return {key: value for key, value in defaults.items() if key not in replaced} | own


def refuse_shared(what: str, values: Iterable[tuple[str, str]]) -> None:
    """Raise ValueError if two machines have the same value for `what`. `values` are pairs of a machine and its value."""
    owners: dict[str, str] = {}
    for name, written in values:
        value = written.partition("/")[0] if what == "address" else written
        if not value:
            continue
        first = owners.setdefault(value.lower(), name)
        if first != name:
            raise ValueError(f"{first} and {name} have the same {what}, {short(value)}")


def _refuse_unknown(names: Iterable[str], known: Collection[str], noun: str) -> None:
    """Raise ValueError for the first name that is not known, with a similar known one as a hint."""
    for name in names:
        if name not in known:
            near = difflib.get_close_matches(name.lower(), known, n=1)
            hint = f"did you mean {near[0]}?" if near else f"there are: {', '.join(sorted(known))}"
            raise ValueError(f"unknown {noun} {short(name)!r}; {hint}")


def _values(table: object, where: str, folder: Path) -> dict[str, Any]:
    """Check one table of the file, and return its values in their usual form. Raises ValueError, which names `where`."""
    try:
        if not isinstance(table, dict):
            raise UsageError("this must be a table, with single brackets")
        if "bmc_password" in table:
            raise UsageError("the file must hold no password; give bmc_password_file or bmc_password_env")
        if any(isinstance(value, dict) and key not in _KEYS for key, value in table.items()):
            raise UsageError('it has a table inside; write a name with dots in quotes, as [machines."a.b"]')
        _refuse_unknown(table, _KEYS, "key")
        return {key: _value(key, value, folder) for key, value in table.items()}
    except (UsageError, ValueError) as error:
        raise ValueError(f"{where}: {error}") from None


def _value(key: str, value: object, folder: Path) -> object:
    """Check a value for its key, and return it as a flag, a tuple of texts, or a text. Raises UsageError."""
    if key in _FLAGS:
        if not isinstance(value, bool):
            raise UsageError(f"{key} must be true or false, without quotes")
        return value
    if key in _LISTS:
        items = value if isinstance(value, list) else [value]
        return tuple(_text(key, item, folder) for item in items)
    if key == "zone" and type(value) is int:
        value = str(value)
    return _text(key, value, folder)


def _text(key: str, value: object, folder: Path) -> str:
    """Check a text for its key, and return its usual form. A file's path is taken relative to `folder`."""
    if not isinstance(value, str):
        raise UsageError(f"{key} must be text in quotes, not {short(repr(value))}")
    text = value.strip()
    if "\0" in text or (not text and key != "gateway"):
        raise UsageError(f"{key} is empty or no text; leave it out for its default")
    if key == "boot_from" and text not in BOOT_SOURCES:
        raise UsageError(f"boot_from must be network or media, not {short(text)!r}")
    path = str(folder / os.path.expanduser(text))
    if key.endswith("_file") or (key == "ssh_keys" and os.path.isfile(path)):
        return path
    if key == "key":
        return parse_key(text)
    if key == "bmc":
        return str(BmcAddress.parse(text))
    return text


def _wanted(name: str, values: Mapping[str, Any]) -> PlanJoin:
    """Make the request that plans a machine's join from its values in the file."""
    renamed = {"compute": "is_host", "replace": "replaces"}
    same = ("zone", "address", "gateway", "mac", "bridge", "system_disk", *_LISTS)
    given = [key for key in (*same, *renamed) if key in values]
    return PlanJoin(name, **{renamed.get(key, key): values[key] for key in given})


def _login(name: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the BMC's fields of `AddMachine` from a machine's values. The password is read, or asked for."""
    if "bmc_user" not in values:
        raise UsageError("bmc needs bmc_user")
    for group in (_PASSWORD, _TRUST):
        if sum(bool(values.get(key)) for key in group) > 1:
            raise UsageError(f"give only one of {', '.join(group)}")
    address = BmcAddress.parse(values["bmc"])
    verify = "system"
    if address.protocol == "redfish":  # the defaults may serve BMCs of both kinds
        pins = (values["fingerprint"],) if "fingerprint" in values else ()
        ca_file = Path(values["ca_file"]) if "ca_file" in values else None
        verify = verify_setting(pins, ca_file, values.get("insecure", False)) or verify
    file = Path(values["bmc_password_file"]) if "bmc_password_file" in values else None
    variable = values.get("bmc_password_env", BMC_PASSWORD_VARIABLE)
    password = read_password(f"password of the BMC of {name}", file, variable, "bmc_password_file")
    login = BmcLogin(address, values["bmc_user"], password, verify)
    return {"bmc": values["bmc"], "user": login.user, "password": login.password, "verify": login.verify}
