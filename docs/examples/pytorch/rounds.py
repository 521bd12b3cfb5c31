"""Times training over a slow link. Run it with and without -local, and compare the lines that it prints:

    ringrun -n 2 -link rate=20mbit,rtt=80ms -local 20 python3 rounds.py --digits FOLDER --steps 400
    ringrun -n 2 -link rate=100mbit,rtt=50ms -local 20 -codec int8 python3 rounds.py --steps 60 --every 20

The first trains a perceptron on 8,000 of MNIST's test images, and holds out the other 2,000. The second fine-tunes a
pretrained language model on Python's own manual, and needs transformers.
"""

import argparse
import gzip
import os
import pydoc_data.topics
import signal
import time
from pathlib import Path

import ringrun
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


class Digits:
    def __init__(self, folder: Path) -> None:
        images = read_idx(folder / "t10k-images-idx3-ubyte.gz", header=16).view(-1, 784) / 255
        labels = read_idx(folder / "t10k-labels-idx1-ubyte.gz", header=8).long()
        self.train = DataLoader(TensorDataset(images[:8000], labels[:8000]), batch_size=100, shuffle=True)
        self.held_out = DataLoader(TensorDataset(images[8000:], labels[8000:]), batch_size=500)

        self.model = nn.Sequential(nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 10))
        self.optimizer = torch.optim.Adam(self.model.parameters(), lr=0.001)

    def logits(self, inputs: torch.Tensor) -> torch.Tensor:
        return self.model(inputs)


class Text:
    def __init__(self, name: str) -> None:
        from transformers import AutoModelForCausalLM, AutoTokenizer

        text = " ".join(" ".join(pydoc_data.topics.topics.values()).split())
        tokens = AutoTokenizer.from_pretrained(name)(text, verbose=False)["input_ids"]
        rows = torch.tensor(tokens).unfold(0, 65, 65)
        rows = rows[torch.randperm(len(rows))]
        self.train = DataLoader(TensorDataset(rows[16:, :-1], rows[16:, 1:]), batch_size=4, shuffle=True)
        self.held_out = DataLoader(TensorDataset(rows[:16, :-1], rows[:16, 1:]), batch_size=4)

        self.model = AutoModelForCausalLM.from_pretrained(name).train()
        self.optimizer = torch.optim.AdamW(self.model.parameters(), lr=5e-5, fused=True)

    def logits(self, inputs: torch.Tensor) -> torch.Tensor:
        return self.model(inputs).logits.flatten(0, 1)


def read_idx(file: Path, header: int) -> torch.Tensor:
    return torch.frombuffer(bytearray(gzip.decompress(file.read_bytes())), dtype=torch.uint8, offset=header)


def main() -> None:
    parser = argparse.ArgumentParser(description="Times training over a slow link.")
    parser.add_argument("--digits", type=Path, help="a folder with the files t10k-*-ubyte.gz of MNIST")
    parser.add_argument("--model", default="distilbert/distilgpt2", help="the language model, without --digits")
    parser.add_argument("--steps", type=int, required=True)
    parser.add_argument("--every", type=int, help="evaluate at this interval of steps, and not only at the end")
    parser.add_argument("--until", type=float, default=0, help="stop at this held-out loss")
    parser.add_argument("--kill", type=int, help="kill worker 1 in this step")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()

    torch.manual_seed(options.seed)
    work = Digits(options.digits) if options.digits else Text(options.model)

    def score(batch: list) -> tuple:
        logits = work.logits(batch[0])
        targets = batch[1].flatten()
        loss = nn.functional.cross_entropy(logits, targets, reduction="sum")
        return loss, (logits.argmax(1) == targets).sum(), len(targets)

    replica = ringrun.Replica(work.model, work.optimizer)
    batches = replica.batches(work.train, steps=options.steps, seed=options.seed)
    began = time.monotonic()
    for inputs, targets in batches:
        if not replica.backward(nn.functional.cross_entropy(work.logits(inputs), targets.flatten())):
            continue
        replica.step()
        if replica.steps == options.kill and os.environ.get("RANK") == "1":
            os.kill(os.getpid(), signal.SIGKILL)

        if replica.steps % (options.every or options.steps) == 0:
            work.model.eval()
            loss, right, count = replica.sum(score, work.held_out)
            work.model.train()
            seconds = time.monotonic() - began
            print(f"step {replica.steps}: {seconds:.1f} s, held-out loss {loss / count:.4f}, accuracy {right / count:.2%}")
            if loss / count <= options.until:
                break


if __name__ == "__main__":
    main()
