"""Writes scripts for ringrun.Replica that combine losses, layers, batches and variables at random.

The scripts compute in float64, and draw no random numbers in training. So a run must end as a plain loop does, or with one
of the REFUSALS. In each update a script prints the step, the rows of its micro-batch and the loss. At its end each process
saves its weights, buffers and variables.
"""

from __future__ import annotations

import collections
import dataclasses
import random
import re
import textwrap

EARLIEST_BREAK = 7  # a run has at least so many steps
RATE = 0.05
CHANGED_RATE = 0.02

# The habits that ringrun refuses, and a word of each message.
REFUSALS = {
    "undeclared scheduler": "decay",
    "undeclared average": "smoothed",
    "own accumulation": "micro_batch_size",
}

# What a loss is divided by.
ROWS = "the number of rows"
ITEMS = "another count"
CONSTANT = "a constant"


@dataclasses.dataclass(frozen=True)
class Loss:
    """Code that computes loss from out, which is the model's output, and from the batch x, y, target and mask.

    Attributes:
        divisor: None if the losses of the parts of a batch do not add up.
        weight: The argument weight= of replica.backward.
        has_empty_parts: Whether a part of a batch often has nothing to count.
    """

    code: str
    divisor: str | None
    weight: str = ""
    has_empty_parts: bool = False


TOKEN_MEAN = "loss = F.cross_entropy(out.flatten(0, 1), y.flatten())"
TOKENS = "(y != -100).sum()"
CONTRAST = "F.cross_entropy(out @ out.tanh().T, torch.arange(len(out)))"

LOSSES = {
    "mean": Loss("loss = F.cross_entropy(out, y)", ROWS),
    "squares": Loss("loss = F.mse_loss(out, target)", ROWS),
    "mean by hand": Loss("loss = (out - target).square().sum(1).mean() / 2", ROWS),
    "two means": Loss("loss = F.cross_entropy(out, y, label_smoothing=0.1) + 0.5 * F.smooth_l1_loss(out, target)", ROWS),
    "sum over len": Loss('loss = F.cross_entropy(out, y, reduction="sum") / len(x)', ROWS),
    "class weights": Loss("loss = F.cross_entropy(out, y, weight=torch.tensor([1.0, 2.0, 5.0]))", ITEMS),
    "rare class": Loss("loss = F.cross_entropy(out, y, weight=torch.tensor([1.0, 1.0, 30.0]))", ITEMS),
    "masked mean": Loss("loss = ((out - target).square() * mask).sum() / mask.sum()", ITEMS),
    "selected mean": Loss("loss = F.mse_loss(out[mask], target[mask])", ITEMS),
    "clamped mean": Loss("loss = ((out - target).square() * mask).sum() / mask.sum().clamp(min=1)", ITEMS, "", True),
    "few labels": Loss("loss = F.cross_entropy(out, y)", ITEMS, "", True),
    "few in mask": Loss("loss = ((out - target).square() * mask).sum() / mask.sum()", ITEMS, "", True),
    "token mean": Loss(TOKEN_MEAN, ITEMS),
    "token mean with weight": Loss(TOKEN_MEAN, ITEMS, TOKENS),
    "sum": Loss('loss = 0.1 * F.cross_entropy(out, y, reduction="sum")', CONSTANT),
    "sum over constant": Loss("loss = (out - target).square().sum() / 64", CONSTANT),
    "two counts": Loss("loss = F.cross_entropy(out, y) + ((out - target).square() * mask).sum() / mask.sum()", None),
    "tokens and rows": Loss(f"{TOKEN_MEAN} + F.mse_loss(out[:, 0], target)", None),
    "tokens and rows with weight": Loss(f"{TOKEN_MEAN} + F.mse_loss(out[:, 0], target)", None, TOKENS),
    "contrastive": Loss(f"loss = {CONTRAST}", None),
    "dice": Loss("p = out.sigmoid()\nloss = 1 - (2 * (p * mask).sum() + 1) / (p.sum() + mask.sum() + 1)", None),
    "root": Loss("loss = F.mse_loss(out, target).sqrt()", None),
    "advantages": Loss(
        "advantage = (target[:, 0] - target[:, 0].mean()) / (target[:, 0].std() + 1e-8)\n"
        'loss = (F.cross_entropy(out, y, reduction="none") * advantage).mean()',
        None,
    ),
}

