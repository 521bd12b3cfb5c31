"""A vision transformer of timm, with that library's moving average, scheduler, loss and Lookahead."""

import timm
import torch
from timm.loss import LabelSmoothingCrossEntropy
from timm.optim import create_optimizer_v2
from timm.scheduler import CosineLRScheduler
from timm.utils import AverageMeter, ModelEmaV3
from torch.utils.data import DataLoader, TensorDataset
from tqdm import tqdm

import ringrun  # changed

EPOCHS = 5


def train_epoch(epoch):
    meter = AverageMeter()
    updates = epoch * len(loader)
    for images, labels in tqdm(loader):
        loss = criterion(model(images), labels)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()

        updates += 1
        average.update(model, step=updates)
        scheduler.step_update(updates)
        meter.update(loss.item(), len(labels))
    return meter.avg


torch.manual_seed(0)
images = torch.randn(110, 3, 8, 8)
loader = DataLoader(TensorDataset(images, images.mean((2, 3)).argmax(1)), batch_size=12, shuffle=True, drop_last=True)

sizes = {"img_size": 8, "patch_size": 4, "embed_dim": 12, "depth": 2, "num_heads": 2}
model = timm.create_model("vit_tiny_patch16_224", num_classes=3, **sizes)
average = ModelEmaV3(model, decay=0.95, use_warmup=True)
optimizer = create_optimizer_v2(model, "lookahead_sgd", lr=0.05, weight_decay=0.01)
scheduler = CosineLRScheduler(optimizer, EPOCHS * len(loader), warmup_t=6, warmup_lr_init=0.001, t_in_epochs=False)
criterion = LabelSmoothingCrossEntropy(0.1)

ring = ringrun.join(model, optimizer)  # changed
loader = ring.loader(loader)  # changed
for epoch in range(EPOCHS):
    print(f"epoch {epoch}: loss {train_epoch(epoch):.3f}")

ring.save(lambda: torch.save({**model.state_dict(), **average.state_dict()}, "result.pt"))  # changed
