"""Checks each step of an optimizer against torch's plain step on copies, bit for bit. A script imports this before it joins.

STRIKE is "kill" or "stop", and a step: worker 1 then gets that signal in a block that it has half overwritten.
"""

import atexit
import copy
import os
import signal
import time

import torch

from ringrun.core.hosting import blocks, host, hosted, store, team
from ringrun.core.replica import peer_session

KIND, STEP = os.environ.get("STRIKE", "none -1").split()
IS_VICTIM = os.environ.get("RANK") == "1"

if os.environ.get("FAULT", "").startswith("kill"):  # on a busy machine, dying takes long
    store.EXIT_TIME = 5

host.LARGE_BYTES = blocks.LEAST_BYTES = blocks.BLOCK_BYTES = 4096  # small models get several blocks
blocks.FORMULA_WEIGHTS = 1
plain_step = host.Host.step
plain_clip = peer_session.PeerSession.clip
plain_work = team.Team._work
plain_apply = blocks.Call.apply
plain_fill = hosted.Hosted._fill
seen = {"shared": 0, "step": 0}
clipped = {}  # the gradients as torch clips them


def tensors_of(optimizer):
    parameters = [p for group in optimizer.param_groups for p in group["params"]]
    return parameters + [each for p in parameters for each in optimizer.state.get(p, {}).values() if each is not None]


def clip(self, max_norm):
    twins = {p: torch.zeros_like(p) for p in self.model.names if p.grad is not None}
    for p, twin in twins.items():
        clipped[p] = twin.grad = p.grad.clone()

    norm = plain_clip(self, max_norm)
    assert norm == float(torch.nn.utils.clip_grad_norm_(list(twins.values()), max_norm))
    return norm


def step(self, optimizer, plain, steps, factor=None):
    seen["step"] = steps
    twin = copy.deepcopy(optimizer)
    for p, its in zip(tensors_of(optimizer), tensors_of(twin)):
        its.grad = None if p.grad is None else clipped.pop(p, p.grad).clone()
    type(twin).step(twin)

    plain_step(self, optimizer, plain, steps, factor)
    got, want = tensors_of(optimizer), tensors_of(twin)
    assert len(got) == len(want) and all(map(torch.equal, got, want)), f"other bits in step {seen['step']}"


def work(self, *args):
    seen["shared"] += 1
    while seen["step"] == int(STEP) and not IS_VICTIM and not os.path.exists("struck"):
        time.sleep(0.01)
    plain_work(self, *args)


def is_due():
    return seen["step"] == int(STEP) and IS_VICTIM and not os.path.exists("struck")


def strike(where):
    open("struck", "w").close()
    print("struck in", where, os.getpid(), flush=True)
    os.kill(os.getpid(), signal.SIGKILL if KIND == "kill" else signal.SIGSTOP)


def apply(self, arrays, *args, **options):
    if is_due():
        halves = [each[: len(each) // 2] for each in arrays]
        torch._foreach_neg_(halves)
        strike("torch")
        torch._foreach_neg_(halves)
    plain_apply(self, arrays, *args, **options)


def fill(*args):
    print("copied in step", seen["step"], flush=True)
    plain_fill(*args)


hosted.Hosted._fill = fill
host.Host.step = step
peer_session.PeerSession.clip = clip
team.Team._work = work
blocks.Call.apply = apply
atexit.register(lambda: print(seen["shared"], "shared updates"))
