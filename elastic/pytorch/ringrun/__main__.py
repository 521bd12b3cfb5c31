"""python -m ringrun: replaces this process by the command ringrun."""

import os
import sys

from .core.executable import find_executable


def main() -> None:
    program = find_executable()
    if program is None:
        sys.exit("ringrun: this package has no executable, and there is no ringrun in PATH: install ringrun's wheel")

    try:
        os.execvp(program, [program, *sys.argv[1:]])
    except OSError as error:
        sys.exit(f"ringrun: cannot start {program}: {error.strerror}: install ringrun again, or correct RINGRUN_EXE")


if __name__ == "__main__":
    main()
