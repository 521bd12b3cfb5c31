"""Right uses of ringrun.join. The argument names a case of cases.txt."""

import math

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy, softplus
from torch.utils.data import TensorDataset

import ringrun
import toy


def best_model_with_tensorboard():
    """Has class weights, a scheduler, a best loss and an array in a file, all of which join finds by itself."""
    from torch.utils.tensorboard import SummaryWriter

    model = toy.mlp()
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, step_size=2, gamma=0.5)
    ring = ringrun.join(model, optimizer)
    loader = ring.loader(toy.loader())
    writer = SummaryWriter()
    best = math.inf
    with open("losses.bin", "ab") as file:
        file.truncate(8 * toy.EPOCHS)
    losses = np.memmap("losses.bin", np.float64, "r+")

    for epoch in range(toy.EPOCHS):
        for x, y in loader:
            optimizer.zero_grad()
            cross_entropy(model(x), y, weight=torch.tensor([1.0, 2.0, 4.0])).backward()
            nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            optimizer.step()
        scheduler.step()

        loss = toy.validate(model)
        losses[epoch] = loss
        writer.add_scalar("loss", loss, epoch)
        with open("log.txt", "a") as log:
            print(f"epoch {epoch}: loss {loss:.4f}", file=log)
        if loss < best:
            best = loss
            ring.save(lambda: torch.save(model.state_dict(), "best.pt"))
    writer.close()


def gan_with_fixed_noise():
    generator = toy.mlp()
    critic = nn.Sequential(nn.Linear(toy.CLASSES, 16), nn.LeakyReLU(0.2), nn.Linear(16, 1))
    generator_optimizer = torch.optim.Adam(generator.parameters(), lr=0.002, betas=(0.5, 0.999))
    critic_optimizer = torch.optim.Adam(critic.parameters(), lr=0.002, betas=(0.5, 0.999))
    data = TensorDataset(1 + torch.randn(toy.ROWS, toy.CLASSES), torch.randn(toy.ROWS, toy.FEATURES))
    ring = ringrun.join(generator, critic, generator_optimizer, critic_optimizer)
    loader = ring.loader(toy.loader(data))

    for _ in ring.epochs(4):
        for real, noise in loader:
            fake = generator(noise)
            critic_optimizer.zero_grad()
            (softplus(-critic(real)).mean() + softplus(critic(fake.detach())).mean()).backward()
            critic_optimizer.step()

            generator_optimizer.zero_grad()
            softplus(-critic(fake)).mean().backward()
            generator_optimizer.step()
    ring.save(lambda: torch.save(generator.state_dict(), "generator.pt"))


def train(model, loader):
    optimizer = toy.sgd(model)
    ring = ringrun.join(model, optimizer)
    loader = ring.loader(loader)
    for _ in range(toy.EPOCHS):
        for x, y in loader:
            optimizer.zero_grad()
            cross_entropy(model(x), y).backward()
            optimizer.step()
    ring.save(lambda: torch.save(model.state_dict(), "model.pt"))


def plain():
    train(toy.mlp(), toy.loader())


def unseeded_dropout():
    torch.seed()
    train(toy.mlp(nn.Dropout(0.2)), toy.loader())


def batch_norm():
    train(toy.mlp(nn.BatchNorm1d(32)), toy.loader())


def synchronised_batch_norm_with_dropout():
    train(toy.mlp(nn.SyncBatchNorm(32), nn.Dropout(0.2)), toy.loader())


def augmentation_in_workers():
    train(toy.mlp(), toy.loader(toy.NoisyPoints(), num_workers=1))


if __name__ == "__main__":
    toy.run_case(globals())
