"""Which entries of Swift's ACLs survive an import, and which options and logins are refused."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringstead.cli import cli
from ringstead.commands.imports.swift.names import Names
from tests.support.command_line import call

ACCOUNTS = {"AUTH_old": "AUTH_lab"}
TEMPAUTH = Names(False, ACCOUNTS, {"p": "art"}, {"old:ada": "lab:ada", "bob": "art:bob"})
KEYSTONE = Names(True, ACCOUNTS, {"p": "art"}, {"7be1": "lab:ada", "auditor": "reader"})


@pytest.mark.parametrize(
    ("names", "entry", "mapped"),
    [
        (TEMPAUTH, "old", "lab:*"),
        (TEMPAUTH, "p", "art:*"),
        (TEMPAUTH, "old%3Aada", "lab:ada"),
        (TEMPAUTH, "old:*", ""),  # tempauth knows no wildcards
        (TEMPAUTH, "old:bob", ""),  # nor users apart from projects
        (TEMPAUTH, "AUTH_old", ""),  # only its administrators
        (KEYSTONE, "old:*", "lab:*"),
        (KEYSTONE, "*:7be1", "lab:ada"),
        (KEYSTONE, "auditor", "reader"),
        (KEYSTONE, "old", ""),  # a role
        (KEYSTONE, "old:eve", ""),
        (Names(True, same=True), "x:eve", "x:eve"),
        (Names(True, same=True), "*:*", ""),
        (Names(True, same=True), "*:eve", ""),
        (Names(True, same=True), "%2Er:*", ""),
        (Names(False, same=True), "member", "member:*"),  # alone it would be a role here
        (Names(False, same=True), "a%2C.r:x", "a%2C.r:x"),
    ],
)
def test_an_entry_is_kept_only_where_it_means_the_same_people(names: Names, entry: str, mapped: str) -> None:
    """What is left out is reported, and referrers keep their order."""
    acl, lost = names.container_acl(f".r:*,{entry},.r:-bad.example")
    assert acl == ",".join(filter(None, (".r:*", mapped, ".r:-bad.example")))
    assert len(lost) == (not mapped)


def test_an_account_acl_keeps_its_levels() -> None:
    """A level without entries goes, and an ACL that is damaged grants nothing."""
    assert TEMPAUTH.account_acl('{"admin":["x"],"read-only":["p"]}') == ('{"read-only":["art:*"]}', ["x"])
    assert TEMPAUTH.account_acl("[1]") == ("", ["an ACL that is not valid JSON"])


@pytest.mark.parametrize(
    ("variables", "complaint"),
    [
        ("A=1", "sets neither"),
        ("ST_USER=a:b\nST_KEY=hush", "does not set ST_AUTH"),
        ("ST_AUTH=http://127.0.0.1:1\nST_USER=a:b", "does not set ST_KEY"),
        ("ST_AUTH=http://a:hush@127.0.0.1:1\nST_USER=a:b\nST_KEY=hush", "without a user or password"),
        ("ST_AUTH=http://[\nST_USER=a:b\nST_KEY=hush", "not the address"),
        ("OS_AUTH_URL=http://127.0.0.1:1/v2.0\nOS_USERNAME=a\nOS_PASSWORD=hush", "Keystone v2"),
        ("OS_AUTH_URL=http://127.0.0.1:1\nOS_USERNAME=a\nOS_PASSWORD=$OS_PASSWORD_INPUT", "does not set OS_PASSWORD"),
    ],
)
def test_an_incomplete_login_is_refused_without_its_secret(tmp_path: Path, variables: str, complaint: str) -> None:
    """Before any server is asked."""
    (file := tmp_path / "openrc").write_text(variables)
    done = call(cli, ("import", "swift", "--from-keys", str(file), "--to", str(file)))
    assert (done.code, complaint in done.error, "hush" in done.error) == (2, True, False), done
