"""Strikes a script at a step of the run, without a change to its text. FAULT is a kind, a step and a number of peers.

kill      worker 1 dies. Once its replacement trains, the other first workers die too
lose      worker 1 dies
crash     all workers die
stop      all workers get SIGTERM
raise     all raise an exception in the backward pass
"""

import os
import signal
import sys
import time
import types

import torch

KIND, WHEN, PEERS = os.environ.get("FAULT", "none 0 0").split()
STEP = int(WHEN)
WORKER = int(os.environ.get("RANK", 0))

torch.set_default_dtype(getattr(torch, os.environ.get("DTYPE", "float64")))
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

if KIND == "kill" and WORKER >= int(PEERS):
    import atexit

    from ringrun.core.stepper import Stepper

    announce_admission(Stepper)
    atexit.register(lambda: open("admitted", "w").close())
