"""`ringstead database`, through the control socket of a cloud in this process that has model guests."""

from __future__ import annotations

import base64
import json
import re
import shlex
import time
from dataclasses import replace

import click
import pytest
import trio
from structlog.testing import capture_logs

from ringstead import cli
from ringstead.commands.audit.arguments import arguments_text
from ringstead.commands.audit.context import given_parameters
from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.database import following
from ringstead.commands.cloud.database.creation import sql_name
from ringstead.commands.cloud.database.instances import database
from ringstead.commands.cloud.database.text import range_text
from ringstead.commands.cloud.when import Moment, moment_text
from ringstead.commands.completion import names
from ringstead.commands.completion.kinds import kind_of
from ringstead.errors import UsageError
from ringstead.processes.control import serve_control
from ringstead.processes.control_client import ask
from ringstead.services.controller import wire
from ringstead.services.controller.control_api import control_operations
from ringstead.settings.figures import parse_moment
from scheduler.managed_databases import postgresql
from scheduler.managed_databases.guest_protocol import Hole
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.infrastructure.pool_notes import write_note
from scheduler.requests import databases
from tests.support.command_line import call, every_command
from tests.support.database_models import ModelGuest
from tests.support.databases import database_cloud

CREATE = "create shop --flavor small --size 1G --network app"
NOON_S = 1_798_718_400
"""2026-12-31 12:00 UTC."""


@pytest.fixture
async def cloud(memory_path, monkeypatch):
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "control")
    monkeypatch.setattr(following, "POLL_S", 0.02)
    monkeypatch.setenv("RINGSTEAD_PROJECT", "demo")
    with capture_logs():  # or the cloud would log to a command's output
        async with database_cloud(real_time=True) as cloud, trio.open_nursery() as nursery:
            await nursery.start(serve_control, memory_path / "control", control_operations(cloud.service))
            yield cloud
            nursery.cancel_scope.cancel()


async def run(words, code=0, **options):
    """All that the command has printed."""
    answer = await trio.to_thread.run_sync(lambda: call(database, shlex.split(words), **options))
    assert answer.code == code, answer
    return answer.out + answer.error


async def answer_of(words):
    """The JSON, which is all that is on standard output."""
    answer = await trio.to_thread.run_sync(call, database, [*shlex.split(words), "--json"])
    assert answer.code == 0, answer
    return json.loads(answer.out)


def value_of(label, printed):
    return re.search(rf"^{label}  +(.*)$", printed, re.MULTILINE)[1]


def is_password(verifier, password):
    return verifier == postgresql.verifier(password, base64.b64decode(re.split("[:$]", verifier)[2]))


@pytest.mark.parametrize(
    ("text", "later_s"),
    [
        ("2026-12-31 12:00", 0),
        ("2026-12-31T12:00:05Z", 5),
        (" 2026-12-31 12:00:05 utc\n", 5),
        ("2026-12-31 13:00:05.123456+01", 5.123456),
        ("2026-12-31 13:00:05 +0100", 5),
        ("2026-12-31T06:30:00,5-05:30", 0.5),
        ("2026-12-31T12:00:00.250000999Z", 0.25),
        ("2026-12-31", -12 * 3600),
    ],
)
def test_pasted_times_are_read_with_their_fraction(text, later_s):
    """What the command prints of a moment is read as the same moment."""
    assert Moment()(text) == parse_moment(moment_text(NOON_S + later_s)) == NOON_S + later_s


@pytest.mark.parametrize(
    "text", ["", "14:05", "2026-12-31 14:05 CET", "2026-12-31 14:05 UTC+1", "2026-02-30 14:05", "2026-12-31 14:05+25"]
)
def test_an_ambiguous_or_impossible_time_is_refused(text):
    """A guess would restore the wrong moment."""
    with pytest.raises(UsageError, match="is not a time"):
        parse_moment(text)


@pytest.mark.parametrize(("first_s", "last_s"), [(0.2, 9.9), (0.2, 0.7), (0.9, 1.1), (3, 3), (0.123456, 0.123456)])
def test_both_ends_of_a_printed_range_are_inside_it(first_s, last_s):
    """Also if it is shorter than a second."""
    printed = range_text({"earliest_s": NOON_S + first_s, "latest_s": NOON_S + last_s})
    start_s, end_s = map(parse_moment, printed.split(" to "))
    assert NOON_S + first_s <= start_s <= end_s <= NOON_S + last_s


