"""`ringstead bucket default-cors`."""

import json

import pytest
import requests

from ringstead.commands.cluster.default_cors import parse_origins
from ringstead.errors import UsageError
from tests.ringstead.control_data.test_restore import run
from tests.support.waiting import until


def test_origins_are_stored_as_browsers_send_them():
    """Case, a last slash and the scheme's own port would keep an origin from ever matching."""
    given = ("HTTPS://App.example:443/, http://[::1]:8080", "https://app.example", "http://localhost:*", "*")
    assert parse_origins(given) == ("https://app.example", "http://[::1]:8080", "http://localhost:*", "*")


@pytest.mark.parametrize("word", ["", "README.md", "https://a/page", "https://*.*.a", "https://a b", "*," * 100 + "*"])
def test_what_is_no_origin_is_refused(word):
    """That includes the file names that a shell makes of an unquoted star."""
    with pytest.raises(UsageError, match="origin"):
        parse_origins((word,))


def test_running_proxies_follow_the_default(make_cluster, tmp_path):
    """It is set, shown, turned off and restored from a backup, without a restart."""
    cluster = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1")

    def allows(method):
        asked = {"Origin": "https://app.example", "Access-Control-Request-Method": method}
        return requests.options(f"{cluster.endpoint}/bucket/key", headers=asked, timeout=60).ok

    assert not allows("GET")
    run(cluster.data, "bucket", "default-cors", "https://*.example", "--read-only")
    until(lambda: allows("GET"), "the default")
    assert not allows("PUT")
    shown = json.loads(run(cluster.data, "bucket", "default-cors", "--json"))
    assert shown == {"origins": ["https://*.example"], "methods": ["GET", "HEAD"]}
    run(cluster.data, "backup", "cluster", str(tmp_path / "backup"))
    assert "no other origin" in run(cluster.data, "bucket", "default-cors", "--off")
    until(lambda: not allows("GET"), "no default")
    run(cluster.data, "restore", str(tmp_path / "backup"), "--only", "users", "--replace", "--yes")
    until(lambda: allows("GET"), "the restored default")
