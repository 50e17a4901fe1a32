"""A copy of a removed node's folder loses all access through a rotation, and no client notices."""

from __future__ import annotations

import itertools
import json
import re
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from ringstead.settings.cluster_key import load_key_generations
from tests.databases.client import SMALL, Client, set_up
from tests.nodes.checker import Checker
from tests.nodes.cloud_site import CloudNode, CloudSite, open_cloud_site
from tests.nodes.copied_node import S3_PORT, TCP_SERVICES, UDP_SERVICES, CopiedNode, clients_ca_file, signal_status
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only, pytest.mark.timeout(3600)]

ADDRESS = "10.231.0.100"
"""The cluster's."""
BUCKET = "encrypted"
SHUT_OUT_S = 60
LATE_S_MAX = 15
"""How long after the stated time the last process may still accept an earlier key."""
NODES = ("n1", "n2", "n3")
CONNECTIONS = {f"{node} {service}" for node in NODES for service in (*TCP_SERVICES, *UDP_SERVICES)}
SIGNATURES = {f"{node} {kind}" for node in NODES for kind in ("Swift token", "API token", "certificate")}
SECRETS = {"object", "access key", "signal URL"}


@dataclass(frozen=True)
class Written:
    """One secret of each kind. The fields are the arguments of `CopiedNode.opened`."""

    bucket: str
    object_name: str
    access_key: str
    signal_url: str


