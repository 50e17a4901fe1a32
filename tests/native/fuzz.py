"""Fuzzes the C extensions with libFuzzer, under AddressSanitizer and UndefinedBehaviorSanitizer: `make fuzz`.

Invariant tested: no input makes an extension misuse memory, or answer differently from the Python version.

The interpreter is an ordinary one. It gets the sanitizers and libFuzzer by LD_PRELOAD, and allocates every object with
malloc. Corpora and failing inputs stay in build/fuzz.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import shutil
import subprocess
import sys
import traceback
from pathlib import Path

from storage_node.native import extensions
from tests.native.targets import TARGETS, WORDS, compare

FOLDER = extensions.ROOT / "build/fuzz"
FLAGS = ("-g", "-O1", "-fsanitize=address,undefined,fuzzer-no-link", "-fno-sanitize-recover=all")


def runtime(name: str, suffix: str) -> Path:
    """One of clang's run-time libraries. Older versions have the architecture in its name."""
    if shutil.which("clang"):
        folder = Path(subprocess.check_output(["clang", "-print-runtime-dir"], text=True).strip())
        for stem in (name, f"{name}-{os.uname().machine}"):
            if (path := folder / f"libclang_rt.{stem}.{suffix}").exists():
                return path
    sys.exit("fuzzing needs clang with its run-time libraries (Debian: clang libclang-rt-dev)")


def build() -> dict[str, str]:
    """Builds the instrumented extensions, and returns the environment that can load them."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    archive = f"-Wl,--whole-archive,{runtime('fuzzer_no_main', 'a')},--no-whole-archive"
    subprocess.run(["clang++", "-shared", archive, "-o", FOLDER / "libfuzzer.so"], check=True)
    os.environ["CC"] = "clang"
    for name in extensions.NAMES:
        extensions.compile_file(name, FOLDER / f"{name}.so", FLAGS)
    (FOLDER / "words").write_text("".join('"' + "".join(f"\\x{byte:02x}" for byte in word) + '"\n' for word in WORDS))
    return os.environ | {
        # libFuzzer comes first, because ASan has empty versions of its coverage hooks.
        "LD_PRELOAD": f"{FOLDER}/libfuzzer.so:{runtime('asan', 'so')}",
        # The interpreter never frees some memory. test_equivalence.py looks for leaks.
        "ASAN_OPTIONS": "detect_leaks=0:verify_asan_link_order=0:malloc_context_size=2",
        "PYTHONMALLOC": "malloc",
    }


def fuzz(name: str, seconds: int, replay: str | None) -> None:
    """Runs in the environment of `build`. libFuzzer ends the process."""
    module, run, seeds = TARGETS[name]
    extension = "._".join(module.__name__.rsplit(".", 1))
    module._compiled = extensions.load_file(extension, FOLDER / f"{extension}.so")
    process = ctypes.CDLL(None)
    corpus = FOLDER / name
    corpus.mkdir(exist_ok=True)
    for number, seed in enumerate(seeds):
        (corpus / f"seed-{number}").write_bytes(seed)

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t)
    def one_input(address: int, size: int) -> int:
        data = ctypes.string_at(address, size)
        if size > 1:  # shorter ones are shared. The NUL behind the bytes would hide a read of one too many.
            end = ctypes.c_void_p(ctypes.cast(data, ctypes.c_void_p).value + size)
            process.__asan_poison_memory_region(end, ctypes.c_size_t(1))
        try:
            compare(module, run, data)
        except BaseException:
            traceback.print_exc()
            os.abort()  # libFuzzer then saves the input
        return 0

    words = [name, replay or corpus, f"-max_total_time={seconds}", "-max_len=2048", "-detect_leaks=0"]
    words += [f"-dict={FOLDER}/words", f"-artifact_prefix={corpus}-", "-print_funcs=0"]
    arguments = (ctypes.c_char_p * (len(words) + 1))(*map(os.fsencode, words))
    process.LLVMFuzzerRunDriver(
        ctypes.byref(ctypes.c_int(len(words))), ctypes.byref(ctypes.pointer(arguments)), one_input
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--target", choices=TARGETS, help="default: all, one after the other")
    parser.add_argument("--seconds", type=int, default=30, help="for each target")
    parser.add_argument("--replay", metavar="FILE", help="run only this saved input")
    parser.add_argument("--instrumented", action="store_true", help=argparse.SUPPRESS)
    asked = parser.parse_args()
    if asked.instrumented:
        fuzz(asked.target, asked.seconds, asked.replay)
        return
    environment = build()
    for name in [asked.target] if asked.target else TARGETS:
        command = [sys.executable, "-m", "tests.native.fuzz", *sys.argv[1:], "--instrumented", "--target", name]
        done = subprocess.run(command, env=environment, stderr=subprocess.PIPE, errors="replace", check=False)
        lines = done.stderr.splitlines()
        if done.returncode:
            sys.exit("\n".join(line for line in lines if not line.startswith("#")))
        print(f"{name:10}", next((line for line in lines if "\tDONE" in line), "passed"), flush=True)


if __name__ == "__main__":
    main()
