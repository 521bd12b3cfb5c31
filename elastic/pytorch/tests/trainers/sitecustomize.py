"""Strikes the workers of a run with -elastic, without a change to the script.

FAULTS has entries STEP:SLOT:KIND. The first worker of that slot, or of each for "all", is struck in the first update from
that step on in which no peer is missing. KIND is stop for SIGTERM, freeze, linger, soon, or where it is killed.
With HOSTS each worker has a working directory of its own. The file "work" gets a line for each forward pass.
"""

import functools
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

SHARED = Path.cwd()
PEERS = int(os.environ.get("PEERS", 0))
IS_NEWCOMER = "RINGRUN_NEWCOMER" in os.environ
FAULTS = [entry.split(":") for entry in os.environ.get("FAULTS", "").split()]
state = {"run": None, "pause": 0.1}


def before(owner, name, action):
    plain = getattr(owner, name)

    @functools.wraps(plain)
    def wrapper(*args, **kwargs):
        action(*args)
        return plain(*args, **kwargs)

    setattr(owner, name, wrapper)


def is_due(kind):
    run = state["run"]
    for fault in FAULTS:
        step, slot, wanted = fault
        if wanted == kind and slot in ("all", os.environ["RINGRUN_SLOT"]) and not IS_NEWCOMER:
            if run.session.progress.steps >= int(step) and run.peers >= PEERS:
                FAULTS.remove(fault)
                (SHARED / "entering").unlink(missing_ok=True)
                return True
    return False


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def die_in(kind):
    if is_due(kind):
        die()


def on_enter(run):
    state["run"] = run
    (SHARED / "entering").touch()


def on_compute(run, _):
    if is_due("stop"):
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(0.2)
    if is_due("soon"):  # at a random one of the next requests to the peer
        countdown = iter(range(int.from_bytes(os.urandom(1), "big") % 40))
        before(run.session._link, "ask", lambda *_: next(countdown, None) is None and die())
    if is_due("freeze"):
        pids = f"{os.getpid()} {run.session._link.peer.process.pid}"
        until_left_out = f"until [ -e {SHARED}/missed ]; do sleep 0.1; done"
        subprocess.run(f"kill -STOP {pids}; {until_left_out}; kill -CONT {pids}; touch {SHARED}/entering", shell=True)

    # The run must not end before the missing peer is back. It is admitted only after a step.
    if run.session.is_updating and run.peers < PEERS and not (SHARED / "aborted").exists():
        (SHARED / "missed").touch()
        while not (SHARED / "entering").exists():
            time.sleep(0.01)
        time.sleep(state["pause"])
        state["pause"] = min(3 * state["pause"], 10)
    else:
        state["pause"] = 0.2


def count(what, rows=1):
    with open(SHARED / "work", "a") as work:
        print(what, os.getpid(), rows, file=work)


def watch_run(module):
    before(module.Run, "enter", on_enter)
    before(module.Run, "abort", lambda *_: IS_NEWCOMER and (SHARED / "aborted").touch())
    before(module.Run, "compute", on_compute)
    before(module.Work, "run", lambda _, seed, batch, rows, is_probe=False: is_probe or count("train", len(rows)))
    for owner, name in [(module.PeerSession, "backward"), (module.PeerSession, "save_by"), (module.Attempt, "_forward")]:
        before(owner, name, lambda *_, name=name: die_in(name))

    await_turn = module.Ending.await_turn
    module.Ending.await_turn = lambda ending: (await_turn(ending), die_in("rest"))


def on_evaluation(*_):
    count("evaluate")
    die_in("evaluation")
    if is_due("linger"):
        print("this evaluation does not end", flush=True)
        threading.Event().wait()


def watch_evaluation(module):
    before(module.Evaluation, "_seeded", on_evaluation)


if "RINGRUN_ELASTIC" in os.environ:
    when_imported = sys.modules["_ringrun.core.imports"].when_imported
    when_imported("_ringrun.integrations.trainers.run", watch_run)
    when_imported("_ringrun.integrations.trainers.evaluation", watch_evaluation)
    if os.environ.get("HOSTS"):
        os.chdir(tempfile.mkdtemp(prefix="host", dir="."))
