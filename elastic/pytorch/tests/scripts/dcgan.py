"""A DCGAN: two updates for each batch. Each picture brings its own noise, to be comparable."""

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun

torch.manual_seed(0)
data = TensorDataset(torch.randn(140, 1, 8, 8).cumsum(3).tanh(), torch.randn(140, 5, 1, 1))
loader = DataLoader(data, batch_size=16, shuffle=True)

generator = nn.Sequential(
    nn.ConvTranspose2d(5, 6, 4, bias=False), nn.BatchNorm2d(6), nn.ReLU(True), nn.ConvTranspose2d(6, 1, 4, 2, 1), nn.Tanh()
)
critic = nn.Sequential(
    nn.Conv2d(1, 6, 4, 2, 1, bias=False), nn.BatchNorm2d(6), nn.LeakyReLU(0.2, True), nn.Conv2d(6, 1, 4), nn.Sigmoid()
)
of_generator = torch.optim.Adam(generator.parameters(), 0.002, betas=(0.5, 0.999))
of_critic = torch.optim.Adam(critic.parameters(), 0.002, betas=(0.5, 0.999))
criterion = nn.BCELoss()
fixed_noise = torch.randn(4, 5, 1, 1)

history = []
gallery = []
models = nn.ModuleList([generator, critic])
optimizers = [of_critic, of_generator]
replica = ringrun.Replica(models, optimizers)
for real, noise in replica.batches(loader, epochs=5, turns=2):
    ones = torch.ones(len(real))
    fake = generator(noise)
    if replica.turn == 0:
        loss = criterion(critic(real).flatten(), ones) + criterion(critic(fake.detach()).flatten(), 1 - ones)
    else:
        loss = criterion(critic(fake).flatten(), ones)

    if replica.backward(loss):
        optimizers[replica.turn].step()
        models.zero_grad()
        if replica.turn == 1:
            history.append(loss.item())
            if len(history) % 9 == 0:
                with torch.no_grad():
                    gallery.append(generator(fixed_noise))

result = {**models.state_dict(), "history": torch.tensor(history), "gallery": torch.stack(gallery)}
replica.save(lambda: torch.save(result, "result.pt"))
