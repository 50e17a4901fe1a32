"""`ringstead machine`, against a whole controller with model machines. Time passes only while a command asks something."""

from __future__ import annotations

import json
import math
import shlex
from dataclasses import replace

import click
import pytest
import trio
from click.testing import _NamedTextIOWrapper
from structlog.testing import capture_logs

from ringstead.commands.audit.kinds import is_change
from ringstead.commands.cloud import client
from ringstead.commands.cloud.machine import following
from ringstead.commands.cloud.machine.following import Meter
from ringstead.commands.cloud.machine.group import machine
from ringstead.errors import ClusterDown
from ringstead.health.findings import of_concern
from ringstead.services.controller.control_api import control_operations
from scheduler.answers.machines import MachineWork
from scheduler.bmc.login import BmcError
from scheduler.first_boot.keys import generate
from scheduler.requests.guests import CreateKeyPair
from scheduler.requests.stats import ShowCloudHealth
from tests.scheduler.metal.rig import Rig, open_rig
from tests.support.command_line import call

KEY = generate("ada")[0].line


class Operator:
    """At a shell. `before_request` may raise what the socket would."""

    def __init__(self, rig: Rig, clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch) -> None:
        self.rig, self._clock, self._monkeypatch = rig, clock, monkeypatch
        self.before_request = lambda: None

    async def _answer(self, operation, message):
        self._clock.autojump_threshold = 0
        try:
            await trio.sleep(2)
            self.before_request()
            await self.rig.active.is_ready.wait()
            return json.loads(json.dumps(await control_operations(self.rig.active.service)[operation](message)))
        finally:
            self._clock.autojump_threshold = math.inf

    def ask(self, operation, message, _request):
        return trio.from_thread.run(self._answer, operation, json.loads(json.dumps(message)))

    async def call(self, words, code=0, types=None):
        """With `types`, it has a terminal."""
        self._clock.autojump_threshold = math.inf
        with self._monkeypatch.context() as patch:
            patch.setattr(_NamedTextIOWrapper, "isatty", lambda file: types is not None and file.name == "<stdin>")
            answer = await trio.to_thread.run_sync(lambda: call(_shown, shlex.split(words), input=types))
        self._clock.autojump_threshold = 0
        assert answer.code == code, answer
        return answer

    async def __call__(self, words, code=0, types=None):
        """All that the command has printed."""
        answer = await self.call(words, code, types)
        return answer.out + answer.error

    async def json(self, words):
        return json.loads((await self.call(f"{words} --json")).out)


@click.command(context_settings={"ignore_unknown_options": True})
@click.argument("words", nargs=-1, type=click.UNPROCESSED)
def _shown(words):
    """As `main`, so that what was printed before a failure is kept too."""
    try:
        machine.main(list(words), standalone_mode=False)
    except (click.Abort, client.RingsteadError) as error:
        click.echo(f"ringstead: {error}", err=True)
        return getattr(error, "exit_code", 130)
    return 0


@pytest.fixture
async def run(autojump_clock, monkeypatch):
    """A test must name `autojump_clock` too, or trio runs it in real time."""
    monkeypatch.setattr(following, "POLL_S", 0)
    monkeypatch.setenv("RINGSTEAD_BMC_PASSWORD", "secret")
    monkeypatch.delenv("RINGSTEAD_PROJECT", raising=False)
    with capture_logs():  # or the cloud would log to a command's output
        async with open_rig() as rig:
            operator = Operator(rig, autojump_clock, monkeypatch)
            monkeypatch.setattr(client.Controller, "_ask", operator.ask)
            yield operator


def row(printed, first):
    """The words of the line that begins so."""
    return " ".join(next(line for line in printed.splitlines() if line.startswith(first)).split())


def fill(model, serial, /, **changes):
    model.disks[serial] = replace(model.disks[serial], **{"contents": ('ext4 "photos"',)} | changes)


@pytest.mark.medium
async def test_adding_inspects_and_writes_nothing(autojump_clock, run):
    """The hardware is in `add`, `list` and `show`, and the BMC switches the machine in both word orders."""
    model = run.rig.model("m1")
    fill(model, "m1-HDD1")
    added = await run(f"add m1 --bmc {model.url} --bmc-user admin")
    assert "machine m1 is inspected: 2 processors, 2.0 GiB of memory, 3 disks" in added
    assert added.count("m1: waiting for the installer") == 1
    assert row(await run("list"), "m1") == f"m1 available on installer 2 2.0 GiB 3 {model.url}"
    shown = await run("show m1")
    assert row(shown, "m1-HDD1") == 'm1-HDD1 /dev/m1-HDD1 4 TB ssd ext4 "photos"'
    assert row(shown, "eth0") == f"eth0 {model.mac} up 192.0.2.101/24"
    assert (await run.json("list"))["machines"] == [await run.json("show m1")]
    assert "log of b" in await run("log m1")
    assert await run("power m1 off") == await run("power m1") == "machine m1 is off\n"
    assert await run("power on m1") == "machine m1 is on\n"
    assert await run("boot-device m1 disk") == "machine m1 boots from disk the next time\n"
    assert await run.json("boot-device m1") == {"device": "disk", "is_persistent": True}
    await run("set m1 --name m2 --no-bmc")
    assert "press its power button now" in await run("power m2 on", 1)
    await run("delete m2")
    assert (await run.json("list"))["machines"] == model.orders == []


