"""Waiting for the permission to stop a machine."""

from __future__ import annotations

import pytest

from ringstead.node.maintenance import CONFIRM_S, POLL_S, Permission, wait_for_permission

YES, NO = Permission(True, "served"), Permission(False, "behind")


@pytest.mark.parametrize(
    ("answers", "wait_s", "pauses", "said"),
    [
        ([NO], 0, [], []),
        ([YES, YES], 0, [CONFIRM_S], []),
        ([YES, NO], 0, [CONFIRM_S], []),
        ([NO, YES, NO, YES, YES], 60, [POLL_S, CONFIRM_S, POLL_S, CONFIRM_S], ["behind"]),
        ([NO, NO, NO], 3, [POLL_S, POLL_S], ["behind"]),
    ],
)
def test_a_yes_counts_once_it_is_repeated(answers, wait_s, pauses, said):
    """Proxies get their time to follow between the two; a no is final only when the wait is over."""
    left, paused, reasons = list(answers), [], []
    answer = wait_for_permission(
        lambda: left.pop(0), wait_s, now_s=lambda: sum(paused), pause=paused.append, on_waiting=reasons.append
    )
    assert (answer, left, paused, reasons) == (answers[-1], [], pauses, said)
