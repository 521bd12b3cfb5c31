"""A vision transformer of timm, with that library's moving average, scheduler and Lookahead, and a loader with a worker."""

import multiprocessing

import timm
import torch
from timm.loss import LabelSmoothingCrossEntropy
from timm.optim import create_optimizer_v2
from timm.scheduler import CosineLRScheduler
from timm.utils import ModelEmaV3, dispatch_clip_grad
from torch.utils.data import DataLoader, TensorDataset
from tqdm import tqdm

import ringrun

EPOCHS = 5

multiprocessing.set_start_method("fork", force=True)  # any other would run this script again in each worker
torch.manual_seed(0)
images = torch.randn(110, 3, 8, 8)
data = TensorDataset(images, images.mean((2, 3)).argmax(1))
loader = DataLoader(data, batch_size=12, shuffle=True, drop_last=True, num_workers=1)

sizes = {"img_size": 8, "patch_size": 4, "embed_dim": 12, "depth": 2, "num_heads": 2}
model = timm.create_model("vit_tiny_patch16_224", num_classes=3, **sizes)
average = ModelEmaV3(model, decay=0.95, use_warmup=True)
optimizer = create_optimizer_v2(model, "lookahead_sgd", lr=0.05, weight_decay=0.01)
scheduler = CosineLRScheduler(optimizer, EPOCHS * len(loader), warmup_t=6, warmup_lr_init=0.001, t_in_epochs=False)
criterion = LabelSmoothingCrossEntropy(0.1)

replica = ringrun.Replica(model, optimizer, scheduler=scheduler, average=average)
for images, labels in tqdm(replica.batches(loader, epochs=EPOCHS)):
    if replica.backward(criterion(model(images), labels)):
        dispatch_clip_grad(model.parameters(), 0.1, mode="agc")
        optimizer.step()
        average.update(model, step=replica.steps)
        scheduler.step_update(replica.steps)

correct = replica.sum(lambda batch: (average(batch[0]).argmax(1) == batch[1]).sum(), DataLoader(data, 16, num_workers=1))
replica.save(lambda: torch.save({**model.state_dict(), **average.state_dict(), "correct": correct}, "result.pt"))
