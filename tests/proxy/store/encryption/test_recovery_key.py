"""The recovery key as people write it down and type it."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proxy.store.encryption.keyring import Keyring
from proxy.store.encryption.recovery_key import KEY_BYTES, BadRecoveryKey, RecoveryKey, current_site_key

KEY = RecoveryKey(bytes(range(KEY_BYTES)))


@given(st.binary(min_size=KEY_BYTES, max_size=KEY_BYTES))
def test_a_key_is_read_however_it_is_typed(value: bytes) -> None:
    """Case, spaces, line ends, marks, the prefix and letters that look like digits make no difference."""
    key = RecoveryKey(value)
    text = key.text
    look_alikes = text.replace("0", "O").replace("1", "l")
    for typed in (text, text.lower(), f"\ufeff {text}\r\n", text.replace("-", " \n"), text[4:], look_alikes):
        assert RecoveryKey.parse(typed) == key


def test_every_wrong_missing_or_swapped_character_is_noticed() -> None:
    """The message never repeats the key."""
    chars = KEY.text[4:].replace("-", "")
    wrong = {chars[:at] + other + chars[at + 1 :] for at in range(len(chars)) for other in ("", *"09AUZé")}
    wrong |= {chars[:at] + chars[at + 1] + chars[at] + chars[at + 2 :] for at in range(len(chars) - 1)}
    for text in wrong - {chars} | {""}:
        with pytest.raises(BadRecoveryKey) as refusal:
            RecoveryKey.parse(text)
        assert chars[:8] not in str(refusal.value)


def test_the_newest_site_key_is_in_force_and_hides_the_recovery_key() -> None:
    """Each salt and each purpose has a key of its own."""
    first, second = KEY.site_key(b"a" * 16), KEY.site_key(b"b" * 16)
    secrets = [second.as_secret(b"1", 2), first.as_secret(b"2", 1)]
    assert current_site_key(Keyring()) is None
    assert current_site_key(Keyring().with_secrets(secrets)) == second
    assert len({first.derive(b"x"), first.derive(b"y"), second.derive(b"x")}) == 3
    assert KEY.value not in secrets[0].value
