"""Gives a database's users all rights in it, also to what somebody else has made.

Problem: only an object's owner may alter it, and no privilege grants that.

Idea: the database's role owns the objects, and its users are members of that role. An event trigger hands over each
object that is made or altered, and a grant hands over those that exist. The trigger and its function are members of the
extension plpgsql, so that no dump has them.

Rejected: `SET ROLE` at login, which changes `current_user`; and making users members of each other, which opens their
other databases.

Invariants. These keep their owner:
- what a database's only user has made, so that its dumps name that user;
- what belongs to a role without all rights, which would lose it;
- a table with row security, because policies don't bind the owner;
- what works with its owner's rights: a definer's function, a foreign table, and a view that reads more than plain tables;
- functions in untrusted languages, and the parts of extensions.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from scheduler.managed_databases.daemon.errors import SqlError
from scheduler.managed_databases.daemon.postgresql.connection import Connection, identifier, literal

OWNER_PREFIX: Final = "ringstead_owner_"
FIRST_USER_OID: Final = 16384
"""PostgreSQL's own objects have lower ids."""
TRIGGER: Final = "ringstead_share"
LOCK_WAIT_MS: Final = 200
"""A new owner needs an exclusive lock, and clients queue behind the wait for it."""
BATCH_LENGTH: Final = 50
_BUSY_OR_GONE: Final = ("55P03", "40P01", "42P01", "42704", "42883", "3F000", "XX000")
"""SQLSTATEs for a lock that was not free, and for an object that was dropped or changed meanwhile."""

_PLAIN_CATALOGS: Final = {
    "pg_type": ("typowner", "TYPE"),
    "pg_collation": ("collowner", "COLLATION"),
    "pg_conversion": ("conowner", "CONVERSION"),
    "pg_operator": ("oprowner", "OPERATOR"),
    "pg_statistic_ext": ("stxowner", "STATISTICS"),
    "pg_ts_config": ("cfgowner", "TEXT SEARCH CONFIGURATION"),
    "pg_ts_dict": ("dictowner", "TEXT SEARCH DICTIONARY"),
}
_PLAIN_OBJECTS: Final = " ".join(
    f"UNION ALL SELECT '{catalog}'::regclass, oid, {column}, '{kind}', 'free' FROM {catalog} WHERE oid >= {FIRST_USER_OID}"
    for catalog, (column, kind) in _PLAIN_CATALOGS.items()
)
_ROLE: Final = "(SELECT datdba FROM pg_database WHERE datname = current_database())"
_READ_BY_VIEW: Final = """SELECT FROM pg_rewrite r, regexp_matches(ev_action::text, ':relid ([0-9]+)', 'g') AS id,
    pg_class used WHERE ev_class = c.oid AND used.oid = id[1]::oid AND used.oid <> c.oid"""
"""pg_depend leaves out the catalogs, so this searches the view's rule."""
_RELATION_HOLD: Final = f"""CASE
    WHEN relkind IN ('v', 'm') AND EXISTS (
        {_READ_BY_VIEW} AND used.oid < {FIRST_USER_OID} AND NOT has_table_privilege('public', used.oid, 'SELECT'))
        THEN 'private'
    WHEN relkind IN ('v', 'm') AND EXISTS ({_READ_BY_VIEW} AND (
        used.relrowsecurity OR used.relkind = 'f' OR NOT has_table_privilege({_ROLE}, used.oid, 'SELECT'))) THEN 'bound'
    WHEN relkind = 'S' AND EXISTS (
        SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'a')) THEN 'bound'
    WHEN relkind = 'f' OR relrowsecurity THEN 'bound'
    ELSE 'free' END"""
_ROUTINE_HOLD: Final = """CASE
    WHEN prokind <> 'a' AND NOT lanpltrusted OR rolsuper AND (prosecdef OR prorettype = 'event_trigger'::regtype)
        THEN 'private'
    WHEN prosecdef THEN 'bound'
    ELSE 'free' END"""
