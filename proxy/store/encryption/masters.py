"""Master keys by generation of the cluster key, and which secrets the earlier generations may reveal. Pure.

Problem: after a rotation, new objects need secrets that no earlier master key has sealed. The keyring's master key does not
tell that: a renewal can stop half way, and restored devices or a restored backup bring old secrets back into use.

Idea: a secret's id tells its generation. From the second generation on, the id is an HMAC of the secret under a key of the
generation that was present when it was made. So the stored form needs no new field, and the mark travels with the secret.

Invariant: a secret is sealed only by master keys of its own generation or a later one.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from dataclasses import replace

from proxy.store.encryption.keyring import Keyring, Secret


class Masters(list[bytes]):
    """All master keys of a machine. The last is the newest one of the present generation.

    `generations` has a row for each generation, the oldest first, also for staged ones. Each row has one key for each master
    key of the first row, from which it derives. `present` is the index of the row that seals.
    """

    def __init__(self, generations: Sequence[Sequence[bytes]], present: int = 0) -> None:
        others = [*generations[:present], *generations[present + 1 :]]
        super().__init__(key for row in (*others, generations[present]) for key in row)
        self._generations = generations
        self._present = present

    @classmethod
    def of(cls, keys: Sequence[bytes]) -> Masters:
        """Return `Masters` as they are, and plain keys as those of a cluster that has never rotated."""
        return keys if isinstance(keys, Masters) else cls([keys])

    def place_of(self, master_key: bytes) -> tuple[int, int]:
        """Return the index of a key's generation, and its index in that row. The key must be one of these."""
        return next((index, row.index(master_key)) for index, row in enumerate(self._generations) if master_key in row)

    def is_earlier(self, master_key: bytes) -> bool:
        """Whether the key belongs to a generation before the present one."""
        return any(master_key in row for row in self._generations[: self._present])

    def marked(self, secret: Secret) -> Secret:
        """Return a new secret with the id that says that it was made under the present generation."""
        return replace(secret, id=self._id_of(secret, self._present)) if self._present else secret

    def is_exposed(self, secret: Secret) -> bool:
        """Whether a master key of an earlier generation may have sealed the secret."""
        if not self._present:
            return False
        return not any(self._is_of(secret, index) for index in range(self._present, len(self._generations)))

    def exposed_keys(self, keyring: Keyring) -> list[str]:
        """Return the names of the keys whose current secret is exposed."""
        return [name for name, key in keyring.keys.items() if self.is_exposed(keyring.secrets[key.secret_id])]

    def unexposed_secrets(self, keyring: Keyring) -> dict[str, Secret]:
        """Return the newest secret that is not exposed for each key that has one, by the key's name."""
        by_age = sorted(keyring.secrets.values(), key=lambda secret: (secret.created_us, secret.id))
        return {secret.key_name: secret for secret in by_age if not self.is_exposed(secret)}

    def sealing_key(self, keyring: Keyring, wanted: bytes) -> bytes:
        """Return the master key that must seal a keyring: `wanted`, or what a later generation derives in its place."""
        if len(self._generations) == 1:
            return wanted
        generation, column = self.place_of(wanted)
        generation = max(generation, self._present)
        for staged in range(generation + 1, len(self._generations)):  # it may be active on other machines
            if any(self._is_of(secret, staged) for secret in keyring.secrets.values()):
                generation = staged
        return self._generations[generation][column]

    def _is_of(self, secret: Secret, generation: int) -> bool:
        return secret.id == self._id_of(secret, generation)

    def _id_of(self, secret: Secret, generation: int) -> bytes:
        digest = hmac.digest(self._generations[generation][0], b"ringstead secret id" + secret.value, "sha256")
        return digest[: len(secret.id)]
