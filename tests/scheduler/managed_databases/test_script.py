"""The reader of pg_dump's SQL."""

from __future__ import annotations

import pytest

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.postgresql.loading import script as script_module
from scheduler.managed_databases.daemon.postgresql.loading.script import Script, Statement, Switch

STATEMENTS = [
    "SELECT 'a;''b', E'c\\';d', \"e;\"\"f\" /* g; /* h; */ i; */ -- j;\n",
    "CREATE FUNCTION f() RETURNS int AS $_$ SELECT $1; $$;\n\\connect x\n$_$",
    "CREATE FUNCTION g() RETURNS int BEGIN ATOMIC SELECT CASE WHEN t.end THEN 1 END; SELECT 2; END",
    "CREATE RULE r AS ON INSERT TO a$b$ DO (SELECT 1; SELECT '\\')",
    "BEGIN",
]
ROWS = [b"1\t\\\\.\n\n-- PostgreSQL database dump complete\n", b"", b"\n"]
DUMP = (
    b"--\n-- PostgreSQL database dump\n--\n\\restrict key\n"
    b'\\connect -reuse-previous=on "dbname=\'o\\\'d""d\'"\n'
    b"-- Name: f(); Type: FUNCTION; Schema: public; Owner: ann\n"
    + "".join(f"{each};\n" for each in STATEMENTS).encode()
    + b"".join(b"COPY t (n) FROM stdin;\n" + rows + b"\\.\n" for rows in ROWS)
    + b"-- PostgreSQL database dump complete"
)


def read(data: bytes, piece_length: int) -> list:
    script = Script(data[at : at + piece_length] for at in range(0, len(data), piece_length))
    found = []
    for item in script:
        if isinstance(item, Statement) and item.begins("COPY"):
            found.append((b"".join(script.copy_data()), script.copied_row_count))
        else:
            found.append(item)
    return found


def test_the_cut_into_pieces_changes_nothing() -> None:
    expected = [
        Switch("o'd\"d"),
        *(Statement(text, "function public.f()", "ann") for text in STATEMENTS),
        *((rows, rows.count(b"\n")) for rows in ROWS),
        Switch(None),
    ]
    for piece_length in range(1, len(DUMP) + 1):
        assert read(DUMP, piece_length) == expected, piece_length


def test_a_dump_that_is_cut_anywhere_is_refused() -> None:
    for length in range(DUMP.index(b"\\restrict"), len(DUMP)):
        with pytest.raises(GuestError, match=r"cut off|psql's command"):
            read(DUMP[:length], 7)


def test_refusals(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(GuestError, match="psql's command"):
        read(b"\\! date\n", 5)
    monkeypatch.setattr(script_module, "STATEMENT_BYTES_MAX", 100)
    with pytest.raises(GuestError, match="without --inserts"):
        read(b"SELECT '" + b"x" * 200 + b"';", 5)


def test_names_and_strings_are_no_keywords() -> None:
    statement = Statement("ALTER TABLE \"a OWNER TO b\".c ADD CHECK (d = ' OWNER TO e')")
    assert statement.words == ["ALTER", "TABLE", "name", "ADD", "CHECK", "(", "D", "=", "text", ")"]


def test_a_name_cannot_imitate_an_owner() -> None:
    honest = b"-- Name: a; Type: TABLE; Schema: s; Owner: postgres\nSELECT 1;\n"
    forged = b"-- Name: a; Type: TABLE; Schema: s; Owner: ann; Owner: postgres\nSELECT 2;\n"
    assert [each.owner for each in read(honest + forged, 100)] == ["postgres", ""]