OBJECTS: Final = f"""(
    SELECT classid, objid, owner, kind, hold, name.identity FROM (
        SELECT 'pg_class'::regclass, oid, relowner, 'TABLE', {_RELATION_HOLD}
        FROM pg_class c WHERE oid >= {FIRST_USER_OID} AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
        UNION ALL SELECT 'pg_proc'::regclass, p.oid, proowner, 'ROUTINE', {_ROUTINE_HOLD}
        FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_authid a ON a.oid = proowner
        WHERE p.oid >= {FIRST_USER_OID}
        UNION ALL SELECT 'pg_namespace'::regclass, oid, nspowner, 'SCHEMA', 'free' FROM pg_namespace
        WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' AND nspowner <> 'pg_database_owner'::regrole
        UNION ALL SELECT 'pg_largeobject'::regclass, oid, lomowner, 'LARGE OBJECT', 'free' FROM pg_largeobject_metadata
        {_PLAIN_OBJECTS}
    ) AS found (classid, objid, owner, kind, hold), pg_identify_object(classid, objid, 0) AS name
    WHERE coalesce(name.schema, '') !~ '^pg_' AND NOT EXISTS (
        SELECT FROM pg_depend d
        WHERE (d.classid, d.objid, objsubid) = (found.classid, found.objid, 0) AND deptype IN ('e', 'i'))
) AS objects"""
"""What users have made and can own, with its `kind` for ALTER.

Its `hold` is `free`, `bound` if it has to keep its owner, or `private` if it is not granted to others either.
"""
_MEMBERS: Final = f"SELECT member FROM pg_auth_members WHERE roleid = {_ROLE}"
_IS_HANDED_OVER: Final = f"""hold = 'free' AND owner IN (
    SELECT oid FROM pg_authid WHERE rolsuper
    UNION ALL {_MEMBERS} AND (SELECT count(DISTINCT member) FROM ({_MEMBERS}) AS members) > 1)"""
_HAND_OVER: Final = f"format('ALTER %s %s OWNER TO %s', kind, identity, {_ROLE}::regrole)"
_TRIGGER_FUNCTION: Final = f"""
    CREATE OR REPLACE FUNCTION pg_catalog.{TRIGGER}() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
    SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $body$
    DECLARE
        changed record;
        statement text;
    BEGIN
        IF tg_tag !~ '^(CREATE|ALTER|SELECT INTO|IMPORT)' OR pg_get_userbyid({_ROLE}) !~ '^{OWNER_PREFIX}' THEN
            RETURN;
        END IF;
        FOR changed IN
            SELECT DISTINCT classid, objid FROM pg_event_trigger_ddl_commands()
            WHERE NOT in_extension AND schema_name IS DISTINCT FROM 'pg_temp' AND object_type <> 'index'
        LOOP
            FOR statement IN
                SELECT {_HAND_OVER} FROM {OBJECTS}
                WHERE classid = changed.classid AND objid = changed.objid AND {_IS_HANDED_OVER}
                UNION ALL
                SELECT format(
                    'ALTER TABLE %s OWNER TO %I; GRANT ALL ON %1$s TO %3$s', oid::regclass, session_user, relowner::regrole)
                FROM pg_class WHERE changed.classid = 'pg_class'::regclass AND oid = changed.objid
                    AND relrowsecurity AND relowner = {_ROLE}
                UNION ALL
                SELECT format('GRANT ALL ON %s TO %s', objid::regclass, relowner::regrole)
                FROM pg_depend JOIN pg_class s ON s.oid = objid AND relkind = 'S' JOIN (
                    SELECT oid FROM pg_class WHERE relrowsecurity AND relowner = {_ROLE}) AS t ON t.oid = refobjid
                WHERE (classid, refclassid, refobjid) = ('pg_class'::regclass, changed.classid, changed.objid)
            LOOP
                BEGIN
                    EXECUTE statement;
                EXCEPTION WHEN object_in_use OR feature_not_supported THEN
                    RAISE WARNING 'the other users get this object at the next `ringstead database user grant`';
                END;
            END LOOP;
        END LOOP;
    END $body$"""


