"""The comparison of a run with the manual."""

from tests.conformance.outcomes import differences

MANUAL = (
    "| `s3` | 1 of 3 |\n## S3 (`s3`)\n| 2 failed | `list{,v2}_*` | why |\n## IAM (`iam`)\n| 1 failed | `put` | why |\n"
)
RUN = {"a.py::test_list_x": "failed", "a.py::test_listv2_x": "failed", "a.py::test_put": "passed"}


def test_every_other_outcome_is_a_difference() -> None:
    """A new failure, an unexpected pass, a skip and a test that did not run or no longer exists all count."""
    assert not list(differences(MANUAL, "s3", RUN, complete=True))
    for test, expected in RUN.items():
        for outcome in {"passed", "failed", "skipped", "not run"} - {expected}:
            found = differences(MANUAL, "s3", RUN | {test: outcome}, complete=False)
            assert list(found) == [f"{test}: {outcome}, expected {expected}"]
        assert list(differences(MANUAL, "s3", {name: RUN[name] for name in RUN if name != test}, complete=True))
