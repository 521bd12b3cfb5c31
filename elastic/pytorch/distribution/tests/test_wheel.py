"""This platform's wheel, for a user without Go. This file is the short set."""

import os
import shutil
import sys
import zipfile
from pathlib import Path

import pytest

from ..source import PACKAGE, VERSION
from .user import User, Venv, run

OLD_RINGRUN = "echo ringrun version 0.0.1"


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    goflags = os.environ.get("GOFLAGS", "") + " -trimpath=false"  # reuses the packages that go test has compiled
    env = dict(os.environ, GOFLAGS=goflags)
    run(sys.executable, "-m", "pip", "wheel", "--no-index", PACKAGE.parent, cwd=folder, env=env)
    return next(folder.glob("*.whl"))


@pytest.fixture(scope="module")
def venv(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Venv:
    result = Venv.create(tmp_path_factory.mktemp("venv") / "with, torch")
    result.install(wheel)
    return result


@pytest.fixture(scope="module")
def torchless(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Venv:
    result = Venv.create(tmp_path_factory.mktemp("torchless"), with_torch=False)
    result.install(wheel)
    return result


def test_contents(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())

    info = f"ringrun-{VERSION}.dist-info"
    assert {name.partition("/")[0] for name in names} == {"ringrun", f"ringrun-{VERSION}.data", info}
    assert {f"{info}/licenses/LICENSE", f"{info}/licenses/NOTICE"} <= names


def test_versions_agree(user: User, torchless: Venv) -> None:
    user.activate(torchless)
    line = user.run("ringrun", "version")
    assert line.startswith(f"ringrun version {VERSION} (")
    assert user.run("ringrun", "--version") == line
    assert user.run("python", "-m", "ringrun", "version") == line

    code = "import importlib.metadata, ringrun; print(ringrun.__version__, importlib.metadata.version('ringrun'))"
    assert user.run("python", "-c", code).split() == [VERSION, VERSION]


def test_program_named_version(user: User, venv: Venv) -> None:
    user.activate(venv)
    assert "takes no arguments" in user.run("ringrun", "version", "x", status=2)

    program = user.add_program("version", 'echo "started with <$*>"')
    assert user.run("ringrun", "version").startswith("ringrun version ")
    assert "started with <x>" in user.run("ringrun", program, "x")


def test_trains(user: User, venv: Venv) -> None:
    user.activate(venv)
    assert "installed package" not in user.train("ringrun", "-n", "2", "python")


def test_trains_alone(user: User, venv: Venv) -> None:
    user.train(venv.bin / "python", peers=1)


def test_not_activated(user: User, venv: Venv, torchless: Venv) -> None:
    user.add_program("python", "echo the Python in PATH")
    command = ["python", "-c", "import sys; print('prefix', sys.prefix)"]
    assert f"prefix {venv.folder}" in user.run(venv.bin / "ringrun", *command)
    assert f"prefix {venv.folder}" in user.run(venv.bin / "python", "-m", "ringrun", *command)
    assert "the Python in PATH" in user.run(torchless.bin / "ringrun", *command)

    user.activate(torchless)
    assert f"prefix {torchless.folder}" in user.run(venv.bin / "ringrun", *command)


def test_module_passes_the_secret_on(user: User, venv: Venv) -> None:
    user.env["RINGRUN_SECRET"] = os.urandom(32).hex()
    user.add_program("worker", 'printf %s "$RINGRUN_SECRET" >secret')
    user.run(venv.bin / "python", "-m", "ringrun", "worker")
    assert (user.home / "secret").read_text() == user.env["RINGRUN_SECRET"]


def test_module_hidden_by_a_copy(user: User, torchless: Venv) -> None:
    user.activate(torchless)
    (user.home / "ringrun.py").write_text(user.run("ringrun", "module"), encoding="utf-8")
    assert "delete this copy" in user.run("python", "-m", "ringrun", status=1)


def test_target_folder(user: User, torchless: Venv, wheel: Path) -> None:
    torchless.install("--target", user.home / "packages", wheel)
    user.env["PYTHONPATH"] = str(user.home / "packages")
    user.add_program("worker", 'echo "$RINGRUN_EXE"')
    assert "/packages/bin/ringrun" in user.run(torchless.bin / "python", "-m", "ringrun", "worker")


def test_torchrun(user: User, venv: Venv) -> None:
    user.add_program("ringrun", OLD_RINGRUN)
    user.prepare_other_launcher()

    # The torchrun of torch 1.13 fails in Python 3.11 without -r and -t.
    options = f"--nproc_per_node 2 --master_addr 127.0.0.1 --master_port {user.env['MASTER_PORT']} -r 1 -t 1"
    user.train(venv.bin / "python", "-m", "torch.distributed.run", *options.split())


@pytest.mark.skipif(not shutil.which("mpirun"), reason="needs Open MPI")
def test_mpirun(user: User, venv: Venv) -> None:
    user.add_program("ringrun", OLD_RINGRUN)
    user.prepare_other_launcher()
    user.env["PATH"] += ":" + os.environ["PATH"]
    user.train("mpirun", "--allow-run-as-root", "--oversubscribe", "-n", "2", venv.bin / "python")


def test_launcher_of_another_version(user: User, venv: Venv) -> None:
    # The number is embedded as text, so replacing it gives a real launcher of another version.
    other = "9" + VERSION[1:]
    content = (venv.bin / "ringrun").read_bytes()
    launcher = user.home / "ringrun-other"
    launcher.write_bytes(content.replace(f'__version__ = "{VERSION}"'.encode(), f'__version__ = "{other}"'.encode()))
    launcher.chmod(0o755)

    output = user.train(launcher, "-n", "2", venv.bin / "python")
    assert output.count(f"ringrun {other}: slope") == 2
    assert output.count(f"not the installed package {VERSION}") == 1


def test_peer_of_another_version(user: User, venv: Venv) -> None:
    old = user.add_program("ringrun", OLD_RINGRUN)
    user.env["RINGRUN_EXE"] = str(old)
    assert f"ringrun {VERSION}, but {old} is 0.0.1" in user.run(venv.bin / "python", "train.py", status=1)


def test_missing_torch(user: User, torchless: Venv) -> None:
    assert "pip install torch" in user.run(torchless.bin / "python", "-c", "from ringrun import Replica", status=1)


def test_missing_go(user: User, torchless: Venv) -> None:
    assert "no go command in PATH" in user.run(torchless.bin / "pip", "install", "--no-index", PACKAGE.parent, status=1)
