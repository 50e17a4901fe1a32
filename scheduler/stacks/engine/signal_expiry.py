"""Gives a stack's resources new signal URLs in place of those that are older than the present cluster key.

Problem: other resources have the URL in their properties. If only its owner got the new one, the next update would take
them all for changed, and replace each server that has it in its user data.

Idea: the secret is replaced wherever the stack's rows have it. Nothing changes in the cloud.

Invariant: the caller has locked the root stack, and no controller works on it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.applications.stacks import StackResourceRecord
from scheduler.stacks import signal_secrets
from scheduler.stacks.sealing import Sealer, drop_unused_texts
from scheduler.stacks.state import Node, Tree, merge_data, state_place


def with_earlier_url(tree: Tree) -> list[Node]:
    """Return the resources whose signal URL is older than the present key."""
    owners = [node for node in tree.nodes.values() if node.signal_secret]
    return [node for node in owners if signal_secrets.is_earlier(tree.secrets, node.id, node.signal_secret)]


def renew_urls(connection: Connection, tree: Tree, owners: list[Node]) -> dict[str, str]:
    """Store the stack's rows with new secrets for these resources. Returns the new secrets by the old ones."""
    renewed = {node.signal_secret: signal_secrets.random_secret(tree.secrets, node.id, os.urandom) for node in owners}
    sealer = Sealer(tree.secrets, tree.stack.id)
    for node in tree.nodes.values():
        parts = {name: getattr(node.state, name) for name in ("properties", "metadata", "attributes", "reference")}
        state = replace(node.state, **with_renewed(parts, renewed))
        if state != node.state:
            sealed = sealer.seal(state_place(node.id), state.as_stored(), shares_texts=True)
            sealer.store_texts(connection, sealed.texts)
            store.change(connection, StackResourceRecord, node.id, sealed=sealed.column)
        if (data := with_renewed(node.data, renewed)) != node.data:
            merge_data(connection, tree.secrets, node.id, data, shares_texts=True)
    drop_unused_texts(connection, tree.stack.id)
    return renewed


def with_renewed(value: Any, renewed: Mapping[str, str]) -> Any:
    """Return a copy of a JSON value in whose strings the old secrets are replaced by the new ones."""
    if isinstance(value, str):
        for old, new in renewed.items():
            value = value.replace(old, new)
        return value
    if isinstance(value, dict):
        return {key: with_renewed(each, renewed) for key, each in value.items()}
    if isinstance(value, list):
        return [with_renewed(each, renewed) for each in value]
    return value
