"""Makes the source of a schedule from a seed: torch's schedulers, alone or combined, and edits by the training.

A script defines an optimizer, and then calls build(optimizer, state). After each update it calls advance(...), or lets its
framework step the schedulers and calls edit(...). The dict state is new_state(), and is all that the script keeps besides.
"""

import dataclasses
import random

EPOCHS = 4
PER_EPOCH = 4
STEPS = EPOCHS * PER_EPOCH

# Each kind has its source, for a length n, and the edits that suit it. There s is the scheduler.
KINDS = {
    "step": ("StepLR(optimizer, {n} // 4, 0.5)", ["s.step_size += 1", "s.gamma = 0.9"]),
    "milestones": ("MultiStepLR(optimizer, [1, {n} // 2], 0.5)", ["s.milestones[s.last_epoch + 2] += 1"]),
    "exponential": ("ExponentialLR(optimizer, 0.9)", ["s.gamma *= 0.9"]),
    "cosine": (
        "CosineAnnealingLR(optimizer, {n}, 0.001)",
        ["s.T_max *= 3", "s.T_max = max(s.T_max // 2, 2)", "s.T_max += 3; s.last_epoch = 0", "s.eta_min = 0.002"],
    ),
    "restarts": ("CosineAnnealingWarmRestarts(optimizer, {n} // 2, 2)", ["s.T_0 += 2; s.T_i += 2", "s.T_cur = 0"]),
    "one cycle": ("OneCycleLR(optimizer, 0.1, total_steps={n} + 1)", ["s.total_steps += 5", "group['max_lr'] /= 2"]),
    "cyclic": ("CyclicLR(optimizer, 0.01, 0.1, 2, mode='triangular2')", ["s.max_lrs = [x / 2 for x in s.max_lrs]"]),
    "linear": ("LinearLR(optimizer, 0.2, 1, {n} // 2)", ["s.total_iters += 3"]),
    "constant": ("ConstantLR(optimizer, 0.5, {n} // 2)", ["s.total_iters += 2"]),
    "polynomial": ("PolynomialLR(optimizer, {n}, 2)", ["s.total_iters *= 2"]),
    "multiplicative": ("MultiplicativeLR(optimizer, lambda i: 0.9)", []),
    "lambda": ("LambdaLR(optimizer, lambda i: 1 - i / {n})", []),
    "lambda of the state": ("LambdaLR(optimizer, lambda i: state['scale'] / (i + 1))", ["state['scale'] /= 2"]),
    "lambda that counts": ("LambdaLR(optimizer, Decay())", ["s.lr_lambdas[0].factor /= 2"]),
    "plateau": ("ReduceLROnPlateau(optimizer, factor=0.5, patience=1)", ["s.patience += 1"]),
}

# Torch can combine only the other kinds.
SINGLE = ("one cycle", "cyclic", "plateau")

OF_RATES = ["group['lr'] /= 2"]
OF_BASES = ["s.base_lrs = [x / 2 for x in s.base_lrs]", "s.base_lrs = [x / 2 for x in s.base_lrs]; group['lr'] /= 2"]

SOURCE = """
import os, random, time
from torch.optim.lr_scheduler import *

class Decay:
    def __init__(self):
        self.factor = 1.0

    def __call__(self, step):
        self.factor *= 0.9
        return self.factor

def new_state():
    return dict(rates=[], scale=1.0, {stamps})

def build(optimizer, state):
    return [{schedulers}]

def edit(schedulers, optimizer, state):
    group = optimizer.param_groups[0]
    done = len(state["rates"])
{edits}

def advance(schedulers, optimizer, state):
    state["rates"].append(float(optimizer.param_groups[0]["lr"]))
    for each in schedulers if len(state["rates"]) % {period} == 0 else ():
        each.step(1.0) if isinstance(each, ReduceLROnPlateau) else each.step()
    edit(schedulers, optimizer, state)
"""

# These differ in every start. The number looks like what a person writes, so that a resumed run takes the new one.
STAMPS = "began=time.time(), number=os.getpid() % 100, name=f'run{random.SystemRandom().random()}'"


@dataclasses.dataclass
class Schedule:
    """The source of a schedule, whose schedulers make one step in period updates."""

    source: str
    period: int


def generate(seed, without=(), is_single=False):
    """Returns a Schedule that has none of some kinds. With is_single, build returns only one scheduler."""
    chance = random.Random(seed)
    period = chance.choice([1, 1, PER_EPOCH])
    form = chance.choice(["alone", "alone", "sequential", "chained", "alone" if is_single else "side by side"])

    allowed = [kind for kind in KINDS if kind not in without and (form == "alone" or kind not in SINGLE)]
    kinds = chance.sample(allowed, 1 if form == "alone" else 2)
    schedulers = ", ".join(KINDS[kind][0].format(n=STEPS // period) for kind in kinds)
    if form == "sequential":
        schedulers = f"SequentialLR(optimizer, [{schedulers}], [2])"
    if form == "chained":
        schedulers = f"ChainedScheduler([{schedulers}])"

    edits = []
    for _ in range(chance.choice([0, 1, 2, 3])):
        index = chance.randrange(len(kinds))
        kind = kinds[index]
        target = f"schedulers[0]._schedulers[{index}]" if form in ("sequential", "chained") else f"schedulers[{index}]"
        statement = chance.choice([*KINDS[kind][1] * 3, *OF_RATES, *(OF_BASES if kind != "plateau" else ())])
        edits.append(f"    if done == {chance.randrange(1, STEPS - 2)}:\n        s = {target}\n        {statement}")

    stamps = chance.choice(["", STAMPS])
    return Schedule(SOURCE.format(schedulers=schedulers, edits="\n".join(edits), period=period, stamps=stamps), period)
