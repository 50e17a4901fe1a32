"""The class of every command group: help that is arranged by task, and `create` and `delete` for `add` and `remove`.

A command's summary is the first sentence of its docstring. It is never cut off; a test checks that it fits one line.

Synonyms go one way only. `floating-ip remove` could be read as `detach`, so it must not delete the address.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

import click

SYNONYMS: Final = {"create": "add", "delete": "remove"}
ALIGNED_LENGTH_MAX: Final = 20
"""A longer name widens only its own section of the help."""


def canonical_name(word: str, names: Collection[str]) -> str:
    """Return the command that `word` means: `add-disk` for `create-disk`. A command of that very name always wins."""
    verb, dash, noun = word.partition("-")
    meant = SYNONYMS.get(verb, verb) + dash + noun
    return meant if word not in names and meant in names else word


def first_sentence(text: str) -> str:
    """Return the first sentence of a help text, on one line."""
    paragraph = text.partition("\n\n")[0]
    line = " ".join(paragraph.split())
    sentence, stop, _ = line.partition(". ")
    return sentence + stop.strip()


class Group(click.Group):
    """A command group with synonyms, and with its help in sections.

    `sections` maps each heading of the help to the names of its commands, separated by spaces.

    `more` imports further commands. It is called only for an unknown name or a list of all, so the others start sooner.
    """

    group_class: type[click.Group] | type[type] | None = type

    def __init__(
        self,
        *args: Any,
        sections: Mapping[str, str] | None = None,
        more: Callable[[], list[click.Command]] = list,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._sections = sections or {}
        self._more = more

    def all_commands(self) -> Mapping[str, click.Command]:
        """Import the commands of `more`, and return all commands by name."""
        for command in self._more():
            self.add_command(command)
        return self.commands

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted(self.all_commands())

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return self.commands.get(cmd_name) or self.commands.get(canonical_name(cmd_name, self.all_commands()))

    def summaries(self) -> dict[str, str]:
        """Return the summary of each command that is not hidden."""
        return {
            name: command.short_help or first_sentence(command.help or "")
            for name, command in self.all_commands().items()
            if not command.hidden
        }

    def sections(self) -> dict[str, list[str]]:
        """Return the visible commands by heading. Those that no section names come last."""
        sections = {heading: names.split() for heading, names in self._sections.items()}
        if rest := sorted(set(self.summaries()).difference(*sections.values())):
            sections["Other commands" if sections else "Commands"] = rest
        return sections

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        summaries = self.summaries()
        width = max((len(name) for name in summaries if len(name) <= ALIGNED_LENGTH_MAX), default=0)
        for heading, names in self.sections().items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in names], col_max=formatter.width)
        accepted = [
            f"`{word}` for `{verb}`" for word, verb in SYNONYMS.items() if canonical_name(word, summaries) != word
        ]
        if accepted:
            formatter.write_paragraph()
            formatter.write_text(f"You can write {' and '.join(accepted)}.")
