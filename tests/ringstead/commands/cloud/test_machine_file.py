"""The file of `ringstead machine join --file`, as people write and save it."""

from __future__ import annotations

import pytest

from ringstead.commands.cloud.machine.join_file import FILE_BYTES_MAX, MACHINES_MAX, read_entries
from ringstead.errors import UsageError
from scheduler.requests.machines import AddMachine, PlanJoin

PIN = "ab" * 32
RACK = f"""\
# Rack 7, Zürich
[defaults]
zone = "z2"
compute = true
dns = "10.0.0.53"
bmc_user = "admin"
bmc_password_file = "password"
insecure = true

[machines.n4]
bmc = "redfish://127.0.0.4"
fingerprint = "{PIN}"
address = "10.0.0.14/24"
data_disks = ["D1", "D2"]

[machines."n5.rack7"]
bmc = "ipmi://127.0.0.5"
bmc_password_env = "OTHER_PASSWORD"
zone = 3
gateway = ""
key = "1F0C 9A7E 44B1 0D2E C3F8"
"""
SAVED = {
    "plain": str.encode,
    "mark": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "powershell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "no last newline": lambda text: text.rstrip().encode(),
}


@pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)
def test_a_machine_has_its_own_values_and_the_other_defaults(save, tmp_path, monkeypatch):
    """However the file and its password file are saved. Its own password or certificate replaces the default one."""
    monkeypatch.setenv("OTHER_PASSWORD", "two")
    (tmp_path / "password").write_bytes(save("one\n"))
    (path := tmp_path / "rack.toml").write_bytes(save(RACK))
    n4, n5 = read_entries(path)
    assert n4.wanted == PlanJoin("n4", "z2", True, "10.0.0.14/24", dns=("10.0.0.53",), data_disks=("D1", "D2"))
    assert n5.wanted == PlanJoin("n5.rack7", "3", True, gateway="", dns=("10.0.0.53",))
    assert n4.enrolment() == AddMachine("n4", "redfish://127.0.0.4", "admin", "one", f"pin:{PIN}")
    key = "1f0c-9a7e-44b1-0d2e-c3f8"
    assert n5.enrolment() == AddMachine("n5.rack7", "ipmi://127.0.0.5", "admin", "two", "system", key=key)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "it needs a table [machines.NAME]"),
        ("[[machines]]\nzone = 'z1'", "it needs a table [machines.NAME]"),
        ("[[machines.a]]\nzone = 'z1'", "[machines.a]: this must be a table"),
        ("[machine.a]", "unknown table 'machine'; did you mean machines?"),
        ("zone = 'z1'\n[machines.a]", "zone belongs below [defaults]"),
        ("[machines.a]\nsystem-disk = 'S'", "[machines.a]: unknown key 'system-disk'; did you mean system_disk?"),
        ("[machines.a.rack7]", "write a name with dots in quotes"),
        ("[machines.a]\nsystem_disk = 12345", "system_disk must be text in quotes, not 12345"),
        ("[machines.a]\nsystem_disk = ''", "system_disk is empty"),
        ("[machines.a]\ncompute = 'no'", "compute must be true or false"),
        ("[machines.a]\nboot_from = 'usb'", "boot_from must be network or media"),
        ("[machines.a]\nkey = '1f0c'", "'1f0c' is no installer's key"),
        ("[machines.a]\nbmc_password = 'hunter2'", "the file must hold no password"),
        ("[machines.a]\nbmc = 'ipmi://u:hunter2@127.0.0.1'", "give the BMC's user and password separately"),
        ("[defaults]\naddress = '10.0.0.1/24'\n[machines.a]", "address differs between machines"),
        ("[machines]\na.address = '10.0.0.1/24'\nb.address = '10.0.0.1/16'", "a and b have the same address, 10.0.0.1"),
        ("[machines]\na.bmc = 'ipmi://localhost'\nb.bmc = 'ipmi://localhost:623'", "a and b have the same bmc"),
        ("[machines.a]\n[machines.a]", "line 2"),
        ("[machines.a]\nzone = \u201cz1\u201d", "line 2"),
        pytest.param("".join(f"[machines.m{n}]\n" for n in range(MACHINES_MAX + 1)), "at most 100", id="many"),
        pytest.param("#" * (FILE_BYTES_MAX + 1), "larger than 256 KiB", id="large"),
    ],
)
def test_a_mistake_is_refused_with_its_cause(text, cause, tmp_path):
    """The line names the file, and quotes no password."""
    (path := tmp_path / "rack.toml").write_text(text)
    with pytest.raises(UsageError) as caught:
        read_entries(path)
    assert str(caught.value).startswith(f"{path}: ")
    assert cause in str(caught.value)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("lines", "cause"),
    [
        ("zone = 'z1'", "give its bmc, mac or key"),
        ("bmc = 'ipmi://127.0.0.1'", "bmc needs bmc_user"),
        ("bmc = 'ipmi://127.0.0.1'\nbmc_user = 'u'\nbmc_password_env = 'NOT_SET'", "bmc_password_file or $NOT_SET"),
        ("bmc = 'ipmi://127.0.0.1'\nbmc_user = 'u'\nbmc_password_file = 'none'", "none: No such file"),
    ],
)
def test_a_login_is_needed_only_for_enrolling(lines, cause, tmp_path):
    """A file can be run again without the passwords."""
    (path := tmp_path / "rack.toml").write_text(f"[machines.a]\n{lines}")
    (entry,) = read_entries(path)
    with pytest.raises(UsageError, match=r"\[machines\.a\]") as caught:
        entry.enrolment()
    assert cause in str(caught.value)