class Users:
    """The users of the cloud: S3 clients, a shell in a guest, a database's client, and a sender of signals."""

    def __init__(self, site: CloudSite, folder: Path) -> None:
        self._site = site
        self._one = one = site.nodes[0]
        self._template = folder / "stack.yaml"
        self._handles: list[str] = []
        self._turns = itertools.count()
        self.counts: dict[str, int] = {}
        site.add_guest()
        set_up(lambda line: line.startswith(("database", "flavor")) and one(line))
        self._database = json.loads(one(f"database create shop {SMALL} --wait --json"))
        self._client = Client(site.hosts.switch.namespaces.pid, folder, self._database["login"])
        self._client.column(self._database, "CREATE TABLE numbers (number serial PRIMARY KEY)")
        until(lambda: one.json("database show shop")["repository"]["latest_s"], "the first backup", poll_s=5)
        endpoints = [f"https://{address}:{S3_PORT}" for address in (ADDRESS, *(node.address for node in site.nodes))]
        self.s3 = Checker(site, site.credentials() | {"AWS_CA_BUNDLE": str(clients_ca_file(site))}, endpoints)
        self.s3.before_each_request(partial(clients_ca_file, site))
        self.s3.store_first()
        self.s3.call(endpoints[0], lambda s3: s3.create_bucket(Bucket=BUCKET))
        self.signal_url = self.write("first").signal_url

    def write(self, name: str) -> Written:
        """Store an encrypted object, add a user, and add a wait condition's handle to the stack."""
        request = {"Bucket": BUCKET, "Key": name, "Body": name.encode(), "ServerSideEncryption": "AES256"}
        self.s3.call(self.s3.endpoints[0], lambda s3: s3.put_object(**request))
        access_key = f"KEYOF{name.upper():X<15}"
        self._one(f"user add {name} --access-key {access_key} --secret-key {name:s<40}")
        self._handles.append(name)
        handle = {"type": "OS::Heat::WaitConditionHandle", "properties": {"signal_transport": "HEAT_SIGNAL"}}
        template = {
            "heat_template_version": "2021-04-16",
            "resources": dict.fromkeys(self._handles, handle),
            "outputs": {each: {"value": {"get_attr": [each, "endpoint"]}} for each in self._handles},
        }
        self._template.write_text(json.dumps(template))
        self._one(f"stack apply signals {self._template} --yes")
        return Written(BUCKET, name, access_key, self.url_of(name))

    def url_of(self, handle: str) -> str:
        return next(each["value"] for each in self._one.json("stack show signals")["outputs"] if each["key"] == handle)

    def check_objects(self) -> None:
        """Read all that was written, through every node."""
        for endpoint in self.s3.endpoints:
            self.s3.verify(endpoint)
            for name in self._handles:
                read = self.s3.call(
                    endpoint, lambda s3, name=name: s3.get_object(Bucket=BUCKET, Key=name)["Body"].read()
                )
                assert read == name.encode()

    def await_archiving(self) -> None:
        """Wait until the database has archived what it has committed so far."""
        (present,) = self._client.column(self._database, "SELECT pg_walfile_name(pg_current_wal_lsn())")
        last = partial(self._client.column, self._database, "SELECT last_archived_wal FROM pg_stat_archiver")
        until(lambda: (last()[0] or "") >= present, "the log is archived", poll_s=2)

    def failed_archivings(self) -> int:
        return self._client.column(self._database, "SELECT failed_count FROM pg_stat_archiver")[0]

    @contextmanager
    def working(self) -> Iterator[None]:
        """Send requests until the block ends. None is repeated, no connection is opened again, and none may fail."""
        stop = threading.Event()

        def repeat(name: str, request: Callable[[], object]) -> None:
            while not stop.wait(1):
                request()
                self.counts[name] = self.counts.get(name, 0) + 1

        with self.s3.load(), self._site.session() as guest, self._client.connect(self._database) as connection:
            requests = {
                "guest": partial(guest, "head -c 4096 /dev/urandom >/root/file && sync"),
                "database": partial(connection.execute, "INSERT INTO numbers DEFAULT VALUES"),
                "stack": self._signal,
            }
            with ThreadPoolExecutor(len(requests)) as pool:
                self._workers = [pool.submit(repeat, *each) for each in requests.items()]
                try:
                    self.await_more()
                    yield
                    self.await_more()
                finally:
                    stop.set()
        for worker in self._workers:
            worker.result()
        assert self._client.column(self._database, "SELECT count(*) FROM numbers") == [self.counts["database"]]

    def _signal(self) -> None:
        node = self._site.nodes[next(self._turns) % len(NODES)]
        assert signal_status(self._site, node, self.signal_url) == 200

    def await_more(self) -> None:
        """Wait until each kind of user has had more answers. Raises if any request has failed so far."""
        before = dict(self.counts)

        def has_more() -> bool:
            for worker in self._workers:
                if worker.done():
                    worker.result()
            return sum(count >= before.get(name, 0) + len(NODES) for name, count in self.counts.items()) == len(
                self._workers
            )

        until(has_more, lambda: self.counts)
        self.s3.until_written(5)
        assert not self.s3.seen["refused"] + self.s3.seen["no answer"], self.s3.seen


class Theft:
    """A node joins, and somebody keeps a copy of its folder. The constructor shows that the copy can do everything."""

    def __init__(self, site: CloudSite, users: Users, node: CloudNode, folder: Path) -> None:
        self._site = site
        self._users = users
        self._name = node.name
        one = site.nodes[0]
        (line,) = re.findall(r"ringstead (node join .*)", one("node token"))
        site.join(node, line.replace("ZONE", "z3"))
        self.copy = CopiedNode(site, node, folder / node.name)
        self._token = self.copy.open_token(swift_token(site))
        self.earlier = users.write(f"before{node.name}")
        until(lambda: self.copy.connections() == CONNECTIONS, lambda: CONNECTIONS - self.copy.connections(), poll_s=2)
        assert self.signatures() == SIGNATURES
        assert self.copy.opened(**vars(self.earlier)) == SECRETS

    def signatures(self) -> set[str]:
        return self.copy.accepted_signatures(self._token)

    @contextmanager
    def shut_out(self) -> Iterator[None]:
        """The block removes the node. A minute later the copy has no open connection, and gets no new one."""
        with closing(self.copy.open_connection(self._site.nodes[1])) as connection:
            assert is_open(connection)
            yield
            until(
                lambda: not is_open(connection) and not self.copy.connections(),
                lambda: (is_open(connection), self.copy.connections()),
                poll_s=1,
                timeout_s=SHUT_OUT_S,
            )

    def check_what_is_written_now(self) -> None:
        later = self._users.write(f"after{self._name}")
        assert self.copy.opened(**vars(later)) == set()
        one = self._site.nodes[0]
        assert signal_status(self._site, one, later.signal_url) == 200
        for url in (later.signal_url, self.earlier.signal_url):
            assert [signal_status(self._site, one, each) for each in self.copy.signed_signal_urls(url)] == [404, 404]


