"""Hatchling's build hook: adds noVNC and the C extensions. Where one can't be had, the build warns and goes on."""

from __future__ import annotations

import os
import runpy
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class BuildHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        # A wheel never takes the checkout's binaries: another system may have built them.
        self._folder = TemporaryDirectory()
        novnc = SimpleNamespace(**runpy.run_path(f"{self.root}/packaging/fetch_novnc.py"))
        try:
            novnc.fetch()
        except novnc.FetchFailed as failure:
            self.app.display_warning(str(failure))
        if self.target_name == "wheel":
            self._add_extensions(version, build_data)

    def _add_extensions(self, version: str, build_data: dict[str, Any]) -> None:
        extensions = SimpleNamespace(**runpy.run_path(f"{self.root}/storage_node/native/extensions.py"))
        if os.environ.get(extensions.DISABLE_VARIABLE):
            return
        try:
            if version == "editable":
                extensions.build_in_place()
                return
            for name in extensions.NAMES:
                extensions.compile_file(name, Path(self._folder.name, name))
        except extensions.BuildFailed as failure:
            self.app.display_warning(extensions.warning(failure))
            return
        for name in extensions.NAMES:
            place = extensions.binary_path(name).relative_to(extensions.ROOT)
            build_data["force_include"][f"{self._folder.name}/{name}"] = f"ringstead_packages/{place}"
        build_data["pure_python"] = False
        build_data["tag"] = f"cp311-abi3-{sysconfig.get_platform().replace('-', '_').replace('.', '_')}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._folder.cleanup()
