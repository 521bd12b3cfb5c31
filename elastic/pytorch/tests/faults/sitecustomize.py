"""Strikes a script at a step of the run, without a change to its text. FAULT is a kind, a step and a number of peers.

    kill      worker 1 dies. Once its replacement trains, the other first workers die too
    lose      worker 1 dies
    crash     all workers die
    stop      all workers get SIGTERM
    raise     all raise an exception in the backward pass
    late      all raise one directly after the next update

With +N after the step, the fault comes in the N-th further backward pass of that step.
"""

import os
import signal
import sys
import time
import types

import torch

KIND, WHEN, PEERS = os.environ.get("FAULT", "none 0 0").split()
STEP, PASS = map(int, f"{WHEN}+0".split("+")[:2])
WORKER = int(os.environ.get("RANK", 0))

torch.set_default_dtype(getattr(torch, os.environ.get("DTYPE", "float64")))
plain_backward = torch.autograd.backward
state = {"struck": False, "complete_at": None}


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def announce_admission(stepper):
    enter = stepper.enter

    def announced(*args):
        open("admitted", "w").close()
        return enter(*args)

    stepper.enter = announced


def hold_for_replacement(loop):
    """Keeps the run from ending before the replacement is in it, and then leaves the run to the replacement."""
    if loop.size < int(PEERS) and state["complete_at"] is None:
        state["struck"] = True
        while not os.path.exists("admitted"):
            time.sleep(0.01)
        time.sleep(state.setdefault("pause", 0.1))  # the view changes only after a step
        state["pause"] = min(2 * state["pause"], 10)
    elif state["struck"]:
        state["complete_at"] = state["complete_at"] or loop.steps
        if loop.steps >= state["complete_at"] + 2:
            die()


def fail_after_update(loop):
    update = loop.update

    def failing(*args):
        update(*args)
        raise ValueError("a fault after the update")

    def failing_later(*_):  # a script that updates by hand calls no optimizer
        raise ValueError("a fault after the update")

    loop.update = failing
    loop.fetch = failing_later


def strike(loop):
    if KIND == "crash" or (KIND in ("kill", "lose") and WORKER == 1):
        die()
    elif KIND == "kill" and loop.steps >= STEP + 2:
        hold_for_replacement(loop)
    elif KIND == "stop":
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(0.1)
    elif KIND == "raise":
        raise ValueError("a fault before the update")
    elif KIND == "late":
        fail_after_update(loop)


def backward(*args, **kwargs):
    ring = getattr(sys.modules.get("ringrun.auto.api"), "_ring", None)
    if ring is not None and WORKER < int(PEERS):
        loop = ring._loop
        if not loop.step.muted and (loop.steps, loop.step.backwards) >= (STEP, PASS):
            strike(loop)
    plain_backward(*args, **kwargs)


def strike_replica(module):
    plain = module.PeerSession.backward

    def replica_backward(session, piece, loss):
        loop = types.SimpleNamespace(steps=session.progress.steps, size=session._peers)
        if WORKER < int(PEERS) and loop.steps >= STEP and piece.is_last:
            strike(loop)
        return plain(session, piece, loss)

    module.PeerSession.backward = replica_backward


if KIND != "none":
    sys.modules["_ringrun.core.imports"].when_imported("ringrun.core.replica.peer_session", strike_replica)

torch.autograd.backward = backward
if KIND == "kill" and WORKER >= int(PEERS):
    import atexit

    from ringrun.core.stepper import Stepper

    announce_admission(Stepper)
    atexit.register(lambda: open("admitted", "w").close())
