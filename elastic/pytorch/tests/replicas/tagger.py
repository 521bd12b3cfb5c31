"""A BERT of transformers as a token classifier: padding, ignored labels, a schedule, and early stopping."""

import copy
import math
import random

import torch
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import DataLoader
from transformers import BertConfig, BertForTokenClassification, get_linear_schedule_with_warmup

import ringrun


def collate(sentences):
    words = pad_sequence([torch.tensor(each) for each in sentences], batch_first=True)
    return {"input_ids": words, "attention_mask": words != 0, "labels": torch.where(words < 8, -100, words % 3)}


def score(batch):
    labelled = (batch["labels"] != -100).sum().item()
    return model(**batch).loss.item() * labelled, labelled


torch.manual_seed(0)
random.seed(0)
sentences = [random.choices(range(1, 30), k=random.randint(1, 12)) for _ in range(120)]
loader = DataLoader(sentences[:95], batch_size=10, shuffle=True, collate_fn=collate)
held_out = DataLoader(sentences[95:], batch_size=5, collate_fn=collate)

sizes = {"vocab_size": 30, "hidden_size": 16, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2}
model = BertForTokenClassification(BertConfig(num_labels=3, hidden_dropout_prob=0, attention_probs_dropout_prob=0, **sizes))
optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
scheduler = get_linear_schedule_with_warmup(optimizer, 5, 500)

best = {"loss": math.inf, "epoch": 0, "weights": None}
replica = ringrun.Replica(model, optimizer, scheduler=scheduler, best=best)
for batch in replica.batches(loader, epochs=50, micro_batch_size=3):
    if replica.backward(model(**batch).loss, weight=(batch["labels"] != -100).sum()):
        replica.step(max_grad_norm=1.0)
        scheduler.step()

        if replica.ends_epoch:
            model.eval()
            total, labelled = replica.sum(score, held_out)
            model.train()
            if total / labelled < best["loss"] - 0.05:
                best.update(loss=total / labelled, epoch=replica.epoch, weights=copy.deepcopy(model.state_dict()))
            elif replica.epoch > best["epoch"] + 1:
                break

assert replica.epoch < 49
model.load_state_dict(best["weights"])
replica.save(lambda: torch.save({**model.state_dict(), "steps": replica.steps}, "result.pt"))