@pytest.mark.parametrize(
    "name", ["shop", "My.blog-2", "2048", "postgres", "root", "template1", "pg-main", "public", "9" * 63]
)
def test_every_instance_gives_a_valid_user_and_database(name):
    """Names that PostgreSQL reserves get a prefix."""
    assert re.fullmatch("[a-z][a-z0-9_]*", sql_name(name))
    for noun in ("user", "database"):
        postgresql.check_name(noun, sql_name(name))


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (f"{CREATE} --retention 36h", "not a whole number of days"),
        (f"{CREATE} --set work_mem", "write NAME=VALUE"),
        (f"{CREATE} --empty --user ann", "leave out"),
        (f"{CREATE} --password secret", "No such option"),
        (f"{CREATE} --ask-password", "needs a terminal"),
        (f"{CREATE} --password-file -", "is no password"),
        ("restore shop --as new --to 2026-12-31 --backup old", "only one of"),
        ("set shop", "give an option"),
        ("set shop --set work_mem=8MB --unset work_mem", "both set and unset"),
        ("resize shop", "give --flavor or --size"),
    ],
)
def test_senseless_options_are_refused_before_any_request(words, message, monkeypatch):
    """Each gets one line and exit code 2."""
    monkeypatch.setattr(Controller, "send", lambda *_: pytest.fail("a request was sent"))
    answer = call(database, words.split())
    assert (answer.code, message in answer.error) == (2, True), answer


def test_the_audit_log_has_the_options_but_no_password(tmp_path):
    """Not even the file's name, which may be a password given by mistake."""
    (file := tmp_path / "secret").write_text("secret")
    words = [*CREATE.split()[1:], "--allow", "app", "--set", "work_mem=8MB", "--password-file", str(file)]
    with dict(every_command(database))["create"].make_context("create", words) as ctx:
        text = arguments_text(given_parameters(ctx), ctx.params)
    assert "--allow app --set work_mem=8MB --password-file ***" in text


def test_an_error_line_has_no_control_characters(capsys):
    """It can quote a guest."""
    with pytest.raises(SystemExit):
        cli._fail("it said \x1b[2J", 1)
    assert capsys.readouterr().err == "ringstead: it said \\x1b[2J\n"


@pytest.mark.slow
async def test_an_instance_is_created_restored_deleted_and_restored_again(cloud):
    """The printed password, moments and commands work."""
    printed = await run(f"{CREATE} --wait")
    shop = await cloud.show("shop")
    guest = cloud.guest(shop)
    assert is_password(guest.data.users["shop"][0], value_of("password", printed))
    assert f"psql 'postgresql://shop@{shop.host_name}:5432/shop?sslmode=verify-full&sslrootcert=shop-ca.pem'" in printed
    assert "only one copy" in printed
    assert (await run("certificate shop")) == shop.record.certificate

    assert "completed" in await run("backup create shop --name empty --wait")
    good = moment_text(guest.commit("good") + 1e-5)
    assert re.search(r"empty +demo +shop +completed", await run("backup list shop"))
    guest.commit("bad")
    assert f"--to is read as {good}" in await run(f"restore shop --to '{good}' --as before --wait")
    assert cloud.guest(await cloud.show("before")).values == ["good"]
    assert "choose a moment from" in await run("restore shop --to 2020-01-01 --as never", 2)
    assert "before has no backup 'empty'" in await run("restore before --backup empty --as never", 2)
    assert "passed at" in await run("test shop --wait")

    assert "backups stay for 7 days" in await run("delete shop --wait")
    assert re.search(r"before +demo +healthy.*backups are here.*shop", await run("list"), re.DOTALL)
    assert [each["name"] for each in await answer_of("list --deleted")] == ["shop"]
    first, _ = value_of("restorable", await run("show shop")).split(" to ")
    for name, option, values in (("a", "", ["good", "bad"]), ("b", "--backup empty", [])):
        restored = await answer_of(f"restore shop {option} --as {name} --wait")
        assert cloud.guests[restored["record"]["volume_id"]].values == values
    await run(f"restore shop --to '{first}' --as first")


@pytest.mark.slow
async def test_a_restore_in_an_upgraded_cluster_says_what_it_leaves_out(cloud):
    """The printed command sets it."""
    await run(f"{CREATE} --max-size 5G --backup-every 6h --test-every never --wait")
    assert "taken over" not in await run("restore shop --as new")
    cloud.world.ask(lambda each: write_note(each.connection, "", "origin", b"0.4"))
    printed = await run("restore shop --as old --backup-every 2h --wait")
    assert (await cloud.show("old")).record.size_bytes_max == 0
    remedy = re.search("`ringstead database (set .*)`", printed)[1]
    assert remedy == "set old --project demo --max-size 5G --test-every never"
    record = (await answer_of(remedy))["record"]
    assert (record["size_bytes_max"], record["backup_every_hours"], record["test_every_days"]) == (5 << 30, 2, 0)


