"""What the controller knows of PostgreSQL: the settings that users may change, their defaults, names and passwords.

The list leaves out whatever could weaken durability, archiving or access, or name a file or a program. Ranges and units
are those of the manual's chapter "Server Configuration", narrowed where an extreme value keeps the server from starting.
Each setting exists in all major versions that have an image, so that a copy to a newer one can keep it.
"""

from __future__ import annotations

import base64
import difflib
import hashlib
import hmac
import re
import stringprep
import unicodedata
import zoneinfo
from collections.abc import Callable
from functools import cache
from typing import Final

from ringstead_common.messages import short
from scheduler.answers.databases import Setting
from scheduler.errors import RequestError

INT_MAX: Final = 2**31 - 1
NAME_BYTES_MAX: Final = 63
PASSWORD_CHARACTERS_MAX: Final = 128
SCRAM_ITERATIONS: Final = 4096
SHARED_BUFFERS_SHARE_MAX: Final = 0.6
MODULES: Final = ("pg_stat_statements", "auto_explain", "pg_prewarm")
"""Those of contrib that work only if the server loads them at its start. Every image has them."""
TEXT_CHARACTERS_MAX: Final = 500
_ZONE_FORM: Final = "a time zone, such as Europe/Berlin"
SETTINGS: Final = (
    Setting("auto_explain.log_analyze", "boolean"),
    Setting("auto_explain.log_buffers", "boolean"),
    Setting("auto_explain.log_format", "string", choices=("text", "xml", "json", "yaml")),
    Setting("auto_explain.log_min_duration", "integer", -1, INT_MAX, "ms"),
    Setting("auto_explain.log_nested_statements", "boolean"),
    Setting("auto_explain.log_settings", "boolean"),
    Setting("auto_explain.log_timing", "boolean"),
    Setting("auto_explain.log_triggers", "boolean"),
    Setting("auto_explain.log_verbose", "boolean"),
    Setting("auto_explain.log_wal", "boolean"),
    Setting("auto_explain.sample_rate", "float", 0, 1),
    Setting("autovacuum_analyze_scale_factor", "float", 0, 100),
    Setting("autovacuum_analyze_threshold", "integer", 0, INT_MAX),
    Setting("autovacuum_freeze_max_age", "integer", 100_000, 1_000_000_000, needs_restart=True),
    Setting("autovacuum_max_workers", "integer", 1, 64, needs_restart=True),
    Setting("autovacuum_multixact_freeze_max_age", "integer", 10_000, 1_000_000_000, needs_restart=True),
    Setting("autovacuum_naptime", "integer", 1, 2147483, "s"),
    Setting("autovacuum_vacuum_cost_delay", "float", -1, 100, "ms"),
    Setting("autovacuum_vacuum_cost_limit", "integer", 1, 10_000),
    Setting("autovacuum_vacuum_insert_scale_factor", "float", 0, 100),
    Setting("autovacuum_vacuum_insert_threshold", "integer", -1, INT_MAX),
    Setting("autovacuum_vacuum_scale_factor", "float", 0, 100),
    Setting("autovacuum_vacuum_threshold", "integer", 0, INT_MAX),
    Setting("autovacuum_work_mem", "integer", -1, INT_MAX, "kB"),
    Setting("bgwriter_delay", "integer", 10, 10_000, "ms"),
    Setting("bgwriter_lru_maxpages", "integer", 0, INT_MAX // 2),
    Setting("bgwriter_lru_multiplier", "float", 0, 10),
    Setting("bytea_output", "string", choices=("hex", "escape")),
    Setting("checkpoint_completion_target", "float", 0, 1),
    Setting("checkpoint_timeout", "integer", 30, 86_400, "s"),
    Setting("client_connection_check_interval", "integer", 0, INT_MAX, "ms"),
    Setting("client_min_messages", "string", choices=("notice", "warning", "error")),
    Setting("compute_query_id", "string", choices=("auto", "on", "off")),
    Setting("constraint_exclusion", "string", choices=("partition", "on", "off")),
    Setting("cpu_index_tuple_cost", "float", 0, 1000),
    Setting("cpu_operator_cost", "float", 0, 1000),
    Setting("cpu_tuple_cost", "float", 0, 1000),
    Setting("datestyle", "string", form="a style and an order, such as ISO, DMY"),
    Setting("deadlock_timeout", "integer", 1, INT_MAX, "ms"),
    Setting("default_statistics_target", "integer", 1, 10_000),
    Setting("default_text_search_config", "string", form="a built-in configuration, such as german"),
    Setting("default_toast_compression", "string", choices=("pglz", "lz4")),
    Setting("default_transaction_isolation", "string", choices=("read committed", "repeatable read", "serializable")),
    Setting("effective_cache_size", "integer", 1, INT_MAX, "8kB"),
    Setting("effective_io_concurrency", "integer", 0, 1000),
    Setting("enable_bitmapscan", "boolean"),
    Setting("enable_hashagg", "boolean"),
    Setting("enable_hashjoin", "boolean"),
    Setting("enable_incremental_sort", "boolean"),
    Setting("enable_indexonlyscan", "boolean"),
    Setting("enable_indexscan", "boolean"),
    Setting("enable_material", "boolean"),
    Setting("enable_memoize", "boolean"),
    Setting("enable_mergejoin", "boolean"),
    Setting("enable_nestloop", "boolean"),
    Setting("enable_partitionwise_aggregate", "boolean"),
    Setting("enable_partitionwise_join", "boolean"),
    Setting("enable_seqscan", "boolean"),
    Setting("enable_sort", "boolean"),
    Setting("extra_float_digits", "integer", -15, 3),
    Setting("from_collapse_limit", "integer", 1, INT_MAX),
    Setting("gin_pending_list_limit", "integer", 64, INT_MAX, "kB"),
    Setting("hash_mem_multiplier", "float", 1, 1000),
    Setting("idle_in_transaction_session_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("idle_session_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("intervalstyle", "string", choices=("postgres", "postgres_verbose", "sql_standard", "iso_8601")),
    Setting("join_collapse_limit", "integer", 1, INT_MAX),
    Setting("lock_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("log_autovacuum_min_duration", "integer", -1, INT_MAX, "ms"),
    Setting("log_checkpoints", "boolean"),
    Setting("log_connections", "boolean"),
    Setting("log_disconnections", "boolean"),
    Setting("log_duration", "boolean"),
    Setting("log_error_verbosity", "string", choices=("terse", "default", "verbose")),
    Setting("log_lock_waits", "boolean"),
    Setting("log_min_duration_statement", "integer", -1, INT_MAX, "ms"),
    Setting(
        "log_min_error_statement", "string", choices=("info", "notice", "warning", "error", "log", "fatal", "panic")
    ),
    Setting("log_min_messages", "string", choices=("info", "notice", "warning", "error")),
    Setting("log_replication_commands", "boolean"),
    Setting("log_statement", "string", choices=("none", "ddl", "mod", "all")),
    Setting("log_temp_files", "integer", -1, INT_MAX, "kB"),
    Setting("log_timezone", "string", form=_ZONE_FORM),
    Setting("logical_decoding_work_mem", "integer", 64, INT_MAX, "kB"),
    Setting("maintenance_io_concurrency", "integer", 0, 1000),
    Setting("maintenance_work_mem", "integer", 1024, INT_MAX, "kB"),
    Setting("max_connections", "integer", 10, 10_000, needs_restart=True),
    Setting("max_locks_per_transaction", "integer", 10, 10_000, needs_restart=True),
    Setting("max_logical_replication_workers", "integer", 0, 100, needs_restart=True),
    Setting("max_parallel_maintenance_workers", "integer", 0, 1024),
    Setting("max_parallel_workers", "integer", 0, 1024),
    Setting("max_parallel_workers_per_gather", "integer", 0, 1024),
    Setting("max_pred_locks_per_transaction", "integer", 10, 1024, needs_restart=True),
    Setting("max_prepared_transactions", "integer", 0, 10_000, needs_restart=True),
    Setting("max_replication_slots", "integer", 0, 100, needs_restart=True),
    Setting("max_slot_wal_keep_size", "integer", 32, INT_MAX, "MB"),
    Setting("max_sync_workers_per_subscription", "integer", 0, 100),
    Setting("max_wal_senders", "integer", 0, 100, needs_restart=True),
    Setting("max_wal_size", "integer", 32, INT_MAX, "MB"),
    Setting("max_worker_processes", "integer", 0, 1024, needs_restart=True),
    Setting("min_wal_size", "integer", 32, INT_MAX, "MB"),
    Setting("parallel_setup_cost", "float", 0, 1_000_000),
    Setting("parallel_tuple_cost", "float", 0, 1000),
    Setting("pg_stat_statements.max", "integer", 100, 100_000, needs_restart=True),
    Setting("pg_stat_statements.save", "boolean"),
    Setting("pg_stat_statements.track", "string", choices=("none", "top", "all")),
    Setting("pg_stat_statements.track_planning", "boolean"),
    Setting("pg_stat_statements.track_utility", "boolean"),
    Setting("plan_cache_mode", "string", choices=("auto", "force_generic_plan", "force_custom_plan")),
    Setting("random_page_cost", "float", 0, 1000),
    Setting("search_path", "string", form='schemas, such as "$user", public'),
    Setting("seq_page_cost", "float", 0, 1000),
    Setting("shared_buffers", "integer", 128, INT_MAX // 2, "8kB", needs_restart=True),
    Setting("shared_preload_libraries", "string", needs_restart=True, form=f"any of {', '.join(MODULES)}"),
    Setting("statement_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("tcp_keepalives_count", "integer", 0, 127),
    Setting("tcp_keepalives_idle", "integer", 0, 32_767, "s"),
    Setting("tcp_keepalives_interval", "integer", 0, 32_767, "s"),
    Setting("tcp_user_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("temp_buffers", "integer", 100, INT_MAX // 2, "8kB"),
    Setting("temp_file_limit", "integer", -1, INT_MAX, "kB"),
    Setting("timezone", "string", form=_ZONE_FORM),
    Setting("track_activity_query_size", "integer", 100, 32_768, "B", needs_restart=True),
    Setting("track_commit_timestamp", "boolean", needs_restart=True),
    Setting("track_functions", "string", choices=("none", "pl", "all")),
    Setting("track_io_timing", "boolean"),
    Setting("track_wal_io_timing", "boolean"),
    Setting("vacuum_cost_delay", "float", 0, 100, "ms"),
    Setting("vacuum_cost_limit", "integer", 1, 10_000),
    Setting("vacuum_freeze_min_age", "integer", 0, 1_000_000_000),
    Setting("vacuum_freeze_table_age", "integer", 0, 2_000_000_000),
    Setting("wal_buffers", "integer", -1, 8192, "8kB", needs_restart=True),
    Setting("wal_compression", "boolean"),
    Setting("wal_level", "string", choices=("replica", "logical"), needs_restart=True),
    Setting("wal_sender_timeout", "integer", 0, INT_MAX, "ms"),
    Setting("work_mem", "integer", 64, INT_MAX, "kB"),
)
_BY_NAME: Final = {each.name: each for each in SETTINGS}
_BYTES: Final = {"B": 1, "kB": 1 << 10, "8kB": 8 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40}
_MILLISECONDS: Final = {"ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_BOOLEANS: Final = ("on", "off", "true", "false", "yes", "no", "1", "0")
_NUMBER: Final = re.compile(r"(-?(?:0|[1-9][0-9]{0,14})(\.[0-9]{1,15})?) ?([A-Za-z]*)")
"""Without leading zeros, which PostgreSQL reads as octal."""
_SCHEMA: Final = r'(?:"(?:[^"]|"")+"|[\w$]+)'
_SEARCH_PATH: Final = re.compile(rf"(?:{_SCHEMA}(?: *, *{_SCHEMA})*)?")
_DATE_STYLES: Final = ("iso", "sql", "postgres", "german")
_DATE_ORDERS: Final = ("mdy", "dmy", "ymd")
_TEXT_SEARCH_CONFIGS: Final = (
    *("simple", "arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french", "german"),
    *("greek", "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian"),
    *("portuguese", "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish"),
)
_PROHIBITED_TABLES: Final = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)
_RESERVED: Final = {
    "user": ("postgres", "root", "public", "none"),
    "database": ("postgres", "template0", "template1"),
}


def check_setting(name: str, value: str, memory_mib: int) -> None:
    """Raise RequestError unless users may give this setting this value. `memory_mib` is 0 if it is not known."""
    setting = _BY_NAME.get(name)
    if setting is None:
        alike = difflib.get_close_matches(name[:100].lower(), _BY_NAME, 1, 0.8)
        advice = f"did you mean {alike[0]}?" if alike else "`ringstead database settings` lists those that can"
        raise RequestError(f"the setting {short(name)!r} can't be changed; {advice}")
    choices = _BOOLEANS if setting.type == "boolean" else setting.choices
    if setting.form:
        _check_text(setting, value)
    elif not choices:
        _check_number(setting, value, memory_mib)
    elif value.lower() not in choices:
        raise RequestError(f"{name} can't be {short(value)!r}; choose one of {', '.join(choices)}")


def _check_text(setting: Setting, value: str) -> None:
    """Raise RequestError unless the value has the form that this setting demands."""
    if len(value) > TEXT_CHARACTERS_MAX:
        raise RequestError(f"{setting.name} has at most {TEXT_CHARACTERS_MAX} characters")
    has_form = _TEXT_CHECKS[setting.name]
    if not value.isprintable() or not has_form(value):
        raise RequestError(f"{setting.name} can't be {short(value)!r}; give {setting.form}")


def _check_number(setting: Setting, value: str, memory_mib: int) -> None:
    """Raise RequestError unless the value is a number in the setting's range. `shared_buffers` must also fit in memory."""
    number = _parse_number(setting, value)
    if number is None or not setting.low <= number <= setting.high:
        units = [each for each in _units(setting) if each != "8kB"]
        unit = f" in {setting.unit}, or with one of the units {', '.join(units)}" if units else ""
        kind = "whole number" if setting.type == "integer" else "number"
        raise RequestError(
            f"{setting.name} can't be {short(value)!r}; give a {kind} from {setting.low} to {setting.high}{unit}"
        )
    if setting.name == "shared_buffers":
        limit_mib = int(memory_mib * SHARED_BUFFERS_SHARE_MAX)
        wanted_mib = number / 128  # pages of 8 kB
        if 0 < limit_mib < wanted_mib:
            raise RequestError(f"shared_buffers can be at most {limit_mib}MB with {memory_mib} MiB of memory")


def _items(value: str) -> list[str]:
    """Split a list with commas into its items."""
    return [each.strip() for each in value.split(",")] if value else []


def _is_date_style(value: str) -> bool:
    """Tell whether a value of `datestyle` is a style, an order, or one of each."""
    words = _items(value.lower())
    style_count = sum(word in _DATE_STYLES for word in words)
    order_count = sum(word in _DATE_ORDERS for word in words)
    return max(style_count, order_count) == 1 and style_count + order_count == len(words)


@cache
def _time_zones() -> frozenset[str]:
    """Return the names of the time zones that this machine knows. The guest checks its own list again."""
    return frozenset({"UTC", *zoneinfo.available_timezones()} - {"localtime", "Factory"})


_TEXT_CHECKS: Final[dict[str, Callable[[str], bool]]] = {
    "datestyle": _is_date_style,
    "default_text_search_config": lambda value: value.removeprefix("pg_catalog.") in _TEXT_SEARCH_CONFIGS,
    "log_timezone": lambda value: value in _time_zones(),
    "search_path": lambda value: bool(_SEARCH_PATH.fullmatch(value)),
    "shared_preload_libraries": lambda value: all(each in MODULES for each in _items(value)),
    "timezone": lambda value: value in _time_zones(),
}


def _units(setting: Setting) -> dict[str, int]:
    """Return the units that a setting's value may have, with their factors. Empty for a plain number."""
    if setting.unit in _BYTES:
        return _BYTES
    if setting.unit in _MILLISECONDS:
        return _MILLISECONDS
    return {}


def _parse_number(setting: Setting, value: str) -> float | None:
    """Convert a value such as `64MB` to a number in the setting's own unit. None if the setting can't take it."""
    found = _NUMBER.fullmatch(value)
    if found is None:
        return None
    number, fraction, unit = found.groups()
    if unit:
        units = _units(setting)
        if unit not in units:
            return None
        return float(number) * units[unit] / units[setting.unit]
    if fraction and setting.type == "integer":
        return None
    return float(number)


def tuned(memory_mib: int, vcpus: int, size_bytes: int) -> dict[str, str]:
    """Return the default settings for an instance of this size, by the usual rules for a mixed load on solid-state disks.

    The log takes at most a tenth of the disk. A replication slot whose reader has left holds back at most a fifth. Without
    that limit it would fill the disk.
    """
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
        "max_slot_wal_keep_size": f"{(size_bytes >> 20) // 5}MB",
        "random_page_cost": 1.1,
    }
    return {name: str(value) for name, value in values.items()}


def check_name(noun: str, name: str) -> None:
    """Raise RequestError if this name of a `user` or `database` is malformed or reserved."""
    is_clean = name.isprintable() and name == name.strip()
    if not is_clean or not 0 < len(name.encode()) <= NAME_BYTES_MAX:
        raise RequestError(
            f"a {noun}'s name has 1 to {NAME_BYTES_MAX} bytes, all printable, and no space at its ends; "
            f"{short(name)!r} does not"
        )
    has_reserved_prefix = noun == "user" and name.startswith(("pg_", "ringstead_owner_"))
    if name in _RESERVED[noun] or has_reserved_prefix:
        raise RequestError(f"PostgreSQL reserves the name {name!r}; choose another for the {noun}")


def verifier(password: str, salt: bytes) -> str:
    """Return a password's SCRAM-SHA-256 verifier (RFC 5802 and 7677), in the form of `pg_authid.rolpassword`.

    Raises RequestError for a password that is empty or too long, or has a control character or a surrogate.
    """
    has_valid_length = 0 < len(password) <= PASSWORD_CHARACTERS_MAX
    if not has_valid_length or any(unicodedata.category(each) in ("Cc", "Cs") for each in password):
        raise RequestError(f"a password has 1 to {PASSWORD_CHARACTERS_MAX} characters, and no control character")
    salted = hashlib.pbkdf2_hmac("sha256", _sasl_prepared(password).encode(), salt, SCRAM_ITERATIONS)
    client_key = hmac.digest(salted, b"Client Key", "sha256")
    stored_key = hashlib.sha256(client_key).digest()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    return f"SCRAM-SHA-256${SCRAM_ITERATIONS}:{_base64(salt)}${_base64(stored_key)}:{_base64(server_key)}"


def _base64(value: bytes) -> str:
    return base64.b64encode(value).decode()


def _sasl_prepared(password: str) -> str:
    """Normalize a password by SASLprep (RFC 4013), as libpq does.

    libpq checks before it normalizes, and takes a prohibited password as it is.
    """
    mapped = "".join(map(_sasl_mapped, password))
    if not mapped or any(map(_is_prohibited, mapped)) or _breaks_direction_rules(mapped):
        return password
    return unicodedata.normalize("NFKC", mapped)


def _sasl_mapped(character: str) -> str:
    """Return what SASLprep puts for a character: a plain space for another space, and nothing for an invisible one."""
    if stringprep.in_table_c12(character):
        return " "
    if stringprep.in_table_b1(character):
        return ""
    return character


def _is_prohibited(character: str) -> bool:
    """Tell whether SASLprep prohibits a character, or it is unassigned."""
    return any(in_table(character) for in_table in _PROHIBITED_TABLES)


def _breaks_direction_rules(text: str) -> bool:
    """Tell whether text with right-to-left characters also has left-to-right ones, or does not begin and end with them."""
    right_to_left = [stringprep.in_table_d1(each) for each in text]
    if not any(right_to_left):
        return False
    has_left_to_right = any(map(stringprep.in_table_d2, text))
    return has_left_to_right or not right_to_left[0] or not right_to_left[-1]
