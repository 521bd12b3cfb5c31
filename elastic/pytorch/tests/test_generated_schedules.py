"""A run that stops at any step, and resumes with the same command, has the rates and weights of an undisturbed run."""

import importlib.util
import random
import re

import pytest
import torch
from generated_schedules import EPOCHS, PER_EPOCH, STEPS, generate
from harness import distance
from launching import Launch
from memory_run import Run
from test_elastic import SEARCH_PATH, command, elastic

NOTES = "the checkpoint replaces|follows the new schedule|diverged"

DATA = f"""
import torch
torch.manual_seed(0)
points = torch.randn({PER_EPOCH} * 8, 3)
"""

MODEL = """
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)
state = new_state()
schedulers = build(optimizer, state)
loader = torch.utils.data.DataLoader(points, 8)
"""

REPLICA = f"""
import ringrun
named = {{f"scheduler{{i}}": each for i, each in enumerate(schedulers)}}
replica = ringrun.Replica(model, optimizer, state=state, **named)
for x in replica.batches(loader, epochs={EPOCHS}):
    if replica.backward((model(x) - 1).square().mean()):
        replica.step()
        advance(schedulers, optimizer, state)
"""


LIGHTNING = f"""
import lightning

class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(3, 1)
        self.state = new_state()

    def training_step(self, x):
        return (self.layer(x) - 1).square().mean()

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 0.1, momentum=0.9)
        return [optimizer], [dict(scheduler=each, interval=interval) for each in build(optimizer, self.state)]

    def on_train_batch_end(self, *_):
        optimizer = self.trainer.optimizers[0]
        self.state["rates"].append(float(optimizer.param_groups[0]["lr"]))
        edit([each.scheduler for each in self.trainer.lr_scheduler_configs], optimizer, self.state)

model = Model()
trainer = lightning.Trainer(max_epochs={EPOCHS}, enable_progress_bar=False, enable_checkpointing=False, logger=False)
trainer.fit(model, torch.utils.data.DataLoader(points, 8))
torch.save(dict(model.state_dict(), rates=model.state["rates"]), "result.pt")
"""

TRAINER = f"""
import transformers

class Model(torch.nn.Linear):
    def forward(self, x):
        return dict(loss=(super().forward(x) - 1).square().mean())

class Editor(transformers.TrainerCallback):
    def __init__(self):
        self.state = new_state()

    def on_step_end(self, *_, **__):
        self.state["rates"].append(float(optimizer.param_groups[0]["lr"]))
        edit(schedulers, optimizer, self.state)

model = Model(3, 1)
editor = Editor()
optimizer = torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)
schedulers = build(optimizer, editor.state)
options = dict(num_train_epochs={EPOCHS}, per_device_train_batch_size=8, save_strategy="no")
arguments = transformers.TrainingArguments("out", use_cpu=True, disable_tqdm=True, **options)
rows = [dict(x=x) for x in points]
transformers.Trainer(model, arguments, train_dataset=rows, optimizers=(optimizer, *schedulers), callbacks=[editor]).train()
torch.save(dict(model.state_dict(), rates=editor.state["rates"]), "result.pt")
"""


def seeds(merge, full):
    """Returns the seeds of the merge tier, and the further ones of the full tier."""
    return [seed if seed < merge else pytest.param(seed, marks=pytest.mark.long) for seed in range(full)]


def stops_for(seed):
    return sorted(random.Random(seed).sample(range(1, STEPS - 1), 3))


@pytest.mark.parametrize("seed", seeds(40, 200))
def test_replica(seed, capsys):
    source = generate(seed).source + DATA + MODEL + REPLICA

    def train(_):
        names = {}
        exec(source, names)
        return {**names["model"].state_dict(), "rates": names["state"]["rates"]}

    run = whole = Run(train, peers=1)
    assert not whole.errors, source

    # Each start resumes from a checkpoint of the one before. The last resumes a run that has ended.
    for step in [*stops_for(seed), "last"]:
        run = Run(train, peers=1 + seed % 2, checkpoint=run.checkpoints[step])
        assert not run.errors and "diverged" not in run.events, source
        assert run.results[0]["rates"] == whole.results[0]["rates"], source
        assert distance(run.results[0], whole.results[0]) < 1e-5, source
    assert not re.search(NOTES, capsys.readouterr().err), source


@pytest.mark.parametrize("seed", seeds(20, 100))
def test_more_epochs_alone_change_no_schedule(seed, capsys):
    """The schedules here do not depend on the epochs. Only a function of the state can seem to have changed."""
    source = generate(seed, without=["lambda of the state"]).source + DATA + MODEL

    def run(epochs, checkpoint=None):
        def train(_):
            names = {}
            exec(source + REPLICA.replace(f"epochs={EPOCHS}", f"epochs={epochs}"), names)
            return names["state"]["rates"]

        return Run(train, peers=1, checkpoint=checkpoint)

    shorter = run(1 + seed % (EPOCHS - 1))
    assert run(EPOCHS, shorter.checkpoints["last"]).results == run(EPOCHS).results != [], source
    assert not re.search(NOTES, capsys.readouterr().err), source


@pytest.mark.skipif(not importlib.util.find_spec("transformers"), reason="needs transformers")
@pytest.mark.parametrize("seed", seeds(2, 40))
def test_elastic(tmp_path, seed):
    is_lightning = seed % 2 == 0

    # A plateau needs an evaluation. Trainer steps one scheduler after each update, which would overrun a cycle for epochs.
    schedule = generate(seed, without=["plateau"] if is_lightning else ["plateau", "one cycle"], is_single=not is_lightning)
    interval = f"interval = '{'step' if schedule.period == 1 else 'epoch'}'\n"
    script = tmp_path / "train.py"
    script.write_text(schedule.source + DATA + interval + (LIGHTNING if is_lightning else TRAINER))

    Launch(tmp_path, *command(str(script)), PYTHONPATH=SEARCH_PATH).ends()
    want = torch.load(tmp_path / "result.pt")
    (tmp_path / "result.pt").unlink()

    output = ""
    for step in stops_for(seed):
        run = elastic(tmp_path, str(script), "-checkpoint saved", 1 + step % 2, FAULTS=f"{step}:all:stop", PEERS="0")
        run.wait()
        output += run.output
    last = elastic(tmp_path, str(script), "-checkpoint saved", peers=2, PEERS="0").ends()

    got = torch.load(tmp_path / "result.pt")
    assert got["rates"] == want["rates"], last.output
    assert distance(got, want) < 1e-5, last.output
    assert "the run goes on from step" in last.output
    assert not re.search(NOTES, output + last.output), output + last.output