async def test_a_machine_that_cannot_be_inspected_stays_enrolled(autojump_clock, run):
    """A running machine keeps its power, and the command says what to do."""
    model = run.rig.model("m1")
    model.has_cable = False
    model.press()
    assert "`ringstead machine inspect m1 --restart`" in await run(f"add m1 --bmc {model.url} --bmc-user admin")
    assert "machine approve KEY m2" in await run("add m2")
    run.rig.site.service = replace(run.rig.site.service, system=None)
    assert "`ringstead machine image`; then `ringstead machine inspect m3`" in await run(
        "add m3 --mac 52-54-00-AA-BB-CC"
    )
    assert [each["record"]["state"] for each in (await run.json("list"))["machines"]] == ["enrolled"] * 3


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("add m1 --bmc-user admin", "need --bmc URL"),
        ("add m1 --bmc redfish://192.0.2.201", "needs --bmc-user"),
        ("add m1 --bmc https://192.0.2.201 --bmc-user admin", "write the BMC as redfish://"),
        ("add ''", "needs a name"),
        ("approve m1 1f0c-9a7e-44b1-0d2e-c3f8", "'m1' is no installer's key"),
        ("set m1", "nothing to set"),
        ("set m1 --no-bmc --insecure", "cannot be combined"),
        ("boot-device m1 --persistent", "needs a device"),
        ("join", "either NAME"),
        (f"join --file {__file__} --zone z1", "either NAME"),
        ("join m1 --data-disk a --no-data-disk", "either --data-disk or"),
    ],
)
async def test_bad_options_are_refused_before_any_request(autojump_clock, run, words, cause):
    """Each with one line."""
    run.before_request = pytest.fail
    assert cause in await run(words, 2)


@pytest.mark.medium
async def test_a_join_shows_its_plan_and_writes_only_after_a_yes(autojump_clock, run):
    """Then the same command reinstalls the node, and keeps its data."""
    model = run.rig.model("m1")
    fill(model, "m1-HDD2")
    await run.rig.ask(CreateKeyPair("ada", "default", KEY))
    await run(f"add m1 --bmc {model.url} --bmc-user admin --no-inspect")
    assert "needs --zone" in await run("join m1", 2)
    assert "'rack2' is not a zone" in await run("join m1 --zone rack2", 2)
    assert "machine inspect" in await run("join m1 --zone z2 --dry-run", 1)
    assert not model.is_on
    plan = await run("join m1 --zone z2", 1)
    assert "no disk was written; --yes approves the plan" in plan
    assert row(plan, "m1-SSD").endswith("system (erased) empty")
    assert row(plan, "m1-HDD1").endswith("data (erased) empty")
    assert row(plan, "m1-HDD2").endswith('untouched ext4 "photos"')
    assert "Erase 2 disks and install 1 machine?" in await run("join m1 --zone z2", 1, types="n\n")
    assert (await run.json("join m1 --zone z2 --compute --no-data-disk --dry-run"))["setup"]["data_disks"] == []
    assert model.orders == []

    joined = await run("join m1 --zone z2 --ssh-key ada", types="y\n")
    assert f"machine m1 has joined as the node {model.node}\n`ringstead node apply`" in joined
    assert model.orders[0].install_node.ssh_keys == (KEY,)
    run.rig.site.apply()
    again = await run("join m1 --yes")
    assert "its system is reinstalled, and it keeps its data disks" in again
    assert "kept" in row(again, "m1-HDD1")
    assert "node apply" not in again
    assert "pool check" not in joined


async def test_a_new_host_s_join_names_the_check_of_its_cpu(autojump_clock, run):
    await run(f"add m1 --bmc {run.rig.model('m1').url} --bmc-user admin")
    joined = await run("join m1 --zone z2 --compute --no-data-disk --yes")
    assert "`ringstead pool check hosts` shows which running servers can't move" in joined
    assert "node apply" not in joined


