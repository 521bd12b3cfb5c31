"""Builds a release: executables and wheels for Linux and macOS on x86 and ARM, manual page, completions and checksums."""

from __future__ import annotations

import argparse
import hashlib
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from . import binaries, wheels
from .source import LICENCES, PACKAGE, ROOT, VERSION, BuildError


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/release", description=__doc__)
    parser.add_argument("folder", metavar="DIR", type=Path, help="a new or empty directory for the files")
    folder = parser.parse_args().folder.expanduser()

    _check_commit()
    _prepare_folder(folder)

    # The folder may be in the checkout, where a new file would make Go mark the following builds as dirty.
    with tempfile.TemporaryDirectory() as scratch:
        _build_all(Path(scratch))
        _write_checksums(Path(scratch))
        for file in sorted(Path(scratch).iterdir()):
            shutil.copy(file, folder)
            print(folder / file.name)


def _check_commit() -> None:
    """Refuses a tag that contradicts the version number, and warns of uncommitted changes."""
    if not (ROOT / ".git").exists() or not shutil.which("git"):
        return

    for tag in _git("tag", "--points-at", "HEAD", "--list", "v[0-9]*").split():
        if tag != f"v{VERSION}":
            raise BuildError(f"this commit has the tag {tag}, but {PACKAGE / 'version.py'} has {VERSION}: make them agree")
    if _git("status", "--porcelain"):
        print("ringrun: the checkout has uncommitted changes, so nobody can reproduce this release", file=sys.stderr)


def _git(*args: str) -> str:
    done = subprocess.run(["git", *args], cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if done.returncode != 0:
        raise BuildError(f"git cannot read {ROOT}: correct what it reports above")
    return done.stdout


def _prepare_folder(folder: Path) -> None:
    """Makes the folder, or checks that it is empty. A file of another release would be published with this one."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=folder).close()
    except OSError as error:
        raise BuildError(f"cannot write into {folder}: {error.strerror}: name another directory") from None

    if any(folder.iterdir()):
        raise BuildError(f"{folder} is not empty: empty it, or name a new directory")


def _build_all(folder: Path) -> None:
    native = binaries.native_target()
    for target in binaries.TARGETS:
        print(f"ringrun: building {target.file_name} {VERSION}", file=sys.stderr)
        binaries.build(target, folder)

    help_files = binaries.help_files(folder / native.file_name)
    for each in help_files:
        (folder / each.name).write_bytes(each.text)
    for name in LICENCES:
        shutil.copyfile(ROOT / name, folder / name)

    for target in binaries.TARGETS:
        wheels.pack(target, folder / target.file_name, help_files, folder)


def _write_checksums(folder: Path) -> None:
    lines = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in sorted(folder.iterdir())]
    (folder / "SHA256SUMS").write_text("".join(lines))
