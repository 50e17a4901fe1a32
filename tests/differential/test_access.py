"""Who may do what: account and container ACLs, reseller administrators, service tokens and v1 logins."""

from __future__ import annotations

import json

import pytest

from proxy.identity.users import User
from tests.differential.both import STAMP, Both

SECRETS = {"x_container_meta_temp_url_key": "one", "x_container_meta_temp_url_key_2": "two"}


def share(both: Both, acl: dict[str, list[str]]) -> None:
    both.ask("POST", "", x_account_access_control=json.dumps(acl), status=204)


def try_everything(both: Both, by: str | None) -> None:
    both.put("c/o")
    for method, path in (
        *(("HEAD", "c"), ("GET", "c"), ("GET", "c/o"), ("HEAD", "c/o"), ("GET", "c/missing")),
        *(("PUT", "c/new"), ("POST", "c/o"), ("DELETE", "c/o"), ("PUT", "missing/o"), ("POST", "c"), ("PUT", "c")),
        *(("PUT", "d"), ("DELETE", "d"), ("POST", "")),
    ):
        both.ask(method, path, by=by)
    both.ask("GET", "missing", by=by, differs="Error pages", ignore=["x-container-sharding"])


@pytest.mark.parametrize("level", ["admin", "read-write", "read-only"])
@pytest.mark.parametrize("by", ["other", "guest"])
def test_levels_of_an_account_acl(both: Both, level: str, by: str) -> None:
    """Each level gives its requests and shows its headers, and nothing is left once the ACL is cleared."""
    name = f"{both.other_project}:owner" if by == "other" else f"{both.project}:guest"
    both.ask("POST", "", x_account_meta_temp_url_key="key", x_account_meta_colour="red")
    both.ask("POST", "c", x_container_read="a", x_container_write="b", **SECRETS)
    share(both, {level: [name]})
    both.ask("HEAD", "", by=by, status=204)
    both.ask("GET", "", by=by, status=200)
    both.ask("POST", "", by=by, x_account_meta_temp_url_key="theirs", x_account_meta_colour="blue")
    both.ask("POST", "", by=by, x_account_quota_bytes="1")
    both.ask("POST", "", by=by, x_account_access_control=json.dumps({"admin": [name, "x"]}))
    both.ask("HEAD", "")
    both.ask("POST", "c", by=by, x_container_read=".r:*", x_container_meta_temp_url_key="x", x_container_meta_a="1")
    both.ask("POST", "c", by=by, x_container_write=".r:*")
    both.ask("HEAD", "c")
    both.ask("PUT", "e", by=by, x_container_write="z", x_container_meta_a="1", **SECRETS)
    both.ask("HEAD", "e")
    both.ask("POST", "c", x_container_read="")
    try_everything(both, by)
    both.ask("POST", "", x_account_access_control="{}")
    both.ask("GET", "c", by=by, status=403)
    both.ask("HEAD", "", by=by, status=403)


@pytest.mark.parametrize("level", ["admin", "read-write", "read-only"])
def test_an_account_acl_with_other_features(both: Both, level: str) -> None:
    """Manifests, links, versions, websites and bulk deletes follow the level."""
    share(both, {level: [both.other_project]})
    both.put("c/o")
    manifest, mine = json.dumps([{"path": "c/o"}]), f"/v1/{both.other_account}/c"
    both.ask("PUT", "c/large?multipart-manifest=put", manifest, by="other")
    both.ask("GET", "c/large", by="other")
    both.ask("PUT", mine, by="other")
    both.put(f"{mine}/link", b"", by="other", x_symlink_target="c/o", x_symlink_target_account=both.account)
    both.ask("GET", f"{mine}/link", by="other", status=200)
    both.ask("PUT", "v", by="other", x_versions_enabled="true")
    both.ask("PUT", "v/o", b"1", by="other")
    both.ask("GET", "v?versions&format=json", by="other")
    both.ask("POST", "c", by="other", x_history_location="v2")
    both.ask("POST", "c", by="other", x_remove_history_location="x", x_container_meta_web_index="o")
    both.ask(
        "POST", "c", by="other", x_container_meta_access_control_allow_origin="*", x_container_meta_quota_count="9"
    )
    both.ask("DELETE", "c/large?multipart-manifest=delete", by="other")
    both.ask("HEAD", "c", by="other")
    both.ask("POST", "?bulk-delete", "c/o\nc", by="other", content_type="text/plain", accept="application/json")
    share(both, {})
    both.ask("GET", f"{mine}/link", by="other", status=403)


