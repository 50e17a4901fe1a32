"""Messages about virtual TPMs (`xapi_vtpm.ml`). They have no contents here."""

from __future__ import annotations

from scheduler.xensim.model.allowed import bad_power_state
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.messages import message
from scheduler.xensim.model.pool import Call


@message("VTPM.create(vM: VM ref, is_unique: bool) -> VTPM ref")
def create(call: Call, vm: Row, is_unique: bool) -> Row:
    """Give a halted VM its one TPM."""
    if vm["VTPMs"]:
        raise Failure("VTPM_MAX_AMOUNT_REACHED", str(len(vm["VTPMs"])))
    if vm["power_state"] != "Halted":
        raise bad_power_state(vm, "Halted")
    return call.database.add("VTPM", VM=vm.ref, is_unique=is_unique)


@message("VTPM.destroy(self: VTPM ref) -> void")
def destroy(call: Call, tpm: Row) -> None:
    """Remove the TPM of a VM that does not run."""
    vm = call.database.get("VM", tpm["VM"])
    if vm["power_state"] not in ("Halted", "Suspended"):
        raise bad_power_state(vm, "Halted")
    call.database.remove(tpm)
