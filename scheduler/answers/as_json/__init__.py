"""The types of answers as commands get them: the JSON of the controller's socket, which `--json` prints.

Problem: mypy can't check a command that indexes plain dictionaries. But importing the dataclasses of an answer takes
several times as long as a command's whole start, and the released JSON of many answers has another shape than theirs.

Idea: a `TypedDict` describes the JSON, and a request class names it as its second type argument, so `Controller.send`
returns it. Commands import these types only under `TYPE_CHECKING`, so they cost nothing at run time.

A type has only the keys that commands read. A key is `NotRequired` if some answers or earlier releases lack it.

Invariant: each type fits what the controller writes. `tests/ringstead/services/test_json_answers.py` checks that.
"""