# These change the loss. `first` has three outputs for each row, and $name is a variable of the script.
TERMS = {
    "none": "",
    "penalty": "loss = loss + 0.01 * sum(p.square().sum() for p in model.parameters())",
    "norm penalty": "loss = loss + 0.02 * model.head.weight.norm()",
    "annealed": "loss = loss + min(1.0, replica.steps / 5) * first.square().mean()",
    "late": "if replica.steps >= 3:\n    loss = loss + 0.3 * first.square().mean()",
    "annealed mixing": "loss = loss + min(1.0, replica.steps / 5) * first.mean(0).square().sum()",
    "late mixing": "if replica.steps >= 3:\n    loss = loss + 0.3 * " + CONTRAST.replace("out", "first"),
    "factor from step": "loss = loss * random.Random(replica.steps).uniform(0.5, 1.5)",
    "declared factor": 'loss = loss * course["factor"]',
    "factor from counter": "loss = loss / (1 + 0.1 * $count)",
}

LAYERS = {
    "none": "nn.Identity()",
    "layer norm": "nn.LayerNorm(6)",
    "batch norm": "nn.BatchNorm{}d(6)",
    "cumulative batch norm": "nn.BatchNorm{}d(6, momentum=None)",
    "batch norm without affine": "nn.BatchNorm{}d(6, affine=False)",
    "frozen batch norm": "nn.BatchNorm{}d(6)",
}

# The first layer of the model, the shape of x without its rows, and what becomes of the hidden values h before the head.
INPUTS = {
    "vectors": ("nn.Linear(4, 6)", "4", "h"),
    "images": ("nn.Conv2d(2, 6, 2)", "2, 3, 3", "h.mean((2, 3))"),
    "tokens": ("nn.Embedding(12, 6)", "", "h"),
    "masked padding": ("nn.Embedding(12, 6)", "", "h"),
    "unmasked padding": ("nn.Embedding(12, 6)", "", "h"),
}
POOLING = {
    "masked padding": "h = (h * (x != 0)[..., None]).sum(1) / (x != 0).sum(1, keepdim=True)",
    "unmasked padding": "h = h.mean(1)",
}

OPTIMIZERS = {
    "sgd": "torch.optim.SGD(model.parameters(), lr={})",
    "momentum": "torch.optim.SGD(model.parameters(), lr={}, momentum=0.8, weight_decay=0.01)",
    "adam": "torch.optim.AdamW(model.parameters(), lr={}, eps=1e-4)",  # a smaller eps would magnify rounding
}

VARIABLES = {"best": "math.inf", "best_step": "0", "count": "0", "waited": "0", "history": "[]"}

# The rows of the data set, the batch size and the epochs. A last batch has 2 rows or more, which batch norm needs.
SIZES = [(48, 16, 3), (48, 24, 4), (50, 16, 2), (35, 16, 3), (35, 12, 3), (50, 20, 3), (14, 3, 2), (14, 2, 1)]
LAST_BATCH_OF_ONE = (49, 16, 2)

# The choices for each habit. One that stands several times is more common.
CHOICES = {
    "loss": ["mean", "mean", "token mean", *LOSSES],
    "term": ["none"] * 7 + list(TERMS),
    "inputs": ["vectors"] * 4 + ["images"] * 2 + ["masked padding", "unmasked padding"],
    "layer": ["none", "none", "batch norm", *LAYERS],
    "recompute": ["no"] * 6 + ["reentrant", "not reentrant"],
    "thaws": [False] * 5 + [True],
    "size": [*SIZES, *SIZES[:6], LAST_BATCH_OF_ONE],
    "order": ["fixed", "fixed", "unseeded", "manual_seed", "manual_seed", "seed="],
    "torch_seed": [1, 2],
    "drop_last": [False] * 5 + [True],
    "micro_batch_size": [None, None, None, 1, 4, 5],
    "optimizer": list(OPTIMIZERS),
    "clips": [False, False, True],
    "in_main": [False, True],
    "variables": ["declared", "plain", "plain", "attributes"],
    "logged": ["replica.loss", "loss.item()"],
    "patience": ["counts", "stops", "lowers the rate"],
    "evaluates": [False, False, True],
    "extra": ["none"] * 14 + ["changed rate"] * 4 + ["scheduler", "average"] * 3 + list(REFUSALS),
}

