"""How a worker differs from a process that a shell has started. Every Python of a run loads this file.

It has a slot on its host, and a pipe for reports to the launcher. It has no terminal, and its standard input is empty.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import signal
import stat
import sys
import types

from .errors import is_script_file, note, note_once

# The process that first had the launcher's pipe for reports, and the inode of that pipe.
REPORT_PIPE = "RINGRUN_REPORT_PIPE"

TERMINAL_COMMAND = r"(stty|tput)\b|/dev/(tty|stdin)$"

# The variables with a worker's index on its host, under -elastic, torchrun, Open MPI, MPICH and Slurm, and with the count.
SLOT = ("RINGRUN_SLOT", "LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_RANK", "MPI_LOCALRANKID", "SLURM_LOCALID")
SLOTS = ("RINGRUN_SLOTS", "LOCAL_WORLD_SIZE", "OMPI_COMM_WORLD_LOCAL_SIZE", "MPI_LOCALNRANKS")


def slot() -> int:
    """Returns this worker's index on its host. A replacement inherits it."""
    return _first_number(SLOT, 0)


def slots() -> int:
    """Returns the number of workers on this host."""
    return _first_number(SLOTS, 1)


def _first_number(variables: tuple[str, ...], default: int) -> int:
    texts = [os.environ.get(name, "") for name in variables]
    return next((int(text) for text in texts if text.isdecimal()), default)


def note_report_pipe() -> None:
    """Notes which pipe is the launcher's, before the script or a child can give its descriptor to another."""
    with contextlib.suppress(KeyError, ValueError, OSError):
        descriptor = int(os.environ["RINGRUN_REPORT"])
        status = os.fstat(descriptor)
        if stat.S_ISFIFO(status.st_mode) and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_WRONLY:
            os.environ.setdefault(REPORT_PIPE, f"{os.getpid()} {status.st_ino}")


def find_report_pipe() -> int | None:
    """Returns a new descriptor for the launcher's pipe, if there is one. A child that lacks it takes that of its parent."""
    if not os.environ.get("RINGRUN_REPORT"):
        return None

    note_report_pipe()
    number = os.environ["RINGRUN_REPORT"]
    process, _, inode = os.environ.get(REPORT_PIPE, "").partition(" ")
    with contextlib.suppress(ValueError, OSError):
        if str(os.fstat(int(number)).st_ino) == inode:
            return os.dup(int(number))
    with contextlib.suppress(OSError):
        path = f"/proc/{process}/fd/{number}"
        if str(os.stat(path).st_ino) == inode:
            return os.open(path, os.O_WRONLY)
    return None


def open_report_pipe() -> int | None:
    """Is like find_report_pipe, but writes a note if the launcher's pipe is out of reach."""
    pipe = find_report_pipe()
    number = os.environ.get("RINGRUN_REPORT")
    if pipe is None and number:
        note_once(
            f"this process has not inherited file descriptor {number}, so the launcher cannot see it train: "
            "let the program that starts the script pass that descriptor on, or start the script directly"
        )
    return pipe


def explain_exceptions() -> None:
    """Adds the cause to an uncaught exception that may come from the lack of a terminal, and drops needless frames."""
    plain = sys.excepthook

    def hook(kind: type[BaseException], error: BaseException, traceback: types.TracebackType | None) -> None:
        if not os.isatty(0) and _needs_terminal(error, traceback):
            note(
                "the script uses the terminal or its standard input, but a worker has neither, which may be the cause of "
                "this error: take sizes from shutil.get_terminal_size(), and answers from options or files"
            )
        if getattr(error, "is_from_joining", False):  # as for a replacement that comes after the end of the run
            error = error.with_traceback(None)
            traceback = None
        plain(kind, error, traceback)

    sys.excepthook = hook

    # A worker is a background job of the launcher's terminal. Using that, as getpass does, would suspend it for good.
    for number in (signal.SIGTTIN, signal.SIGTTOU):
        signal.signal(number, signal.SIG_IGN)


def _needs_terminal(error: BaseException, traceback: types.TracebackType | None) -> bool:
    if getattr(error, "errno", 0) == errno.ENOTTY or type(error).__module__ in ("termios", "_curses", "bdb"):
        return True

    while traceback is not None:
        code = traceback.tb_frame.f_code
        asks = isinstance(error, EOFError) and "input" in code.co_names
        if asks or code.co_filename.endswith("getpass.py") or (is_script_file(code.co_filename) and _names_terminal(code)):
            return True
        traceback = traceback.tb_next
    return False


def _names_terminal(constant: object) -> bool:
    if isinstance(constant, types.CodeType):
        return "stdin" in constant.co_names or _names_terminal(constant.co_consts)
    if isinstance(constant, tuple):
        return any(map(_names_terminal, constant))
    return isinstance(constant, str) and bool(re.match(TERMINAL_COMMAND, constant))