@pytest.mark.medium
async def test_without_a_bmc_the_key_must_be_confirmed(autojump_clock, run):
    """The command says when to press the button, and --yes alone gives no token to a mere MAC address."""
    model = run.rig.model("m1")
    await run(f"add m1 --mac {model.mac} --no-wait")
    assert "m1: switch the machine on" in await run("list")
    run.before_request = lambda: model.is_on or model.press()
    assert "--yes needs --key for m1" in await run("join m1 --zone z2 --yes", 2)
    assert f"The screen of m1 must show the key {model.key}" in await run("join m1 --zone z2", 1, types="n\n")
    assert "no running installer has the key" in await run(f"join m1 --zone z2 --yes --key {'0' * 20}", 2)
    assert model.orders == []
    joined = await run.json(f"join m1 --zone z2 --yes --key {model.key.upper().replace('-', '')}")
    assert joined["record"]["state"] == "node"


async def test_a_newcomer_is_listed_and_approved(autojump_clock, run):
    """What it says of itself cannot steer the terminal. After a reset it is approved again under its name."""
    model = run.rig.model("m1")
    fill(model, "m1-SSD", model="\x1b[2J\nX", contents=("\x9b\x07",))
    model.press()
    await run.rig.until(lambda: model.screen)
    assert row(await run("list"), model.key) == f"{model.key} {model.mac} QEMU Model 2 2.0 GiB 3"
    approved = await run(f"approve {model.key} m1")
    assert "machine m1 is enrolled" in approved
    assert all(line.isprintable() for line in (approved + await run("show m1")).split("\n"))
    model.press()
    await trio.sleep(60)
    assert "installer (not approved)" in await run("list")
    assert "machine m1 is approved" in await run(f"approve {model.key} m1")


@pytest.mark.medium
async def test_deploy_asks_about_a_disk_in_use_and_undeploy_always(autojump_clock, run, tmp_path):
    """A mistyped image costs no boot."""
    model = run.rig.model("m1")
    fill(model, "m1-HDD1")
    (keys := tmp_path / "keys").write_text(KEY, "utf-16")
    await run(f"add m1 --bmc {model.url} --bmc-user admin --no-inspect")
    await run("deploy m1 --image debain --disk m1-SSD", 2)
    assert not model.is_on
    refused = await run("deploy m1 --image debian --disk m1-HDD1", 1)
    assert row(refused, "m1-HDD1").endswith('image (erased) ext4 "photos"')
    assert model.orders == []
    assert "machine m1 is deployed" in await run(f"deploy m1 --image debian --disk m1-SSD --ssh-key {keys}")
    for words in ("deploy m1 --image debian --disk m1-SSD", "join m1 --zone z1"):
        assert "is deployed; run `ringstead machine undeploy" in await run(words, 1)
    assert "no disk was written" in await run("undeploy m1", 1)
    assert "is available; erased: m1-SSD" in await run("undeploy m1", types="y\n")
    assert [disk.contents for disk in model.disks.values()] == [(), ('ext4 "photos"',), ()]


async def test_a_disk_that_was_taken_out_is_not_called_erased(autojump_clock, run):
    """Its data is still on it."""
    model = await run.rig.enrol("m1")
    await run("deploy m1 --image debian --disk m1-SSD")
    del model.disks["m1-SSD"]
    await run("inspect m1 --restart")
    assert await run("undeploy m1") == "machine m1 is available; not found, and not erased: m1-SSD\n"


@pytest.mark.medium
async def test_a_wait_outlives_the_controller(autojump_clock, run):
    """It says once that nobody answers."""
    model = await run.rig.enrol("m1")
    outage = iter(range(3))

    def fail():
        if model.orders and (count := next(outage, None)) is not None:
            count or run.rig.restart()
            raise ClusterDown("no controller answers")

    run.before_request = fail
    printed = await run("join m1 --zone z2 --yes")
    assert printed.count("waiting for one") == 1
    assert "has joined" in printed


async def test_an_interrupted_wait_leaves_the_task_running(autojump_clock, run, monkeypatch):
    """`abort` stops it. The failure is a finding, until the machine is in maintenance."""

    def interrupt(*_):
        raise KeyboardInterrupt

    await run.rig.enrol("m1")
    with monkeypatch.context() as patch:
        patch.setattr(following, "_poll", interrupt)
        assert "the task goes on, and `ringstead machine abort m1` stops it" in await run("join m1 --zone 2 -y", 130)
    assert (await run.json("show m1"))["work"]
    assert await run.rig.ask(ShowCloudHealth()) is None
    assert "join failed" in await run("abort m1")
    assert await run("show m1 --wait", 1) == "ringstead: machine m1: it was aborted; see `ringstead machine log m1`\n"
    (finding,) = map(of_concern, (await run.rig.ask(ShowCloudHealth())).concerns)
    assert (finding.kind, finding.text) == ("machine-failed", "machine m1: it was aborted")
    await run("set m1 --maintenance")
    assert await run.rig.ask(ShowCloudHealth()) is None


