"""A small GPT without a DataLoader: tied weights, accumulation, a schedule by its counter, and a batch fetched ahead."""

import math

import torch
from torch import nn

import ringrun  # changed

SYMBOLS, CONTEXT, WIDTH, BATCH, ACCUMULATE, UPDATES = 20, 8, 16, 6, 3, 16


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


def next_batch():
    return windows_at(next(starts))  # changed


def rate_at(update):
    return 0.01 * min((update + 1) / 6, 0.55 + 0.45 * math.cos(math.pi * update / UPDATES))


torch.manual_seed(0)
text = torch.randint(1, 4, (500,)).cumsum(0) % SYMBOLS
model = GPT()
matrices = [p for p in model.parameters() if p.dim() > 1]
vectors = [p for p in model.parameters() if p.dim() == 1]
optimizer = torch.optim.AdamW([{"params": matrices}, {"params": vectors, "weight_decay": 0}], eps=1e-6, weight_decay=0.1)

ring = ringrun.join(model, optimizer)  # changed
starts = iter(ring.sampler(len(text) - CONTEXT, batch=BATCH, steps=UPDATES * ACCUMULATE + 1))  # changed
inputs, targets = next_batch()
update = 0
best = math.inf
while True:
    for group in optimizer.param_groups:
        group["lr"] = rate_at(update)
    if update % 5 == 0:
        with torch.no_grad():
            best = min(best, model(*windows_at(range(0, 400, 40))).item())

    for _ in range(ACCUMULATE):
        loss = model(inputs, targets) / ACCUMULATE
        inputs, targets = next_batch()
        loss.backward()
    nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    optimizer.step()
    optimizer.zero_grad(set_to_none=True)

    update += 1
    if update == UPDATES:
        break

ring.save(lambda: torch.save({**dict(model.named_parameters()), "best": best}, "result.pt"))  # changed
