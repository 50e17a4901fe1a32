"""Runs a program that parses an untrusted file.

Problem: a fault in `qemu-img` would give an uploaded image the rights of the node's user, which holds the cluster key.

Idea: this file, run as a script, gives up its rights and then becomes the program. Landlock leaves it the system's libraries
and the named files. A seccomp filter leaves it the system calls for files, memory and threads: no socket, no signal to
others, and no new process. Resource limits bound its memory, its processor time and the size of what it writes.

Rejected: bubblewrap and a second user. They need user namespaces or root, which containers and our systemd unit do not give.

A machine without Landlock or libseccomp gets the remaining protection; `gaps` names what it lacks.
"""

from __future__ import annotations

import ctypes
import errno
import os
import resource
import struct
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

MEMORY_BYTES_MAX: Final = 2 << 30
"""The bytes of address space. QEMU's 64 I/O threads reserve a quarter of it for their stacks."""
SETUP_FAILED: Final = 125
"""The exit status if the sandbox could not be set up, so that the program was not run. `env` and `chroot` use the same."""
_ENVIRONMENT: Final = {"MALLOC_ARENA_MAX": "2"}
"""Otherwise each thread reserves 64 MiB."""
_LIBRARIES: Final = ("/lib", "/lib64", "/usr/lib", "/usr/lib64", "/usr/local/lib", "/nix/store", "/etc/ld.so.cache")
_LIBSECCOMP: Final = "libseccomp.so.2"

# From linux/landlock.h, linux/prctl.h, linux/sched.h and seccomp.h. Landlock's numbers hold on all architectures.
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_ASK_VERSION, _PATH_BENEATH = 1, 1
_EXECUTE, _WRITE, _READ, _ALL_OF_VERSION_1 = 1, 2, 4, (1 << 13) - 1
_NO_NEW_PRIVS, _CLONE_THREAD = 38, 0x10000
_ALLOW, _FAIL_WITH, _MASKED_EQUAL, _INT = 0x7FFF0000, 0x50000, 7, 0xFFFFFFFF

_CALLS: Final = """
    read readv pread64 preadv preadv2 write writev pwrite64 pwritev pwritev2 lseek close dup dup2 dup3
    fsync fdatasync ftruncate fallocate fadvise64 access faccessat faccessat2 readlink readlinkat getcwd
    stat lstat fstat newfstatat statx fstatfs brk mmap mremap munmap mprotect madvise membarrier
    futex set_robust_list set_tid_address rseq arch_prctl sched_yield sched_getaffinity
    poll ppoll epoll_create1 epoll_ctl epoll_wait epoll_pwait eventfd2 signalfd4 pipe2
    rt_sigaction rt_sigprocmask rt_sigreturn sigaltstack restart_syscall
    clock_gettime clock_getres gettimeofday nanosleep clock_nanosleep
    getpid gettid getuid geteuid getgid getegid getrandom uname sysinfo execve exit exit_group
"""
_GUARDED_CALLS: Final = (
    ("clone", 0, _CLONE_THREAD, _CLONE_THREAD),
    ("prlimit64", 2, (1 << 64) - 1, 0),
    # Flags and locks, but not F_SETOWN, which sends signals.
    *(("fcntl", 1, _INT, command) for command in (*range(8), 36, 37, 38, 1030)),
    # Landlock's first version would let a read-only open truncate a file.
    *(
        (name, index, mask, value)
        for name, index in (("open", 1), ("openat", 2))
        for mask, value in ((os.O_TRUNC, 0), (os.O_ACCMODE, os.O_WRONLY), (os.O_ACCMODE, os.O_RDWR))
    ),
)
"""Name, index of an argument, mask, and the value that the masked argument must have."""

_libc: Final = ctypes.CDLL(None, use_errno=True)


def confined(
    words: Sequence[str], source: os.PathLike[str], target: os.PathLike[str] | None, bytes_max: int, cpu_s_max: float
) -> list[str]:
    """The command line for `words`, which begin with a full path. It may read `source` and write `target`."""
    files = os.fspath(source), os.fspath(target or os.devnull)
    return [sys.executable, "-I", "-S", __file__, *files, str(bytes_max), str(int(cpu_s_max) + 1), *words]


