"""Lets a test replace an action in every stage that has it: `monkeypatch.setitem(ACTIONS, name, other)`."""

from __future__ import annotations

from collections import UserDict
from dataclasses import replace

from scheduler.tasks.task_kinds import Action, all_kinds

ACTION_NAMES = {
    kind.name: {name: stage.action.__name__ for name, stage in kind.stages.items()} for kind in all_kinds().values()
}
"""The name of each stage's own action, by kind and stage."""


class _Actions(UserDict[str, Action]):
    def __setitem__(self, name: str, action: Action) -> None:
        self.data[name] = action
        for kind, names in ACTION_NAMES.items():
            stages = all_kinds()[kind].stages
            assert isinstance(stages, dict)
            stages.update({key: replace(stages[key], action=action) for key in names if names[key] == name})


_OWN = {stage.action for kind in all_kinds().values() for stage in kind.stages.values()}
ACTIONS = _Actions({action.__name__: action for action in _OWN})
assert len(ACTIONS) == len(_OWN), "two actions have the same name"