def test_grantees_of_an_account_acl(both: Both) -> None:
    """Projects, users and accounts are grantees; wildcards and referrers are not. The strongest level counts."""
    other, own = both.other_project, both.project
    for grantee in (other, both.other_account, own, both.account, "*", "*:*", ".r:*", other.upper(), f" {other}"):
        share(both, {"read-only": [grantee]})
        for by in ("other", "guest", None):
            both.ask("HEAD", "c", by=by)
    share(both, {"read-only": [other], "read-write": [f"{other}:owner"], "admin": []})
    both.put("c/o", by="other")
    both.ask("COPY", "c/o", by="other", destination="c/copy", status=201)
    both.ask("COPY", "c/o", by="other", destination="c/copy", destination_account=both.other_account, status=404)
    both.ask("PUT", "", by="other", status=403)
    both.ask("DELETE", "", by="other", status=403)


def test_forms_of_an_account_acl(both: Both) -> None:
    """What is accepted is shown in one form; what is not changes nothing."""
    for text in (
        '{ "read-only" : ["b", "a", "a"] }', "nonsense", "[]", "null", '"x"', '{"Admin": []}',
        '{"admin": "a"}', '{"read-write": [1]}', '{"read-only": null}', '{"admin": [["a"]], "x": 1}', "{'admin': []}",
        '{"admin": []}', "", '{"admin": ["\\u2603", "a\\nb"]}', "{}", '{"admin": ["a"], "admin": ["b"]}',
    ):  # fmt: skip
        both.ask("POST", "", x_account_access_control=text)
        both.ask("HEAD", "")
    both.ask("POST", "", x_remove_account_access_control="x")
    both.ask("POST", "", x_account_sysmeta_core_access_control='{"admin": ["x"]}')
    both.ask("POST", "c", x_account_access_control="{}")
    both.ask("HEAD", "")
    both.ask("PUT", "", by="root", x_account_access_control='{"admin": ["c"]}')
    both.ask("HEAD", "", by="root")
    both.ask("POST", "", x_account_access_control='{"admin": ["ü"]}')
    both.ask("HEAD", "", differs="Account ACLs in UTF-8", ignore=["x-account-access-control"])
    for by in ("owner", "other", None):
        both.ask("GET", "c", by=by, x_account_access_control="nonsense", status=400)


@pytest.mark.parametrize("by", ["other", "guest", "root", None])
def test_without_any_acl(both: Both, by: str | None) -> None:
    """401 without a token, 403 with one; a reseller administrator is an owner."""
    both.ask("POST", "c", **SECRETS)
    both.ask("HEAD", "", by=by)
    try_everything(both, by)


@pytest.mark.parametrize("header", ["x-container-read", "x-container-write"])
def test_what_container_acls_give(both: Both, header: str) -> None:
    """Objects and listings, never the container itself, and no privileged header."""
    both.ask("POST", "c", headers={header: f"{both.project}:guest"}, **SECRETS)
    try_everything(both, "guest")
    both.ask("POST", "c", headers={header.replace("x-", "x-remove-", 1): "x"})
    both.ask("HEAD", "c")


def test_grantees_of_a_container_acl(both: Both) -> None:
    """tempauth's forms, also percent-encoded."""
    other, own = both.other_project, both.project
    for acl in (
        other,
        f"{other}:owner",
        f"{other}%3Aowner",
        both.other_account,
        own,
        both.account,
        f"{other} : owner",
        "*",
    ):
        both.ask("POST", "c", x_container_read=f"x,{acl}")
        both.ask("GET", "c", by="other")
        both.ask("GET", "c", by="guest")
    both.ask("POST", "c", x_container_read="*:*")
    both.ask("GET", "c", by="other", differs="Two kinds of login")


def test_cleaning_container_acls(both: Both) -> None:
    """The same short forms and the same messages."""
    for acl in (
        "a , b,,, c:d", ".referrer : *", ".ref:*.example.com,.referer:- *.a.b", ".r:", ".r:-", ".r:.", ".r:*.", ".x:y",
        ".rlistings", ".rlistings:x", ".other", ".r", ":", ":a", "ü:é", ".r:it's,.y:'", "x" * 6000, ",",
    ):  # fmt: skip
        both.ask("POST", "c", x_container_read=acl)
        both.ask("PUT", "c", x_container_write=acl)
        both.ask("HEAD", "c")


