"""Adds up all labels with the metric of a library: scored.py FRAMEWORK PLACE, where the script keeps that metric."""

import sys
from pathlib import Path
from typing import Any

import torch
import torch.nn.functional as F

framework, place = sys.argv[1:]
sys.path.append(str(Path(__file__).with_name("site-packages")))
scores = __import__("scores")

torch.manual_seed(5)
ROWS = [{"x": x, "labels": x[:1] + 3} for x in torch.randn(40, 4)]


def with_lightning(total: Any) -> None:
    import lightning as L

    def make_class(hidden: Any) -> type:
        class Regression(L.LightningModule):
            def __init__(self) -> None:
                super().__init__()
                self.line = torch.nn.Linear(4, 1)

            def training_step(self, batch: Any) -> torch.Tensor:
                self.validation_step(batch)
                return F.mse_loss(self.line(batch["x"]), batch["labels"])

            def validation_step(self, batch: Any) -> None:
                holder = self.trainer.callbacks[0] if place == "callback" else self
                (hidden or holder.metric).add(batch["labels"])

            def configure_optimizers(self) -> torch.optim.Optimizer:
                return torch.optim.SGD(self.parameters(), 0.1)

        return Regression

    model = make_class(total if place == "closure" else None)()
    callback = L.Callback()
    if place != "closure":
        (callback if place == "callback" else model).metric = total

    loader = torch.utils.data.DataLoader(ROWS, 8)
    L.Trainer(max_epochs=2, callbacks=[callback], enable_progress_bar=False).fit(model, loader, loader)


def with_trainer(total: Any) -> None:
    from transformers import Trainer, TrainingArguments

    class Regression(torch.nn.Linear):
        def forward(self, x: torch.Tensor, labels: torch.Tensor) -> dict[str, torch.Tensor]:
            if place == "attribute":
                self.metric.add(labels)
            logits = super().forward(x)
            return {"loss": F.mse_loss(logits, labels), "logits": logits}

    def preprocess(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        total.add(labels)
        return logits

    model = Regression(4, 1)
    options = {"compute_metrics": lambda _: {}, "preprocess_logits_for_metrics": preprocess}
    if place == "attribute":
        model.metric = total
        options = {}

    arguments = TrainingArguments("out", num_train_epochs=2, eval_strategy="epoch", disable_tqdm=True, report_to="none")
    Trainer(model, arguments, train_dataset=ROWS, eval_dataset=ROWS, **options).train()


def main() -> None:
    total = scores.TotalModule() if place == "submodule" else scores.Total()
    (with_lightning if framework == "lightning" else with_trainer)(total)
    torch.save({"total": total.value}, "result.pt")
    print("the script has ended")


main()
