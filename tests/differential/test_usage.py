"""Storage policies, an account's totals by policy, and quotas."""

from __future__ import annotations

import json

import pytest

from tests.differential.both import Both
from tests.support.totals import update_totals

LIMITS = ("Bytes", "Count", "Bytes-Policy-Default", "Bytes-Policy-cold", "Count-Policy-DEFAULT", "Count-Policy-Cold")
ODD_NUMBERS = ("-1", "1.5", "+5", "1e3", "5 5", "1_0", "ten", "007", "0", "9" * 30)


def settle(both: Both, *containers: str) -> None:
    """Make the totals current. Swift reports a container's totals when it is PUT, and a HEAD renews its cache."""
    for container in containers:
        both.ask("PUT", container, status=202)
        both.ask("HEAD", container)
    both.servers.ours.run(update_totals, both.servers.ours.store, both.account)
    both.ask("HEAD", "")


def limit(both: Both, name: str, value: str) -> None:
    both.ask("POST", "", headers={f"X-Account-Quota-{name}": value}, by="root", status=204)


def test_a_container_gets_its_policy_once(both):
    """Names count in any case; another one is a conflict on PUT and ignored on POST."""
    for number, name in enumerate(("cold", "COLD", "default", "Default", "", "warm", "1", "cold, default", "é")):
        both.ask("PUT", f"new{number}", x_storage_policy=name)
        both.ask("HEAD", f"new{number}")
    for method in ("PUT", "POST"):
        for name in ("cold", "default", "warm", ""):
            both.ask(method, "c", x_storage_policy=name, x_container_meta_a=method + name)
            both.ask("GET", "c")
    both.ask("PUT", "new0")
    both.ask("PUT", "new0/o", b"data", x_storage_policy="warm")
    both.ask("PUT", "c", x_storage_policy="warm", by="other")
    both.ask("PUT", "c", x_storage_policy="warm", by=None)
    both.ask("DELETE", "new1")
    both.ask("PUT", "new1", x_storage_policy="default")
    both.ask("HEAD", "new1")


def test_totals_by_policy(both):
    """A policy is shown from its first container on, and with zeros after its last."""
    both.ask("HEAD", "")
    for name in ("k1", "k2"):
        both.ask("PUT", name, x_storage_policy="cold")
        both.ask("HEAD", "")
    both.put("c/a", b"12345")
    both.put("k1/a", b"123")
    both.ask("COPY", "c/a", destination="k2/b")
    settle(both, "c", "k1", "k2")
    for query in ("", "?format=json", "?format=xml", "?limit=1", "?prefix=none"):
        both.ask("GET", query)
    for path in ("k1/a", "k1", "k2/b", "k2", "c/a", "c"):
        both.ask("DELETE", path, status=204)
        if "/" not in path:
            both.ask("HEAD", "")


@pytest.mark.parametrize("name", LIMITS)
def test_only_resellers_set_account_quotas(both, name):
    """Others can see them. An empty value and X-Remove-… remove them."""
    header, removal = f"X-Account-Quota-{name}", f"X-Remove-Account-Quota-{name}"
    for headers in ({header: "5"}, {header: "five"}, {header: ""}, {removal: "x"}, {removal: ""}):
        both.ask("POST", "", headers=headers)
    both.ask("POST", "", headers={header: "5"}, by="other")
    both.ask("POST", "c", headers={header: "5"})
    for headers in ({header: "5"}, {removal: ""}, {header: ""}, {header: "6"}, {header: "7", removal: "x"}):
        both.ask("POST", "", headers=headers, by="root", status=204)
        both.ask("HEAD", "")
    both.ask("PUT", "", headers={header: "8"}, by="root")
    both.ask("GET", "")


def test_odd_limits(both):
    """A limit is digits only, and a policy that does not exist is ignored."""
    for value in ODD_NUMBERS:
        for name in ("Bytes", "Count-Policy-Cold"):
            both.ask("POST", "", headers={f"X-Account-Quota-{name}": value}, by="root")
        for name in ("Bytes", "Count"):
            both.ask("POST", "c", headers={f"X-Container-Meta-Quota-{name}": value})
        both.ask("HEAD", "")
        both.ask("HEAD", "c")
    both.put("c/o")
    both.ask("PUT", "new", x_container_meta_quota_bytes="some")
    for by in ("owner", "root"):
        both.ask("POST", "", x_account_quota_bytes_policy_warm="1", x_account_quota_count_policy_1="x", by=by)
        both.ask("POST", "", x_account_meta_quota_count="x", by=by)
    both.ask("HEAD", "")


