"""Builds the command ringrun, and gets its manual page and completions from it."""

from __future__ import annotations

import dataclasses
import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

from .source import ROOT, BuildError


@dataclasses.dataclass(frozen=True)
class Target:
    """A platform, by Go's names. machine is the processor's name in uname and in the tags of wheels."""

    goos: str
    goarch: str
    machine: str

    @property
    def file_name(self) -> str:
        """The name by which a launcher of another platform finds this executable beside itself."""
        return f"ringrun-{self.goos}-{self.goarch}"


@dataclasses.dataclass(frozen=True)
class HelpFile:
    """A file that the command prints. installed is its path in an environment, where man and the shells look."""

    name: str
    installed: str
    text: bytes


TARGETS = (
    Target("linux", "amd64", "x86_64"),
    Target("linux", "arm64", "aarch64"),
    Target("darwin", "amd64", "x86_64"),
    Target("darwin", "arm64", "arm64"),
)

# Without cgo and for the oldest processors, whatever the user has configured: the launcher copies itself to other hosts.
GO_SETTINGS = {"CGO_ENABLED": "0", "GOAMD64": "v1", "GOARM64": "v8.0", "GOWORK": "off"}


def native_target() -> Target:
    """Returns the platform of this Python."""
    for target in TARGETS:
        if (target.goos, target.machine) == (sys.platform, platform.machine()):
            return target
    raise BuildError(
        f"wheels are for Linux and macOS on 64-bit x86 and ARM, not {sys.platform} on {platform.machine()}: "
        "use go install ./cmd/ringrun, or WSL on Windows"
    )


def build(target: Target, folder: Path, goflags: str = "") -> Path:
    """Builds the command into a folder, and returns its path. goflags replaces the user's GOFLAGS."""
    if not (ROOT / "go.mod").is_file():
        raise BuildError(f"{ROOT} has no go.mod: build in the whole repository, with pip 21.3 or later")
    if not shutil.which("go"):
        raise BuildError("there is no go command in PATH: install Go, or use a wheel that was built on another machine")

    # The launcher compares the commit that -buildvcs records with that of an executable for another platform.
    executable = folder / target.file_name
    command = ["go", "build", "-buildvcs=auto", "-ldflags=-s -w", "-o", str(executable), "./cmd/ringrun"]
    env = dict(os.environ, **GO_SETTINGS, GOOS=target.goos, GOARCH=target.goarch, GOFLAGS=f"-trimpath {goflags}")
    if subprocess.run(command, cwd=ROOT, env=env).returncode != 0:
        raise BuildError(f"{target.file_name} does not build: correct what the go command reports above")
    return executable


def help_files(native: Path) -> list[HelpFile]:
    """Returns the manual page and the completions, from an executable that runs on this machine."""

    def output(*args: str) -> bytes:
        return subprocess.check_output([native, *args])

    return [
        HelpFile("ringrun.1", "share/man/man1/ringrun.1", output("man")),
        HelpFile("ringrun.bash", "share/bash-completion/completions/ringrun", output("completion", "bash")),
        HelpFile("ringrun.zsh", "share/zsh/site-functions/_ringrun", output("completion", "zsh")),
        HelpFile("ringrun.fish", "share/fish/vendor_completions.d/ringrun.fish", output("completion", "fish")),
    ]
