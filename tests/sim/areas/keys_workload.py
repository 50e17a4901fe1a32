"""Operators change users, keys, IAM rights and the keyring, while clients use them through S3 and Swift.

An operator's command is a new process whose clock may be minutes wrong. It may reach only some devices, and lose more in
the middle of a write. Clients use the real proxies, proxies that have just started, and proxies whose links come and go.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, NamedTuple
from urllib.parse import urlencode

import trio

from proxy.iam.app import IamApp
from proxy.iam.issuers import Issuers
from proxy.identity import directory_store
from proxy.identity.identity import KNOWN_S, Identity, IdentityError, UnknownUser
from proxy.identity.projects import Projects
from proxy.store.encryption.key_service import KEYRING
from proxy.store.encryption.keyring import Secret, seal, unseal
from proxy.store.model import Conditions, NoSuchObject, PutObjectRequest, StoreError
from proxy.store.streams import BytesBody
from tests.proxy.s3.client import Answer
from tests.sim.areas.keys_model import Change, Right
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, PROJECT, Proxy, SimCluster
from tests.sim.guests import Guest
from tests.sim.web import Credentials, make_request, send, sign
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.world import Violation, grid

Command = Callable[[Identity], Awaitable[Any]]
Probe = Callable[[Proxy], Awaitable[Answer | Exception]]

BUCKET, KMS_KEY = "bucket", "payroll"
S3 = {"x-amz-server-side-encryption": "AES256"}
KMS = {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": KMS_KEY}
SUBJECTS = (
    *("access_key", "leaver", "password", "policy", "role", "project"),
    *("keyring", "keyring", "keyring_of_two_releases"),
)
"""Methods of the workload, of which a seed draws one."""
STEPS_MAX = 14
_STS = ("GetSessionToken", "AssumeRole", "GetCallerIdentity")
_ALLOW = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
_TRUST = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": f"arn:aws:iam::{PROJECT}:root"}}


class Refused(IdentityError):
    """IAM or STS has answered with an error."""


class Use(NamedTuple):
    """A request that succeeds exactly while a right holds."""

    right: Right
    probe: Probe


class KeysWorkload(WebClients):
    """Each seed takes one subject, so that changes of one record meet."""

    expected = (*WebClients.expected, IdentityError)

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=(clients := random.choice((1, 1, 2))), pause_s=0.08 * clients)
        self._random = random
        self._subject: Action
        self._uses: list[Use] = []
        self._objects: dict[str, bool] = {}
        """By path, which is also the body: whether the write was acknowledged."""
        self._numbers = iter(range(10**6))
        self._rotations = 0
        """Of the named key, acknowledged."""
        self._mixed = False
        """An earlier release changes the keyring too, and its failed writes can undo any change."""
        self._named_key = Right("the named key")
        self._remotes: dict[Proxy, Guest] = {}
        self._habits: dict[Guest, Use] = {}
        self._failed = False
        """The last command did."""
        self._reached: list[int] = []
        """The devices that the last command reached at its end."""

    async def prepare(self) -> None:
        """Make the bucket, and what the subjects of this seed need."""
        directory_store._parsed.clear()  # it would outlive the run
        await super().prepare()
        must(await self.s3(self.first_proxy, "PUT", f"/{BUCKET}"))
        subject = self._world.choice("subject", self._world.stream("subject").choice(SUBJECTS))
        self._subject = await getattr(self, "_" + subject)()

    def _actions(self) -> list[tuple[int, Action]]:
        return [(3, self._operate), (1, self._use), (3, self._use_remote)]

    async def _operate(self, random: Random, proxy: Proxy) -> None:
        """Change something, again if that fails, and see at a new proxy what holds now."""
        await self._subject(random, proxy)
        if self._failed or random.random() < 0.3:
            await self._subject(random, proxy)
        for use in self._uses[-2:]:
            await self._check(use, self._new_process(proxy, random), 0.0)

    async def _use(self, random: Random, proxy: Proxy) -> None:
        if self._uses:
            await self._check(random.choice(self._uses), proxy, self._cluster.shape.stale_s)

    async def _use_remote(self, random: Random, proxy: Proxy) -> None:
        """A client keeps using what has worked at a proxy that then loses its links for a long time."""
        remote = self._remote(proxy)
        if self._uses:
            use = self._habits[remote] if remote.lost else self._uses[-1]
            worked = await self._check(use, remote, self._cluster.shape.stale_s)
            if random.random() < (0.02 if remote.lost else 0.7 * worked):
                self._habits[remote] = use
                remote.lost = () if remote.lost else self._some_devices(random, kept=random.choice((0, 1, 1, 1)))
                self._world.note(f"     the remote proxy of {proxy.process} has lost {remote.lost}")

    def _remote(self, proxy: Proxy) -> Guest:
        """A proxy beside this one that lives as long, and is cut off for long times."""
        if proxy not in self._remotes:
            self._remotes[proxy] = self._new_process(proxy)
        return self._remotes[proxy]

    async def _check(self, use: Use, proxy: Proxy, delay_s: float) -> bool:
        began_s = self._world.now_s
        answer = await use.probe(proxy)
        if isinstance(answer, Answer) and answer.status < 500:
            use.right.check(succeeded(answer), began_s, delay_s)
        return succeeded(answer)

    # ------------------------------------------------------------------------------------------------------- commands

    async def _change(self, what: str, changes: list[Change], random: Random, proxy: Proxy, command: Command) -> Any:
        """Run a command and note it among `changes`; -> its result, or its error."""
        change = Change(self._world.now_s)
        changes.append(change)
        process = proxy if random.random() < 0.1 else self._new_command(proxy, random)
        interruption = self.draw_interruption(random, 0.02, STEPS_MAX, (3.0, 3.0, 20.0))
        outcome = await self.ask(what, process, lambda _: command(process.identity), interruption)
        change.ended_s, change.acknowledged = self._world.now_s, not isinstance(outcome, Exception)
        lost = process.lost if isinstance(process, Guest) else ()
        self._reached = [machine.number for machine in self._cluster.machines if machine.number not in lost]
        self._failed = bool(lost) and not change.acknowledged
        await trio.sleep(grid(0.01))  # so that the model can tell what came after it
        return outcome

    def _new_process(self, proxy: Proxy, random: Random | None = None) -> Guest:
        """A process that has seen nothing. With `random`, while faults last, its clock and its links may be bad."""
        writer = 200 + next(self._numbers) % 3000
        if random is None or not self._cluster.faulty:
            return Guest(self._cluster, proxy, writer)
        error_s = random.choice((0, 0, -120, 10 * writer, 10 * writer))  # a fast clock is ahead of all earlier ones
        guest, count = Guest(self._cluster, proxy, writer, error_s), len(self._cluster.machines)
        guest.lost = self._some_devices(random, kept=random.choice((count, count - 1, count - 1, 2)))
        if len(self._reached) < count and random.random() < 0.3:
            guest.lost = self._reached
        self._world.counts["fault: a process reaches only some devices"] += bool(guest.lost)
        return guest

    def _new_command(self, proxy: Proxy, random: Random) -> Guest:
        """An operator's process. It is often on the other side of the cut that the last one met."""
        guest, count = self._new_process(proxy, random), len(self._cluster.machines)
        if not self._cluster.faulty:
            return guest
        if 0 < len(self._reached) <= count - 2 and random.random() < 0.8:
            guest.lost = self._reached
            return guest
        if len(guest.lost) > count - 2 and random.random() < 0.7:
            guest.lost = ()
        reached = [number for number in range(count) if number not in guest.lost]
        if reached and random.random() < 0.5:
            strike = random.choice((_is_commit, _is_commit, _is_commit, lambda _: random.random() < 0.05))
            guest.lose_at(strike, random.sample(reached, len(reached) - 1))
        return guest

    def _some_devices(self, random: Random, kept: int) -> list[int]:
        """All devices but so many."""
        count = len(self._cluster.machines)
        return random.sample(range(count), max(0, count - kept))

    def _switch(self, right: Right, command: Callable[[bool, Identity], Awaitable[Any]]) -> Action:
        """A subject that grants and revokes a right which holds now."""
        right.grants.append(Change(self._world.now_s, self._world.now_s, True))
        on = True

        async def switch(random: Random, proxy: Proxy) -> None:
            nonlocal on
            on ^= random.random() < 0.8
            what, changes = ("grant", right.grants) if on else ("revoke", right.revocations)
            await self._change(f"{what} {right.name}", changes, random, proxy, partial(command, on))

        return switch

    async def _now(self, command: Command) -> Any:
        """Before the faults, or after them."""
        return await self.first_proxy.call(lambda _: command(self.first_proxy.identity))

    async def _iam(self, identity: Identity, action: str, by: Credentials | None = None, **parameters: str) -> Answer:
        """A request to IAM or STS. Raises Refused."""
        body = urlencode({"Action": action, **parameters}).encode()
        request = make_request("POST", "/", "", body, {})
        sign(request, body, by or self.credentials, identity.clock(), "sts" if action in _STS else "iam")
        app = IamApp(identity.store, identity, Issuers(), clock=identity.clock, random_bytes=identity.random_bytes)
        answer = await send(app.handle, request)
        if answer.status != 200:
            raise Refused(f"{answer.status} {answer.body[-200:]!r}")
        return answer

    def _listing(self, credentials: Credentials) -> Probe:
        return lambda proxy: self.s3(proxy, "GET", "/", credentials=credentials, what="use-key")

    def _swift_head(self, token: str) -> Probe:
        return lambda proxy: self.swift(proxy, "HEAD", "", token=token, what="use-token")

    def _add_use(self, use: Use) -> None:
        """Of the rights that share their revocations only the last few are tried."""
        alike = [one for one in self._uses if one.right.revocations is use.right.revocations]
        self._uses = [one for one in self._uses if one not in alike[:-3]] + [use]

    # ------------------------------------------------------------------------------------------------------- subjects

    async def _access_key(self) -> Action:
        """A key that is disabled and enabled, and a session that was obtained with it."""
        made = await self._now(lambda identity: identity.add_user(PROJECT, "keyed"))
        key, right = Credentials(made.access_key, made.secret_key), Right("the access key")
        session = _session(await self._now(lambda identity: self._iam(identity, "GetSessionToken", key)))
        self._uses += [Use(right, self._listing(key)), Use(right, self._listing(session))]
        return self._switch(
            right, lambda on, identity: identity.switch_access_key(made.user.full_name, key.access_key, disabled=not on)
        )

    async def _leaver(self) -> Action:
        """A user who is added with a new key each time, changed and removed."""
        name, removals = f"{PROJECT}:leaver", list[Change]()

        last = ""

        async def remove(identity: Identity) -> None:
            try:
                await identity.remove_user(name)
            except UnknownUser:
                self._world.note("     there is no such user")

        async def change(random: Random, proxy: Proxy) -> None:
            nonlocal last
            kind = last = random.choice(
                ("change", "change", "add") if last == "remove" else ("add", "remove", "remove", "change")
            )
            if kind == "add":
                key = Credentials(f"LEAVER{next(self._numbers)}", "s" * 20)
                right = Right(f"the user with {key.access_key}", revocations=removals)
                self._add_use(Use(right, self._listing(key)))
                add = partial(Identity.add_user, project=PROJECT, name="leaver", access_key=key[0], secret_key=key[1])
                await self._change(f"add-user {key.access_key}", right.grants, random, proxy, add)
            elif kind == "remove":
                await self._change("remove-user", removals, random, proxy, remove)
            else:
                await self._change("change-user", [], random, proxy, lambda i: i.set_password(name, "new"))

        return change

    async def _password(self) -> Action:
        """Swift's tokens, which a new password ends."""
        name, changes = (await self._now(lambda i: i.add_user(PROJECT, "swift"))).user.full_name, list[Change]()

        async def issue(identity: Identity) -> str:
            return identity.issue_token(await identity.show_user(name))[0]

        async def change(random: Random, proxy: Proxy) -> None:
            if random.random() < 0.5:
                await self._change("new-password", changes, random, proxy, lambda i: i.set_password(name, "p"))
                return
            right = Right(f"token {next(self._numbers)}", revocations=changes, lasts=False)
            if isinstance(token := await self._change(f"issue {right.name}", right.grants, random, proxy, issue), str):
                self._add_use(Use(right, self._swift_head(token)))

        return change

    async def _policy(self) -> Action:
        """An IAM user whose policy allows or denies."""
        user = {"UserName": "app"}

        def put(on: bool, identity: Identity) -> Awaitable[Answer]:
            document = _policy(_ALLOW if on else _ALLOW | {"Effect": "Deny"})
            return self._iam(identity, "PutUserPolicy", PolicyName="own", PolicyDocument=document, **user)

        await self._now(lambda identity: self._iam(identity, "CreateUser", **user))
        await self._now(partial(put, True))
        made = await self._now(lambda identity: self._iam(identity, "CreateAccessKey", **user))
        right = Right("the IAM policy")
        self._uses.append(Use(right, self._listing(_session(made))))
        return self._switch(right, put)

    async def _role(self) -> Action:
        """Sessions of a role that is created and deleted."""
        deletions: list[Change] = []

        async def assume(identity: Identity) -> Credentials:
            with suppress(Refused):
                await self._iam(identity, "CreateRole", RoleName="job", AssumeRolePolicyDocument=_policy(_TRUST))
            arn = f"arn:aws:iam::{PROJECT}:role/job"
            return _session(await self._iam(identity, "AssumeRole", RoleArn=arn, RoleSessionName="job"))

        def probe(session: Credentials, proxy: Proxy) -> Awaitable[Answer | Exception]:
            return self.ask("use-session", proxy, lambda _: self._iam(proxy.identity, "GetCallerIdentity", session))

        async def change(random: Random, proxy: Proxy) -> None:
            if random.random() < 0.5:
                delete = partial(self._iam, action="DeleteRole", RoleName="job")
                await self._change("delete-role", deletions, random, proxy, delete)
                return
            right = Right(f"session {next(self._numbers)}", revocations=deletions, lasts=False)
            session = await self._change(f"assume {right.name}", right.grants, random, proxy, assume)
            if isinstance(session, Credentials):
                self._add_use(Use(right, partial(probe, session)))

        return change

    async def _project(self) -> Action:
        """A project that is disabled and enabled, and its owner's key."""
        made, right = await self._now(lambda identity: identity.add_user("lab", "owner")), Right("the project")
        self._uses.append(Use(right, self._listing(Credentials(made.access_key, made.secret_key))))
        return self._switch(right, lambda on, identity: Projects(identity).update("lab", enabled=on))

    async def _keyring_of_two_releases(self) -> Action:
        self._mixed = True
        return await self._keyring()

    async def _keyring(self) -> Action:
        """A named key that is disabled, enabled and rotated; new master keys; and objects after each change."""
        await self._now(lambda identity: identity.store.keys.create(KMS_KEY))
        right = self._named_key
        switch = self._switch(right, lambda on, identity: identity.store.keys.set_enabled(KMS_KEY, on))
        first = await self._put(self.first_proxy, KMS)
        self._uses.append(Use(right, lambda proxy: self._get(proxy, first)))

        async def change(random: Random, proxy: Proxy) -> None:
            kind = random.choice((*["switch"] * 9, *["rotate"] * 4, "master"))
            if self._mixed:
                kind = random.choice(("rotate", "earlier", "earlier"))
            if kind == "switch":
                await switch(random, proxy)
                return
            if kind == "master":
                self._cluster.master_keys.append(random.randbytes(32))
            commands: dict[str, Command] = {
                "rotate": lambda identity: identity.store.keys.rotate(KMS_KEY),
                "master": lambda identity: identity.store.keys.rotate_master(),
                "earlier": self._rotate_as_earlier_release,
            }
            if isinstance(await self._change(f"rotate {kind}", [], random, proxy, commands[kind]), Exception):
                return
            self._rotations += 1
            writer = self._new_process(proxy)
            writer.lost = [one.number for one in self._cluster.machines if one.number not in self._reached]
            await self._put(writer, KMS if self._mixed else random.choice((KMS, S3)))

        return change

    async def _rotate_as_earlier_release(self, identity: Identity) -> None:
        """Two conditional writes, without ballots and without a copy of the secret."""
        store, random_bytes = identity.store, identity.random_bytes
        new = [Secret(random_bytes(8), KMS_KEY, 0, random_bytes(32))]
        for is_staged in (False, True):
            info, sealed = await store.read_object(*KEYRING)
            keyring, master_key = unseal(sealed, self._cluster.master_keys)
            keyring = keyring.with_secrets(new).rotated(new if is_staged else [])
            body = BytesBody(seal(keyring, master_key, random_bytes(12)))
            await store.put_object(*KEYRING, body, PutObjectRequest(conditions=Conditions((info.etag,))))

    async def _put(self, proxy: Proxy, encryption: dict[str, str]) -> str:
        path = f"/{BUCKET}/{next(self._numbers)}"
        self._objects[path] = succeeded(await self.s3(proxy, "PUT", path, path.encode(), encryption))
        return path

    async def _get(self, proxy: Proxy, path: str) -> Answer | Exception:
        answer = await self.s3(proxy, "GET", path)
        if isinstance(answer, Answer) and answer.status == 200 and answer.body != path.encode():
            raise Violation(f"{path} decrypts to {answer.body!r}")
        return answer

    # ------------------------------------------------------------------------------------------------------ last look

    async def check_healed(self) -> None:
        """Rights are as they were last set, the newest master key alone opens every object, and revoking takes seconds."""
        await self._check_everywhere()
        if self._objects:
            await self._check_objects()
        await self._subject(self._random, self.first_proxy)
        await trio.sleep(KNOWN_S + 0.1)
        await self._check_everywhere()

    async def _check_everywhere(self) -> None:
        for _, proxy in sorted(self._cluster.proxies.items()):
            for use in self._uses:
                await self._check(use, proxy, KNOWN_S)

    async def _check_objects(self) -> None:
        keys = self._new_process(self.first_proxy).store.keys
        keyring = (await self._now(lambda _: keys.stored(certain=True))).keyring
        versions = sum(secret.key_name == KMS_KEY for secret in keyring.secrets.values())
        if versions <= self._rotations and not self._mixed:
            raise Violation(f"the named key has {versions} versions after {self._rotations} acknowledged rotations")
        self._cluster.master_keys.append(self._random.randbytes(32))
        await self._now(lambda _: keys.rotate_master())
        del self._cluster.master_keys[:-1]
        enabling = Change(self._world.now_s)
        await self._now(lambda _: keys.set_enabled(KMS_KEY, True))
        self._named_key.grants.append(replace(enabling, ended_s=self._world.now_s, acknowledged=True))
        store = self._new_process(self.first_proxy).store
        for path, acknowledged in self._objects.items():
            name = path.rpartition("/")[2].encode()
            try:
                _, data = await self._now(lambda _, name=name: store.read_object(ACCOUNT, BUCKET.encode(), name))
            except StoreError as error:
                if acknowledged or not isinstance(error, NoSuchObject):
                    raise Violation(f"{path} can't be read: {error}") from error
            else:
                if data != path.encode():
                    raise Violation(f"{path} decrypts to {data!r}")


def _is_commit(operation: Any) -> bool:
    return getattr(operation, "lock", None) is not None


def _policy(statement: dict[str, Any]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def _session(answer: Answer) -> Credentials:
    """The credentials in an answer of IAM or STS."""
    found = dict(re.findall(r"<(\w+)>([^<]+)<", answer.body.decode()))
    return Credentials(found["AccessKeyId"], found["SecretAccessKey"], found.get("SessionToken", ""))
