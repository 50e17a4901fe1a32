"""A database of each earlier version opens whole."""

from __future__ import annotations

from pathlib import Path

import pytest
from alembic import command
from alembic.config import Config
from sqlalchemy import Engine, text

import scheduler.migrations
from scheduler.records import store
from scheduler.records.schema import migrate, sqlite_url
from scheduler.records.types import ServerRecord, ServerState, SnapshotRecord, VolumeRecord, VolumeState
from scheduler.sql.database import open_engine

RELEASED = "0003"
ROWS = """
INSERT INTO servers VALUES ('s1', 'web', 'demo', 'active', 512, 1, 1024, 'd1', 'small', 2.0, 'i1', '', 'r1z1', '', 0,
    'p1', 'h1', 'lan', '', '{"required_traits": ["x"]}');
INSERT INTO volumes VALUES ('v1', 'data', 'demo', 'in-use', 1024, 2.0, '', '', 'sr1', 'p1', 's1', 'xvdb', '', '');
INSERT INTO snapshots VALUES ('n1', 'before', '', 'v1', 1024, 'p1', 2.0)
"""


@pytest.fixture
def released(tmp_path: Path) -> Engine:
    """A database as the released version left it, with a server, a volume and a snapshot."""
    engine = open_engine(sqlite_url(tmp_path / "controller.db"))
    with engine.begin() as connection:
        config = Config()
        config.set_main_option("script_location", str(Path(scheduler.migrations.__file__).parent))
        config.attributes["connection"] = connection
        command.upgrade(config, RELEASED)
        for row in ROWS.split(";"):
            connection.execute(text(row.replace(":", "\\:")))
    return engine


@pytest.mark.medium
def test_what_is_recorded_stays(released: Engine) -> None:
    """Every record is as it was; what was not recorded then is unknown."""
    with released.begin() as connection:
        migrate(connection)
        [server] = store.all_of(connection, ServerRecord)
        [volume] = store.all_of(connection, VolumeRecord)
        [snapshot] = store.all_of(connection, SnapshotRecord)
    assert (server.name, server.state, server.options) == ("web", ServerState.ACTIVE, {"required_traits": ["x"]})
    assert (server.host_id, server.vm_uuid) == ("h1", "")
    assert (volume.state, volume.device, volume.disk_uuid) == (VolumeState.IN_USE, "xvdb", "")
    assert (snapshot.volume_id, snapshot.disk_uuid) == ("v1", "")
    released.dispose()
