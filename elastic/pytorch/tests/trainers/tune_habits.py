"""Trains a regression with a Trainer that keeps a metric, and whose callback evaluates and stops on the main process."""

import torch
import torch.nn.functional as F
from torchmetrics import MeanSquaredError
from transformers import Trainer, TrainerCallback, TrainingArguments


class Regression(torch.nn.Linear):
    def forward(self, x, labels):
        logits = super().forward(x)
        return {"loss": F.mse_loss(logits, labels), "logits": logits}


class Scoring(Trainer):
    def compute_loss(self, model, inputs, return_outputs=False, **_):
        outputs = model(**inputs)
        if model.training:
            error.update(outputs["logits"], inputs["labels"])
        return (outputs["loss"], outputs) if return_outputs else outputs["loss"]


class Probing(TrainerCallback):
    def __init__(self):
        self.losses = []

    def on_epoch_end(self, args, state, control, **_):
        if state.is_world_process_zero:
            trainer.evaluate(rows[:16])
        self.losses.append(trainer.evaluate(rows[16:32])["eval_loss"])
        if state.is_world_process_zero and len(self.losses) == 4:
            control.should_training_stop = True


torch.manual_seed(4)
rows = [{"x": x, "labels": x[:1] * 3} for x in torch.randn(40, 4)]
error = MeanSquaredError()
probing = Probing()
arguments = TrainingArguments("out", num_train_epochs=6, learning_rate=0.1, disable_tqdm=True, report_to="none")
trainer = Scoring(Regression(4, 1), arguments, train_dataset=rows, callbacks=[probing])
trainer.train()

torch.save({**trainer.model.state_dict(), **error.metric_state, "losses": probing.losses}, "result.pt")
print("the script has ended")
