"""`ringstead key cluster secrets` and `expire`: the list shrinks as secrets are renewed or expired, and newer ones stay."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from pathlib import Path

import click
import pytest

from proxy.identity.console_profiles import ConsoleProfiles, Passkey
from proxy.identity.directory import IamUser
from proxy.identity.directory_store import change_directory
from proxy.identity.identity import Identity
from proxy.identity.logins import Logins
from proxy.identity.members import Members
from proxy.identity.users import BadCredentials, NewUser, UnknownAccessKey
from proxy.migration.sources import SourceBucket, seal, unseal
from proxy.reports.notifier import Notifier
from proxy.reports.senders import Endpoint
from proxy.sites.registry import SEALING_PURPOSE, Registry
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.bucket_settings.settings import SOURCE
from proxy.store.encryption.recovery_key import RecoveryKey
from proxy.store.encryption.sealing import SecretUnreadable
from proxy.store.model import SourceUnavailable, Unavailable
from ringstead.alerts.records import AlertRecords
from ringstead.alerts.settings import AlertTarget
from ringstead.commands.access import with_store
from ringstead.commands.cloud.client import Controller
from ringstead.commands.cluster import old_secret_kinds as kinds
from ringstead.commands.cluster import old_secrets
from ringstead.commands.cluster.old_stored_secrets import OldStoredSecrets
from ringstead.commands.cluster.users import user
from ringstead.control_data.key_deposits import deposit_keys
from ringstead.one_machine.layout import DataDirectory
from ringstead.one_machine.up import parse_exports, render_exports
from ringstead.settings.cluster_key import load_key_generations, write_private
from ringstead_common.waiting import polls
from scheduler.answers.cluster_key import SecretKind
from scheduler.requests.cluster_key import ListEarlierSecrets
from scheduler.requests.pools import ListPools
from tests.proxy.store.records.site import NOW_US, Site, site_of
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.rotating_keys import RotatingKeys

SERVER = SourceBucket("https://old.example", "b", "access", "secret")
HOOK = Endpoint("https://hook.example/secret")


@dataclass
class Setting:
    site: Site
    keys: RotatingKeys
    identity: Identity
    folder: Path

    def rotate(self) -> None:
        self.keys.rotate(now=True)
        self.site.elapsed_s += 10

    def old(self, node: str = "first") -> OldStoredSecrets:
        (self.folder / node).mkdir(exist_ok=True)
        present = replace(self.keys.generations.present, active_s=NOW_US // 10**6 + 5)
        return OldStoredSecrets(self.identity, present, DataDirectory(self.folder / node))

    async def first_user(self) -> NewUser:
        made = await self.identity.add_user("admin", "admin", admin=True)
        values = {"AWS_ACCESS_KEY_ID": made.access_key, "AWS_SECRET_ACCESS_KEY": made.secret_key}
        values |= {"ST_USER": "admin:admin", "ST_KEY": made.password, "OS_PASSWORD": made.password}
        write_private(self.old().credentials.path, render_exports(values))
        return made

    async def check_file(self) -> dict[str, str]:
        """Check that the secrets in credentials.env work, and return them."""
        self.site.elapsed_s += 10
        values = parse_exports(self.old().credentials.path.read_text())
        assert (await self.identity.by_access_key(values["AWS_ACCESS_KEY_ID"]))[1] == values["AWS_SECRET_ACCESS_KEY"]
        assert await self.identity.by_password("admin:admin", values["ST_KEY"])
        assert values["OS_PASSWORD"] == values["ST_KEY"]
        return values

    async def expire(self, kind: kinds.OldSecretKind, node: str = "first") -> None:
        """Expire twice, and let the caches end."""
        await self.old(node).expire(kind)
        await self.old(node).expire(kind)
        self.site.elapsed_s += 10


@pytest.fixture
async def setting(tmp_path: Path) -> AsyncIterator[Setting]:
    async with site_of() as site:
        keys, store = RotatingKeys(), await site.proxy()
        identity = Identity(store, keys, lambda: store.now_us() / 1e6, monotonic=site.monotonic)
        yield Setting(site, keys, identity, tmp_path)


async def test_old_access_keys_expire_and_new_ones_stay(setting: Setting) -> None:
    identity = setting.identity
    ada = await identity.add_user("p", "ada")
    robot = IamUser(name="robot", id="AIDAROBOT", created_us=1)
    await change_directory(identity.store, "p", lambda directory: (directory.with_(robot), False))
    of_robot, _ = await identity.add_access_key("p:robot")
    await identity.switch_access_key("p:ada", ada.access_key, disabled=True)
    setting.rotate()
    new, _ = await identity.add_access_key("p:ada")
    listed = (await setting.old().find())[kinds.ACCESS_KEYS]
    assert listed == sorted([f"{ada.access_key} of p:ada", f"{of_robot} of p:robot"])
    await setting.expire(kinds.ACCESS_KEYS)
    await identity.switch_access_key("p:ada", ada.access_key, disabled=False)
    for access_key in (ada.access_key, of_robot):
        with pytest.raises(UnknownAccessKey):
            await identity.by_access_key(access_key)
    assert await identity.by_access_key(new)
    assert await setting.old().find() == {kinds.PASSWORDS: ["p:ada"]}


async def test_old_passwords_expire_until_new_ones_are_set(setting: Setting) -> None:
    identity = setting.identity
    ada, _ = await identity.add_user("p", "ada"), await identity.add_user("p", "bob")
    setting.rotate()
    token, _ = identity.issue_token(ada.user)
    await identity.set_password("p:bob", "renewed")
    assert (await setting.old().find())[kinds.PASSWORDS] == ["p:ada"]
    await setting.expire(kinds.PASSWORDS)
    for password in (ada.password, ""):
        with pytest.raises(BadCredentials):
            await identity.by_password("p:ada", password)
    with pytest.raises(BadCredentials):
        await identity.by_token(token)
    assert await identity.by_password("p:bob", "renewed")
    await Members(identity).update_user("p:ada", password="again")
    assert await identity.by_password("p:ada", "again")
    assert kinds.PASSWORDS not in await setting.old().find()
    setting.rotate()
    assert (await setting.old().find())[kinds.PASSWORDS] == ["p:ada", "p:bob"]


async def test_old_application_credentials_are_deleted(setting: Setting) -> None:
    identity = setting.identity
    ada = await identity.by_password("p:ada", (await identity.add_user("p", "ada")).password)
    old, old_secret = await Members(identity).create_credential(ada, "old")
    setting.rotate()
    new, new_secret = await Members(identity).create_credential(ada, "new")
    assert (await setting.old().find())[kinds.APPLICATION_CREDENTIALS] == ["old of p:ada"]
    await setting.expire(kinds.APPLICATION_CREDENTIALS)
    assert await Logins(identity, None).by_credential(new.id, new_secret, client=None)
    with pytest.raises(BadCredentials):
        await Logins(identity, None).by_credential(old.id, old_secret, client=None)


async def test_an_app_stays_old_when_its_profile_is_sealed_again(setting: Setting) -> None:
    identity = setting.identity
    ada, bob, cleo = [(await identity.add_user("p", name)).user for name in ("ada", "bob", "cleo")]
    profiles, stolen = ConsoleProfiles(identity.store, setting.keys), setting.keys().present
    passkeys = [Passkey("laptop", "example.org", "00", 0.0)]
    for each in (ada, bob, cleo):
        await profiles.change(each, lambda old: replace(old, totp_secret="OLD", recovery_codes=["digest"]))
    setting.rotate()
    await profiles.change(ada, lambda old: replace(old, totp_step=5))
    await profiles.change(bob, lambda old: replace(old, passkeys=passkeys))
    await profiles.change(cleo, lambda old: replace(old, totp_secret="NEW"))
    with pytest.raises(SecretUnreadable):
        await ConsoleProfiles(identity.store, stolen).get(cleo)
    assert (await setting.old().find())[kinds.SECOND_FACTORS] == ["p:ada", "p:bob"]
    await setting.expire(kinds.SECOND_FACTORS)
    after = [await profiles.get(each, fresh=True) for each in (ada, bob, cleo)]
    assert [(one.totp_secret, list(one.passkeys), one.generation) for one in after] == [
        ("", [], 1),
        ("", passkeys, 1),
        ("NEW", [], 0),
    ]


async def test_old_keys_of_temporary_urls_are_removed(setting: Setting) -> None:
    store = setting.identity.store
    await setting.identity.add_user("p", "ada")
    await store.create_account("AUTH_p", {"meta:temp-url-key": "old", "meta:colour": "red"})
    await store.create_container("AUTH_p", b"c", {"meta:temp-url-key-2": "old"})
    setting.rotate()
    await store.update_container("AUTH_p", b"c", {"meta:temp-url-key": "new"})
    assert (await setting.old().find())[kinds.TEMP_URL_KEYS] == ["AUTH_p", "AUTH_p/c"]
    await setting.expire(kinds.TEMP_URL_KEYS)
    assert await store.account_metadata("AUTH_p") == {"meta:colour": "red"}
    assert (await store.settings("AUTH_p", b"c")).temp_url_keys == (b"new",)
    assert kinds.TEMP_URL_KEYS not in await setting.old().find()


async def test_all_keys_of_temporary_urls_are_old_if_the_rotation_has_no_time(setting: Setting) -> None:
    await setting.identity.store.create_account("AUTH_default", {"meta:temp-url-key": "old"})
    setting.rotate()
    timeless = replace(setting.keys.generations.present, active_s=0)
    old = OldStoredSecrets(setting.identity, timeless, DataDirectory(setting.folder))
    assert await old.find() == {kinds.TEMP_URL_KEYS: ["AUTH_default"]}
    await old.expire(kinds.TEMP_URL_KEYS)
    assert await setting.identity.store.account_metadata("AUTH_default") == {}


async def test_the_backup_key_is_listed_until_it_is_newer_than_an_old_recovery_key(setting: Setting) -> None:
    store = setting.identity.store
    encryption = BackupEncryption(store)
    old, new = (RecoveryKey(letter * 20).site_key(letter * 16) for letter in (b"o", b"n"))
    await encryption.add_key()
    await store.keys.set_site_key(old, replaces=None)
    setting.rotate()
    assert (await setting.old().find())[kinds.BACKUP_KEY] == [(await encryption.current()).id.hex()]
    await encryption.add_key()
    await store.keys.set_site_key(new, replaces=old)
    assert list(await setting.old().find()) == [kinds.BACKUP_KEY]
    await encryption.add_key()
    assert await setting.old().find() == {}


async def test_the_recovery_key_is_listed_until_it_is_replaced(setting: Setting) -> None:
    old, new = (RecoveryKey(letter * 20).site_key(bytes(16)) for letter in (b"o", b"n"))
    await setting.identity.store.keys.set_site_key(old, replaces=None)
    setting.rotate()
    assert await setting.old().find() == {kinds.RECOVERY_KEY: [old.recovery_id]}
    await setting.identity.store.keys.set_site_key(new, replaces=old)
    assert await setting.old().find() == {}


async def test_secrets_of_an_unknown_key_are_not_old(setting: Setting) -> None:
    setting.rotate()
    ahead = RotatingKeys()
    ahead.rotate()
    ahead.rotate()
    identity = Identity(setting.identity.store, ahead)
    made = await identity.add_user("p", "ada")
    await Members(identity).create_credential(await identity.by_password("p:ada", made.password), "new")
    before = await identity.users.read("p:ada")
    assert await setting.old().find() == {}
    for kind in kinds.EXPIRABLE:
        await setting.expire(kind)
    assert await identity.users.read("p:ada") == before


async def test_logins_at_other_servers_stay_readable_and_are_listed_until_replaced(setting: Setting) -> None:
    store, keys, stolen = setting.identity.store, setting.keys, setting.keys().present
    registry = Registry(store.records, setting.identity.sealer(SEALING_PURPOSE))
    notifier, alerts = Notifier(store.events.targets, keys), AlertRecords(store)
    await store.create_account("AUTH_default", {})
    await store.create_container("AUTH_default", b"c", {})

    async def enter() -> None:
        await registry.change(lambda contents: contents.with_remote(registry.seal("r", SERVER), ()))
        await notifier.register("e", HOOK)
        await alerts.change_settings(lambda old: replace(old, targets={"a": AlertTarget.seal("a", HOOK, keys)}))
        await store.update_container(
            "AUTH_default", b"c", {SOURCE: seal(SERVER, keys, "AUTH_default", b"c", bytes(12))}
        )

    await enter()
    setting.rotate()
    assert registry.address((await registry.read()).remotes["r"], "b") == SERVER
    assert notifier.endpoint((await notifier.targets.all())["e"]) == HOOK
    assert (await alerts.settings()).targets["a"].endpoint(keys) == HOOK
    assert unseal((await store.settings("AUTH_default", b"c")).source, keys, "AUTH_default", b"c") == SERVER
    assert await setting.old().find() == {
        kinds.REMOTES: ["r"],
        kinds.EVENT_TARGETS: ["e"],
        kinds.ALERT_TARGETS: ["a"],
        kinds.SOURCES: ["AUTH_default/c"],
    }
    await enter()
    assert await setting.old().find() == {}
    with pytest.raises(SourceUnavailable):
        unseal((await store.settings("AUTH_default", b"c")).source, stolen, "AUTH_default", b"c")


@pytest.mark.parametrize("node", ["first", "other"])
async def test_the_credentials_file_outlasts_the_expiry_of_other_kinds(setting: Setting, node: str) -> None:
    made = await setting.first_user()
    setting.rotate()
    await setting.expire(kinds.ACCESS_KEYS, node)
    await setting.expire(kinds.PASSWORDS, node)
    await setting.check_file()
    names = sorted([f"{made.access_key} of admin:admin", "password of admin:admin"])
    assert await setting.old(node).find() == {kinds.CREDENTIALS: names}


async def test_credentials_that_another_node_has_expired_are_renewed_in_the_file(setting: Setting) -> None:
    made = await setting.first_user()
    setting.rotate()
    await setting.expire(kinds.CREDENTIALS, "other")
    with pytest.raises(UnknownAccessKey):
        await setting.identity.by_access_key(made.access_key)
    with pytest.raises(BadCredentials):
        await setting.identity.by_password("admin:admin", made.password)
    assert list(await setting.old().find()) == [kinds.CREDENTIALS]
    await setting.expire(kinds.CREDENTIALS)
    await setting.expire(kinds.CREDENTIALS, "other")
    await setting.check_file()
    assert await setting.old().find() == {}


@pytest.mark.parametrize("step", ["add_access_key", "set_password"])
async def test_a_renewal_of_the_file_is_finished_after_a_crash(
    setting: Setting, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    made = await setting.first_user()
    setting.rotate()
    write = getattr(setting.identity, step)

    async def write_and_fail(*arguments: object, **options: object) -> None:
        await write(*arguments, **options)
        raise Unavailable("cut off")

    with monkeypatch.context() as patch:
        patch.setattr(setting.identity, step, write_and_fail)
        with pytest.raises(Unavailable):
            await setting.old().expire(kinds.CREDENTIALS)
    await setting.expire(kinds.CREDENTIALS)
    values = await setting.check_file()
    assert values["ST_KEY"] != made.password
    access_keys = (await setting.identity.show_user("admin:admin")).access_keys
    assert set(access_keys) == {made.access_key, values["AWS_ACCESS_KEY_ID"]}
    assert await setting.old().find() == {}


async def test_a_password_that_the_operator_chose_is_not_the_files(setting: Setting) -> None:
    await setting.first_user()
    await setting.identity.set_password("admin:admin", "chosen")
    setting.rotate()
    await setting.expire(kinds.CREDENTIALS)
    assert await setting.identity.by_password("admin:admin", "chosen")
    assert await setting.old().find() == {kinds.PASSWORDS: ["admin:admin"]}


def test_each_of_the_controllers_kinds_has_a_section() -> None:
    found = old_secrets._by_kind({"kind": kind.value, "project": "p", "name": "name"} for kind in SecretKind)
    assert len(found.keys() & set(kinds.KINDS)) == len(SecretKind)
    assert found[kinds.SIGNAL_URLS] == ["name in project p"]


@pytest.mark.cluster
def test_the_commands_list_offer_and_expire(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = TestCluster(tmp_path / "data", xen=True).start()
    try:
        data = ("--data", str(cluster.data))
        call(user, ("add", "p:ada", *data))
        controller = Controller(cluster.data, None)
        assert any(len(controller.send(ListPools(), typed=True)) == 3 for _ in polls(60.0, 0.1))
        assert "never rotated" in call(old_secrets.secrets, data).out
        assert "never rotated" in call(old_secrets.expire, ("passwords", "--yes", *data)).error
        key_file = DataDirectory(cluster.data).key_file
        keys = RotatingKeys(load_key_generations(key_file).first.key, key_file)
        key_file.with_name("tls").mkdir(exist_ok=True)  # as on a node, where connections keep the first key
        keys.stage()
        assert "unfinished" in call(old_secrets.expire, ("passwords", "--yes", *data)).error
        keys.activate()

        def left() -> dict[str, int]:
            answer = json.loads(call(old_secrets.secrets, ("--json", *data)).out)
            return {section["kind"]: section["count"] for section in answer["secrets"]}

        offer = click.Command("offer", callback=lambda: old_secrets.report_and_offer(cluster.data))
        assert "ringstead key cluster expire credentials access-keys passwords\n" in call(offer, ()).out
        assert "--yes" in call(old_secrets.expire, ("passwords", *data)).error
        assert left() == {"credentials": 2, "access-keys": 1, "passwords": 1, "pools": 3}
        monkeypatch.setattr(old_secrets, "_is_terminal", lambda: True)
        assert "access-keys: expired 1" in call(offer, (), input="\ny\n\n").out
        assert left() == {"credentials": 2, "passwords": 1, "pools": 3}
        assert call(old_secrets.expire, ("credentials", "passwords", "signal-urls", "--yes", *data)).code == 0
        assert left() == {"pools": 3}
        assert cluster.log_in()
        signals = click.Command("signals", callback=lambda: old_secrets._expire_signal_urls(cluster.data, None))
        assert "expired 0, and gave 0 alarms" in call(signals, ()).out

        cluster.kill("controller", hold=True)
        answer = call(old_secrets.secrets, data)
        assert (answer.code, answer.error.count("\n"), "no controller answers" in answer.error) == (0, 1, True)
        assert "still work" in call(old_secrets.expire, ("signal-urls", "--yes", *data)).error
        cluster.stop()
        assert cluster.start().log_in()
        assert len(controller.send(ListEarlierSecrets(), typed=True)) == 3
    finally:
        cluster.stop()


@pytest.mark.cluster
def test_nothing_is_expired_by_a_key_that_is_not_the_newest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = TestCluster(tmp_path / "data").start()
    try:
        key_file = DataDirectory(cluster.data).key_file
        first = load_key_generations(key_file).first.key
        keys, ahead = RotatingKeys(first, key_file), RotatingKeys(first)
        key_file.with_name("tls").mkdir(exist_ok=True)
        keys.rotate()
        ahead.rotate()
        ahead.rotate()
        expire = ("credentials", "--data", str(cluster.data))
        offer = click.Command("offer", callback=lambda: old_secrets.report_and_offer(cluster.data))
        monkeypatch.setattr(old_secrets, "_is_terminal", lambda: True)

        def error_after(meanwhile: Callable[[], object], command: click.Command, *arguments: str) -> str:
            def confirm(*_: object, **__: object) -> bool:
                meanwhile()
                return True

            monkeypatch.setattr(click, "confirm", confirm)
            return call(command, arguments).error

        def deposit_ahead() -> None:
            with_store(cluster.data, None, lambda store: deposit_keys(store, ahead.generations))

        lacks = f"lacks the cluster key {ahead.generations.present.id}"
        assert lacks in error_after(deposit_ahead, old_secrets.expire, *expire)
        assert lacks in call(old_secrets.expire, (*expire, "--yes")).error
        assert lacks in call(offer, ()).error
        keys.rotate()
        assert "has changed since" in error_after(keys.rotate, old_secrets.expire, *expire)
        assert "unfinished" in error_after(keys.stage, offer)
        assert len(old_secrets.report_as_json(cluster.data)["secrets"][0]["names"]) == 2
    finally:
        cluster.stop()
