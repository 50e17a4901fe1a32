"""Users of a real OpenLDAP server (Debian's slapd)."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from dataclasses import asdict, replace

import httpx
import ldap3
import pytest
import trustme

from proxy.identity.identity import Identity
from proxy.identity.logins import Logins
from proxy.identity.members import Members
from proxy.identity.profiles import ProjectRole
from proxy.identity.users import BadCredentials, InvalidUser, UnknownAccessKey
from proxy.store.model import Unavailable
from ringstead.api.identity.ldap import ldap_users
from ringstead.one_machine.layout import DataDirectory, write_config
from ringstead.settings.config import ApiConfig
from ringstead.settings.config_file import load
from tests.support.cluster import free_port
from tests.support.small_cluster import CLUSTER_KEY, small_cluster
from tests.support.waiting import until

SLAPD = shutil.which("slapd") or shutil.which("/usr/sbin/slapd")
pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not SLAPD, reason="slapd is not installed")]

BASE, ROOT = "o=example", "cn=root,o=example"
CAROL, DEVS = f"cn=Carol (QA),{BASE}", f"cn=Devs,{BASE}"
PASSWORD = "pässword ½"
SETTINGS = f"""
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
allow bind_anon_dn
TLSCertificateFile server.pem
TLSCertificateKeyFile server.pem
database mdb
directory .
suffix {BASE}
rootdn {ROOT}
rootpw root
"""


class Slapd:
    """`config` reaches it by StartTLS, and `root` changes its entries."""

    def __init__(self, config: ApiConfig, ldaps_url: str) -> None:
        self.config, self.ldaps_url = config, ldaps_url
        self.root = ldap3.Connection(config.ldap_url, ROOT, "root", auto_bind=True, raise_exceptions=True)
        self.root.add(BASE, "organization")
        person = {"sn": "C", "uid": "Carol", "mail": "carol@example.org", "userPassword": PASSWORD.encode()}
        self.root.add(CAROL, "inetOrgPerson", person)
        self.root.add(DEVS, "groupOfNames", {"member": [CAROL]})


def listens(port):
    with socket.socket() as probe:
        return not probe.connect_ex(("127.0.0.1", port))


@pytest.fixture
def slapd(tmp_path) -> Iterator[Slapd]:
    """A server with the user Carol in the group Devs."""
    authority, port = trustme.CA(), free_port()
    tls_port = next(one for one in iter(free_port, None) if one != port)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    (tmp_path / "slapd.conf").write_text(SETTINGS)
    (tmp_path / "password").write_text("root\r\n", "utf-16")
    urls = (f"ldap://127.0.0.1:{port}", f"ldaps://127.0.0.1:{tls_port}")
    config = ApiConfig(
        ldap_url=urls[0],
        ldap_ca_file=tmp_path / "ca.pem",
        ldap_bind_dn=ROOT,
        ldap_bind_password_file=tmp_path / "password",
        ldap_user_base=BASE,
        ldap_group_base=BASE,
    )
    with subprocess.Popen([SLAPD, "-d", "0", "-f", "slapd.conf", "-h", " ".join(urls)], cwd=tmp_path) as process:
        try:
            until(lambda: listens(port), lambda: f"slapd does not listen; exit code {process.poll()}")
            yield Slapd(config, urls[1])
        finally:
            process.kill()


@pytest.fixture
async def identity() -> AsyncIterator[Identity]:
    """Without users."""
    async with small_cluster(devices=1) as small:
        yield Identity(small.store, CLUSTER_KEY)


async def test_groups_and_departures_follow_the_server(slapd: Slapd, identity: Identity) -> None:
    """An LDAP group gives its role; leaving the group or the server reaches tokens and keys without a new login."""
    ldap, members = ldap_users(slapd.config, identity), Members(identity)
    logins = Logins(identity, ldap)
    await ldap.sync()
    group = await members.create_group("devs", domain="ldap")
    await members.set_group_role(group.id, "default", ProjectRole.MEMBER, present=True)
    login = await logins.by_password("CAROL", PASSWORD, client=None, domain="LDAP", project="default")
    assert (login.user.full_name, login.user.email, login.user.role) == ("@ldap:carol", "carol@example.org", "member")
    with pytest.raises(InvalidUser):
        await identity.set_password("@ldap:carol", "local")
    key, _ = await identity.add_access_key("@ldap:carol", project="default")
    await members.set_user_role("@ldap:carol", "default", ProjectRole.READER, present=True)
    slapd.root.delete(DEVS)
    await ldap.sync()
    assert (await identity.by_access_key(key))[0].role is ProjectRole.READER
    slapd.root.delete(CAROL)
    await ldap.sync()
    with pytest.raises(UnknownAccessKey):
        await identity.by_access_key(key)
    with pytest.raises(BadCredentials):
        await identity.by_token(logins.text(login))


async def test_only_the_right_name_and_password_pass(slapd: Slapd, identity: Identity) -> None:
    """Empty passwords, wildcards and other spellings fail, and so does a user who was disabled here."""
    logins = Logins(identity, ldap_users(replace(slapd.config, ldap_url=slapd.ldaps_url), identity))
    for name, password in (("carol", ""), ("carol", "wrong"), ("c*", PASSWORD), ("\uff43arol", PASSWORD), ("(", "x")):
        with pytest.raises(BadCredentials):
            await logins.by_password(name, password, client=None)
    assert await identity.list_users() == []
    assert (await logins.by_password("carol", PASSWORD, client=None)).user is None
    await Members(identity).update_user("@ldap:carol", enabled=False)
    with pytest.raises(BadCredentials):
        await logins.by_password("carol", PASSWORD, client=None)


async def test_a_failing_server_shuts_nobody_out(slapd: Slapd, identity: Identity) -> None:
    """An unknown CA, a wrong base or a wrong account is an error, and tokens go on working."""
    logins = Logins(identity, ldap_users(slapd.config, identity))
    token = logins.text(await logins.by_password("carol", PASSWORD, client=None))
    for wrong in ({"ldap_ca_file": None}, {"ldap_user_base": "o=other"}, {"ldap_bind_dn": CAROL}):
        with pytest.raises(Unavailable):
            await ldap_users(replace(slapd.config, **wrong), identity).sync()
    assert (await identity.login(token, fresh=True)).record.user.name == "carol"


def test_settings_and_commands(slapd: Slapd, make_cluster) -> None:
    """With the server in api.toml, a member of an LDAP group gets a token that the object store accepts."""
    cluster = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1", api=True)
    directory = DataDirectory(cluster.data)
    settings = {name: value for name, value in asdict(slapd.config).items() if name.startswith("ldap_")}
    write_config(directory, replace(load(ApiConfig, directory.config_file("api")), **settings))
    cluster.stop()
    cluster.start()
    user = {"name": "carol", "password": PASSWORD, "domain": {"name": "ldap"}}
    auth = {"identity": {"methods": ["password"], "password": {"user": user}}, "scope": {"project": {"id": "admin"}}}
    with httpx.Client(base_url=f"{cluster.api_url}/identity/v3", timeout=300, trust_env=False) as client:
        assert "lacks the role" in client.post("/auth/tokens", json={"auth": auth}).text
        cluster.ringstead("role", "add", "member", "--project", "admin", "--ldap-group", "devs")
        token = client.post("/auth/tokens", json={"auth": auth}).headers["x-subject-token"]
        assert client.put(f"{cluster.endpoint}/v1/AUTH_admin/new", headers={"x-auth-token": token}).status_code == 201