@pytest.mark.medium
async def test_a_file_is_checked_whole_installed_in_parallel_and_run_again(autojump_clock, run, tmp_path):
    """One machine's bad plan stops all. One machine's power cut stops only itself, and the next run repeats only it."""
    models = [run.rig.model(name) for name in ("a", "b", "c")]
    tables = "".join(f"[machines.{name}]\nbmc = '{run.rig.models[name].url}'\n" for name in "abc")
    text = f"[defaults]\nzone = 'z2'\nbmc_user = 'admin'\nssh_keys = ['keys']\n{tables}"
    (tmp_path / "keys").write_text(KEY)
    (file := tmp_path / "rack.toml").write_text(f"{text}system_disk = 'wrong'\n")
    assert (await run(f"join --file {file} --dry-run")).count("would first be enrolled and inspected") == 3
    assert (await run.json("list"))["machines"] == []
    refused = await run(f"join --file {file} --yes", 1)
    assert "machine c: the machine has no disk with the serial number 'wrong'" in refused
    assert "1 of 3 machines failed; no disk was written" in refused
    assert not any(model.orders for model in models)

    file.write_text(text)
    models[1].on_event = lambda kind, _: kind == "write" and models[1].unplug()
    first = await run(f"join --file {file}", 1, types="y\n")
    assert first.count("Erase 9 disks and install 3 machines?") == 1
    assert first.count("has joined as the node") == 2
    assert "machine b: it lost power" in first
    assert first.index("c: working") < first.index("a: waiting for its system")
    models[1].on_event = lambda *_: None
    file.write_text(text.replace("[machines.c]", "data_disks = ['b-HDD1', 'b-HDD2']\n[machines.c]"))
    second = await run(f"join --file {file} --yes")
    assert second.count("is a node already, and is skipped") == 2
    assert "machine b has joined" in second
    assert await run.json(f"join --file {file}") == []


def test_the_rate_holds_between_the_reports_of_the_installer():
    """It counts from the first bytes that were seen, and anew for each step."""
    meter, mib = Meter(), 1 << 20
    seen = [(0, "writing", 0), (1, "writing", 100), (2, "writing", 100), (4, "writing", 400), (6, "writing", 400)]
    lines = [
        meter.line(MachineWork(1, step, done_bytes=done * mib, total_bytes=1 << 30), at) for at, step, done in seen
    ]
    assert lines[2] == "writing, 100.0 MiB of 1.0 GiB"
    assert lines[3] == lines[4] == "writing, 400.0 MiB of 1.0 GiB, 100.0 MiB/s"
    assert meter.line(MachineWork(1, "verifying", done_bytes=500 * mib, total_bytes=1 << 30), 7).endswith("1.0 GiB")


def test_only_switching_is_audited_as_a_change():
    """Asking for the power or the boot device is not."""
    assert [is_change("machine power", given) for given in ({"name"}, {"name", "change"})] == [False, True]
    assert [is_change("machine join", given) for given in ({"name", "dry_run"}, {"name"})] == [False, True]


@pytest.mark.medium
async def test_a_check_shows_each_step_and_fails_with_the_first_failure(autojump_clock, run):
    """A failure is told while the check goes on. `show` and `--json` have the report, also after a failure."""
    model = run.rig.model("m1")
    await run(f"add m1 --bmc {model.url} --bmc-user admin --no-inspect")
    passed = await run("check m1 --boot-from media")
    assert row(passed, "installer by network") == "installer by network skipped --boot-from is media"
    assert row(passed, "restore power") == "restore power passed it is off"
    assert "machine m1 has passed the check" in passed
    set_boot_device = model.set_boot_device

    async def refuse_disk(device, **more):
        if device == "disk":
            raise BmcError("Continuous is not allowed")
        await set_boot_device(device, **more)

    model.set_boot_device = refuse_disk
    failed = await run.call("check m1", 1)
    print(failed.error, failed.out)
    assert failed.error.index("m1: boot device disk failed: Cont") < failed.error.index("from virtual media")
    assert failed.error.endswith("machine m1: its check failed at `boot device disk`: Continuous is not allowed\n")
    assert row(await run("show m1"), "boot device disk") == "boot device disk failed Continuous is not allowed"
    steps = json.loads((await run.call("check m1 --json", 1)).out)["record"]["hardware"]["check"]["steps"]
    assert steps[1] == {"name": "boot device disk", "result": "failed", "detail": "Continuous is not allowed"}
    assert "is being checked" in await run("check m1 --no-wait")
    assert "has no task any more" in await run("abort m1")
