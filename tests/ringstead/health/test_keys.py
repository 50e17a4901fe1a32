"""What `status` says about nodes that are shut out, and about the cluster key."""

from __future__ import annotations

from dataclasses import replace

from proxy.monitoring.health.verdict import Level
from ringstead.health.keys import key_findings
from ringstead.node.certificates import Authority, fingerprint, new_key_pair
from ringstead.node.keys.knowledge import Knowledge
from ringstead.node.record import Place, Record
from ringstead.settings.key_generations import Generation, Generations, Stage
from ringstead.settings.node_list import NodeList

KEY = bytes(32)
RECORD = Record(3)
NODES = NodeList(is_closed=True)
for number in (1, 2, 3):
    RECORD = RECORD.with_node(Place(f"192.0.2.{number}", 6200, 1, number), [])
    NODES = NODES.with_certificate(number, Authority(KEY).for_member(new_key_pair()[0], [f"192.0.2.{number}"]))
WELL = Knowledge(1, NODES.certificates[1], NODES, Generations.of_key(KEY)).following(RECORD)


def said(known: Knowledge, record: Record = RECORD, answering: frozenset[int] = frozenset({2, 3})) -> dict[str, Level]:
    return {each.text: each.level for each in key_findings(known, record, set(answering), is_refused=False)}


def rotated(known: Knowledge, stage: Stage, *, has_ended_earlier: bool = False) -> Knowledge:
    made = Generation(2, b"2" * 32, stage, 1, 3600, 86400, has_ended_earlier, known.nodes.ended_serials)
    return known.with_generation(made)


def test_a_node_that_has_left_is_advice_until_the_new_key_is_active() -> None:
    assert said(WELL) == {}
    record, known = RECORD.without(3), WELL.without([3])
    knows, unfinished = (
        "the removed n3 still knows the present cluster key",
        "the rotation of the cluster key is not finished",
    )
    assert said(known, record) == {knows: Level.WELL}
    assert said(rotated(known, Stage.STAGED), record) == {knows: Level.WELL, unfinished: Level.ATTENTION}
    assert said(rotated(known, Stage.RENEWED), record) == {
        "the earlier CA and its tokens end on 1970-01-02 01:00 UTC": Level.WELL
    }
    assert said(rotated(known, Stage.RENEWED, has_ended_earlier=True), record) == {}


def test_a_node_that_is_revoked_after_a_rotation_knows_the_new_key() -> None:
    known = rotated(WELL, Stage.RENEWED, has_ended_earlier=True)
    assert said(known.with_nodes(known.nodes.without(3, is_revoked=True))) == {
        "n3 (192.0.2.3) is shut out": Level.ATTENTION,
        "the revoked n3 still knows the present cluster key": Level.ATTENTION,
    }


def test_an_open_list_is_a_warning_only_while_it_waits_for_a_node_that_is_down() -> None:
    known = WELL.with_nodes(replace(WELL.nodes, is_closed=False))
    assert said(known) == {}
    assert list(said(known, answering=frozenset({2}))) == [
        "nodes accept whoever has the cluster key until they have met n3"
    ]


def test_a_refused_node_prints_the_command_that_admits_it() -> None:
    (finding,) = key_findings(WELL, None, set(), is_refused=True)
    assert f"`ringstead node admit n1 {fingerprint(WELL.certificate)}`" in finding.remedy
