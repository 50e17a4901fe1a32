"""The words that users see for the stages of tasks."""

from scheduler.lifecycle.machine import MACHINES
from scheduler.lifecycle.stage_words import ONLY_STAGE, STAGE_WORDS, stage_text


def test_every_stage_has_words() -> None:
    """No stage shows its stored name, and no words are left over."""
    stages = {(kind, stage) for kind, machine in MACHINES.items() for stage in machine.stages}
    assert [(kind, stage) for kind, stage in stages if stage_text(kind, stage) in ("", stage)] == []
    worded = {(kind, stage) for kind, words in STAGE_WORDS.items() for stage in words}
    assert worded == {(kind, stage) for kind, stage in stages if stage != ONLY_STAGE}


def test_a_stage_of_a_newer_controller_keeps_its_name() -> None:
    """A command may be older than the controller."""
    assert stage_text("build", "polish") == stage_text("new-kind", "polish") == "polish"