def is_open(connection: ssl.SSLSocket) -> bool:
    try:
        return connection.recv(1) != b""
    except ssl.SSLWantReadError:
        return True
    except OSError:
        return False


def swift_token(site: CloudSite) -> str:
    """Log in as the user admin."""
    keys = site.credentials()
    headers = ("-H", f"X-Auth-User: {keys['ST_USER']}", "-H", f"X-Auth-Key: {keys['ST_KEY']}")
    said = site.hosts.run_in_switch(
        "curl", "-si", "--noproxy", "*", "--cacert", keys["AWS_CA_BUNDLE"], *headers, keys["ST_AUTH"]
    )
    return re.findall(r"(?im)^x-auth-token: (\S+)", said.stdout)[0]


def leave_and_rotate(site: CloudSite, users: Users, theft: Theft, node: CloudNode) -> None:
    """A node that has held data is sold. What the old key signs counts for the grace, and no longer."""
    one = site.nodes[0]
    one("node apply --yes --wait")
    one(f"node drain {node.name} --yes --wait")
    with theft.shut_out():
        one(f"node leave {node.name} --yes")
    assert theft.signatures() == SIGNATURES
    assert one.json("key cluster status")["known_to"] == [node.name]
    users.await_more()

    one("key cluster rotate --grace 40s")
    stated_s = load_key_generations(one.state / "cluster.key").present.earlier_end_s
    assert theft.signatures() == SIGNATURES or time.time() > stated_s
    theft.check_what_is_written_now()
    until(lambda: time.time() > stated_s + LATE_S_MAX, "the grace ends")
    assert theft.signatures() == theft.copy.connections() == set()


def revoke_and_rotate_now(site: CloudSite, theft: Theft, node: CloudNode) -> None:
    """A node was broken into, and runs on. What the old key signs ends with the command."""
    one = site.nodes[0]
    with theft.shut_out():
        one(f"node revoke {node.name} --yes")
    assert theft.signatures() == SIGNATURES
    one("key cluster rotate --now --yes")
    assert not [each for each in theft.signatures() if each.endswith("token")]
    until(lambda: not theft.signatures(), theft.signatures, timeout_s=LATE_S_MAX)  # each node writes its `ca.pem`
    assert theft.copy.connections() == set()
    assert one.json("key cluster status")["known_to"] == []
    theft.check_what_is_written_now()


def test_a_removed_nodes_folder_opens_nothing_after_a_rotation(tmp_path: Path) -> None:
    with open_cloud_site(spare_count=2) as site:
        one = site.nodes[0]
        sold, stolen = site.spares
        one(f"node cluster-address set {ADDRESS}")
        users = Users(site, tmp_path)
        with users.working():
            failed_count = users.failed_archivings()
            first = Theft(site, users, sold, tmp_path)
            leave_and_rotate(site, users, first, sold)
            users.await_more()
            users.await_archiving()
            assert users.failed_archivings() == failed_count

            second = Theft(site, users, stolen, tmp_path)
            revoke_and_rotate_now(site, second, stolen)
            users.await_archiving()
        users.check_objects()

        known = second.earlier.signal_url  # it has read this one, so it works until it is expired
        assert signal_status(site, one, known) == 200
        one("key cluster expire signal-urls --yes")
        assert signal_status(site, one, known) == 404
        assert signal_status(site, one, users.url_of(second.earlier.object_name)) == 200
        assert not [
            path for node in site.nodes for path in node.state.glob("logs/*") if "Traceback" in path.read_text()
        ]