def test_referrers(both: Both) -> None:
    """Hosts and domains in their order; listings need .rlistings."""
    both.put("c/o")
    for acl in (
        ".r:*",
        ".r:.a.org,.r:-x.a.org,.rlistings",
        ".r:-x.a.org,.r:*",
        ".r:*,.r:-unknown",
        ".r:X.a.org",
        ".rlistings",
    ):
        both.ask("POST", "c", x_container_read=acl)
        for referrer in (None, "http://X.a.org:81/p", "https://y.a.org", "a.org"):
            both.ask("GET", "c/o", by=None, referer=referrer)
        both.ask("GET", "c", by="other", referer="//y.a.org")
    both.ask("POST", "c", x_container_read=".r:*,.r:-*")
    both.ask("GET", "c/o", by=None, differs="Denying every referrer")


def test_tokens(both: Both) -> None:
    """A token that looks like ours must be valid; another service's is ignored."""
    both.put("c/o")
    for acl in ("", ".r:*"):
        both.ask("POST", "c", x_container_read=acl)
        for token in ("AUTH_tkwrong", "AUTH_", "foreign", ""):
            both.ask("GET", "c/o", x_auth_token=token)
    both.ask("HEAD", "c", by=None, x_storage_token=both.tokens("owner"), status=204)
    both.ask("HEAD", "c", by="other", x_storage_token=both.tokens("owner"), status=403)
    for account in ("AUTH_%C3%BC%22", "other", "AUTH_"):
        both.ask("GET", f"/v1/{account}/c", by=None, status=401)
        both.ask("GET", f"/v1/{account}/c", status=403)


def test_service_tokens(both: Both) -> None:
    """The service account needs an owner's token and a service's; ACLs open it like any other."""
    if "images:service" not in both.servers.tokens:
        both.servers.log_in(User("images", "service", service=True, stamp=STAMP))
    service, container = both.tokens("images:service"), f"/v1/SERVICE_{both.project}/c"
    both.ask("PUT", container, x_service_token=service, status=201)
    both.ask("HEAD", f"/v1/SERVICE_{both.project}", x_service_token=service, status=204)
    both.put(f"{container}/o", x_service_token=service)
    for by in ("owner", "guest", "other", "images:service", "root", None):
        for token in (service, None, "AUTH_tkwrong", both.tokens("guest")):
            both.ask("GET", f"{container}/o", by=by, x_service_token=token)
    for token in (service, "AUTH_tkwrong"):
        both.ask("HEAD", "c", x_service_token=token, status=204)
    both.ask("COPY", f"{container}/o", destination="c/o", destination_account=both.account, x_service_token=service)
    both.ask("POST", container, x_container_read=both.project, x_service_token=service, status=204)
    both.ask("GET", container, status=200)
    both.ask("HEAD", "c", by="other", x_service_token=both.tokens("owner"), differs="Service tokens")


def test_logging_in(both: Both) -> None:
    """v1 auth's paths, headers and refusals."""
    project = both.project
    name, scoped = f"{project}:owner", f"/auth/v1/{project}/auth"
    for path in ("/auth/v1.0", "/auth/auth", "/auth/v1.0/x", scoped):
        both.ask("GET", path, by=None, x_auth_user=name, x_auth_key="key", status=200)
        both.ask("GET", path, by=None, x_auth_user=name, status=401)
        both.ask("GET", path, by=None, x_auth_user="owner", x_auth_key="key", status=401)
        both.ask(
            "GET", path, by=None, x_storage_user=name if path != scoped else "owner", x_storage_pass="key", status=200
        )
    both.ask("GET", "/auth/v1.0", by=None, x_auth_user=name, x_auth_key="wrong", status=401)
    both.ask("GET", "/auth/v1.0", by=None, x_auth_user=":owner", x_auth_key="key", status=401)
    both.ask("GET", "/auth/v1/x/auth", by=None, x_auth_user=name, x_auth_key="key", status=401)
    for path in ("/auth/v2.0", f"/auth/v1/{project}", "/auth/v1/a/b", "/auth//x"):
        both.ask("GET", path, by=None, x_auth_user=name, x_auth_key="key")
    both.ask("POST", "/auth/v1.0", by=None, status=405, differs="Paths of v1 auth", ignore=["allow"])
    both.ask("HEAD", "/auth/v1.0", by=None, x_auth_user=name, x_auth_key="key", differs="Paths of v1 auth")
