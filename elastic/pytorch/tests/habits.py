"""Writes training scripts that combine the habits of real ones at random.

Each habit adds lines to some sections of one skeleton. The scripts have no randomness of their own in training, so a run
must end with the tensors of one process.
"""

import collections
import random
import textwrap

# The choices for each habit. One that stands several times is more common.
HABITS = {
    "where": ["top", "main", "function"],
    "data": ["shuffled", "shuffled", "ordered", "drop_last", "weighted", "bucketed", "indices", "workers"],
    "epochs": ["range", "range", "from_one", "ring", "resume", "while"],
    "batches": ["enumerate", "enumerate", "enumerate", "plain", "ahead", "next", "endless", "zip"],
    "model": ["plain", "plain", "sync_norm", "tied", "centre", "least", "max_norm", "spectral"],
    "loss": ["mean", "mean", "weights", "ignored", "masked", "sum", "smoothed", "penalty", "two_terms", "root"],
    "update": ["sgd", "adam", "adam", "by_hand", "accumulate", "sam", "clip"],
    "rate": ["constant", "counter", "by_epoch", "one_cycle", "plateau", "cosine"],
    "skip": ["never", "never", "never", "first", "by_data", "break"],
    "average": ["none", "none", "module", "dict", "swa"],
    "stages": ["one", "one", "two"],
    "evaluate": ["never", "sum", "plain", "within"],
    "peek": ["no", "no", "batch", "statistics"],
}

SKELETON = """
import copy
import math
import os

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun

EPOCHS = 5
torch.manual_seed(1)
inputs = torch.randn(COUNT, 6)
labels = (inputs[:, :3] * inputs[:, 3:]).argmax(1)
test = torch.randn(37, 6)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.first = nn.Linear(6, 7)
        self.head = nn.Linear(7, 3)
        @layers

    def forward(self, x):
        h = self.first(x).tanh()
        @forward
        return self.head(h)


@definitions
"""

PROGRAM = """
model = Net()
@model
optimizer = OPTIMIZER
ring = ringrun.join(model, optimizer)
@data
@setup
count = 0
best = math.inf
@resume
@epochs
    @epoch_start
    model.train()
    @train
    @epoch_end
result = {**model.state_dict(), "count": count * 1.0, "best": min(best, 9.0)}
@result
ring.save(lambda: torch.save(result, "result.pt"))
"""

TRAIN = """
total = 0.0
@batches
    @fetch
    @skip
    @rate
    @update
    count += 1
    total += loss.item()
    @step_end
"""

LOSSES = {
    "mean": "F.cross_entropy(out, y)",
    "weights": "F.cross_entropy(out, y, weight=torch.tensor([1.0, 3.0, 0.2]))",
    "ignored": "F.cross_entropy(out.repeat(2, 1), torch.cat([y, y.masked_fill(y > 0, -100)]))",
    "masked": "(F.cross_entropy(out, y, reduction='none') * (y + 1)).sum() / (y + 1).sum()",
    "sum": "F.cross_entropy(out, y, reduction='sum') / 20",
    "smoothed": "F.cross_entropy(out, y, label_smoothing=0.1)",
    "penalty": "F.cross_entropy(out, y) + 0.01 * sum(p.square().sum() for p in model.parameters())",
    "two_terms": "F.cross_entropy(out, y, weight=torch.tensor([1.0, 3.0, 0.2])) + 0.1 * out.square().mean()",
    "root": "F.cross_entropy(out, y).sqrt()",
}

MODELS = {
    "plain": ("", ""),
    "sync_norm": ("self.norm = nn.SyncBatchNorm(7)", "h = self.norm(h)"),
    "tied": ("self.again = nn.Linear(6, 7)\nself.again.weight = self.first.weight", "h = h + self.again(x.flip(1))"),
    "centre": (
        "self.register_buffer('centre', torch.zeros(1, 7))",
        "h = h - self.centre\nif self.training:\n    self.centre = 0.9 * self.centre + 0.1 * h.detach().mean(0)",
    ),
    "least": (
        "self.register_buffer('least', torch.tensor(math.inf))",
        "if self.training:\n    self.least.copy_(torch.minimum(self.least, h.detach().min()))",
    ),
    "max_norm": (
        "self.table = nn.Embedding(40, 7, max_norm=1.0)",
        "h = h + self.table((x[:, 0] * 100).long() % 40).clone()",
    ),
    "spectral": ("self.mix = nn.utils.parametrizations.spectral_norm(nn.Linear(7, 7))", "h = self.mix(h)"),
}