@pytest.mark.slow
async def test_other_commands_say_whose_part_it_is(cloud):
    await run(f"{CREATE} --public --wait")
    await run("backup create shop --name first --wait")
    lists = [f"{noun} list" for noun in ("server", "volume", "port", "security-group", "floating-ip")]
    for words in (*lists, "server show shop-db"):
        answer = await trio.to_thread.run_sync(call, cli.cli, words.split())
        assert "is a part of database shop" in answer.error, (words, answer)
    answer = await trio.to_thread.run_sync(call, cli.cli, ["backup", "status", "--max-age", "1h"])
    assert answer.code == 0, answer
    assert "those of database shop" in answer.out


@pytest.mark.slow
async def test_the_start_of_a_range_that_moves_with_the_clock_can_be_restored(cloud):
    """That is the range of every instance that is older than its retention."""
    shop = await cloud.create("shop", retention_days=1)
    await run("backup create shop --wait")
    moments = cloud.repositories.buckets[f"database-{shop.record.id}"].moments
    moments.insert(0, (time.time() - 2 * 86400, moments[0][1]))
    refusal = await run("restore shop --to 2020-01-01 --as never", 2)
    cloud.repositories.now_s = lambda: time.time() + 60
    await run(f"restore shop --to '{re.search('from (.*) to', refusal)[1]}' --as first")


