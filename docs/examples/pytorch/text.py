"""A small transformer predicts the next byte. It learns English from Python's own manual, and is then fine-tuned:

    ringrun -n 4 python3 text.py --save base.pt
    ringrun -n 4 python3 text.py --base base.pt --text FILE --save tuned.pt

Fine-tuning freezes the lower layers. Both have parameter groups, warm-up, gradient accumulation and clipping.
"""
import argparse
import pydoc_data.topics

import torch
from torch import nn
from torch.utils.data import DataLoader

import ringrun

CONTEXT, WIDTH = 32, 64


class Transformer(nn.Module):
    def __init__(self):
        super().__init__()
        self.bytes, self.places = nn.Embedding(256, WIDTH), nn.Embedding(CONTEXT, WIDTH)
        self.layers = nn.ModuleList(nn.TransformerEncoderLayer(WIDTH, 4, 4 * WIDTH, 0.0, batch_first=True, norm_first=True) for _ in range(2))
        self.head = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, 256))
        self.register_buffer("future", torch.ones(CONTEXT, CONTEXT, dtype=torch.bool).triu(1))

    def forward(self, x):
        h = self.bytes(x) + self.places.weight
        for layer in self.layers:
            h = layer(h, self.future)
        return self.head(h)


parser = argparse.ArgumentParser()
parser.add_argument("--base", help="the model to fine-tune")
parser.add_argument("--text", type=argparse.FileType("rb"), help="default: the manual")
parser.add_argument("--steps", type=int, default=300, help="batches")
parser.add_argument("--amp", action="store_true", help="compute in bfloat16")
parser.add_argument("--save", default="text.pt")
args = parser.parse_args()

text = args.text.read() if args.text else " ".join(" ".join(pydoc_data.topics.topics.values()).split()).encode()
if len(text) <= CONTEXT:
    parser.error(f"--text has {len(text)} bytes, expected more than {CONTEXT}")
windows = torch.tensor(list(text)).unfold(0, CONTEXT + 1, 1)

model = Transformer()
if args.base:
    model.load_state_dict(torch.load(args.base))
    for lower in model.bytes, model.places, model.layers[0]:
        lower.requires_grad_(False)
trained = [p for p in model.parameters() if p.requires_grad]
optimizer = torch.optim.AdamW([{"params": [p for p in trained if p.dim() > 1]},
                               {"params": [p for p in trained if p.dim() == 1], "weight_decay": 0}], lr=0.005)
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: min((step + 1) / 10, 1 - step / (args.steps + 1)))

loader = DataLoader(windows, batch_size=64, shuffle=True)
replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
for batch in replica.batches(loader, steps=args.steps, micro_batch_size=16):
    with torch.autocast("cpu", enabled=args.amp):
        loss = nn.functional.cross_entropy(model(batch[:, :-1]).flatten(0, 1), batch[:, 1:].flatten())
    if replica.backward(loss):
        replica.step(max_grad_norm=1.0)
        scheduler.step()
        if replica.steps % 50 == 1 or replica.steps == args.steps:
            print(f"batch {replica.steps - 1}: loss {replica.loss:.2f}")
replica.save(lambda: torch.save(model.state_dict(), args.save))
