"""A DCGAN: three backward passes and two updates for each batch. Each picture brings its own noise, to be comparable."""

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun  # changed

torch.manual_seed(0)
data = TensorDataset(torch.randn(140, 1, 8, 8).cumsum(3).tanh(), torch.randn(140, 5, 1, 1))
loader = DataLoader(data, batch_size=16, shuffle=True)

generator = nn.Sequential(
    nn.ConvTranspose2d(5, 6, 4, bias=False), nn.BatchNorm2d(6), nn.ReLU(True), nn.ConvTranspose2d(6, 1, 4, 2, 1), nn.Tanh()
)
critic = nn.Sequential(
    nn.Conv2d(1, 6, 4, 2, 1, bias=False), nn.BatchNorm2d(6), nn.LeakyReLU(0.2, True), nn.Conv2d(6, 1, 4), nn.Sigmoid()
)
generator, critic = map(nn.SyncBatchNorm.convert_sync_batchnorm, (generator, critic))  # changed
of_generator = torch.optim.Adam(generator.parameters(), 0.002, betas=(0.5, 0.999))
of_critic = torch.optim.Adam(critic.parameters(), 0.002, betas=(0.5, 0.999))
criterion = nn.BCELoss()
fixed_noise = torch.randn(4, 5, 1, 1)

ring = ringrun.join(generator, critic, of_generator, of_critic)  # changed
loader = ring.loader(loader)  # changed
history = []
gallery = []
for _ in range(5):
    for real, noise in loader:
        ones = torch.ones(len(real))
        critic.zero_grad()
        criterion(critic(real).flatten(), ones).backward()
        fake = generator(noise)
        criterion(critic(fake.detach()).flatten(), 1 - ones).backward()
        of_critic.step()

        generator.zero_grad()
        loss = criterion(critic(fake).flatten(), ones)
        loss.backward()
        of_generator.step()

        history.append(loss.item())
        if len(history) % 9 == 0:
            with torch.no_grad():
                gallery.append(generator(fixed_noise))

weights = nn.ModuleList([generator, critic]).state_dict()
torch.save({**weights, "history": torch.tensor(history), "gallery": torch.stack(gallery)}, "result.pt")
