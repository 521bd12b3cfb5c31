"""A plain script for the Trainer of transformers."""

from __future__ import annotations

from typing import Any

from transformers import Trainer, TrainerCallback, TrainerState, TrainingArguments

import nets
from job import read_job, record


class Recorder(TrainerCallback):
    def on_step_end(self, args: TrainingArguments, state: TrainerState, *_: Any, **arguments: Any) -> None:
        record("update", step=state.global_step)

        # With -elastic, only one worker reaches on_train_end and the code after train.
        if state.global_step == state.max_steps:
            nets.record_end(arguments["model"], first_weights)


job = read_job()
model, tokens, _ = nets.build(job)
first_weights = nets.some_weights(model)

# DDP multiplies the batch by the number of processes. With -elastic the arguments describe the global batch.
accumulate = job.accumulate * job.workers if job.backend == "elastic" else job.accumulate
arguments = TrainingArguments(
    output_dir="output",
    per_device_train_batch_size=job.rows,
    gradient_accumulation_steps=accumulate,
    num_train_epochs=1,
    use_cpu=True,
    ddp_find_unused_parameters=False,
    save_strategy="no",
    report_to="none",
    disable_tqdm=True,
)
data = [{"input_ids": row, "labels": row} for row in tokens]
Trainer(model, arguments, train_dataset=data, callbacks=[Recorder()]).train()
