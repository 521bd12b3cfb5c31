"""Uses each kind of state that a fork drops or shares, kills itself, and checks that its spare has that state.

The arguments select some of the checks. Spares do not grow old here, so only the script's doings renew them.
"""

import bz2
import ctypes
import fcntl
import logging.handlers
import multiprocessing
import os
import random
import resource
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import process_time

import numpy
import torch
import torch.distributed as dist
from torch.utils.data import DataLoader, Dataset

dist.init_process_group("gloo")
vars(sys.modules["_ringrun.integrations.recovery.pacing"])["LEAST_AGE"] = 1e6

libc = ctypes.CDLL(None)
checks = {}


def check(function):
    checks[function.__name__] = function


def renew():
    Path("renews the spare").write_text("")
    dist.barrier()


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def steps():
    for step in range(8):
        dist.barrier()
        yield step
        if step in (3, 6):
            die()


def is_locked(path):
    inode = os.stat(path).st_ino
    return f":{inode} " in Path("/proc/locks").read_text()


@check
def native_appends():
    libc.fopen.restype = ctypes.c_void_p
    with open("kept", "ab") as kept:
        dist.barrier()
        native = ctypes.c_void_p(libc.fopen(b"native", b"a"))
        for step in steps():
            numpy.uint8([step]).tofile(kept)
            libc.fputc(step, native)
            libc.fflush(native)
    libc.fclose(native)
    assert Path("kept").read_bytes() == Path("native").read_bytes() == bytes(range(8))


@check
def reopened_files():
    for step in steps():
        with open("arrays", "ab") as file:
            numpy.save(file, [step])
        with bz2.open("packed", "ab") as file:
            file.write(bytes([step]))
        descriptor = os.open("vectors", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        os.writev(descriptor, [bytes([step])])
        os.close(descriptor)

    with open("arrays", "rb") as file:
        assert [numpy.load(file)[0] for _ in range(8)] == list(range(8)) and not file.read()
    assert Path("vectors").read_bytes() == bz2.decompress(Path("packed").read_bytes()) == bytes(range(8))


@check
def sizes():
    index = []
    with open("records", "ab", buffering=0) as records, open("plain", "wb", buffering=0) as plain:
        for _ in steps():
            with open("lines", "a") as lines:
                seen = {lines.tell(), records.tell(), records.seek(0, os.SEEK_END), os.fstat(records.fileno()).st_size}
                index.append(seen | {os.path.getsize(name) for name in ("lines", "records", "plain")})
                lines.write("ab\n")
            records.write(b"abc")
            plain.write(b"abc")
    assert index == [{3 * step} for step in range(8)], index


@check
def rotating_log():
    handler = logging.handlers.RotatingFileHandler("log", maxBytes=9, backupCount=9)
    for step in steps():
        handler.handle(logging.makeLogRecord({"msg": step}))
    handler.close()
    assert [path.read_text() for path in sorted(Path().glob("log*"))] == ["4\n5\n6\n7\n", "0\n1\n2\n3\n"]


@check
def counter_in_a_file():
    with tempfile.TemporaryFile(buffering=0) as counter:
        counter.write(b"\0")
        for step in steps():
            counter.seek(0)
            assert counter.read(1)[0] == step
            counter.seek(0)
            counter.write(bytes([step + 1]))


@check
def history_that_is_read_back():
    with open("history", "a+b", buffering=0) as history:
        for step in steps():
            history.seek(0)
            assert history.read() == bytes(range(step))
            history.write(bytes([step]))


@check
def open_folder():
    with os.scandir(os.path.dirname(__file__)) as entries:
        renew()
        names = [entry.name for entry in entries]
        die()
    assert "stateful.py" in names


@check
def timers():
    kinds = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)
    for kind in kinds:
        signal.setitimer(kind, 5000, 7)
    timer = threading.Timer(5000, print)
    timer.start()
    renew()
    die()

    assert timer.is_alive()
    timer.cancel()
    timer.join()
    for kind in kinds:
        remaining, interval = signal.setitimer(kind, 0)
        assert 4000 < remaining < 5001 and interval == 7


@check
def pool_of_threads():
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(abs, -1).result() == 1
        renew()
        die()
        assert pool.submit(abs, -2).result() == 2


@check
def cpu_clocks():
    def read():
        return process_time(), time.thread_time_ns(), os.times().user, resource.getrusage(resource.RUSAGE_SELF).ru_utime

    before = read()
    renew()
    die()
    assert all(now >= then - 0.02 for now, then in zip(read(), before))


@check
def pending_signal():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
    signal.raise_signal(signal.SIGUSR2)
    renew()
    die()
    assert signal.sigtimedwait([signal.SIGUSR2], 0)


@check
def handled_signals():
    received = []

    def handler(number, _):
        received.append(number)

    signal.signal(signal.SIGUSR1, handler)
    signal.signal(signal.SIGURG, handler)
    first = os.getpid()
    renew()

    signal.raise_signal(signal.SIGURG)
    if os.getpid() == first:  # like a signal from outside, this one is not repeated
        signal.raise_signal(signal.SIGUSR1)
    die()
    dist.barrier()
    assert received == [signal.SIGURG, signal.SIGUSR1] and signal.getsignal(signal.SIGUSR1) is handler


@check
def locks():
    for lock in (fcntl.lockf, fcntl.flock):
        with open("guard", "w") as file:
            lock(file, fcntl.LOCK_EX)
            renew()
            die()
            dist.barrier()
            assert is_locked("guard")

        with open("guard") as file:
            lock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)  # the spare has not kept the lock
        dist.barrier()


@check
def fork_handlers():
    generator = random.Random(1)
    os.register_at_fork(after_in_child=generator.seed)
    renew()
    die()
    assert generator.random() == random.Random(1).random()


@check
def exit_status():
    child = subprocess.Popen(["sh", "-c", "exit 3"])
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    renew()
    die()
    assert child.wait() == 3


class Numbers(Dataset):
    def __init__(self):
        self.epoch = torch.tensor(0).share_memory_()
        self.loaded = multiprocessing.get_context("fork").Value("i")

    def __len__(self):
        return 8

    def __getitem__(self, index):
        with self.loaded.get_lock():
            self.loaded.value += 1
        return 8 * int(self.epoch) + index, os.getpid()


@check
def shared_memory():
    numbers = Numbers()
    loader = DataLoader(numbers, None, num_workers=2, persistent_workers=True)
    seen = []
    for epoch in range(3):
        seen += [number for number, _ in loader]
        numbers.epoch += 1
        if epoch == 0:
            renew()
        dist.barrier()
    with numbers.loaded.get_lock():
        die()
    assert seen == list(range(24)) and numbers.loaded.value == 24


@check
def killed_workers():
    """The first victim is a child of the rank. The second is its spare, which is not."""
    seen = []
    for number, worker in DataLoader(Numbers(), None, num_workers=1, prefetch_factor=1):
        dist.barrier()
        seen.append(number)
        if number == 0:
            renew()
        if number in (2, 5):
            os.kill(worker, signal.SIGKILL)
    assert seen == list(range(8))


for name in sys.argv[1:] or checks:
    renew()
    process = os.getpid()
    checks[name]()
    assert os.getpid() != process, f"no spare has taken over in {name}"
    print(f"{name}: restored")

# Python flushes these as the last thing that it does.
unclosed = [open(f"unclosed-{mode}", mode) for mode in ("a", "w", "w+")]
for file in unclosed:
    file.write("whole")
