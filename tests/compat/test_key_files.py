"""A rotated cluster key and a list of nodes, as format 5 first stored them."""

from __future__ import annotations

import json
from pathlib import Path

from proxy.store.encryption.sealing import Sealer
from ringstead.node.keys.knowledge import Knowledge
from ringstead.settings.cluster_key import parse_key_file
from ringstead.settings.node_list import parse_node_list

SAMPLE = json.loads((Path(__file__).parent / "5" / "keys.json").read_text())


def test_each_generation_keeps_its_role_and_opens_what_it_sealed() -> None:
    generations = parse_key_file(json.dumps(SAMPLE["cluster.key"]).encode())
    keys = generations.key_set()
    assert (keys.first[0], keys.issuer[0], keys.present[0]) == (1, 2, 3)
    assert [key[0] for key in keys.accepted] == [3, 4, 2]
    assert generations.next_end_s == 1799400005 + 7 * 86400
    sealer = Sealer(generations.key_set, b"sample")
    opened = [sealer.open(bytes.fromhex(each), b"name").decode() for each in SAMPLE["sealed"]]
    assert opened == [each.id for each in generations.all[:3]]


def test_the_list_says_who_is_accepted_and_who_knows_the_key() -> None:
    nodes = parse_node_list(json.dumps(SAMPLE["nodes.json"]).encode())
    known = Knowledge(1, nodes.certificates[1], nodes, parse_key_file(json.dumps(SAMPLE["cluster.key"]).encode()))
    assert nodes.is_closed
    assert sorted(nodes.certificates) == [1, 3]
    assert nodes.addresses[3] == ("192.0.2.3", 6200)
    assert known.who_knows_present() == [2]
    assert known.who_knows([known.generations.first], only_revoked=True) == [3]