SKELETON = """\
import math
import os
import random

import torch
import torch.nn.functional as F
from torch import nn
from torch.nn.utils.rnn import pad_sequence
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader, TensorDataset

import ringrun

torch.set_default_dtype(torch.float64)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.front = {front}
        self.norm = {norm}
        self.head = nn.Linear(6, 3)

    def block(self, h):
        return self.norm(h).tanh()

    def forward(self, x):
{forward}


def build():
{build}


{definitions}{body}
"""

COLLATE = """\
def collate(rows):
    x, y, target, mask = zip(*rows)
    y = {}
    return pad_sequence(x, batch_first=True), y, torch.stack(target), torch.stack(mask)
"""


@dataclasses.dataclass
class Habits:
    """One of the CHOICES for each habit, and the seed of the script's data and weights."""

    seed: int
    loss: str
    term: str
    inputs: str
    layer: str
    recompute: str
    thaws: bool
    size: tuple[int, int, int]
    order: str
    torch_seed: int
    drop_last: bool
    micro_batch_size: int | None
    optimizer: str
    clips: bool
    in_main: bool
    variables: str
    logged: str
    patience: str
    evaluates: bool
    extra: str

    @property
    def has_batch_statistics(self) -> bool:
        return "batch norm" in self.layer and self.layer != "frozen batch norm"

    @property
    def adds_up(self) -> bool:
        """Whether the loss of a batch is a weighted sum of the losses of its parts."""
        divisor = LOSSES[self.loss].divisor
        if divisor is None or self.inputs == "unmasked padding" or "mixing" in self.term:
            return False
        if self.term in ("annealed", "late"):
            return divisor == ROWS
        return divisor != CONSTANT or "penalty" not in self.term

    @property
    def must_divide(self) -> bool:
        """Whether the loss adds up so plainly that the peers must not compute whole batches."""
        return self.adds_up and not LOSSES[self.loss].has_empty_parts

    @property
    def shuffles(self) -> bool:
        return self.order in ("manual_seed", "seed=")


