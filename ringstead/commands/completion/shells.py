"""The exchange with bash, zsh and fish. The scripts and the protocol are click's; the commands are stand-ins."""

from __future__ import annotations

from functools import partial

import click
from click.shell_completion import CompletionItem, ShellComplete, get_completion_class

from ringstead.commands.completion.outline import cached_outline, stand_in
from ringstead.commands.groups import Group
from ringstead.commands.options import COMPLETE_VARIABLE
from ringstead.errors import UsageError


class _Root(click.Group):
    """Stands in for `ringstead`. It loads an outline only for the command that the line names."""

    def __init__(self, real: Group) -> None:
        commands = [click.Command(name, short_help=summary) for name, summary in real.summaries().items()]
        flags = [click.Option(param.opts, is_flag=True, help=getattr(param, "help", None)) for param in real.params]
        super().__init__(real.name, commands, params=flags, context_settings=real.context_settings)
        self._real = real

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if (name := args[0]) in self.commands:
            self.add_command(stand_in(name, cached_outline(name, partial(_load, self._real, name))))
        return super().resolve_command(ctx, args)


def _load(root: Group, name: str) -> click.Command:
    command = root.get_command(click.Context(root), name)
    assert command is not None, name
    return command


def _completer(root: Group, shell: str) -> ShellComplete:
    completer = get_completion_class(shell)
    if completer is None:
        raise UsageError(f"there is no completion for the shell {shell!r}; use bash, zsh or fish")
    return completer(_Root(root), {}, "ringstead", COMPLETE_VARIABLE)


def script(root: Group, shell: str) -> str:
    """The script that a shell loads. This also fills the cache, so that the first Tab is quick."""
    for name in root.summaries():
        cached_outline(name, partial(_load, root, name))
    return _completer(root, shell).source()


def answer(root: Group, shell: str) -> str:
    """The completions of the line that the script has put into the environment."""
    completer = _completer(root, shell)
    words, last = completer.get_completion_args()
    if shell == "bash":
        *words, last = _rejoined([*words, last])
    option = last[: last.find("=") + 1] if last.startswith("--") else ""
    # bash replaces only what follows the last : or =. The other shells replace the whole word.
    kept = max(last.rfind(":"), last.rfind("=")) + 1 if shell == "bash" else 0
    return "\n".join(
        completer.format_completion(CompletionItem((option + item.value)[kept:], item.type, item.help))
        for item in completer.get_completions(words, last)
    )


def _rejoined(pieces: list[str]) -> list[str]:
    """Undo bash's splitting of `admin:alice` and `--zone=z1` into three words each."""
    words: list[str] = []
    for before, piece in zip(["", *pieces], pieces, strict=False):
        if words and {before, piece} & {":", "="}:
            words[-1] += piece
        else:
            words.append(piece)
    return words
