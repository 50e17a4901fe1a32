"""Whether and where `ringstead up` serves the console."""

from __future__ import annotations

import socket

import pytest

from ringstead.errors import ClusterBusy
from ringstead.one_machine.http_service import api_url, set_up_api
from ringstead.one_machine.layout import DataDirectory, Shape


def test_a_taken_port_stops_the_start_only_if_it_was_asked_for(tmp_path):
    """Else the next free one is used; switched off, the service stays off and keeps its settings."""
    directory = DataDirectory(tmp_path)
    directory.config_dir.mkdir()
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        shape = Shape(port=taken - 1)
        with pytest.raises(ClusterBusy, match="--api-port"):
            set_up_api(directory, None, taken, shape)
        [note] = set_up_api(directory, None, None, shape)
    url = api_url(directory)
    assert f"port {taken} is in use" in note
    assert int(url.rpartition(":")[2]) > taken
    for wanted, expected in ((False, ""), (None, ""), (True, url), (None, url)):
        set_up_api(directory, wanted, None, shape)
        assert api_url(directory) == expected
