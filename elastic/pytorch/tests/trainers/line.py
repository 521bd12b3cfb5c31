"""Fits a line with Trainer: line.py HABIT,... [ARGUMENT=EXPRESSION ...]. An expression may use slot, pid and is_new."""

import os
import random
import sys
import types

import torch
import transformers as hf
from transformers.trainer_utils import get_last_checkpoint

habits = sys.argv[1].split(",")
worker = {"slot": int(os.environ.get("RINGRUN_SLOT", 1)), "pid": os.getpid(), "is_new": "RINGRUN_NEWCOMER" in os.environ}
options = {
    "output_dir": "out",
    "use_cpu": True,
    "per_device_train_batch_size": 10,
    "num_train_epochs": 4,
    "learning_rate": 0.1,
    "logging_steps": 1,
    "eval_strategy": "epoch",
    "save_strategy": "epoch",
    "disable_tqdm": True,
}
options.update((name, eval(text, worker)) for name, text in (each.split("=", 1) for each in sys.argv[2:]))

torch.manual_seed(2)
points = torch.randn(50, 4)
train = [{"point": point, "labels": 3 * point[0]} for point in points]
held_out = [{"point": point, "labels": -point[0]} for point in points[:20]]  # so the first epoch is the best
head = torch.nn.Linear(1, 1)


class Line(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)
        self.config = types.SimpleNamespace(scale=options.pop("scale", 1), label=options.pop("label", ""))

    def forward(self, point, labels):
        if "clears" in habits:
            head.zero_grad()
        if "centres" in habits and trainer.state.global_step >= 15:
            point = point - point.mean(0)
        guess = self.layer(point)
        if "reentrant" in habits:
            guess = torch.utils.checkpoint.checkpoint(torch.clone, guess, use_reentrant=True)
        if "head" in habits:
            guess = head(guess)
        return {"loss": self.config.scale * (guess[:, 0] - labels).square().mean()}


class Annealing(hf.TrainerCallback):
    def on_epoch_begin(self, args, state, control, model, **_):
        model.config.scale = 1 + int(state.epoch)


class Continuing(hf.TrainerCallback):
    def on_train_begin(self, args, state, control, **_):
        self.first_step = state.global_step

    def on_train_end(self, args, state, control, **_):
        print("began at step", self.first_step)


def collate(rows):
    batch = hf.default_data_collator(rows)
    if "noise" in habits:
        batch["point"] += random.SystemRandom().random()
    return batch


model = Line()
optimizer = torch.optim.SGD([*model.parameters(), *head.parameters()], 0.01) if "head" in habits else None
arguments = hf.TrainingArguments(**options)
trainer = hf.Trainer(model, arguments, collate, train_dataset=train, eval_dataset=held_out, optimizers=(optimizer, None))
if "anneals" in habits:
    trainer.add_callback(Annealing)
if "continues" in habits:
    trainer.add_callback(Continuing)
trainer.train(get_last_checkpoint(arguments.output_dir) if "resumes" in habits else None)

result = {**model.state_dict(), **head.state_dict(), "steps": trainer.state.global_step}
result.update((f"norm {each['step']}", each["grad_norm"]) for each in trainer.state.log_history if "grad_norm" in each)
torch.save(result, "result.pt")
print("the script has ended")
