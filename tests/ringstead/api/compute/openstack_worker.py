"""Runs `openstack` for each line of standard input, and answers with a line of JSON. Its imports take seconds, once."""

from __future__ import annotations

import contextlib
import io
import json
import logging
import shlex
import sys

from openstackclient.shell import main

if __name__ == "__main__":
    for line in sys.stdin:
        logging.getLogger().handlers.clear()
        with contextlib.redirect_stdout(io.StringIO()) as output, contextlib.redirect_stderr(output):
            try:
                code = main(shlex.split(line))
            except SystemExit as error:
                code = error.code
        sys.stdout.write(json.dumps([code, output.getvalue()]) + "\n")
        sys.stdout.flush()
