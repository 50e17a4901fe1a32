"""The rules of the table of storage policies."""

from __future__ import annotations

import pytest

from proxy.store.model import NoSuchPolicy, PolicyRefused
from proxy.store.policies.policy import StoragePolicy
from proxy.store.storage_classes.policy_table import PolicyTable, pack_table, unpack_table
from ring.layouts import Layout
from tests.support.bodies import CODED

TABLE = PolicyTable().with_policy(CODED, "STANDARD_IA")


@pytest.mark.parametrize(
    ("name", "storage_class", "reason"),
    [
        ("CODED", "", "never change"),
        ("Default", "", "built-in"),
        ("a b", "", "letters"),
        ("other\n", "", "letters"),
        ("other", "STANDARD", "is one of"),
        ("other", "STANDARD_IA", "belongs to the policy coded"),
    ],
)
def test_a_policy_that_would_be_ambiguous_is_refused(name, storage_class, reason):
    """Names and storage classes each mean one policy."""
    with pytest.raises(PolicyRefused, match=reason):
        TABLE.with_policy(StoragePolicy(name, Layout(2, 1)), storage_class)


def test_creating_the_same_policy_again_changes_nothing():
    """So a command whose answer was lost can be repeated."""
    assert TABLE.with_policy(CODED, "STANDARD_IA") == TABLE


def test_a_deleted_name_comes_back_only_with_its_layout():
    """Buckets still show that name. The storage class is free at once."""
    deleted = unpack_table(pack_table(TABLE.without("Coded")))
    with pytest.raises(NoSuchPolicy):
        deleted.for_class("STANDARD_IA")
    with pytest.raises(PolicyRefused, match=r"was 4\+2"):
        deleted.with_policy(StoragePolicy("coded", Layout(2, 1)))
    assert deleted.with_policy(CODED, "STANDARD_IA") == TABLE


def test_the_default_and_the_built_in_policy_are_not_deleted():
    """New buckets always have a policy to get."""
    for name in ("coded", "default"):
        with pytest.raises(PolicyRefused):
            TABLE.with_default("coded").without(name)
