"""Imports torch, and forks for the script of each client, until its input ends: server.py LISTENER PACKAGE MODULE..."""

from __future__ import annotations

import array
import atexit
import builtins
import contextlib
import ctypes
import fcntl
import gc
import importlib.util
import io
import marshal
import os
import select
import signal
import socket
import sys
import types
import weakref

import ready_modules

MAX_DESCRIPTORS = 64
KEPT_MODULES = []


def preload():
    atexit.register(hide_kept_modules)  # before the handlers of torch, so that it runs after them
    gc.disable()  # nearly all that the imports create stays, and a fork would copy the pages with freed objects
    import torch

    # Torch 2 imports its compiler for the first optimizer. Triton is for GPUs, and would report frozen objects as leaks.
    sys.modules["triton"] = None
    torch.optim.SGD([torch.zeros(1)], lr=1)
    for name in sys.argv[3:]:
        importlib.import_module(name)
    ready_modules.preload(sys.argv[2])
    del sys.modules["triton"]

    # Otherwise each fork would copy all these objects when it collects garbage.
    gc.freeze()
    gc.enable()


def shorten_exit():
    """Spares each fork the dismantling of torch, which takes longer than most scripts. Its own objects end as usual."""
    for finalizer in list(weakref.finalize._registry):
        finalizer.atexit = False

    # Python clears only the modules that it knows of.
    libraries = {name: module for name, module in sys.modules.items() if "-packages" in str(vars(module).get("__file__"))}
    del libraries["__main__"]
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(libraries))
    KEPT_MODULES.extend(libraries)

    # The handlers of C run in reverse order, so this one comes before the destructors of torch's libraries.
    libc = ctypes.CDLL(None)
    libc.on_exit(libc._exit, None)


def hide_kept_modules():
    for name in KEPT_MODULES:
        sys.modules.pop(name, None)


def serve(listener: socket.socket) -> socket.socket:
    """Forks for each client, and returns the client in the new process.

    The client gets the ID of that process, and later its exit status. Once the client is gone, the process group is killed.
    """
    # The handler does nothing, but for each signal Python writes to this pipe.
    exits, wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wakeup)

    events = select.poll()  # select would fail for a descriptor above 1023, which earlier tests can cause
    for each in (listener, sys.stdin, exits):
        events.register(each, select.POLLIN)
    clients: dict[socket.socket, int] = {}  # with the IDs of their scripts

    while True:
        ready = dict(events.poll())
        is_over = sys.stdin.fileno() in ready
        for client in [client for client in clients if is_over or client.fileno() in ready]:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(clients.pop(client), signal.SIGKILL)
            events.unregister(client)
            client.close()
        if is_over:
            os._exit(0)

        if exits in ready:
            os.read(exits, 1 << 16)
            report_exits(clients)
        if listener.fileno() not in ready:
            continue

        client, _ = listener.accept()
        pid = os.fork()
        if pid == 0:
            break
        with contextlib.suppress(PermissionError):  # the child has set its group itself, and started another program
            os.setpgid(pid, pid)
        clients[client] = pid
        events.register(client, select.POLLRDHUP)  # the request is for the child to read
        send(client, pid)

    os.setpgid(0, 0)
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for each in (listener, *clients):
        each.close()
    os.close(exits)
    os.close(wakeup)
    return client


def report_exits(clients: dict[socket.socket, int]) -> None:
    """Reaps the scripts that have ended, and sends each exit status to the script's client."""
    with contextlib.suppress(ChildProcessError):
        for pid, status in iter(lambda: os.waitpid(-1, os.WNOHANG), (0, 0)):
            for client in [client for client, script in clients.items() if script == pid]:
                send(client, status)


def send(client: socket.socket, number: int) -> None:
    with contextlib.suppress(OSError):  # the client is gone
        client.sendall(b"%d\n" % number)


def take_over(client):
    """Gives this process the open files, folder, variables and arguments of the client."""
    _, [(_, _, rights)], _, _ = client.recvmsg(1, socket.CMSG_SPACE(4 * MAX_DESCRIPTORS))
    received = array.array("i", rights)
    with client.makefile("rb") as request:
        arguments, variables, folder, descriptors, client_pid = marshal.load(request)
    client.close()

    # A received descriptor may have the number that another one needs.
    moved = [fcntl.fcntl(each, fcntl.F_DUPFD, max(descriptors) + 1) for each in received]
    for descriptor in received:
        os.close(descriptor)
    for source, target in zip(moved, descriptors):
        os.dup2(source, target)
        os.close(source)

    enter_namespaces(client_pid)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(variables)
    sys.argv = arguments
    sys.orig_argv = [sys.executable, *arguments]


def enter_namespaces(pid):
    """Lets this process see the scratch folder that ringrun check has mounted for a client."""
    for kind in ("user", "mnt"):
        theirs = f"/proc/{pid}/ns/{kind}"
        if os.readlink(theirs) != os.readlink(f"/proc/self/ns/{kind}"):
            with open(theirs, "rb") as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0, f"cannot enter {theirs}"


def start_as_python_does():
    import numpy
    import torch

    torch.default_generator.seed()
    numpy.random.seed()

    # -recover finds the open files through the collector, which does not see the frozen streams of the server.
    sys.stdout = sys.__stdout__ = reopen(sys.stdout)
    sys.stderr = sys.__stderr__ = reopen(sys.stderr)

    sys.path[:1] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    sys.modules.pop("sitecustomize", None)
    if importlib.util.find_spec("sitecustomize"):
        importlib.import_module("sitecustomize")
    sys.path.insert(0, os.path.dirname(os.path.realpath(sys.argv[0])))

    # The launcher's sitecustomize wraps this function, usually before torch.distributed imports it.
    torch.distributed.init_process_group = torch.distributed.distributed_c10d.init_process_group


def reopen(stream: io.TextIOWrapper) -> io.TextIOWrapper:
    """Returns a new object for a standard stream, as python -u makes it."""
    raw = io.FileIO(stream.fileno(), "w", closefd=False)
    raw.name = stream.name
    reopened = io.TextIOWrapper(raw, stream.encoding, stream.errors, write_through=True)
    reopened.mode = stream.mode
    return reopened


def run_script():
    script = types.ModuleType("__main__")
    script.__file__ = os.path.abspath(sys.argv[0])
    script.__builtins__ = builtins
    sys.modules["__main__"] = script

    with open(script.__file__, "rb") as source:
        code = compile(source.read(), script.__file__, "exec")
    exec(code, vars(script))


if __name__ == "__main__":
    preload()
    shorten_exit()
    print("ready")
    take_over(serve(socket.socket(fileno=int(sys.argv[1]))))
    start_as_python_does()
    run_script()
