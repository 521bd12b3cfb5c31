"""Prints what a step of ResNet-18 with Adam costs on the simulated device: resnet.py replica|lightning|ddp|horovod"""

import os
import sys

import chosen
import torch
import torchvision
from torch.utils.data import DataLoader, TensorDataset

torch.manual_seed(0)
device = torch.device(chosen.KIND, int(os.environ.get("RINGRUN_SLOT") or os.environ.get("LOCAL_RANK", 0)))
loader = DataLoader(TensorDataset(torch.randn(56, 3, 32, 32), torch.randint(1000, (56,))), batch_size=8, pin_memory=True)
model = torchvision.models.resnet18().to(device)
optimizer = torch.optim.Adam(model.parameters(), fused=True)
counts = {"stalls": [], "copies": []}


def loss_of(images, labels):
    for name, seen in counts.items():
        seen.append(torch.simulated.variable(name).value)
    return torch.nn.functional.cross_entropy(
        model(images.to(device, non_blocking=True)), labels.to(device, non_blocking=True)
    )


def train(batches, optimizer):
    for batch in batches:
        optimizer.zero_grad()
        loss_of(*batch).backward()
        optimizer.step()


if sys.argv[1] == "replica":
    import ringrun

    replica = ringrun.Replica(model, optimizer)
    for batch in replica.batches(loader, epochs=1):
        if replica.backward(loss_of(*batch)):
            replica.step()
elif sys.argv[1] == "lightning":
    import lightning

    class Classifier(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.model = model

        def training_step(self, batch):
            return loss_of(*batch)

        def configure_optimizers(self):
            return optimizer

    options = {"accelerator": chosen.for_lightning(), "max_epochs": 1, "accumulate_grad_batches": 2, "barebones": True}
    lightning.Trainer(**options).fit(Classifier(), DataLoader(loader.dataset, batch_size=4, pin_memory=True))
elif sys.argv[1] == "ddp":
    torch.distributed.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(model)
    train(loader, optimizer)
else:
    import horovod.torch as hvd

    hvd.init()
    train(loader, hvd.DistributedOptimizer(optimizer, model.named_parameters()))

for name, seen in counts.items():
    steps = [after - before for before, after in zip(seen, seen[1:])]
    print(name, steps[-1], steps)
print("peak", chosen.peak_bytes() / sum(p.nbytes for p in model.parameters()))
