"""Trains a tiny GPT-2 on the device, as one process would: frameworks.py trainer|lightning [fp16]"""

import os
import sys

import chosen
import lightning
import torch
import transformers

is_half = "fp16" in sys.argv
torch.manual_seed(0)
rows = [{"input_ids": row, "labels": row} for row in torch.randint(16, (60, 7)).sort().values]
no_dropout = {"resid_pdrop": 0.0, "embd_pdrop": 0.0, "attn_pdrop": 0.0}
gpt = transformers.GPT2LMHeadModel(transformers.GPT2Config(vocab_size=16, n_embd=24, n_layer=1, **no_dropout))
scaler = torch.amp.GradScaler(chosen.KIND, init_scale=2.0**19, growth_interval=4, enabled=is_half)


def make_optimizer():
    chosen.report(gpt)
    return torch.optim.SGD(gpt.parameters(), 0.02, momentum=0.5)


class Writer(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.gpt = gpt

    def training_step(self, batch):
        loss = self.gpt(**batch).loss
        self.log("loss", loss, on_epoch=True)
        return loss

    def configure_optimizers(self):
        return make_optimizer()


if sys.argv[1] == "trainer":
    os.environ["ACCELERATE_TORCH_DEVICE"] = chosen.KIND
    options = {"per_device_train_batch_size": 3, "gradient_accumulation_steps": 2, "disable_tqdm": True, "logging_steps": 5}
    options["dataloader_pin_memory"] = "pinned_memory" not in os.environ["SIMULATED_LACKS"]
    trainer = transformers.Trainer(gpt, transformers.TrainingArguments("out", **options), train_dataset=rows)
    trainer.optimizer = make_optimizer()
    if is_half:  # Accelerate accepts fp16=True only on the devices that it knows
        trainer.accelerator.scaler = scaler
        trainer.accelerator.native_amp = True
        trainer.accelerator.state._mixed_precision = "fp16"
    trainer.train()
else:
    options = {"accelerator": chosen.for_lightning(), "max_epochs": 3, "enable_progress_bar": False, "logger": False}
    if is_half:
        options["plugins"] = lightning.pytorch.plugins.MixedPrecision("16-mixed", chosen.KIND, scaler)
    if "RINGRUN_ELASTIC" not in os.environ:  # Lightning would take the CPU for an accelerator that it does not know
        options["strategy"] = lightning.pytorch.strategies.SingleDeviceStrategy(f"{chosen.KIND}:0")
    trainer = lightning.Trainer(accumulate_grad_batches=2, **options)
    trainer.fit(Writer(), torch.utils.data.DataLoader(rows, 3, shuffle=True))

torch.save({**gpt.cpu().state_dict(), "scale": scaler.get_scale()}, "result.pt")
