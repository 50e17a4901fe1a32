"""What a caller learns about a name that only another project has."""

import pytest

from scheduler.errors import ErrorKind, ServiceError
from scheduler.requests import servers
from scheduler.service.service import Caller
from tests.scheduler.served import served_cloud


@pytest.mark.medium
async def test_only_administrators_learn_which_project_has_a_name(tmp_path):
    """Members get the answer for an unknown name."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.create("web")
        for name, admin, expected in (
            ("web", True, "there is no server 'web' in project other, but project demo has one"),
            ("web", False, "there is no server 'web'"),
            ("mail", True, "there is no server 'mail'"),
        ):
            with pytest.raises(ServiceError) as raised:
                await cloud.service.ask(Caller("ann", "other", admin), servers.DeleteServer(name, "other"))
            assert (raised.value.kind, str(raised.value)) == (ErrorKind.NOT_FOUND, expected)
