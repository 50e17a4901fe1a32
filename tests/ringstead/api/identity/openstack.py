"""python-openstackclient in one process for many commands and users: starting it takes longer than ten commands."""

from __future__ import annotations

import io
import json
import logging
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, replace
from pathlib import Path


@dataclass(frozen=True)
class Openstack:
    """The `openstack` command with some environment."""

    process: subprocess.Popen
    variables: dict[str, str]

    def using(self, variables: dict[str, str]) -> Openstack:
        """With another environment."""
        return replace(self, variables=variables)

    def run(self, command: str) -> tuple[int, str, str]:
        """Exit code, output and errors."""
        print(json.dumps([shlex.split(command), self.variables]), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def __call__(self, command: str) -> str:
        """The output of a command that must succeed."""
        code, output, errors = self.run(command)
        assert not code, f"{command}: {errors}"
        return output.strip()

    def json(self, command: str):
        """Its output, parsed."""
        return json.loads(self(f"{command} -f json"))

    def column(self, command: str, name: str = "Name") -> list[str]:
        """One column of a list, sorted."""
        return sorted(row[name] for row in self.json(command))

    def fails(self, command: str) -> str:
        """The errors of a command that must fail."""
        code, output, errors = self.run(command)
        assert code, f"{command}: {output}"
        return errors


@contextmanager
def openstack(folder: Path, variables: dict[str, str]) -> Iterator[Openstack]:
    """With `folder` as its home and working directory."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-P", __file__], cwd=folder, env={"HOME": str(folder)}, **pipes) as process:
        yield Openstack(process, variables)


def _serve() -> None:
    from openstackclient.shell import OpenStackShell
    from osc_lib.clientmanager import ClientCache, ClientManager

    home = os.environ["HOME"]
    for line in sys.stdin:
        words, variables = json.loads(line)
        os.environ.clear()
        os.environ.update(variables, HOME=home)
        logging.root.handlers.clear()
        for manager in (ClientManager, *ClientManager.__subclasses__()):
            for cache in vars(manager).values():
                if isinstance(cache, ClientCache):
                    cache._handle = None  # it would keep the first user's clients
        with redirect_stdout(io.StringIO()) as output, redirect_stderr(io.StringIO()) as errors:
            try:
                code = OpenStackShell().run(words)
            except SystemExit as ended:
                code = ended.code
        print(json.dumps([code, output.getvalue(), errors.getvalue()]), flush=True)


if __name__ == "__main__":
    _serve()
