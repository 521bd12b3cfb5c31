"""Packs the command and the Python package into a wheel. Equal contents give equal bytes."""

from __future__ import annotations

import base64
import hashlib
import stat
import struct
import zipfile
from pathlib import Path

from .binaries import HelpFile, Target
from .source import LICENCES, PACKAGE, ROOT, VERSION

DATA = f"ringrun-{VERSION}.data"
INFO = f"ringrun-{VERSION}.dist-info"
COMMAND = f"{DATA}/scripts/ringrun"


def pack(target: Target, executable: Path, help_files: list[HelpFile], folder: Path) -> Path:
    """Writes the wheel for a platform into a folder, and returns its path."""
    files = {"ringrun/py.typed": b""}
    for module in sorted([*PACKAGE.rglob("*.py"), PACKAGE / "py.typed"]):
        files[module.relative_to(PACKAGE.parent).as_posix()] = module.read_bytes()

    files[COMMAND] = executable.read_bytes()
    for each in help_files:
        files[f"{DATA}/data/{each.installed}"] = each.text

    tags = _platform_tags(target, files[COMMAND])
    for name in LICENCES:
        files[f"{INFO}/licenses/{name}"] = (ROOT / name).read_bytes()
    files[f"{INFO}/METADATA"] = _metadata()
    files[f"{INFO}/WHEEL"] = _wheel_header(tags)
    files[f"{INFO}/RECORD"] = _record(files)

    wheel = folder / f"ringrun-{VERSION}-py3-none-{'.'.join(tags)}.whl"
    _write_zip(wheel, files)
    return wheel


def _platform_tags(target: Target, executable: bytes) -> list[str]:
    if target.goos == "darwin":
        return [f"macosx_{_oldest_macos(executable)}_0_{target.machine}"]

    # A static executable runs with any libc. These are the oldest tags that exist for both processors.
    return [f"{system}_{target.machine}" for system in ("manylinux2014", "manylinux_2_17", "musllinux_1_1")]


def _oldest_macos(executable: bytes) -> int:
    """Returns the major version of macOS that a Mach-O file asks for. It rises with the version of Go."""
    header_size = 32
    lc_build_version = 0x32
    (commands,) = struct.unpack_from("<16xI", executable)

    offset = header_size
    for _ in range(commands):
        kind, size, _platform, minimum = struct.unpack_from("<4I", executable, offset)
        if kind == lc_build_version:
            return minimum >> 16
        offset += size
    raise ValueError("the executable for macOS has no LC_BUILD_VERSION")


def _metadata() -> bytes:
    template = Path(__file__).with_name("METADATA.in").read_text(encoding="utf-8")
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    return template.format(version=VERSION, readme=readme.rstrip()).encode()


def _wheel_header(tags: list[str]) -> bytes:
    lines = ["Wheel-Version: 1.0\n", "Generator: ringrun\n", "Root-Is-Purelib: false\n"]
    lines += [f"Tag: py3-none-{tag}\n" for tag in tags]
    return "".join(lines).encode()


def _record(files: dict[str, bytes]) -> bytes:
    lines = []
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        lines.append(f"{name},sha256={digest},{len(content)}\n")
    lines.append(f"{INFO}/RECORD,,\n")
    return "".join(lines).encode()


def _write_zip(path: Path, files: dict[str, bytes]) -> None:
    with zipfile.ZipFile(path, "w") as archive:
        for name, content in files.items():
            mode = 0o755 if name == COMMAND else 0o644
            entry = zipfile.ZipInfo(name)  # has a fixed date
            entry.external_attr = (stat.S_IFREG | mode) << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED)