def confine_self() -> None:
    """Confine a Python process without threads: it keeps the libraries, and the sockets that it has open."""
    seccomp = _libseccomp()
    _checked(_libc.prctl(_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))))
    if _has_landlock():
        _restrict_files(dict.fromkeys((*_LIBRARIES, os.path.dirname(os.__file__)), _READ))
    if seccomp is not None:
        _restrict_calls(seccomp, " recvfrom sendto sendmsg")


def gaps() -> list[tuple[str, str]]:
    """What a confined program can still do on this machine, each with its remedy."""
    found = [] if _has_landlock() else [("read and change the node's files", "Use Linux 5.13 or later with Landlock.")]
    return found if _libseccomp() else [*found, ("use the network", "Install libseccomp2.")]


def _has_landlock() -> bool:
    return bool(_libc.syscall(_CREATE_RULESET, None, ctypes.c_size_t(0), _ASK_VERSION) > 0)


def _libseccomp() -> ctypes.CDLL | None:
    with suppress(OSError):
        return ctypes.CDLL(_LIBSECCOMP, use_errno=True)
    return None


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _restrict_files(rights: dict[str, int]) -> None:
    ruleset = _checked(_libc.syscall(_CREATE_RULESET, struct.pack("Q", _ALL_OF_VERSION_1), ctypes.c_size_t(8), 0))
    for path, allowed in rights.items():
        with suppress(FileNotFoundError):
            rule = struct.pack("=Qi", allowed, os.open(path, os.O_PATH))
            _checked(_libc.syscall(_ADD_RULE, ruleset, _PATH_BENEATH, rule, 0))
    _checked(_libc.syscall(_RESTRICT_SELF, ruleset, 0))


def _restrict_calls(seccomp: ctypes.CDLL, more: str = "") -> None:
    """Allow only the listed system calls, and those in `more`.

    Other calls fail as on an old kernel, so that libraries fall back: from clone3 to clone, from io_uring to poll.
    """
    seccomp.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(seccomp.seccomp_init(_FAIL_WITH | errno.ENOSYS))
    rules = [(name, b"") for name in (_CALLS + more).split()]
    rules += [(name, struct.pack("IIQQ", index, _MASKED_EQUAL, *test)) for name, index, *test in _GUARDED_CALLS]
    for name, condition in rules:
        if (number := seccomp.seccomp_syscall_resolve_name(name.encode())) >= 0:  # this architecture has it
            _checked(seccomp.seccomp_rule_add_array(context, _ALLOW, number, int(bool(condition)), condition))
    _checked(seccomp.seccomp_load(context))


def _become(source: str, target: str, bytes_max: str, cpu_s_max: str, *words: str) -> None:
    limits = {
        resource.RLIMIT_AS: MEMORY_BYTES_MAX,
        resource.RLIMIT_CPU: int(cpu_s_max),
        resource.RLIMIT_FSIZE: int(bytes_max),
        resource.RLIMIT_STACK: 8 << 20,
        resource.RLIMIT_NOFILE: 256,
        resource.RLIMIT_CORE: 0,
    }
    for kind, wanted in limits.items():
        present = resource.getrlimit(kind)[1]
        limit = wanted if present == resource.RLIM_INFINITY else min(wanted, present)
        resource.setrlimit(kind, (limit, limit))
    os.close(os.open(target, os.O_WRONLY | os.O_CREAT, 0o600))
    seccomp, program = _libseccomp(), os.path.realpath(words[0])
    _checked(_libc.prctl(_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))))
    if _has_landlock():
        code = dict.fromkeys((*_LIBRARIES, program, program.rpartition("/bin/")[0] + "/lib"), _READ | _EXECUTE)
        _restrict_files(
            {**code, "/dev/urandom": _READ, source: _READ} | dict.fromkeys((os.devnull, target), _READ | _WRITE)
        )
    if seccomp is not None:
        _restrict_calls(seccomp)
    os.execve(program, words, _ENVIRONMENT)


if __name__ == "__main__":
    try:
        _become(*sys.argv[1:])
    except OSError as error:
        print(f"the sandbox cannot be set up: {error}", file=sys.stderr)
        sys.exit(SETUP_FAILED)