def choose(seed: int, **fixed: object) -> Habits:
    """Returns habits that go together. The keywords replace choices."""
    rng = random.Random(seed)
    habits = Habits(seed, **{**{name: rng.choice(choices) for name, choices in CHOICES.items()}, **fixed})

    if "token" in habits.loss:
        habits.inputs = "tokens"
        habits.layer = "layer norm" if "batch norm" in habits.layer else habits.layer
    if habits.loss in ("few labels", "few in mask"):  # the data gives each batch of this order something to count
        habits.order = "fixed"
    if habits.size == LAST_BATCH_OF_ONE and (habits.has_batch_statistics or habits.loss == "advantages"):
        habits.drop_last = True
    if habits.drop_last:
        rows, batch_size, _ = habits.size
        habits.size = rows, batch_size, -(-EARLIEST_BREAK // (rows // batch_size))
    if not habits.adds_up or habits.has_batch_statistics:
        habits.micro_batch_size = None
    if habits.layer == "frozen batch norm":  # model.train() would thaw it
        habits.evaluates = False
    if habits.extra == "changed rate" and habits.patience == "lowers the rate":
        habits.patience = "counts"
    return habits


def write(habits: Habits, rate: float = RATE) -> str:
    """Returns the text of a script."""
    body = _write_training(habits, rate)
    place = {"declared": r'tracked["\1"]', "plain": r"\1", "attributes": r"tracker.\1"}[habits.variables]
    body = re.sub(r"\$(\w+)", place, body)
    if habits.in_main:
        body = f'def main():\n{_indent(body)}\n\n\nif __name__ == "__main__":\n    main()'

    definitions = []
    if not INPUTS[habits.inputs][1]:
        padded = "pad_sequence(y, batch_first=True, padding_value=-100)"
        definitions.append(COLLATE.format(padded if habits.inputs == "tokens" else "torch.stack(y)"))
    if habits.variables == "attributes":
        attributes = "\n".join(f"self.{name} = {value}" for name, value in VARIABLES.items())
        definitions.append(f"class Tracker:\n    def __init__(self):\n{_indent(attributes, 2)}\n")

    norm = LAYERS[habits.layer].format(2 if habits.inputs == "images" else 1)
    if habits.inputs == "images":
        norm = norm.replace("LayerNorm(6)", "LayerNorm([6, 2, 2])")

    return SKELETON.format(
        front=INPUTS[habits.inputs][0],
        norm=norm,
        forward=_indent(_write_forward(habits), 2),
        build=_indent(_write_build(habits)),
        definitions="".join(f"{each}\n\n" for each in definitions),
        body=body,
    )


def _indent(text: str, levels: int = 1) -> str:
    return textwrap.indent(text, "    " * levels)


def _join(lines: list[str]) -> str:
    return "\n".join(filter(None, lines))


def _write_forward(habits: Habits) -> str:
    block = f"checkpoint(self.block, h, use_reentrant={habits.recompute == 'reentrant'})"
    return _join(
        [
            "h = self.front(x)",
            POOLING.get(habits.inputs, ""),
            "h = self.block(h)" if habits.recompute == "no" else f"h = {block}",
            f"return self.head({INPUTS[habits.inputs][2]})",
        ]
    )


def _write_build(habits: Habits) -> str:
    """Returns the body of a function that makes the model and the data set."""
    rows, batch_size, _ = habits.size
    lines = [
        f"torch.manual_seed({habits.seed})",
        "model = Net()",
        f"y = torch.randint(3, ({rows},))",
        f"target = torch.randn({rows}, 3)",
        f"mask = torch.rand({rows}, 3) < {0.05 if LOSSES[habits.loss].has_empty_parts else 0.5}",
    ]
    if not LOSSES[habits.loss].has_empty_parts:
        lines.append("mask[:, 0] = True")
    if habits.loss == "few in mask":
        lines.append(f"mask[::{batch_size}, 0] = True")
    if habits.loss == "few labels":
        lines.append(f"y[(torch.arange({rows}) % {batch_size} > 0) & ~mask.any(1)] = -100")
    if habits.loss == "rare class":
        lines += ["y %= 2", f"y[torch.randperm({rows})[:2]] = 2"]
    if habits.layer == "frozen batch norm":
        lines += ["model.norm.running_mean.normal_()", "model.norm.eval()"]
    if habits.thaws:
        lines.append("model.front.requires_grad_(False)")

    if shape := INPUTS[habits.inputs][1]:
        return _join([*lines, f"return model, TensorDataset(torch.randn({rows}, {shape}), y, target, mask)"])
    lines.append(f"x = [torch.randint(1, 12, (length,)) for length in torch.randint(2, 9, ({rows},)).tolist()]")
    if habits.inputs == "tokens":
        lines.append("y = [(text + text.roll(1)) % 3 for text in x]")
    return _join([*lines, "return model, list(zip(x, y, target, mask))"])


def _write_training(habits: Habits, rate: float) -> str:
    parts = collections.defaultdict(list)
    for add in (_add_start, _add_loss, _add_step, _add_variables):
        add(habits, parts)

    options = [f"epochs={habits.size[2]}"]
    if habits.micro_batch_size:
        options.append(f"micro_batch_size={habits.micro_batch_size}")
    if habits.order == "seed=":
        options.append("seed=5")
    weight = LOSSES[habits.loss].weight

    return _join(
        [
            *parts["start"],
            f"optimizer = {OPTIMIZERS[habits.optimizer].format(rate)}",
            *parts["before"],
            f"replica = ringrun.Replica({', '.join(['model', 'optimizer', *parts['declared']])})",
            f"for x, y, target, mask in replica.batches(loader, {', '.join(options)}):",
            _indent(_join(parts["loss"])),
            f"    if replica.backward(loss{weight and ', weight='}{weight}):",
            _indent(_join(parts["update"]), 2),
            "result = dict(model.state_dict())",
            *parts["after"],
            'torch.save(result, f"result-{os.getpid()}.pt")',
        ]
    )


def _add_start(habits: Habits, parts: dict[str, list[str]]) -> None:
    if habits.order == "unseeded":  # each process has another initial seed
        parts["start"] += ["with torch.random.fork_rng(devices=[]):", "    model, data = build()"]
    else:
        parts["start"] += ["model, data = build()", f"torch.manual_seed({habits.torch_seed})"]

    options = [f"batch_size={habits.size[1]}"]
    options += ["shuffle=True"] * habits.shuffles + ["drop_last=True"] * habits.drop_last
    options += ["collate_fn=collate"] * (not INPUTS[habits.inputs][1])
    parts["start"].append(f"loader = DataLoader(data, {', '.join(options)})")
    if habits.evaluates:
        parts["start"].append(
            f"test_loader = DataLoader(data, batch_size=20{', collate_fn=collate' * ('collate' in options[-1])})"
        )


def _add_loss(habits: Habits, parts: dict[str, list[str]]) -> None:
    term = re.sub(r"\bfirst\b", "out[:, 0]" if habits.inputs == "tokens" else "out", TERMS[habits.term])
    parts["loss"] += ["out = model(x)", LOSSES[habits.loss].code, term]

    if habits.term == "declared factor":
        parts["before"].append('course = {"factor": 1.5}')
        parts["declared"].append("course=course")
        parts["update"].append('course["factor"] *= 0.9')


def _add_step(habits: Habits, parts: dict[str, list[str]]) -> None:
    step = "replica.step(max_grad_norm=0.5)" if habits.clips else "replica.step()"
    parts["update"].append(f"if replica.steps % 2 == 0:\n    {step}" if habits.extra == "own accumulation" else step)

    if habits.extra.endswith("scheduler"):
        parts["before"].append("decay = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)")
        parts["update"].append("decay.step()")
    if habits.extra.endswith("average"):
        parts["before"].append("smoothed = torch.optim.swa_utils.AveragedModel(model)")
        parts["update"].append("smoothed.update_parameters(model)")
        parts["after"].append('result.update(smoothed.state_dict(prefix="smoothed."))')
    parts["declared"] += {"scheduler": ["decay=decay"], "average": ["smoothed=smoothed"]}.get(habits.extra, [])

    if habits.thaws:
        parts["update"].append("if replica.steps == 3:\n    model.front.requires_grad_(True)")


def _add_variables(habits: Habits, parts: dict[str, list[str]]) -> None:
    if habits.variables == "declared":
        parts["before"].append(f"tracked = dict({', '.join(f'{name}={value}' for name, value in VARIABLES.items())})")
        parts["declared"].append("tracked=tracked")
    elif habits.variables == "attributes":
        parts["before"].append("tracker = Tracker()")
    else:
        parts["before"] += [f"{name} = {value}" for name, value in VARIABLES.items()]
    parts["after"].append(f"result.update({', '.join(f'{name}=${name}' for name in VARIABLES)})")

    parts["update"] += [
        f"value = {habits.logged}",
        'print(f"step {replica.steps}: {len(x)} rows, loss {value!r}")',
        "$count += 1",
        "$history.append(value)",
    ]
    if habits.evaluates:
        parts["update"] += [
            "if replica.ends_epoch:",
            "    model.eval()",
            "    $history.append(replica.sum(lambda batch: model(batch[0]).square().sum().item(), test_loader))",
            "    model.train()",
        ]

    # The margin keeps rounding from deciding between equal losses.
    parts["update"] += [
        "if value < $best - 1e-6:",
        "    $best, $best_step, $waited = value, replica.steps, 0",
        "else:",
        "    $waited += 1",
    ]
    if habits.patience == "stops":
        parts["update"].append(f"if $waited >= 2 and replica.steps >= {EARLIEST_BREAK}:\n    break")
    if habits.patience == "lowers the rate":
        parts["update"].append('if $waited == 2:\n    optimizer.param_groups[0]["lr"] /= 2')
