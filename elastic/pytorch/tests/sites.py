"""A script whose workers hold different data, and the model that one process learns from the batches that they have had."""

import json
import subprocess
import textwrap
from collections import defaultdict

import torch
from harness import launcher

SIZES = {"north": 70, "south": 20, "west": 10}

HEAD = f"""
import json, os, sys, torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, IterableDataset, TensorDataset

torch.manual_seed(0)
X = torch.randn(100, 6, dtype=torch.float64)
Y = (X[:, :3] + X[:, 3:]).argmax(1)
model = nn.Sequential(nn.Linear(6, 8, dtype=X.dtype), nn.Tanh(), nn.Linear(8, 3, dtype=X.dtype))
optimizer = torch.optim.SGD(model.parameters(), 0.2, momentum=0.5)
parts = dict(zip({list(SIZES)}, torch.arange(100).split({list(SIZES.values())})))
state = {{}}
"""

SITE = """
import ringrun

site = ["north", "south", "west", "north"][int(os.environ.get("LOCAL_RANK", 0))]
data = TensorDataset(X[parts[site]], Y[parts[site]], parts[site])
mine = []

class Stream(IterableDataset):
    def __iter__(self):
        return (data[i] for i in range(len(data)))

def note(numbers):
    if replica._piece.is_first:
        mine.clear()
    if replica._piece.rows:
        mine.extend(numbers.tolist())

def write_batch():
    with open("batches", "a") as file:
        file.write(json.dumps([replica.epoch, replica.steps, mine * (not replica._session._is_missed)]) + "\\n")

def score(batch):
    x, y, _ = batch
    return (model(x).argmax(1) == y).sum(), len(y)
"""

LOOP = """
replica = ringrun.Replica(model, optimizer, **state)
for x, y, numbers in replica.batches({loader}, epochs={epochs}, set=site, per_site=["mine", {per_site}], {more}):{at_batches}
    note(numbers)
    loss = {loss}
    if replica.backward(loss, {backward}):{at_backward}
        replica.step()
        write_batch()
        {update}
model.eval()
right, count = replica.sum(score, {test})
replica.save(lambda: torch.save({{**model.state_dict(), "right": right, "count": count}}, "result.pt"))
"""

MEAN = "cross_entropy(model(x), y)"
LOADER = "DataLoader(data, 30, shuffle=True)"
CULPRIT = "  # culprit"
ALL_ONCE = [list(range(100))] * 3


def text(loader=LOADER, loss=MEAN, epochs=3, before="", test="DataLoader(data, 8)", **others):
    """Returns the script. before comes before the Replica, and others has further fields of LOOP."""
    fields = defaultdict(str, loader=loader, loss=loss, epochs=epochs, test=test, **others)
    return HEAD + SITE + textwrap.dedent(before) + LOOP.format_map(fields)


def audit(script):
    return subprocess.run([launcher(), "audit", "audit"], cwd=script.work, capture_output=True, text=True).stdout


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


def plain_scope(before=""):
    scope = {}
    exec(HEAD + textwrap.dedent(before), scope)
    return scope


def pooled(script, loss=MEAN, before=""):
    """Returns the result of one process that has all data."""
    scope = plain_scope(before)
    for numbers in filter(None, batches_of(script).values()):
        scope.update(x=scope["X"][numbers], y=scope["Y"][numbers])
        exec(f"optimizer.zero_grad(); ({loss}).backward(); optimizer.step()", scope)
    return {**scope["model"].state_dict(), "right": right_of(scope), "count": 100}


def right_of(scope):
    with torch.no_grad():
        return (scope["model"].eval()(scope["X"]).argmax(1) == scope["Y"]).sum()


def right_at_all_sites(result):
    """Returns how many samples a saved model gets right. With a privacy budget, its own count covers only one site."""
    scope = plain_scope()
    scope["model"].load_state_dict(result, strict=False)
    return int(right_of(scope))


def checkpoint_bytes(script):
    saved = b"".join(path.read_bytes() for path in (script.work / "saved").glob("*.ckpt"))
    assert saved
    return saved
