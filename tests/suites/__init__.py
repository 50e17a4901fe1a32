"""Runs the test suites that .ci/suites.toml names: for `make suite`, `make suites`, `make long` and `.ci/run`.

All tests together take longer than CI may. So each suite names the source paths that are its subject, and .ci/passes.toml
records a digest of those paths at its last pass. CI runs a fixed core, then the suites whose digest differs, then those
that passed longest ago. A changed suite that does not fit must have been run beforehand.

A run at full size takes up to an hour, and stands for more: all the code that the suite exercises. Its pass therefore has
a second, wider digest. `make long` repeats the suite once that differs. CI never demands a run at full size, because most
changes would then need hours. It prints the age of those passes.

Rejected: comparing with a base commit, which a lone clone does not know and a rebase changes; and following imports, by
which nearly every change would select nearly every suite. The fast tests and the core guard what a suite only imports.

Invariants: only a whole run of a suite on unchanged files records a pass. Whether a changed suite fits depends on the
stated times alone, so every machine gives the same verdict. Planning needs only the standard library, so it precedes all
installation.
"""