@pytest.mark.slow
async def test_a_generated_password_is_shown_however_the_wait_ends(cloud, monkeypatch):
    """Without a wait, after an interruption, and after a failure."""
    login = (await answer_of(CREATE))["login"]
    await run("show shop --wait")
    assert is_password(cloud.guest(await cloud.show("shop")).data.users[login["user"]][0], login["password"])

    def interrupt(_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(following, "_progress", interrupt)
        password = value_of("password", await run(f"{CREATE.replace('shop', 'blog')} --wait", 130))
    assert is_password(cloud.guest(await cloud.settled("blog")).data.users["blog"][0], password)

    monkeypatch.setattr(ModelGuest, "_prepare", lambda guest, _: vars(guest).update(error="initdb failed"))
    printed = await run(f"{CREATE.replace('shop', 'wiki')} --wait --json", 1)
    assert json.loads(printed.splitlines()[0])["login"]["password"]
    assert "database wiki (error): initdb failed" in printed
    assert "wiki: initdb failed" in await run("list")


@pytest.mark.slow
async def test_a_change_leaves_alone_what_it_does_not_name(cloud):
    """Every option arrives, and the record of the answer survives the socket."""
    options = "--public --allow app --allow 192.0.2.7 --max-size 3G --retention 2w --backup-every 6h --test-every never"
    await run(f"{CREATE} {options} --set work_mem=8MB --empty --wait")
    assert "wait for `ringstead database restart shop" in await run("set shop --set max_connections=200 --wait")
    shown = await run("show shop")
    assert value_of("public address", shown).startswith("192.0.2.")
    assert value_of("allowed", shown) == "10.0.0.0/24, 192.0.2.7/32"
    assert value_of("disk", shown).endswith("grows up to 3G")
    assert value_of("retention", shown) == "14 days"
    assert value_of("base backups", shown).startswith("every 6h")
    assert value_of("test restores", shown) == "only on request"
    assert value_of("settings", shown) == "max_connections=200, work_mem=8MB"

    await run("set shop --unset work_mem --no-public --allow '' --wait")
    await run("restart shop --wait")
    await run("resize shop --flavor medium --size 2G --wait")
    listed = await run("settings shop")
    assert value_of("max_connections", listed).split() == ["200", "(set)", "10", "to", "10000", "yes"]
    assert value_of("shared_buffers", listed).startswith("512MB (tuned)")
    shop = await cloud.show("shop")
    assert (shop.public_address, shop.record.allowed, shop.record.size_bytes) == ("", (), 2 << 30)
    assert shop.record.settings == {"max_connections": "200"}
    request = databases.ShowDatabase("shop")
    assert wire.decode_answer(request, json.loads(json.dumps(wire.encode_answer(request, shop)))) == shop


@pytest.mark.slow
async def test_an_upgrade_is_in_place_or_a_copy(cloud):
    """A copy says what it lacks."""
    await cloud.create("shop")
    assert "has the newest image" in await run("upgrade shop", 1)
    await cloud.add_image("15.19")
    assert value_of("newer image", await run("show shop")).startswith("postgresql-15.19")
    assert "shop: healthy" in await run("upgrade shop --wait")
    await cloud.add_image("17.2")
    assert "--as NEW" in await run("upgrade shop --version 17", 2)
    assert "later writes to shop are not in it" in await run("upgrade shop --version 17 --as shop17 --wait")
    assert [each["record"]["version"] for each in await answer_of("list")] == ["15", "17"]


@pytest.mark.slow
async def test_users_databases_and_root_are_managed(cloud):
    """A password that the user gave is never printed."""
    printed = await run(f"{CREATE} --user ann --database a --database b --password-file - --wait", input="my secret\n")
    data = cloud.guest(await cloud.show("shop")).data
    assert is_password(data.users["ann"][0], "my secret")
    assert "secret" not in printed
    await run("db add shop c --encoding LATIN1")
    password = value_of("password", await run("user add shop bob --database a"))
    assert is_password(data.users["bob"][0], password)
    await run("user grant shop bob b c")
    await run("user revoke shop bob a")
    await run("user rename shop bob eve")
    password = (await answer_of("user password shop eve"))["password"]
    assert is_password(data.users["eve"][0], password)
    await run("user delete shop ann")
    await run("db delete shop b")
    assert await answer_of("user list shop") == [{"name": "eve", "databases": ["c"]}]
    assert re.search(r"\nc +LATIN1", await run("db list shop"))
    assert "there is no user ann" in await run("user delete shop ann", 2)
    password = value_of("password", await run("root enable shop"))
    assert is_password(data.root, password)
    assert "postgres can log in" in await run("show shop")
    await run("root disable shop")
    assert not data.root


@pytest.mark.slow
async def test_a_deletion_that_cannot_archive_names_its_remedy(cloud, monkeypatch):
    """The wait ends once it is stuck, and `--force` finishes it."""
    monkeypatch.setattr("scheduler.managed_databases.problems.STUCK_AFTER_S", 0)
    cloud.guest(await cloud.create("shop")).error = "PostgreSQL has crashed"
    assert "delete --force" in await run("delete shop --wait", 1)
    assert "shop: deleted" in await run("delete shop --force --wait")


@pytest.mark.slow
async def test_no_text_of_a_guest_steers_the_terminal(cloud):
    """Whether or not the controller has cleaned it."""
    shop, text = await cloud.create("shop"), "a\x1b[2J\x9b\rb"
    with cloud.world.engine.begin() as connection:
        test = replace(shop.record.last_test, at_s=1.0, passed=False, text=text)
        store.change(connection, DatabaseRecord, shop.record.id, fault=text, last_test=test)
    printed = await run("show shop") + await run("list")
    for words, answer in (("log", text), ("user list", [{"name": text}]), ("db list", [{"name": text}])):
        cloud.guest(shop).lie = json.dumps({"answer": answer}).encode()
        printed += await run(f"{words} shop")
    assert "a\\x1b[2J" in printed
    assert printed.replace("\n", "").isprintable()


@pytest.mark.slow
async def test_the_names_of_instances_are_completed(cloud, monkeypatch, memory_path):
    """Also in the subgroups, where a user's name is not taken for one of the cloud's users."""
    await cloud.create("shop")
    monkeypatch.setattr(
        names,
        "ask_running",
        lambda _data, _config, _process, *what, **message: ask(memory_path / "control", what[0], 60, **message),
    )
    add = dict(every_command(database))["user add"]
    instance, user = add.params[:2]
    kind = kind_of("database user add", instance)
    offered = await trio.to_thread.run_sync(names.complete_names, kind, click.Context(add), instance, "")
    assert ([each.value for each in offered], kind_of("database user add", user)) == (["shop"], "")


@pytest.mark.slow
async def test_a_name_in_two_projects_is_not_taken_for_a_deleted_instance(cloud):
    """`show` falls back to the backups only if their instance is gone."""
    shop = await cloud.create("shop")
    ids = dict.fromkeys(("id", "server_id", "volume_id", "port_id", "group_id", "floating_id"), "other")
    with cloud.world.engine.begin() as connection:
        store.add(connection, replace(shop.record, project="other", **ids))
    assert "deleted" not in await run("show shop --project ''", 2)


@pytest.mark.slow
async def test_a_forced_deletion_promises_no_backup_that_does_not_exist(cloud, monkeypatch):
    """Its first backup has not ended."""
    monkeypatch.setattr(ModelGuest, "_archive", lambda _: False)
    await cloud.create("shop")
    assert "backups stay" not in await run("delete shop --force --wait")


@pytest.mark.medium
async def test_a_hole_in_the_range_is_shown(cloud):
    """Also after the instance's deletion. A restore to it is warned of."""
    shop = await cloud.create("shop")
    first_s = time.time()
    cloud.guest(shop).holes = (Hole(first_s, first_s + 60, "the archive lost a part of the log"),)
    await run("restart shop --wait")
    shown = await run("show shop")
    assert "can't be restored, because the archive lost" in value_of("problem", shown)
    assert value_of("not restorable", shown).startswith(moment_text(int(first_s)))
    await run("delete shop --yes --wait")
    assert "archive lost" in value_of("not restorable", await run("show shop"))
    assert "warning: this restore will probably fail" in await run("restore shop --as again")
