"""A script whose workers hold different data, and the model that one process learns from the batches that they have had."""

import json
import textwrap
from collections import defaultdict

import torch

SIZES = {"north": 70, "south": 20, "west": 10}

HEAD = f"""
import json, os, sys, torch, ringrun
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, IterableDataset, TensorDataset

torch.manual_seed(0)
X = torch.randn(100, 6, dtype=torch.float64)
Y = (X[:, :3] + X[:, 3:]).argmax(1)
model = nn.Sequential(nn.Linear(6, 8, dtype=X.dtype), nn.Tanh(), nn.Linear(8, 3, dtype=X.dtype))
optimizer = torch.optim.SGD(model.parameters(), 0.2, momentum=0.5)
parts = dict(zip({list(SIZES)}, torch.arange(100).split({list(SIZES.values())})))
"""

SITE = """
site = ["north", "south", "west", "north"][int(os.environ.get("LOCAL_RANK", 0))]
data = TensorDataset(X[parts[site]], Y[parts[site]], parts[site])

class Stream(IterableDataset):
    def __iter__(self):
        return (data[i] for i in range(len(data)))

def note(epoch, numbers):
    loop = ring._loop
    counts = "RINGRUN_LOCAL" in os.environ and loop.options["local"] or loop.step.batches[0].high > loop.step.batches[0].low
    if counts and not loop.step.muted:
        with open("batches", "a") as file:
            file.write(json.dumps([epoch, ring.steps, numbers.tolist()]) + "\\n")

def score(indices):
    x, y, _ = data[indices]
    return (model(x).argmax(1) == y).sum(), len(y)

ring = ringrun.join(model, optimizer)
"""

LOOP = """
loader = {loader}
for epoch in ring.epochs({epochs}):
    for x, y, numbers in loader:
        optimizer.zero_grad()
        loss = {loss}
        loss.backward(){mark}
        optimizer.step()
        note(epoch, numbers)
    right, count = ring.sum(score, len(data), batch=8, set=site)
ring.save(lambda: torch.save({{**model.state_dict(), "right": right, "count": count}}, "result.pt"))
"""

MEAN = "cross_entropy(model(x), y)"
LOADER = "ring.loader(DataLoader(data, 30, shuffle=True), set=site)"


def text(loader=LOADER, loss=MEAN, epochs=3, before="", mark=""):
    """Returns the script. before comes before ringrun.join, and mark on the line of backward."""
    return HEAD + textwrap.dedent(before) + SITE + LOOP.format(loader=loader, loss=loss, epochs=epochs, mark=mark)


def batches_of(script):
    """Returns the samples of each step, by its epoch and its number."""
    batches = defaultdict(list)
    for line in (script.work / "batches").read_text().splitlines():
        epoch, step, numbers = json.loads(line)
        batches[epoch, step] += numbers
    return dict(sorted(batches.items()))


def samples_of_epochs(script):
    epochs = defaultdict(list)
    for (epoch, _), numbers in batches_of(script).items():
        epochs[epoch] += numbers
    return [sorted(numbers) for numbers in epochs.values()]


def pooled(script, loss=MEAN):
    """Returns the result of one process that has all data."""
    scope = {}
    exec(HEAD.replace(", ringrun", ""), scope)
    for numbers in batches_of(script).values():
        scope.update(x=scope["X"][numbers], y=scope["Y"][numbers])
        exec(f"optimizer.zero_grad(); ({loss}).backward(); optimizer.step()", scope)

    with torch.no_grad():
        right = (scope["model"](scope["X"]).argmax(1) == scope["Y"]).sum()
    return {**scope["model"].state_dict(), "right": right, "count": 100}


def right_at_all_sites(result: dict) -> int:
    """Returns how many samples a saved model gets right. With a privacy budget, its own count covers only one site."""
    scope: dict = {}
    exec(HEAD.replace(", ringrun", ""), scope)
    scope["model"].load_state_dict(result, strict=False)
    return int((scope["model"](scope["X"]).argmax(1) == scope["Y"]).sum())