BUCKETS = """
class Buckets:
    def __len__(self):
        return len(torch.arange(COUNT).split(BATCH))

    def __iter__(self):
        chunks = inputs[:, 0].argsort().split(BATCH)
        for k in torch.randperm(len(chunks)):
            yield chunks[k].tolist()
"""

AHEAD = """
def ahead(batches):
    batches = iter(batches)
    now = next(batches)
    for then in batches:
        yield now
        now = then
    yield now
"""

ENDLESS = """
def endless(batches):
    while True:
        yield from batches
"""

SAM = """
class SAM(torch.optim.Optimizer):
    def __init__(self, parameters, lr):
        super().__init__(parameters, {"lr": lr})
        self.base = torch.optim.SGD(self.param_groups, lr, momentum=0.9)
        self.param_groups = self.base.param_groups

    @torch.no_grad()
    def ascend(self):
        for p in self.param_groups[0]["params"]:
            self.state[p]["before"] = p.detach().clone()
            p.add_(p.grad, alpha=0.05)

    @torch.no_grad()
    def descend(self):
        for p in self.param_groups[0]["params"]:
            p.copy_(self.state[p]["before"])
        self.base.step()
"""

RESUME = """
start = 0
saved = {}
if os.path.exists("own.pt"):
    saved = torch.load("own.pt", weights_only=False)
    start, count, best = saved["epoch"] + 1, saved["count"], saved["best"]
    for each, state in zip(PARTS, saved["parts"]):
        each.load_state_dict(state)
"""

SNAPSHOT = """
snapshot = {"epoch": epoch, "count": count, "best": best, "parts": [each.state_dict() for each in PARTS]}
ring.save(lambda: torch.save(snapshot, "own.pt"))
"""


def choose(seed):
    """Returns the habits of a script, without combinations that would be wrong in one process too."""
    rng = random.Random(seed)
    habits = {name: rng.choice(choices) for name, choices in HABITS.items()}
    habits["count"], habits["batch"] = rng.choice([(96, 12), (90, 12), (83, 10), (100, 14)])

    if habits["epochs"] == "resume":  # its snapshot has only what has a state_dict
        habits["stages"] = "one"
        for name, unsaved, other in [
            ("update", ("accumulate", "sam"), "adam"),
            ("average", ("dict",), "module"),
            ("batches", ("endless",), "next"),
        ]:
            habits[name] = other if habits[name] in unsaved else habits[name]
    return habits


