"""The models, data and optimizers, which are the same under every library."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor, nn

import emulated
from job import Job, record

TOKENS = 64  # in a sample
LEARNING_RATE = 5e-5
MAX_GRAD_NORM = 1.0
HAS_FUSED = torch.__version__ >= "2.4"  # for the CPU; torch compares its version by numbers


def build(job: Job) -> tuple[nn.Module, Tensor, Tensor]:
    """Returns the model, and random inputs and labels. All workers get the same."""
    torch.manual_seed(0)
    classes = torch.randint(2, (job.samples,))

    if job.net == "mlp":
        model = nn.Sequential(nn.Linear(784, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, 10))
        return model, torch.randn(job.samples, 784), classes
    if job.net == "emulated":
        return emulated.Net(), torch.rand(job.samples, 1), classes
    if job.net == "resnet":
        import torchvision

        return torchvision.models.resnet18(num_classes=2), torch.randn(job.samples, 3, 96, 96), classes

    model = _transformer(job).train()
    tokens = torch.randint(1, model.config.vocab_size, (job.samples, TOKENS))
    return model, tokens, classes if job.net == "bert" else tokens


def _transformer(job: Job) -> nn.Module:
    import transformers

    if job.net == "bert":
        return transformers.DistilBertForSequenceClassification(transformers.DistilBertConfig())
    if job.net == "large":
        return transformers.GPT2LMHeadModel(transformers.GPT2Config(n_layer=24, n_head=20, n_embd=1280))
    if job.net == "named" and job.model == "tiny":
        config = transformers.GPT2Config(n_layer=1, n_head=2, n_embd=32, vocab_size=256, bos_token_id=0, eos_token_id=0)
        return transformers.GPT2LMHeadModel(config)
    if job.net == "named":
        return transformers.AutoModelForCausalLM.from_pretrained(job.model).float()

    model = transformers.GPT2LMHeadModel(transformers.GPT2Config(n_layer=6))
    if job.net == "lora":
        import peft

        return peft.get_peft_model(model, peft.LoraConfig(r=8, fan_in_fan_out=True))
    return model


def loss(job: Job, model: nn.Module, inputs: Tensor, labels: Tensor) -> Tensor:
    if job.net == "emulated":
        return model(inputs).mean()
    if job.net in ("mlp", "resnet"):
        return nn.functional.cross_entropy(model(inputs), labels)
    return model(inputs, labels=labels).loss


def trained(model: nn.Module) -> list[Tensor]:
    return [parameter for parameter in model.parameters() if parameter.requires_grad]


def optimizer(job: Job, parameters: list[Any]) -> torch.optim.Optimizer:
    if job.net == "emulated":  # the update does not sleep, so AdamW would make the hosts compete for the cores
        return torch.optim.SGD(parameters, 0.1)

    options: dict[str, Any] = {"fused": True} if HAS_FUSED and not job.plain else {}
    if job.zero:
        from torch.distributed.optim import ZeroRedundancyOptimizer

        return ZeroRedundancyOptimizer(parameters, torch.optim.AdamW, lr=LEARNING_RATE, **options)
    return torch.optim.AdamW(parameters, LEARNING_RATE, **options)


def some_weights(model: nn.Module) -> Tensor:
    """Returns a copy of a few weights of each trained parameter, which adds nothing to the peak of memory."""
    return torch.cat([parameter.detach().flatten()[:64] for parameter in trained(model)])


def record_end(model: nn.Module, first_weights: Tensor) -> None:
    distance = some_weights(model).dist(first_weights).item()
    record("end", distance=distance, weights=sum(parameter.numel() for parameter in trained(model)))
