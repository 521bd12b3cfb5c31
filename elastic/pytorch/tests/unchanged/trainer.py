"""The Trainer of transformers, with padding, accumulation, evaluation and rotating checkpoints."""

import argparse
import os

import torch
from transformers import BertConfig, BertForSequenceClassification, Trainer, TrainingArguments, set_seed

parser = argparse.ArgumentParser()
parser.add_argument("--epochs", type=int, default=4)
parser.add_argument("--resume", action="store_true")
options = parser.parse_args()

arguments = TrainingArguments(
    "out",
    use_cpu=True,
    num_train_epochs=options.epochs,
    per_device_train_batch_size=4,
    gradient_accumulation_steps=2,
    learning_rate=1e-3,
    logging_steps=5,
    eval_strategy="epoch",
    save_strategy="epoch",
    save_total_limit=2,
    load_best_model_at_end=True,
    report_to="none",
)
print(f"rank {arguments.process_index} is process {os.getpid()}")

set_seed(0)
texts = [torch.randint(1, 20, (5 + i % 7,)) for i in range(264)]


def collate(batch):
    tokens = torch.nn.utils.rnn.pad_sequence(batch, batch_first=True)
    return {"input_ids": tokens, "attention_mask": tokens > 0, "labels": tokens[:, 0] % 2}


config = BertConfig(vocab_size=20, hidden_size=32, num_hidden_layers=2, num_attention_heads=2, intermediate_size=64)
trainer = Trainer(BertForSequenceClassification(config), arguments, collate, texts[:240], texts[240:])
trainer.train(resume_from_checkpoint=options.resume)
trainer.save_model()
torch.save(trainer.model.state_dict(), f"model-{arguments.process_index}.pt")