class Writer:
    """Collects the lines of each section."""

    def __init__(self, habits):
        self.habits = habits
        self.sections = collections.defaultdict(list)
        self.parts = ["model", "optimizer"]
        self.optimizer = ""

    def add(self, **sections):
        for name, text in sections.items():
            self.sections[name] += text.strip("\n").splitlines()

    def fill(self, template):
        lines = []
        for line in template.strip("\n").splitlines():
            indent, _, name = line.partition("@")
            lines += [indent + each for each in self.sections[name]] if name and not indent.strip() else [line]
        return "\n".join(lines) + "\n"

    def data(self, kind):
        options = {
            "shuffled": "BATCH, shuffle=True",
            "ordered": "BATCH",
            "drop_last": "BATCH, shuffle=True, drop_last=True",
            "weighted": "BATCH, sampler=torch.utils.data.WeightedRandomSampler(labels + 1.0, COUNT)",
            "bucketed": "batch_sampler=Buckets()",
            "workers": "BATCH, shuffle=True, num_workers=1, multiprocessing_context='fork'",
        }
        if kind == "indices":
            self.add(data="loader = ring.sampler(COUNT, batch=BATCH)")
        else:
            self.add(data=f"loader = ring.loader(DataLoader(TensorDataset(inputs, labels), {options[kind]}))")
        self.add(definitions=BUCKETS if kind == "bucketed" else "")

    def unpacked(self):
        return "(inputs[batch], labels[batch])" if self.habits["data"] == "indices" else "batch"

    def peek(self, kind):
        if kind == "batch":
            self.add(setup="looked = iter(loader)\nprint(len(next(looked)))")
        elif kind == "statistics":
            self.add(setup=f"mass = 0\nfor batch in loader:\n    mass += {self.unpacked()}[0].abs().sum()")
            self.add(result="result['mass'] = mass")

    def batches(self, kind):
        header, fetch = {
            "enumerate": ("for i, batch in enumerate(loader):", ""),
            "plain": ("i = -1\nfor batch in loader:", "i += 1"),
            "ahead": ("for i, batch in enumerate(ahead(loader)):", ""),
            "next": ("batches = iter(loader)\nfor i in range(len(loader)):", "batch = next(batches)"),
            "endless": ("for i in range(7):", "batch = next(stream)"),
            "zip": ("for i, (batch, (other,)) in enumerate(zip(loader, second)):", ""),
        }[kind]
        self.add(batches=header, fetch=f"{fetch}\nx, y = {self.unpacked()}")
        self.add(definitions={"ahead": AHEAD, "endless": ENDLESS}.get(kind, ""))
        if kind == "endless":
            self.add(setup="stream = endless(loader)")
        elif kind == "zip":
            self.add(data="second = ring.loader(DataLoader(TensorDataset(inputs.repeat(3, 1).sin()), 17, shuffle=True))")

    def model(self, kind):
        self.add(layers=MODELS[kind][0], forward=MODELS[kind][1])

    def loss(self, kind):
        self.add(definitions=f"def criterion(model, out, y):\n    return {LOSSES[kind]}")

    def update(self, kind):
        forward = "loss = criterion(model, model(x), y)"
        if self.habits["batches"] == "zip":
            forward += " + 0.1 * model.first(other).square().mean()"
        backward = f"{forward}\nloss.backward()\n"
        usual = f"optimizer.zero_grad()\n{backward}"
        self.add(
            update={
                "by_hand": f"model.zero_grad()\n{backward}for p in optimizer.param_groups[0]['params']:\n"
                "    p.data.mul_(0.999).sub_(optimizer.param_groups[0]['lr'] * p.grad)",
                "accumulate": f"{backward}if (i + 1) % 3 == 0:\n    optimizer.step()\n    optimizer.zero_grad()",
                "sam": f"{usual}optimizer.ascend()\n{usual}optimizer.descend()",
                "clip": f"{usual}nn.utils.clip_grad_norm_(model.parameters(), 0.2)\noptimizer.step()",
            }.get(kind, f"{usual}optimizer.step()")
        )
        trained = "[p for p in model.parameters() if p.requires_grad]"
        optimizers = {"sam": f"SAM({trained}, 0.03)", "adam": f"torch.optim.AdamW({trained}, 0.01)"}
        self.optimizer = optimizers.get(kind, f"torch.optim.SGD({trained}, 0.03, momentum=0.9)")
        self.add(definitions=SAM if kind == "sam" else "")

    def scheduler(self):
        made = {
            "by_epoch": "StepLR(optimizer, 2, 0.5)",
            "one_cycle": "OneCycleLR(optimizer, 0.05, total_steps=EPOCHS * 9, cycle_momentum=False)",
            "plateau": "ReduceLROnPlateau(optimizer, factor=0.5, patience=0, threshold=0.03)",
            "cosine": "CosineAnnealingLR(optimizer, EPOCHS * 9)",
        }.get(self.habits["rate"])
        return f"scheduler = torch.optim.lr_scheduler.{made}" if made else ""

    def rate(self, kind):
        self.add(setup=self.scheduler())
        self.parts += ["scheduler"] if self.scheduler() else []
        if kind == "counter":
            self.add(rate="for group in optimizer.param_groups:\n    group['lr'] = 0.03 * min(1, (count + 1) / 30)")
        elif kind in ("one_cycle", "cosine"):
            self.add(step_end="scheduler.step()")
        elif kind != "constant":
            self.add(epoch_end="scheduler.step(total)" if kind == "plateau" else "scheduler.step()")

    def average(self, kind):
        if kind == "module":
            self.add(setup="average = copy.deepcopy(model)")
            self.add(
                step_end="for mean, p in zip(average.parameters(), model.parameters()):\n    mean.data.lerp_(p.data, 0.1)"
            )
        elif kind == "swa":
            self.add(
                setup="average = torch.optim.swa_utils.AveragedModel(model)", epoch_end="average.update_parameters(model)"
            )
        elif kind == "dict":
            self.add(setup="shadow = {name: p.detach().clone() for name, p in model.named_parameters()}")
            self.add(
                step_end="for name, p in model.named_parameters():\n    shadow[name] = 0.9 * shadow[name] + 0.1 * p.data"
            )
            self.add(result="result.update(('mean ' + name, p) for name, p in shadow.items())")
        if kind in ("module", "swa"):
            self.parts.append("average")
            self.add(result="result.update(('mean ' + name, p.data) for name, p in average.named_parameters())")

    def evaluate(self, kind):
        total = "float(ring.sum(lambda rows: (model(test[rows]) - 1).square().sum(), len(test), batch=8))"
        if kind == "plain":
            total = "(model(test) - 1).square().sum().item()"
        lines = f"model.eval()\nbest = min(best, {total} / len(test))\nmodel.train()"
        if kind == "within":
            self.add(step_end="if count % 5 == 0:\n" + textwrap.indent(lines, "    "))
        elif kind != "never":
            self.add(epoch_end=lines)

    def skip(self, kind):
        if kind == "break":
            self.add(step_end="if i == 5:\n    break")
        elif kind != "never":
            self.add(skip=f"if {'i == 0' if kind == 'first' else '(x[:, 0] == inputs[5, 0]).any()'}:\n    continue")

    def stages(self, kind):
        if kind == "two":
            lines = f"model.first.requires_grad_(True)\noptimizer = {self.optimizer}\n{self.scheduler()}"
            self.add(
                model="model.first.requires_grad_(False)", epoch_start="if epoch == 2:\n" + textwrap.indent(lines, "    ")
            )

    def epochs(self, kind):
        self.add(
            epochs={
                "range": "for epoch in range(EPOCHS):",
                "from_one": "for epoch in range(1, EPOCHS + 1):",
                "ring": "for epoch in ring.epochs(EPOCHS):",
                "resume": "for epoch in range(start, EPOCHS):",
                "while": "epoch = 0\nwhile epoch < EPOCHS:",
            }[kind]
        )
        if kind == "resume":
            self.add(resume=RESUME, epoch_end=SNAPSHOT)
        elif kind == "while":
            self.add(epoch_end="epoch += 1")

    def where(self, kind):
        train = self.fill(TRAIN)
        if kind == "function":
            self.add(definitions="def train(count, best):\n" + textwrap.indent(train + "return count, best, total", "    "))
            train = "count, best, total = train(count, best)"
        self.add(train=train)

        program = self.fill(PROGRAM)
        if kind == "main":
            program = "def main():\n" + textwrap.indent(program, "    ") + "\n\nmain()\n"
        return self.fill(SKELETON) + program


def write(habits):
    """Returns the text of the script with some habits."""
    writer = Writer(habits)
    for name in "data peek batches model loss update rate average evaluate skip stages epochs".split():
        getattr(writer, name)(habits[name])

    text = writer.where(habits["where"])
    words = {
        "OPTIMIZER": writer.optimizer,
        "PARTS": f"[{', '.join(writer.parts)}]",
        "COUNT": habits["count"],
        "BATCH": habits["batch"],
    }
    for word, value in words.items():
        text = text.replace(word, str(value))
    return text
