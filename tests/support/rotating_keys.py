"""Cluster keys that a test rotates by hand, stage by stage."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from pathlib import Path

from ringstead.settings.cluster_key import key_file_text, write_private
from ringstead.settings.key_generations import Generation, Generations, Stage
from ringstead_common.cluster_keys import KeySet


class RotatingKeys:
    """`ClusterKeys` in memory. With a `file`, each change is written there too."""

    def __init__(self, first: bytes = bytes(range(32)), file: Path | None = None) -> None:
        self._file = file
        self._keep(Generations.of_key(first))

    def __call__(self) -> KeySet:
        return self.generations.key_set()

    def stage(self) -> None:
        newest = self.generations.newest
        self._keep(self.generations.with_generation(Generation(newest.number + 1, hashlib.sha256(newest.key).digest())))

    def activate(self) -> None:
        self._keep(self.generations.with_generation(replace(self.generations.newest, stage=Stage.ACTIVE)))

    def end_earlier(self) -> None:
        self._keep(self.generations.with_generation(replace(self.generations.present, has_ended_earlier=True)))

    def rotate(self, *, now: bool = False) -> None:
        self.stage()
        self.activate()
        if now:
            self.end_earlier()

    def _keep(self, generations: Generations) -> None:
        self.generations = generations
        if self._file is not None:
            write_private(self._file, key_file_text(generations))
