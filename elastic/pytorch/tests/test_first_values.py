"""A setting that a resumed script has changed takes effect, or is refused by name."""

import functools
import importlib.util
import json
import random
import time

import pytest
import torch
from memory_run import Run
from test_elastic import elastic
from torch import nn
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader

import ringrun
from ringrun.core import serial

long = pytest.mark.long

NOTE = "the checkpoint replaces settings"
FOLLOWS = "follows the new schedule"
APPLIED = "the resumed run follows the script"
KEPT = "the resumed run keeps"
STEPS = 4  # in an epoch


def warm_cosine(optimizer, steps):
    return lr_scheduler.LinearLR(optimizer, 0.1, total_iters=2), lr_scheduler.CosineAnnealingLR(optimizer, steps)


SCHEDULES = {
    "cosine": lambda optimizer, steps: [lr_scheduler.CosineAnnealingLR(optimizer, steps)],
    "restarts": lambda optimizer, steps: [lr_scheduler.CosineAnnealingWarmRestarts(optimizer, steps // 4, 2)],
    "one cycle": lambda optimizer, steps: [lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=steps)],
    "linear": lambda optimizer, steps: [lr_scheduler.LinearLR(optimizer, 1, 0, total_iters=steps)],
    "lambda": lambda optimizer, steps: [lr_scheduler.LambdaLR(optimizer, lambda i: (1 - i / steps) * (i + 1) / steps)],
    "sequential": lambda optimizer, steps: [lr_scheduler.SequentialLR(optimizer, warm_cosine(optimizer, steps), [2])],
    "chained": lambda optimizer, steps: [lr_scheduler.ChainedScheduler(warm_cosine(optimizer, steps))],
    "side by side": warm_cosine,
}
USUAL = ("one cycle", "lambda", "sequential")  # for the merge tier


def train(number, epochs=2, schedule="", seed=None, lr=0.1, decay=0.0, betas=(0.9, 0.99), gamma=0.9, **others):
    """Returns the rates of the updates that this process has made. Without a seed, much differs in every start."""
    torch.manual_seed(random.SystemRandom().getrandbits(32) if seed is None else seed)
    model = nn.Sequential(nn.Linear(3, 3), nn.BatchNorm1d(3), nn.Linear(3, 3))
    model.register_buffer("classes", torch.tensor(others.get("classes", [1.0, 2.0, 5.0])))
    model.register_buffer("table", torch.eye(3) * others.get("scale", 1), persistent=False)
    model.register_buffer("projection", torch.randn(3, 3))
    model.register_buffer("phases", torch.rand(16), persistent=False)
    model.register_buffer("order", torch.randperm(6))

    optimizer = torch.optim.AdamW(model.parameters(), lr, betas, weight_decay=decay)
    schedulers = SCHEDULES[schedule](optimizer, epochs * STEPS) if schedule else [lr_scheduler.StepLR(optimizer, 3, gamma)]
    if others.get("plateau"):
        schedulers = [lr_scheduler.ReduceLROnPlateau(optimizer, patience=others["plateau"])]
    state = {"patience": others.get("patience", 100), "mode": others.get("mode", "min"), "log": []}
    state.update(others.get("further", {}))
    if others.get("stamps"):
        state.update(began=time.time(), folder=f"runs/{time.time_ns()}", average=model[0].weight.detach().clone())
    for _ in range(others.get("loaded", 0)):  # as from a checkpoint of its own
        optimizer.step()
        schedulers[0].step()
        state["patience"] -= 1

    rates = []
    replica = ringrun.Replica(model, optimizer, state=state, **{f"scheduler{i}": x for i, x in enumerate(schedulers)})
    batches = replica.batches(DataLoader(torch.arange(96.0).view(32, 3).sin(), 8), epochs=epochs)
    first_step = replica.steps
    for x in batches:
        if replica.backward((model(x) * model.classes).square().mean()):
            rates.append(optimizer.param_groups[0]["lr"])
            replica.step()
            state["patience"] -= 1
            for scheduler in schedulers:
                scheduler.step(*[1.0] * ("plateau" in others))
            if replica.steps == 5 and "stretch" in others:
                schedulers[0].T_max *= others["stretch"]
    others.get("seen", {}).update(state, **optimizer.param_groups[0])
    return rates[first_step:]


@pytest.fixture
def start(capsys):
    """Returns a function that runs train from the last checkpoint of an earlier Run. The result has the notes."""

    def run(earlier=None, peers=1, arrivals=(), **options):
        checkpoint = earlier and earlier.checkpoints["last"]
        result = Run(functools.partial(train, **options), peers, checkpoint=checkpoint, arrivals=arrivals)
        assert not result.errors and "diverged" not in result.events
        lines = capsys.readouterr().err.splitlines()
        result.notes = [line for line in lines if NOTE in line or FOLLOWS in line or APPLIED in line]
        result.kept = [line for line in lines if KEPT in line]
        return result

    return run


def refusal_of(earlier, **options):
    (error,) = Run(functools.partial(train, **options), 1, checkpoint=earlier.checkpoints["last"]).errors
    return str(error)


@pytest.mark.versions
@pytest.mark.parametrize("change", [{"lr": 0.5}, {"lr": 0.1234567}, {"gamma": 0.5}])
def test_a_changed_schedule_is_followed(start, change):
    (want,) = start(epochs=4, **change).results
    second = start(start(stamps=True), epochs=3, stamps=True, **change)
    assert second.results[0] == pytest.approx(want[2 * STEPS : 3 * STEPS]) and len(second.notes) == 1

    third = start(second, epochs=4, stamps=True, **change)
    assert third.results[0] == pytest.approx(want[3 * STEPS :]) and not third.notes


@pytest.mark.versions
def test_other_settings_take_effect(start):
    seen = {}
    changes = dict(decay=0.01, betas=(0.8, 0.99), mode="max", further={"new": 3})
    second = start(start(stamps=True), epochs=3, stamps=True, seen=seen, **changes)
    assert (seen["weight_decay"], seen["betas"], seen["mode"], seen["new"]) == (0.01, (0.8, 0.99), "max", 3)
    assert seen["patience"] == 100 - 3 * STEPS
    assert "optimizer.param_groups[0].weight_decay from 0 to 0.01" in second.notes[0]
    assert not start(second, epochs=4, stamps=True, **changes).notes


def test_a_schedule_that_cannot_be_repeated_gets_the_settings(start):
    second = start(start(plateau=100), peers=2, arrivals=[10], epochs=3, plateau=1, lr=0.5)
    assert second.results[0] == pytest.approx([0.5, 0.05, 0.05, 0.005])


@pytest.mark.parametrize(
    "seed, change, text",
    [
        (None, {"patience": 7}, "state.patience from 100 to 7"),
        (None, {"classes": [5.0, 0.1, 1.0]}, "the buffer classes"),
        (1, {"scale": 3**0.5}, "the buffer table"),
    ],
)
def test_a_setting_that_cannot_take_effect_is_refused(start, seed, change, text):
    assert f"this script has changed {text} since the run began" in refusal_of(start(seed=seed), seed=seed, **change)


def test_times_and_random_values_are_those_of_the_run(start):
    first, second = {}, {}
    (note,) = start(start(stamps=True, seen=first), epochs=3, stamps=True, seen=second).kept
    assert (first["began"], first["folder"]) == (second["began"], second["folder"])
    assert "state.folder" in note and "the buffer projection" in note


@pytest.mark.parametrize("seed", [None, 1])
def test_an_unchanged_script_gets_no_note(start, seed):
    run = start(peers=2, arrivals=[3], seed=seed)
    for epochs, peers in (3, 3), (4, 1):
        assert not run.notes
        run = start(run, peers, arrivals=[epochs * STEPS - 2], epochs=epochs, seed=seed)
    assert not run.notes


def test_a_script_that_has_resumed_by_itself(start):
    first = start()
    assert not start(first, loaded=4).notes
    (want,) = start(epochs=3, lr=0.5).results
    assert start(first, epochs=3, loaded=4, lr=0.5).results[0] == pytest.approx(want[2 * STEPS :])


@pytest.mark.versions
@pytest.mark.parametrize("schedule", [name if name in USUAL else pytest.param(name, marks=long) for name in SCHEDULES])
def test_a_longer_schedule_is_followed(start, schedule):
    (want,) = start(epochs=5, schedule=schedule).results
    second = start(start(schedule=schedule), peers=2, arrivals=[10], epochs=5, schedule=schedule)
    assert second.results[0] == pytest.approx(want[2 * STEPS :])
    assert second.notes and all(FOLLOWS in each for each in second.notes)

    second.checkpoints["last"] = second.checkpoints[17]
    third = start(second, epochs=5, schedule=schedule)
    assert third.results[0] == pytest.approx(want[17:]) and not third.notes


def test_a_schedule_that_ends_before_the_checkpoint_is_refused(start):
    assert "scheduler0.total_steps from 8 to 4" in refusal_of(start(schedule="one cycle"), epochs=1, schedule="one cycle")


def as_of_release(run, step, release):
    """Makes the checkpoint of a step the last one, with only the first values that an earlier release has stored."""
    *state, annex = run.checkpoints[step]
    older = serial.loads(annex)
    record = json.loads(older.pop("first_values"))
    if release == "0.6.0":
        parts = {
            name: {path: value for path, value in options.items() if not path.endswith(("base_lrs", "_last_lr"))}
            for name, options in record["parts"].items()
        }
        parts["the buffer"] = {" classes": {"size": 3, "sum": [8.0, 0.0], "elements": [1.0, 2.0, 5.0]}}
        older["first_values"] = json.dumps({"draws": [1, 2], "place": record["place"], "parts": parts})
    run.checkpoints["last"] = (*state, serial.dumps(older))
    return run


@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_an_older_checkpoint_keeps_what_training_has_made_of_a_schedule(start, release):
    whole = start(epochs=3, schedule="cosine", stretch=3)
    second = start(as_of_release(whole, 7, release), epochs=3, schedule="cosine", stretch=3)
    assert second.results[0] == whole.results[0][7:]

    # Only the older release cannot tell who has changed the length.
    assert len(second.notes) == (release == "0.5.0")
    assert all("continues with scheduler0.T_max = 36 (the script has 12)" in each for each in second.notes)
    assert not start(second, epochs=3, schedule="cosine", stretch=3).notes


@pytest.mark.parametrize("schedule", ["cosine", "lambda"])
def test_a_checkpoint_of_release_6_follows_a_longer_schedule(start, schedule):
    (want,) = start(epochs=3, schedule=schedule).results
    second = start(as_of_release(start(schedule=schedule), "last", "0.6.0"), epochs=3, schedule=schedule)
    assert second.results[0] == pytest.approx(want[2 * STEPS :])


def test_an_unfinished_run_follows_a_longer_function(start):
    (want,) = start(epochs=3, schedule="lambda").results
    first = start(schedule="lambda")
    first.checkpoints["last"] = first.checkpoints[5]
    assert start(first, epochs=3, schedule="lambda").results[0] == pytest.approx(want[5:])


def test_a_checkpoint_without_first_values(start):
    first = as_of_release(start(schedule="cosine"), "last", "0.5.0")
    second = start(first, epochs=3, schedule="cosine", patience=7)
    assert len(second.notes) == 1 and FOLLOWS in second.notes[0]
    assert not start(second, epochs=3, schedule="cosine", patience=7).notes


# Real runs. Their scripts take the settings from the command line.

SETTINGS = """
    epochs, lr, factor, patience, weight = map(eval, sys.argv[1:])
    torch.manual_seed(1) if os.environ["SEEDED"] else torch.seed()
    model = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))
    model.register_buffer("classes", torch.tensor([1.0, 2.0, weight]))
    model.register_buffer("noise", torch.randn(8, 3))
"""
OPTIMIZER = """
    optimizer = torch.optim.SGD(model.parameters(), lr)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 7 * epochs, eta_min=factor)
"""
LAST_RATE = 'print("last rate %.3f" % optimizer.param_groups[0]["lr"])'

LOOP = dict(
    loader="loader = DataLoader(data, 16)",
    replica='replica = ringrun.Replica(model, optimizer, scheduler=scheduler, state={"patience": patience})',
    batches="for x, y in replica.batches(loader, epochs=epochs):",
    last="scheduler.step()",
)


def assert_notes(output, *texts):
    notes = [line for line in output.splitlines() if NOTE in line]
    assert len(notes) == bool(texts) and all(text in notes[0] for text in texts), output
    assert sum(note.count("(the script has ") for note in notes) == len(texts), output
    assert "diverged" not in output, output


@pytest.mark.parametrize("options, seeded", [("", ""), pytest.param("-local 3", "yes", marks=long)])
def test_three_starts_of_a_loop(usual, options, seeded):
    script = usual(model=SETTINGS, optimizer=OPTIMIZER, after=LAST_RATE, **LOOP)
    script.env["SEEDED"] = seeded

    def run(arguments, peers):
        outcome = script.run(*arguments.split(), peers=peers, options=f"-checkpoint saved {options}")
        assert outcome.status == 0 and "last rate 0.000" in outcome.output, outcome.output
        return outcome.output

    assert_notes(run("1 0.1 0 3 5", peers=2))
    longer = run("2 0.1 0 3 5", peers=2)
    assert_notes(longer)
    assert longer.count(FOLLOWS) == 1

    def resume(arguments):
        return script.run(*arguments.split(), peers=2, options=f"-checkpoint saved {options}")

    finished = resume("2 0.5 0.01 4 5")
    assert finished.status == 1 and "nothing was trained" in finished.output, finished.output
    edited = resume("3 0.5 0.01 4 9")
    assert edited.status == 1 and "has changed the buffer classes" in edited.output, edited.output
    longer = resume("3 0.5 0.01 4 5")
    assert longer.status == 0 and "last rate 0.010" in longer.output and "diverged" not in longer.output, longer.output


FRAMEWORK = """
import sys, time, torch
epochs, lr, decay, patience, weight = map(eval, sys.argv[1:])
points = torch.arange(64.0).view(16, 4).sin()

def build(model):
    model.layer = torch.nn.Linear(4, 2)
    model.register_buffer("classes", torch.tensor([1.0, weight]))
    model.register_buffer("noise", torch.randn(4, 4))
"""

LIGHTNING = """
import lightning

class Model(lightning.LightningModule):
    def training_step(self, x):
        print("rate %.4f" % self.optimizers().param_groups[0]["lr"])
        loss = (self.layer(x) * self.classes).square().mean()
        self.log("loss", loss)
        return loss

    def configure_optimizers(self):
        optimizer = torch.optim.AdamW(self.parameters(), lr, weight_decay=decay)
        return [optimizer], [torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, epochs)]

model = Model()
build(model)
callbacks = [lightning.pytorch.callbacks.EarlyStopping("loss", patience=patience), lightning.pytorch.callbacks.Timer()]
trainer = lightning.Trainer(max_epochs=epochs, callbacks=callbacks, enable_progress_bar=False)
trainer.fit(model, torch.utils.data.DataLoader(points, 16))
print("patience", callbacks[0].patience)
"""

TRAINER = """
import transformers

class Model(torch.nn.Module):
    def forward(self, x):
        print("rate %.4f" % trainer.optimizer.param_groups[0]["lr"])
        return {"loss": (self.layer(x) * self.classes).square().mean()}

class Countdown(transformers.TrainerCallback):
    def __init__(self):
        self.patience = patience
        self.time = time.time()

    def on_step_end(self, *_, **__):
        self.patience -= 1
        self.time = time.time()

model = Model()
build(model)
options = dict(num_train_epochs=epochs, learning_rate=lr, weight_decay=decay, per_device_train_batch_size=16)
arguments = transformers.TrainingArguments("out", use_cpu=True, disable_tqdm=True, **options)
trainer = transformers.Trainer(model, arguments, train_dataset=[{"x": x} for x in points], callbacks=[Countdown()])
trainer.train()
"""


@long
@pytest.mark.skipif(not importlib.util.find_spec("transformers"), reason="needs transformers")
@pytest.mark.parametrize("text", [LIGHTNING, TRAINER], ids=["Lightning", "Trainer"])
def test_three_starts_of_a_framework(tmp_path, text):
    (tmp_path / "own.py").write_text(FRAMEWORK + text)

    def run(arguments, peers, more=""):
        options = f"-checkpoint saved {more}"
        return elastic(tmp_path, f"{tmp_path}/own.py {arguments}", options, peers, PEERS="0").ends().output

    assert_notes(run("2 0.1 0.01 30 5", peers=1))
    longer = run("4 0.1 0.01 30 5", peers=2)
    assert_notes(longer)
    assert longer.count(FOLLOWS) == 1 and "rate 0.0500" in longer and "rate 0.0250" in longer, longer

    refused = elastic(tmp_path, f"{tmp_path}/own.py 5 0.1 0.01 30 9", "-checkpoint saved", 1, PEERS="0").ends(1).output
    assert "has changed the buffer classes" in refused, refused

    # The callback of Trainer counts its patience down, so that another first value cannot take effect.
    if text is TRAINER:
        refused = elastic(tmp_path, f"{tmp_path}/own.py 5 0.1 0.01 40 5", "-checkpoint saved", 1, PEERS="0").ends(1).output
        assert "has changed Countdown.patience from 30 to 40" in refused, refused

    output = run(f"5 0.5 0.02 {30 if text is TRAINER else 40} 5", peers=1)
    assert "rate 0.1000" in output and "weight_decay from 0.01 to 0.02" in output, output
    assert text is TRAINER or ("EarlyStopping.patience from 30 to 40" in output and "patience 40" in output), output