def install_trigger(inside: Connection) -> None:
    """Install the event trigger that hands each new or altered object of this database over to the database's role.

    Does nothing if a superuser has dropped PL/pgSQL.
    """
    if not inside.query("SELECT FROM pg_extension WHERE extname = 'plpgsql'"):
        return
    # Neither check the function nor fire the trigger now: compiling it takes most of the time.
    statements = [
        "SET LOCAL check_function_bodies = off",
        "SET LOCAL session_replication_role = replica",
        _TRIGGER_FUNCTION,
    ]
    if not inside.query(f"SELECT FROM pg_event_trigger WHERE evtname = '{TRIGGER}'"):
        statements += [
            f"ALTER EXTENSION plpgsql ADD FUNCTION pg_catalog.{TRIGGER}()",
            f"CREATE EVENT TRIGGER {TRIGGER} ON ddl_command_end EXECUTE FUNCTION pg_catalog.{TRIGGER}()",
            f"ALTER EXTENSION plpgsql ADD EVENT TRIGGER {TRIGGER}",
        ]
    inside.query("; ".join(statements))


def membership(role: str, user: str) -> str:
    """Return the statements that give a user all rights. They run inside the role's database."""
    statements = [f"GRANT {identifier(role)} TO {identifier(user)}"]
    for what in ("TABLES", "SEQUENCES", "SCHEMAS"):
        statements.append(  # noqa: PERF401
            f"ALTER DEFAULT PRIVILEGES FOR ROLE {identifier(user)} GRANT ALL ON {what} TO {identifier(role)}"
        )
    return "; ".join(statements)


def share(inside: Connection, until_s: float) -> bool:
    """Grant and hand over this database's objects to its role. Returns whether all was done by the monotonic `until_s`."""
    is_granted = grant_all(inside, until_s)  # first, because a view is free only if the role can read its tables
    handed_over = inside.column(f"SELECT {_HAND_OVER} FROM {OBJECTS} WHERE {_IS_HANDED_OVER}")
    return _run_in_batches(inside, handed_over, until_s) and is_granted


def grant_all(inside: Connection, until_s: float) -> bool:
    """Grant the database's role all privileges on other roles' objects. That waits for no lock on a table.

    Returns whether all was done by the monotonic `until_s`.
    """
    statements = inside.column(
        f"SELECT format('GRANT ALL ON %s %s TO %s', kind, identity, {_ROLE}::regrole) FROM {OBJECTS}"
        f" WHERE owner <> {_ROLE} AND kind IN ('TABLE', 'SCHEMA', 'LARGE OBJECT', 'ROUTINE') AND hold <> 'private'"
    )
    return _run_in_batches(inside, statements, until_s)


def hand_over_objects_of(inside: Connection, user: str, heir: str, until_s: float) -> bool:
    """Give one role's objects to another, in small transactions. Tells whether all was done by that monotonic time."""
    statements = inside.column(
        f"SELECT format('ALTER %s %s OWNER TO %I', kind, identity, {literal(heir)}) FROM {OBJECTS}"
        f" WHERE hold = 'free' AND pg_get_userbyid(owner) = {literal(user)}"
    )
    return _run_in_batches(inside, statements, until_s)


def keep_policies_in_force(inside: Connection, user: str) -> None:
    """Make row security bind the other users before they come to own this user's tables."""
    for table in inside.column(
        f"SELECT oid::regclass FROM pg_class WHERE relrowsecurity AND pg_get_userbyid(relowner) = {literal(user)}"
        f" AND EXISTS ({_MEMBERS} AND member <> relowner)"
    ):
        inside.query(f"ALTER TABLE {table} FORCE ROW LEVEL SECURITY")


def _run_in_batches(inside: Connection, statements: Sequence[str], until_s: float) -> bool:
    """Run the statements whose objects are not in use, and tell whether that was all of them."""
    is_complete = True
    for start in range(0, len(statements), BATCH_LENGTH):
        batch = statements[start : start + BATCH_LENGTH]
        if time.monotonic() > until_s:
            return False
        if _run_unless_busy(inside, "; ".join(batch)):
            continue
        for statement in batch:
            if time.monotonic() > until_s or not _run_unless_busy(inside, statement):
                is_complete = False
    return is_complete


def _run_unless_busy(inside: Connection, statements: str) -> bool:
    """Run statements, and return True. Return False if an object stays locked for a moment, or is gone."""
    try:
        inside.query(f"SET LOCAL lock_timeout = {LOCK_WAIT_MS}; {statements}")
    except SqlError as error:
        if error.code not in _BUSY_OR_GONE:
            raise
        return False
    return True
