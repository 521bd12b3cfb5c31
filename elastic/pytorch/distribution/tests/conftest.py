import shutil
from pathlib import Path

import pytest

from ..source import ROOT
from .user import User, run


@pytest.fixture
def user(tmp_path: Path) -> User:
    return User(tmp_path / "home")


@pytest.fixture(scope="session")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A new git repository whose only commit has the files of the checkout, with any uncommitted changes."""
    folder = tmp_path_factory.mktemp("repository")
    names = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT)
    for name in names.split("\0"):
        if name and (ROOT / name).exists():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, folder / name, follow_symlinks=False)

    settings = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    run("git", "init", "--initial-branch=main", cwd=folder)
    run("git", "add", "--force", ".", cwd=folder)
    run("git", *settings, "commit", "--message=all", cwd=folder)
    return folder
