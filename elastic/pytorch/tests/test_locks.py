"""On a file system without flock, the workers of a host still take turns."""

import errno
import fcntl
import os
import sys

import pytest

from ringrun.core import kept_files
from ringrun.core.locks import Lock


@pytest.fixture(params=[0, errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP])
def folder(request, monkeypatch, tmp_path):
    """Is a working directory in which flock works, or fails with an error."""

    def refuse(*_):
        raise OSError(request.param, os.strerror(request.param))

    if request.param:
        if sys.platform != "linux":
            pytest.skip("needs Linux")
        monkeypatch.setattr(fcntl, "flock", refuse)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_one_holder_at_a_time(folder):
    with open("file", "w") as one, open("file") as other:
        first = Lock(one.fileno())
        second = Lock(other.fileno())
        assert first.try_acquire()
        first.acquire()
        assert not second.try_acquire()

        first.release()
        assert second.try_acquire()
        second.release()


def test_a_save_in_progress_is_not_taken_for_a_dead_one(folder, monkeypatch):
    best = folder / "best.pt"
    best.write_text("trained")

    def look_during_the_wait(_):
        assert (folder / ".best.pt.ringrun-kept").exists()
        raise TimeoutError

    with kept_files.KeptFiles() as kept:
        kept.keep(str(best))
        with monkeypatch.context() as patch, pytest.raises(TimeoutError):
            patch.setattr(kept_files.time, "sleep", look_during_the_wait)
            kept_files.recover()
        best.write_text("untrained")
    assert best.read_text() == "trained"
