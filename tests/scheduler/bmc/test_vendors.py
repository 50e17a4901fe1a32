"""The Redfish client against an imitation of each vendor, and against BMCs that say yes and do nothing."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.bmc import power, redfish, redfish_boot, redfish_media, redfish_service
from scheduler.bmc.login import BmcError, BmcRefusal
from tests.support import vendor_bmcs as vendors
from tests.support.vendor_bmcs import ENABLED, MODE, TARGET, TASK, Board, Page, Refusal, serving

ISO = "http://192.0.2.1:6302/installer.iso"


@pytest.fixture(autouse=True)
def _without_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redfish_service, "POLL_S", 0.0)
    monkeypatch.setattr(power, "POLL_S", 0.0)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Settings are read back only once."""
    monkeypatch.setattr(redfish_boot, "SHOWN_S_MAX", 0.0)
    monkeypatch.setattr(redfish_media, "SHOWN_S_MAX", 0.0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", vendors.BOARDS)
async def test_a_machine_boots_what_it_is_told(kind: type[Board]) -> None:
    """It starts from the network, the ISO and its new system, whatever its drives and its override had before."""
    board = kind()
    board.images[max(board.images) if kind is not vendors.Lenovo else "EXT1"] = "http://192.0.2.9/old.iso"
    with serving(board) as login:
        bmc = power.connect(login)

        async def restart() -> str:
            await power.power_off(login)
            assert not board.is_on
            await power.power_on(login)
            return board.booted

        await bmc.set_boot_device("cdrom", is_persistent=True)
        await bmc.set_boot_device("pxe", is_persistent=False)
        assert await bmc.boot_device() == ("pxe", False)
        assert await restart() == "pxe"
        assert await bmc.boot_device() == ("", False)
        await bmc.set_boot_device("disk", is_persistent=True, is_uefi=True)

        await bmc.insert_media(ISO)
        await bmc.set_boot_device("cdrom", is_persistent=False, is_uefi=True)
        assert await bmc.boot_device() == ("" if kind is vendors.Dell8 else "cdrom", False)
        assert await restart() == (ISO.replace("http", "https") if kind is vendors.OpenBmc else ISO)

        board.has_new_entry = True
        await power.prefer_disk(bmc, is_uefi=True)
        await bmc.eject_media()
        assert (await restart(), any(board.images.values())) == ("disk", False)


@pytest.mark.slow
@pytest.mark.parametrize("kind", vendors.BOARDS)
async def test_an_override_is_cleared(kind: type[Board]) -> None:
    """The firmware's mode stays."""
    board = kind()
    with serving(board) as login:
        bmc = power.connect(login)
        for device in ("pxe", "cdrom"):
            await bmc.set_boot_device(device, is_persistent=True)
            await bmc.clear_boot_device()
            assert (await bmc.boot_device(), board.boot[MODE]) == (("", False), "UEFI")


async def test_an_insert_outlasts_a_late_eject() -> None:
    """The first try gets status 500."""
    board = vendors.Dell()
    board.images["1"] = "http://192.0.2.9/old.iso"
    with serving(board) as login:
        await power.connect(login).insert_media(ISO)
    assert [path.rpartition("/")[2] for path, _ in board.changes][:3] == ["Eject", "Insert", "Insert"]
    assert board.images == {"1": ISO, "2": None}


@pytest.mark.parametrize("kind", [vendors.Lenovo, vendors.Hpe])
async def test_a_refused_form_is_followed_by_a_plainer_one(kind: type[Board]) -> None:
    """An override that can't last holds for one boot, and a mode that can't change stays."""
    with serving(kind()) as login:
        bmc = power.connect(login)
        await bmc.set_boot_device("disk", is_persistent=True, is_uefi=False)
        assert await bmc.boot_device() == ("disk", kind is vendors.Hpe)


async def test_an_unknown_maker_keeps_its_mode(impatient: None) -> None:
    """Reading back shows that the mode has fallen, so it is sent."""
    board = vendors.Supermicro()
    board.manufacturer = "A reseller"
    with serving(board) as login:
        await power.connect(login).set_boot_device("pxe", is_persistent=False)
    assert board.boot == {TARGET: "Pxe", ENABLED: "Once", MODE: "UEFI"}


class Idle(Board):
    """It accepts everything, and does nothing."""

    def patch(self, path: str, body: Page) -> None:
        """Nothing changes."""

    post = patch


@pytest.mark.slow
async def test_what_is_not_shown_is_not_done(impatient: None) -> None:
    """Each error says what the BMC shows."""
    with serving(board := Idle()) as login:
        bmc = power.connect(login)
        with pytest.raises(BmcRefusal, match="accepted the boot target Pxe, but shows the target 'None'"):
            await bmc.set_boot_device("pxe", is_persistent=False)
        with pytest.raises(BmcRefusal, match=f"stays empty; check that the BMC reaches {ISO}"):
            await bmc.insert_media(ISO)
        board.images["Cd"] = ISO
        for request in (bmc.eject_media, lambda: bmc.insert_media(ISO)):
            with pytest.raises(BmcRefusal, match="keeps its image"):
                await request()


class Failing(Board):
    """All its tasks fail."""

    def post(self, path: str, body: Page) -> int:
        """Each request is one."""

        def fail() -> None:
            raise Refusal(500, "GeneralError", "The\nchassis \x1bis open.")

        return self.as_task(fail)


@pytest.mark.medium
async def test_a_failed_task_gives_its_reason() -> None:
    """The reason is one printable line."""
    with serving(Failing()) as login:
        for request in (lambda: power.power_off(login), lambda: power.connect(login).insert_media(ISO)):
            with pytest.raises(BmcRefusal, match="its task failed: The chassis is open"):
                await request()


@pytest.mark.medium
async def test_a_task_that_cannot_be_read_does_not_fail_a_fence() -> None:
    """The power goes off a moment later."""

    class Unreadable(Board):
        def reset(self, kind: str) -> int:
            return self.as_task(lambda: Board.reset(self, kind))

        def answer(self, method: str, path: str, body: Page, etag: str) -> tuple[int, Page]:
            return (500, {}) if path == TASK else super().answer(method, path, body, etag)

    with serving(board := Unreadable()) as login:
        await power.power_off(login)
    assert not board.is_on


class Boasting(Board):
    """Its reset is a task in the state `state`, whatever the power does."""

    state, obeys = "Completed", False

    def reset(self, kind: str) -> int:
        """It never changes its state."""
        self.task, self.is_on = {"TaskState": self.state}, not self.obeys
        return 202


async def test_a_task_that_never_ends_does_not_delay_fencing(monkeypatch: pytest.MonkeyPatch) -> None:
    """The state of the power ends the wait."""
    monkeypatch.setattr(redfish, "RESET_TASK_S_MAX", 3600.0)
    board = Boasting()
    board.state, board.obeys = "Running", True
    with serving(board) as login:
        await power.power_off(login)
    assert not board.is_on


@pytest.mark.parametrize("state", ["Completed", "Running"])
async def test_no_task_confirms_that_the_power_is_off(state: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Fencing gives up at its own limit."""
    monkeypatch.setattr(power, "POWER_OFF_S", 0.3)
    board = Boasting()
    board.state = state
    with serving(board) as login, pytest.raises(BmcError, match="has not confirmed"):
        await power.power_off(login)


@pytest.mark.parametrize(
    ("refusal", "said"),
    [
        (Refusal(403, "PasswordChangeRequired", "Change it first."), "wants a new password for admin: Change it first"),
        (Refusal(403, "OemLicenseNotPassed", "It needs the licence DCMS."), "for the user admin: It needs the licence"),
        (Refusal(401, "AccessDenied", "The account is locked."), "The account is locked; check its password"),
    ],
)
async def test_a_refused_user_hears_why_and_is_not_tried_again(refusal: Refusal, said: str) -> None:
    """Further tries could lock the account."""

    class Forbidding(Board):
        def set_boot(self, boot: Page) -> None:
            raise refusal

    with serving(board := Forbidding()) as login, pytest.raises(BmcRefusal, match=said):
        await power.connect(login).set_boot_device("pxe", is_persistent=True)
    assert len(board.changes) == 1


async def test_a_self_test_is_no_refusal() -> None:
    """So a task tries again."""
    board = vendors.Hpe()
    board.is_in_self_test = True
    with serving(board) as login, pytest.raises(BmcError, match="DuringSystemPOST; try again") as failed:
        await power.connect(login).set_boot_device("disk", is_persistent=True)
    assert not isinstance(failed.value, BmcRefusal)


@pytest.mark.slow
async def test_older_ciphers_do_not_weaken_the_check_of_the_certificate() -> None:
    """The error has the fingerprint, which then works."""
    with serving(vendors.Dell8()) as login:
        for verify in ("system", f"pin:{'0' * 64}"):
            with pytest.raises(BmcError, match="is not trusted") as refused:
                await power.try_login(replace(login, verify=verify))
        assert not (await power.try_login(replace(login, verify=f"pin:{str(refused.value).split()[-1]}")))[1]


@pytest.mark.medium
async def test_a_bmc_without_a_common_cipher_is_not_called_silent() -> None:
    """The error names the way out."""
    board = Board()
    board.ciphers = "CAMELLIA128-SHA"
    with serving(board) as login, pytest.raises(BmcError, match=r"agrees on no cipher .* or use ipmi://"):
        await power.try_login(login)
