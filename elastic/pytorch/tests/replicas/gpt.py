"""A GPT on a stream of random windows: tied weights, accumulation, clipping, a schedule by hand, and the best model."""

import math

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, IterableDataset

import ringrun

CONTEXT = 12
WIDTH = 64
STEPS = 40


class Windows(IterableDataset):
    def __iter__(self):
        for start in torch.randint(len(text) - CONTEXT, (150,)):
            yield text[start : start + CONTEXT + 1]


class GPT(nn.Module):
    def __init__(self):
        super().__init__()
        self.tokens = nn.Embedding(128, WIDTH)
        self.positions = nn.Parameter(torch.zeros(CONTEXT, WIDTH))
        layer = nn.TransformerEncoderLayer(WIDTH, 2, 2 * WIDTH, dropout=0, batch_first=True)
        self.blocks = nn.TransformerEncoder(layer, 2)
        self.head = nn.Linear(WIDTH, 128, bias=False)
        self.tokens.weight = self.head.weight
        self.register_buffer("mask", torch.ones(CONTEXT, CONTEXT).triu(1).bool())

    def forward(self, window):
        logits = self.head(self.blocks(self.tokens(window[:, :-1]) + self.positions, self.mask))
        return F.cross_entropy(logits.transpose(1, 2), window[:, 1:])


torch.manual_seed(0)
text = torch.tensor(list(" ".join(f"{n} times {n} is {n * n}." for n in range(300)).encode()))
held_out = DataLoader(text[:260].view(-1, CONTEXT + 1), batch_size=4)

model = GPT()
matrices = [p for p in model.parameters() if p.dim() > 1]
vectors = [p for p in model.parameters() if p.dim() == 1]
optimizer = torch.optim.AdamW([{"params": matrices}, {"params": vectors, "weight_decay": 0}], betas=(0.9, 0.95))

best = {"loss": math.inf}
replica = ringrun.Replica(model, optimizer, best=best)
for window in replica.batches(DataLoader(Windows(), batch_size=12), steps=STEPS, micro_batch_size=2):
    for group in optimizer.param_groups:
        group["lr"] = 0.002 * min((replica.steps + 1) / 3, 1 + math.cos(math.pi * replica.steps / STEPS))

    if replica.backward(model(window)):
        replica.step(max_grad_norm=1.0)
        if replica.steps % 6 == 0:
            loss = replica.sum(lambda batch: model(batch).item(), held_out) / len(held_out)
            if loss < best["loss"]:
                best["loss"] = loss
                replica.save(lambda: torch.save(model.state_dict(), "best.pt"))

model.load_state_dict(torch.load("best.pt"))
replica.save(lambda: torch.save({**dict(model.named_parameters()), **best}, "result.pt"))
