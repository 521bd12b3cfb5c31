"""A small GPT on windows of a text: tied weights, accumulation, and a schedule by the number of the update."""

import math

import torch
from torch import nn
from torch.utils.data import DataLoader

import ringrun

SYMBOLS, CONTEXT, WIDTH, BATCH, ACCUMULATE, UPDATES = 20, 8, 16, 6, 3, 32


class GPT(nn.Module):
    def __init__(self):
        super().__init__()
        self.symbols = nn.Embedding(SYMBOLS, WIDTH)
        self.places = nn.Embedding(CONTEXT, WIDTH)
        self.block = nn.TransformerEncoderLayer(WIDTH, 2, 2 * WIDTH, 0.0, batch_first=True, norm_first=True)
        self.head = nn.Linear(WIDTH, SYMBOLS, bias=False)
        self.symbols.weight = self.head.weight
        self.register_buffer("future", torch.ones(CONTEXT, CONTEXT, dtype=torch.bool).triu(1))

    def forward(self, inputs, targets):
        scores = self.head(self.block(self.symbols(inputs) + self.places.weight, self.future))
        return nn.functional.cross_entropy(scores.flatten(0, 1), targets.flatten())


def windows_at(starts):
    windows = torch.stack([text[start : start + CONTEXT + 1] for start in starts])
    return windows[:, :-1], windows[:, 1:]


def rate_at(update):
    return 0.01 * min((update + 1) / 6, 0.55 + 0.45 * math.cos(math.pi * update / UPDATES))


torch.manual_seed(0)
text = torch.randint(1, 4, (500,)).cumsum(0) % SYMBOLS
model = GPT()
matrices = [p for p in model.parameters() if p.dim() > 1]
vectors = [p for p in model.parameters() if p.dim() == 1]
optimizer = torch.optim.AdamW([{"params": matrices}, {"params": vectors, "weight_decay": 0}], eps=1e-6, weight_decay=0.1)

loader = DataLoader(range(len(text) - CONTEXT), BATCH * ACCUMULATE, shuffle=True, collate_fn=windows_at)
best = math.inf
replica = ringrun.Replica(model, optimizer)
for inputs, targets in replica.batches(loader, steps=UPDATES, micro_batch_size=BATCH):
    for group in optimizer.param_groups:
        group["lr"] = rate_at(replica.steps)

    if replica.backward(model(inputs, targets)):
        replica.step(max_grad_norm=1.0)
        if replica.steps % 5 == 0:
            with torch.no_grad():
                best = min(best, model(*windows_at(range(0, 400, 40))).item())

replica.save(lambda: torch.save({**dict(model.named_parameters()), "best": best}, "result.pt"))
