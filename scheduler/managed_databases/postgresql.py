"""What the controller knows of PostgreSQL: the settings that users may change, their defaults, names and passwords.

The list leaves out whatever could weaken durability, archiving or access, or name a file or a program. Ranges and units
are those of the manual's chapter "Server Configuration", narrowed where an extreme value keeps the server from starting.
"""

from __future__ import annotations

import base64
import difflib
import hashlib
import hmac
import re
import stringprep
import unicodedata
from typing import Final

from ring.messages import short
from scheduler.errors import RequestError
from scheduler.requests.answers.databases import Setting

INT_MAX: Final = 2**31 - 1
NAME_BYTES_MAX: Final = 63
PASSWORD_CHARACTERS_MAX: Final = 128
SCRAM_ITERATIONS: Final = 4096
SHARED_BUFFERS_SHARE_MAX: Final = 0.6
SETTINGS: Final = (
    Setting("autovacuum_analyze_scale_factor", "float", 0, 100),
    Setting("autovacuum_max_workers", "integer", 1, 64, needs_restart=True),
    Setting("autovacuum_naptime", "integer", 1, 2147483, "s"),
    Setting("autovacuum_vacuum_cost_limit", "integer", 1, 10_000),
    Setting("autovacuum_vacuum_scale_factor", "float", 0, 100),
    Setting("checkpoint_completion_target", "float", 0, 1),
    Setting("checkpoint_timeout", "integer", 30, 86_400, "s"),
    Setting("deadlock_timeout", "integer", 1, INT_MAX, "ms"),
    Setting("default_statistics_target", "integer", 1, 10_000),
    Setting("default_transaction_isolation", "string", choices=("read committed", "repeatable read", "serializable")),
    Setting("effective_cache_size", "integer", 1, INT_MAX, "8kB"),
    Setting("effective_io_concurrency", "integer", 0, 1000),
    Setting("idle_in_transaction_session_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("idle_session_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("lock_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("log_autovacuum_min_duration", "integer", -1, INT_MAX, "ms"),
    Setting("log_checkpoints", "boolean"),
    Setting("log_connections", "boolean"),
    Setting("log_disconnections", "boolean"),
    Setting("log_lock_waits", "boolean"),
    Setting("log_min_duration_statement", "integer", -1, INT_MAX, "ms"),
    Setting("log_temp_files", "integer", -1, INT_MAX, "kB"),
    Setting("maintenance_work_mem", "integer", 1024, INT_MAX, "kB"),
    Setting("max_connections", "integer", 10, 10_000, needs_restart=True),
    Setting("max_locks_per_transaction", "integer", 10, 10_000, needs_restart=True),
    Setting("max_parallel_maintenance_workers", "integer", 0, 1024),
    Setting("max_parallel_workers", "integer", 0, 1024),
    Setting("max_parallel_workers_per_gather", "integer", 0, 1024),
    Setting("max_prepared_transactions", "integer", 0, 10_000, needs_restart=True),
    Setting("max_wal_size", "integer", 32, INT_MAX, "MB"),
    Setting("max_worker_processes", "integer", 0, 1024, needs_restart=True),
    Setting("min_wal_size", "integer", 32, INT_MAX, "MB"),
    Setting("random_page_cost", "float", 0, 1000),
    Setting("shared_buffers", "integer", 128, INT_MAX // 2, "8kB", needs_restart=True),
    Setting("statement_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("temp_file_limit", "integer", -1, INT_MAX, "kB"),
    Setting("track_io_timing", "boolean"),
    Setting("wal_compression", "boolean"),
    Setting("work_mem", "integer", 64, INT_MAX, "kB"),
)
_BY_NAME: Final = {each.name: each for each in SETTINGS}
_BYTES: Final = {"B": 1, "kB": 1 << 10, "8kB": 8 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40}
_MILLISECONDS: Final = {"ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_BOOLEANS: Final = ("on", "off", "true", "false", "yes", "no", "1", "0")
_NUMBER: Final = re.compile(r"(-?(?:0|[1-9][0-9]{0,14})(\.[0-9]{1,15})?) ?([A-Za-z]*)")
"""Without leading zeros, which PostgreSQL reads as octal."""
_RESERVED: Final = {
    "user": ("postgres", "root", "public", "none"),
    "database": ("postgres", "template0", "template1"),
}


def check_setting(name: str, value: str, memory_mib: int) -> None:
    if (setting := _BY_NAME.get(name)) is None:
        alike = difflib.get_close_matches(name[:100].lower(), _BY_NAME, 1, 0.8)
        advice = f"did you mean {alike[0]}?" if alike else "`ringstead database settings` lists those that can"
        raise RequestError(f"the setting {short(name)!r} can't be changed; {advice}")
    if choices := _BOOLEANS if setting.type == "boolean" else setting.choices:
        if value.lower() not in choices:
            raise RequestError(f"{name} can't be {short(value)!r}; choose one of {', '.join(choices)}")
        return
    number = _number(setting, value)
    if number is None or not setting.low <= number <= setting.high:
        units = [each for each in _units(setting) if each != "8kB"]
        unit = f" in {setting.unit}, or with one of the units {', '.join(units)}" if units else ""
        kind = "whole number" if setting.type == "integer" else "number"
        raise RequestError(
            f"{name} can't be {short(value)!r}; give a {kind} from {setting.low} to {setting.high}{unit}"
        )
    if name == "shared_buffers" and 0 < (limit_mib := int(memory_mib * SHARED_BUFFERS_SHARE_MAX)) < number / 128:
        raise RequestError(f"shared_buffers can be at most {limit_mib}MB with {memory_mib} MiB of memory")


def _units(setting: Setting) -> dict[str, int]:
    return next((each for each in (_BYTES, _MILLISECONDS) if setting.unit in each), {})


def _number(setting: Setting, value: str) -> float | None:
    """In the setting's own unit."""
    found, units = _NUMBER.fullmatch(value), _units(setting)
    if found is None or (found[3] and found[3] not in units):
        return None
    if found[3]:
        return float(found[1]) * units[found[3]] / units[setting.unit]
    return None if found[2] and setting.type == "integer" else float(found[1])


def tuned(memory_mib: int, vcpus: int, size_bytes: int) -> dict[str, str]:
    """The usual rules for a mixed load on solid-state disks. The log takes at most a tenth of the disk."""
    connection_count = min(max(memory_mib // 10, 50), 1000)
    wal_mib = min(max((size_bytes >> 20) // 10, 64), 8192)
    values = {
        "shared_buffers": f"{memory_mib // 4}MB",
        "effective_cache_size": f"{memory_mib * 5 // 8}MB",
        "maintenance_work_mem": f"{min(memory_mib // 16, 2048)}MB",
        "work_mem": f"{min(max(memory_mib // (4 * connection_count), 4), 64)}MB",
        "max_connections": connection_count,
        "max_worker_processes": max(vcpus, 8),
        "max_parallel_workers": vcpus,
        "max_parallel_workers_per_gather": min(vcpus // 2, 4),
        "max_parallel_maintenance_workers": min(vcpus // 2, 4),
        "max_wal_size": f"{wal_mib}MB",
        "min_wal_size": f"{max(wal_mib // 4, 32)}MB",
        "random_page_cost": 1.1,
    }
    return {name: str(value) for name, value in values.items()}


def check_name(noun: str, name: str) -> None:
    if not name or not name.isprintable() or name != name.strip() or len(name.encode()) > NAME_BYTES_MAX:
        raise RequestError(
            f"a {noun}'s name has 1 to {NAME_BYTES_MAX} bytes, all printable, and no space at its ends; "
            f"{short(name)!r} does not"
        )
    if name in _RESERVED[noun] or (noun == "user" and name.startswith(("pg_", "ringstead_owner_"))):
        raise RequestError(f"PostgreSQL reserves the name {name!r}; choose another for the {noun}")


def verifier(password: str, salt: bytes) -> str:
    """SCRAM-SHA-256 (RFC 5802 and 7677), in the form of `pg_authid.rolpassword`."""
    if not 0 < len(password) <= PASSWORD_CHARACTERS_MAX or any(
        unicodedata.category(c) in ("Cc", "Cs") for c in password
    ):
        raise RequestError(f"a password has 1 to {PASSWORD_CHARACTERS_MAX} characters, and no control character")
    salted = hashlib.pbkdf2_hmac("sha256", _prepared(password).encode(), salt, SCRAM_ITERATIONS)
    stored = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    texts = [base64.b64encode(each).decode() for each in (salt, stored, hmac.digest(salted, b"Server Key", "sha256"))]
    return f"SCRAM-SHA-256${SCRAM_ITERATIONS}:{texts[0]}${texts[1]}:{texts[2]}"


def _prepared(password: str) -> str:
    """SASLprep (RFC 4013) as in libpq, which checks before it normalizes, and takes a prohibited password as it is."""
    mapped = "".join(" " if stringprep.in_table_c12(c) else "" if stringprep.in_table_b1(c) else c for c in password)
    tables = ("a1", "c21_c22", "c3", "c4", "c5", "c6", "c7", "c8", "c9")
    if not mapped or any(getattr(stringprep, f"in_table_{table}")(c) for table in tables for c in mapped):
        return password
    right_to_left = list(map(stringprep.in_table_d1, mapped))
    if any(right_to_left) and (
        any(map(stringprep.in_table_d2, mapped)) or not (right_to_left[0] and right_to_left[-1])
    ):
        return password
    return unicodedata.normalize("NFKC", mapped)
