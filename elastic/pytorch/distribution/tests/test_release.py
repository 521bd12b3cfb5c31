"""What .ci/release builds in a fresh clone. A test that needs another tool is skipped without it."""

import os
import platform
import shutil
import sys
import zipfile
from pathlib import Path

import pytest

from ..binaries import TARGETS, Target
from ..source import VERSION
from .user import User, Venv, run


@pytest.fixture(scope="module")
def release(repository: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("release")
    run(repository / ".ci/release", "dist", cwd=folder)
    return folder / "dist"


@pytest.fixture
def clone(repository: Path, tmp_path: Path) -> Path:
    run("git", "clone", repository, tmp_path / "clone")
    return tmp_path / "clone"


def tool(name: str) -> str:
    return shutil.which(name) or pytest.skip(f"needs {name}")


def test_checksums(release: Path) -> None:
    checked = run(tool("sha256sum"), "--check", "SHA256SUMS", cwd=release).splitlines()
    assert set(checked) == {f"{file.name}: OK" for file in release.iterdir() if file.name != "SHA256SUMS"}


def test_reproducible(release: Path, clone: Path) -> None:
    env = dict(os.environ, CGO_ENABLED="1", GOAMD64="v3", GOFLAGS="-tags=noasm", TZ="Asia/Tokyo")
    run(".ci/release", "not ignored", cwd=clone, env=env)
    assert (clone / "not ignored" / "SHA256SUMS").read_text() == (release / "SHA256SUMS").read_text()


@pytest.mark.parametrize("target", TARGETS, ids=lambda target: target.file_name)
def test_pip_chooses_the_wheel(release: Path, target: Target, tmp_path: Path) -> None:
    executable = release / f"ringrun-{target.goos}-{target.goarch}"
    settings = run("go", "version", "-m", executable).split()
    assert {f"GOOS={target.goos}", f"GOARCH={target.goarch}", "CGO_ENABLED=0", "vcs.modified=false"} <= set(settings)

    download = [sys.executable, "-m", "pip", "download", "--no-index", "--no-deps", f"--find-links={release}", "ringrun"]
    for system in ["manylinux2014", "musllinux_1_1"] if target.goos == "linux" else ["macosx_15_0"]:
        run(*download, f"--platform={system}_{target.machine}", "--dest", tmp_path / system)
        with zipfile.ZipFile(next((tmp_path / system).iterdir())) as wheel:
            assert wheel.read(f"ringrun-{VERSION}.data/scripts/ringrun") == executable.read_bytes()

    too_old_for_go = f"--platform=macosx_11_0_{target.machine}"
    assert "No matching distribution" in run(*download, too_old_for_go, cwd=tmp_path, status=1)


def test_trains(release: Path, user: User, tmp_path: Path) -> None:
    user.activate(Venv.create(tmp_path / "venv"))
    user.run("pip", "install", "--no-index", "--find-links", release, "ringrun")
    user.train("ringrun", "-n", "2", "python")


def test_uv(release: Path, user: User, tmp_path: Path) -> None:
    venv = Venv.create(tmp_path / "venv")
    run(tool("uv"), "pip", "install", "--no-cache", "--no-index", "-f", release, "--python", venv.folder, "ringrun")
    user.train(venv.bin / "python", "-m", "ringrun", "-n", "2", "python")


def test_arm_starts_without_libc(release: Path) -> None:
    assert "linux/arm64" in run(tool("qemu-aarch64"), release / "ringrun-linux-arm64", "version")


def test_metadata(release: Path) -> None:
    assert run(tool("twine"), "check", "--strict", *release.glob("*.whl")).count("PASSED") == len(TARGETS)


def test_record(release: Path, tmp_path: Path) -> None:
    for wheel in release.glob("*.whl"):
        assert "OK" in run(tool("wheel"), "unpack", wheel, cwd=tmp_path)  # compares each file with its hash


def test_manylinux(release: Path) -> None:
    report = run(tool("auditwheel"), "show", *release.glob(f"*linux*{platform.machine()}.whl"))
    assert "requires no external shared libraries" in " ".join(report.split())


def test_manual_page(release: Path) -> None:
    assert "ringrun version" in run(tool("man"), release / "ringrun.1")


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_syntax(release: Path, shell: str) -> None:
    script = release / f"ringrun.{shell}"
    assert "ringrun" in script.read_text()
    assert run(tool(shell), "-n", script) == ""


def test_refusals(clone: Path) -> None:
    assert "DIR" in run(".ci/release", cwd=clone, status=2)
    assert "docs is not empty" in run(".ci/release", "docs", cwd=clone, status=1)
    assert "cannot write into LICENSE" in run(".ci/release", "LICENSE", cwd=clone, status=1)

    run("git", "tag", "v0.0.1", cwd=clone)
    assert "has the tag v0.0.1" in run(".ci/release", "dist", cwd=clone, status=1)