def test_the_older_header(both):
    """X-Account-Meta-Quota-Bytes is metadata too, and yields to the newer header."""
    both.ask("POST", "", x_account_meta_quota_bytes="5", status=403)
    both.ask("POST", "", x_remove_account_meta_quota_bytes="x", status=403)
    for headers in (
        {"X-Account-Meta-Quota-Bytes": "5"},
        {"X-Account-Meta-Quota-Bytes": "five"},
        {"X-Account-Meta-Quota-Bytes": "five", "X-Account-Quota-Bytes": "3"},
        {"X-Account-Meta-Quota-Bytes": "6", "X-Account-Quota-Bytes": ""},
        {"X-Remove-Account-Meta-Quota-Bytes": "x", "X-Account-Quota-Bytes": "3"},
        {"X-Account-Meta-Quota-Bytes": "2"},
        {"X-Account-Meta-Quota-Bytes": ""},
    ):
        both.ask("POST", "", headers=headers, by="root")
        both.ask("HEAD", "")
        both.ask("PUT", f"c/{len(both.sent)}", b"1234567")
    both.ask("POST", "", x_account_meta_quota_bytes="0", by="root")
    both.ask("POST", "", x_remove_account_quota_bytes="x", by="root")
    both.ask("PUT", "c/o", b"data", differs="Quotas")


@pytest.mark.parametrize("name", LIMITS)
def test_account_quotas_hold(both, name):
    """For uploads, copies and manifests, under the policy that they name. Resellers pass them."""
    both.ask("PUT", "k", x_storage_policy="cold")
    both.put("c/a", b"1234")
    both.put("k/a", b"1234")
    settle(both, "c", "k")
    # Swift's cache loses the totals by policy, so there it only enforces limits that one upload passes.
    limit(both, name, {"Bytes": "8", "Count": "2"}.get(name, "0"))
    for container in "ck":
        both.ask("PUT", f"{container}/b", b"1")
        both.ask("PUT", f"{container}/b", b"1", by="other")
        both.ask("PUT", f"{container}/b", b"1", by=None)
        both.ask("COPY", "c/a", destination=f"{container}/copy")
        both.ask("POST", f"{container}/a", x_object_meta_a="1", status=202)
    if name == "Bytes":
        both.ask("PUT", "c/slo?multipart-manifest=put", json.dumps([{"path": "c/a"}]), status=400, differs="Quotas")
    both.put("c/by-root", by="root")
    both.put("k/by-root", by="root")
    both.ask("COPY", "c/a", destination="k/copy-by-root", by="root", status=201)
    both.ask("PUT", "more", status=201)
    both.ask("DELETE", "c/a", status=204)
    limit(both, name, "")
    both.put("c/last")
    both.put("k/last")


def test_container_quotas_hold(both):
    """To the byte, for resellers too. Strangers do not learn of them."""
    both.put("c/a", b"1234")
    both.ask("POST", "c", x_container_meta_quota_bytes="10", x_container_meta_quota_count="2")
    settle(both, "c")
    for by in ("owner", "root", "other", None):
        both.ask("PUT", "c/b", b"1234567", by=by)
    both.put("c/b", b"123456")
    settle(both, "c")
    both.ask("PUT", "c/empty", status=413)
    both.ask("COPY", "c/a", destination="c/copy", status=413)
    both.ask("PUT", "c/link", x_symlink_target="c/a", status=413)
    both.ask("PUT", "c/slo?multipart-manifest=put", json.dumps([{"path": "c/a"}]), status=413)
    both.ask("PUT", "c/a", b"4321", status=413, differs="Quotas")
    both.ask("POST", "c", x_remove_container_meta_quota_count="x")
    both.put("c/empty", b"")
    both.ask("PUT", "c/chunked", b"1", chunked=True, status=201, differs="Quotas")
    both.ask("POST", "c", x_container_meta_quota_bytes="")
    both.put("c/more")
