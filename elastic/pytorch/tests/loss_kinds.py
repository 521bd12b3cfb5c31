"""Losses as users write them, each with a tiny model and its data. A kind imports the libraries that it needs."""

from __future__ import annotations

import dataclasses
import functools
import random
from typing import Callable

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.checkpoint import checkpoint
from torch.utils.data import default_collate

ROWS = 72
FEATURES = 10
CLASSES = 5
WORDS = 40


@dataclasses.dataclass
class Training:
    """A model, the rows of its data set, and the loss of a batch.

    Attributes:
        loss: Gets the tensors that collate returns.
        weight: Returns weight= for replica.backward from the same tensors.
    """

    model: nn.Module
    rows: list
    loss: Callable[..., torch.Tensor]
    collate: Callable = default_collate
    weight: Callable[..., object] = lambda *batch: None


@dataclasses.dataclass
class Kind:
    """A kind of loss, and what a Replica is to do with it.

    Attributes:
        is_divided: Whether the peers divide its batches. Otherwise each computes them whole.
        is_random: Whether it draws random numbers, so that no plain loop ends with the same weights.
        tolerance: Of the weights, relative to how far training has moved them.
        needs: The libraries that it imports.
    """

    build: Callable[[], Training]
    is_divided: bool
    is_random: bool = False
    tolerance: float = 2e-4
    needs: tuple[str, ...] = ()


KINDS: dict[str, Kind] = {}

BFLOAT16 = 0.03  # a tolerance
TRANSFORMERS = ("transformers",)
PEFT = ("transformers", "peft")


def kind(is_divided, name="", arguments=(), **traits):
    """Returns a decorator that adds a function, with some arguments, to the KINDS."""

    def add(build):
        KINDS[name or build.__name__] = Kind(functools.partial(build, *arguments), is_divided, **traits)
        return build

    return add


divided = functools.partial(kind, True)
whole = functools.partial(kind, False)


def perceptron(middle=None, outputs=CLASSES):
    return nn.Sequential(nn.Linear(FEATURES, 24), middle or nn.Identity(), nn.GELU(), nn.Linear(24, outputs))


def labelled(*shape):
    return list(zip(torch.randn(ROWS, *(shape or [FEATURES])), torch.randint(CLASSES, (ROWS,))))


def on_outputs(criterion, middle=None, outputs=CLASSES):
    """Returns the Training of a perceptron whose loss is criterion(outputs, inputs, labels)."""
    model = perceptron(middle, outputs)
    return Training(model, labelled(), lambda x, y: criterion(model(x), x, y))


def on_labels(criterion, middle=None):
    return on_outputs(lambda out, x, y: criterion(out, y), middle)


def sentences(shortest=2):
    lengths = torch.randint(shortest, 15, (ROWS,)).tolist()
    return [(torch.randint(2, WORDS, (length,)), torch.randint(2, ())) for length in lengths]


def pad_sentences(rows):
    """Returns the words padded with 0, whether each is real, and the labels."""
    words, labels = zip(*rows)
    padded = nn.utils.rnn.pad_sequence(words, batch_first=True)
    return padded, padded > 0, torch.stack(labels)


# Means over rows.


@divided()
def cross_entropy():
    return on_labels(nn.CrossEntropyLoss())


@divided()
def focal():
    def criterion(out, y):
        each = F.cross_entropy(out, y, reduction="none")
        return ((1 - torch.exp(-each)) ** 2 * each).mean()

    return on_labels(criterion)


@divided()
def sum_over_rows():
    return on_labels(lambda out, y: -out.log_softmax(-1)[range(len(y)), y].sum() / y.size(0))


@divided()
def distillation():
    teacher = perceptron().requires_grad_(False)
    criterion = nn.KLDivLoss(reduction="batchmean", log_target=True)
    return on_outputs(lambda out, x, y: 4 * criterion(F.log_softmax(out / 2, -1), F.log_softmax(teacher(x) / 2, -1)))


@divided()
def squeezed_logit():
    criterion = nn.BCEWithLogitsLoss(pos_weight=torch.tensor(3.0))
    return on_outputs(lambda out, x, y: criterion(out.squeeze(), y.eq(0).to(out)), outputs=1)


@divided("l1_penalty", [lambda weight: weight.abs().sum()])
@divided("norm_penalty", [torch.linalg.norm])
def penalised(measure):
    model = perceptron()

    def loss(x, y):
        return F.cross_entropy(model(x), y) + 0.003 * (measure(model[0].weight) + measure(model[-1].weight))

    return Training(model, labelled(), loss)


@divided()
def spectral_norm():
    return on_labels(F.cross_entropy, nn.utils.spectral_norm(nn.Linear(24, 24)))


@divided(tolerance=BFLOAT16)
def bfloat16():
    training = cross_entropy()
    return dataclasses.replace(training, loss=torch.autocast("cpu", dtype=torch.bfloat16)(training.loss))


@divided("compiled", [0.0])
@divided("compiled_with_dropout", [0.2], is_random=True)
def compiled(dropout):
    model = perceptron(nn.Dropout(dropout))
    model.compile(backend="aot_eager")  # the default backend needs a C++ compiler
    return Training(model, labelled(), lambda x, y: F.cross_entropy(model(x), y))


@divided("reentrant_checkpoint", [0.0])
@divided("reentrant_checkpoint_with_dropout", [0.2], is_random=True)
def recomputed(dropout):
    model = perceptron(nn.Dropout(dropout))

    def loss(x, y):
        return F.cross_entropy(checkpoint(model[1:], model[0](x), use_reentrant=True), y)

    return Training(model, labelled(), loss)


@divided("packed_gru", [0.0])
@divided("packed_gru_with_dropout", [0.2], is_random=True)
def recurrent(dropout):
    model = nn.ModuleDict(
        {"words": nn.Embedding(WORDS, 6), "gru": nn.GRU(6, 6, num_layers=2, dropout=dropout), "head": nn.Linear(6, 2)}
    )

    def loss(words, is_real, y):
        packed = nn.utils.rnn.pack_padded_sequence(model["words"](words.T), is_real.sum(1), enforce_sorted=False)
        _, last = model["gru"](packed)
        return F.cross_entropy(model["head"](last[1]), y)

    return Training(model, sentences(), loss, pad_sentences)


@divided("time_first_attention", [0.0])
@divided("time_first_attention_with_dropout", [0.1], is_random=True)
def forecasting(dropout):
    model = nn.TransformerEncoderLayer(d_model=8, nhead=2, dim_feedforward=16, dropout=dropout)

    def loss(series, _):
        series = series.permute(1, 0, 2)
        return F.huber_loss(model(series[:-1]), series[1:])

    return Training(model, labelled(6, 8), loss)


@divided("batch_norm", [False])
@divided("batch_norm_2d", [True])
def normalised(has_images):
    if not has_images:
        return on_labels(F.cross_entropy, nn.BatchNorm1d(24))
    model = nn.Sequential(nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4), nn.SiLU(), nn.Flatten(), nn.Linear(36, CLASSES))
    return Training(model, labelled(3, 5, 5), lambda x, y: F.cross_entropy(model(x), y))


# Means over rows, with random numbers.


@divided(is_random=True)
def dropout():
    return on_labels(nn.CrossEntropyLoss(label_smoothing=0.05), nn.Dropout(0.4))


@divided(is_random=True)
def variational_autoencoder():
    model = nn.ModuleDict({"encoder": perceptron(outputs=6), "decoder": nn.Linear(3, FEATURES)})

    def loss(x, _):
        code = model["encoder"](x)
        posterior = torch.distributions.Normal(code[:, :3], F.softplus(code[:, 3:]))
        divergence = torch.distributions.kl_divergence(posterior, torch.distributions.Normal(0.0, 1.0))
        return ((model["decoder"](posterior.rsample()) - x).square().sum(-1) + divergence.sum(-1)).mean() / FEATURES

    return Training(model, labelled(), loss)


@divided(is_random=True)
def diffusion():
    model = perceptron(outputs=FEATURES)
    signal = torch.cumprod(1 - torch.linspace(1e-3, 0.1, 50), 0)

    def loss(clean, _):
        noise = torch.randn(clean.shape)
        level = signal[torch.randint(0, 50, (clean.shape[0],))].unsqueeze(-1)
        return F.mse_loss(model(level**0.5 * clean + (1 - level) ** 0.5 * noise), noise)

    return Training(model, labelled(), loss)


@divided(is_random=True)
def gumbel_codes():
    codes = torch.randn(CLASSES, FEATURES)
    return on_outputs(lambda out, x, y: F.l1_loss(F.gumbel_softmax(out, tau=0.7) @ codes, x))


@divided(is_random=True)
def sampled_negatives():
    def criterion(out, y):
        negatives = torch.ones_like(out).multinomial(2)
        return -F.logsigmoid(out.take_along_dim(y.view(-1, 1), 1) - out.take_along_dim(negatives, 1)).mean()

    return on_labels(criterion)


@divided(is_random=True)
def random_temperature():
    return on_labels(lambda out, y: F.cross_entropy(out / random.choice([0.5, 0.8, 1.0, 1.5]), y))


@whole(is_random=True, needs=("numpy",))
def numpy_noise():
    import numpy

    model = perceptron()

    def loss(x, y):
        jitter = torch.tensor(numpy.random.normal(0, 0.2, x.shape), dtype=x.dtype)
        return F.cross_entropy(model(x + jitter), y)

    return Training(model, labelled(), loss)


# Sums, and means over other things than rows.


@divided()
def plain_sum():
    return on_outputs(lambda out, x, y: F.smooth_l1_loss(out, x[:, :1], reduction="sum"), outputs=1)


@divided()
def sum_over_constant():
    return on_labels(lambda out, y: nn.CrossEntropyLoss(reduction="sum")(out, y) / 50)


@divided()
def class_weights():
    return on_labels(nn.CrossEntropyLoss(weight=torch.linspace(0.2, 4, CLASSES)))


@divided()
def rare_class():
    model = perceptron(outputs=2)
    rows = [(x, torch.tensor(int(i in (40, 67)))) for i, (x, _) in enumerate(labelled())]  # none is in the first batch
    criterion = nn.NLLLoss(weight=torch.tensor([0.5, 20.0]))
    return Training(model, rows, lambda x, y: criterion(model(x).log_softmax(-1), y))


@divided()
def masked_mean():
    def criterion(out, x, y):
        is_known = (x.abs() < 0.8).float()
        return torch.sum(F.l1_loss(out, x, reduction="none") * is_known) / torch.sum(is_known)

    return on_outputs(criterion, outputs=FEATURES)


# Losses in which the rows affect each other.


def matching(out, x):
    similarity = F.normalize(out) @ F.normalize(x[:, -CLASSES:]).t() / 0.2
    return -similarity.log_softmax(-1).diagonal().mean()


@whole()
def contrastive():
    return on_outputs(lambda out, x, y: matching(out, x))


@whole()
def slightly_contrastive():
    return on_outputs(lambda out, x, y: F.cross_entropy(out, y) + 0.02 * matching(out, x))


@whole()
def dice():
    def criterion(out, y):
        chances, truth = out.softmax(-1), F.one_hot(y, CLASSES)
        return 1 - torch.mean(2 * (chances * truth).sum(0) / (chances + truth).sum(0))

    return on_labels(criterion)


@whole()
def root_of_mean():
    return on_outputs(lambda out, x, y: torch.sqrt(torch.mean((out - x) ** 2)), outputs=FEATURES)


@whole()
def standardised_advantages():
    def criterion(out, x, y):
        rewards = x.sum(-1)
        advantages = (rewards - rewards.mean()) / rewards.std().clamp(min=1e-6)
        return -(torch.distributions.Categorical(logits=out).log_prob(y) * advantages).mean()

    return on_outputs(criterion)


@whole("mixup", [lambda count: torch.randperm(count)], is_random=True)
@whole("mixup_with_the_reverse", [lambda count: torch.arange(count).flip(0)])
def mixed(partners):
    model = perceptron()

    def loss(x, y):
        others = partners(len(x))
        truth = F.one_hot(y, CLASSES).float()
        return F.cross_entropy(model(x.lerp(x[others], 0.3)), truth.lerp(truth[others], 0.3))

    return Training(model, labelled(), loss)


@whole()
def unmasked_padding():
    model = nn.Sequential(nn.EmbeddingBag(WORDS, 6), nn.Linear(6, 2))
    return Training(model, sentences(), lambda words, _, y: F.cross_entropy(model(words), y), pad_sentences)


# Models of libraries.

SMALL = {"hidden_size": 16, "intermediate_size": 24, "num_hidden_layers": 1, "num_attention_heads": 2}


def next_words(model, shortest=2, passes_weight=False, in_bfloat16=False):
    def loss(words, is_real, _):
        with torch.autocast("cpu", dtype=torch.bfloat16, enabled=in_bfloat16):
            return model(input_ids=words, attention_mask=is_real.long(), labels=torch.where(is_real, words, -100)).loss

    def weight(words, is_real, _):
        return is_real[:, 1:].sum() if passes_weight else None

    return Training(model, sentences(shortest), loss, pad_sentences, weight)


@divided("gpt2", [0.0, {}], needs=TRANSFORMERS)
@divided("gpt2_with_dropout", [0.1, {}], is_random=True, needs=TRANSFORMERS)
@divided("gpt2_with_weight", [0.0, {"passes_weight": True}], needs=TRANSFORMERS)
@divided("gpt2_in_bfloat16", [0.0, {"in_bfloat16": True}], tolerance=BFLOAT16, needs=TRANSFORMERS)
@divided("gpt2_with_like_lengths", [0.0, {"shortest": 12}], needs=TRANSFORMERS)
def gpt2(dropout, options):
    from transformers import GPT2Config, GPT2LMHeadModel

    config = GPT2Config(n_layer=1, n_head=2, n_embd=16, n_positions=16, vocab_size=WORDS, bos_token_id=0, eos_token_id=0)
    config.update({"resid_pdrop": dropout, "embd_pdrop": dropout, "attn_pdrop": dropout})
    return next_words(GPT2LMHeadModel(config), **options)


@divided("lora", [0.0, {}], needs=PEFT)
@divided("lora_with_weight", [0.0, {"passes_weight": True}], needs=PEFT)
@divided("lora_with_dropout_in_bfloat16", [0.1, {"in_bfloat16": True}], is_random=True, needs=PEFT)
def lora(dropout, options):
    from peft import LoraConfig, get_peft_model
    from transformers import LlamaConfig, LlamaForCausalLM

    base = LlamaForCausalLM(LlamaConfig(vocab_size=WORDS, initializer_range=0.2, **SMALL))
    adapters = LoraConfig(task_type="CAUSAL_LM", r=2, lora_dropout=dropout, target_modules="all-linear")
    return next_words(get_peft_model(base, adapters), **options)


@whole(needs=TRANSFORMERS)
def balanced_experts():
    from transformers import MixtralConfig, MixtralForCausalLM

    config = MixtralConfig(vocab_size=WORDS, num_key_value_heads=1, num_local_experts=3, **SMALL)
    config.update({"output_router_logits": True, "router_aux_loss_coef": 0.02})
    return next_words(MixtralForCausalLM(config))


def bert_config(dropout):
    from transformers import BertConfig

    return BertConfig(vocab_size=WORDS, hidden_dropout_prob=dropout, attention_probs_dropout_prob=dropout, **SMALL)


@divided("bert_classifier", [0.0], needs=TRANSFORMERS)
@divided("bert_classifier_with_dropout", [0.1], is_random=True, needs=TRANSFORMERS)
def bert_classifier(dropout):
    from transformers import BertForSequenceClassification

    model = BertForSequenceClassification(bert_config(dropout))
    return Training(model, sentences(), lambda words, is_real, y: model(words, is_real.long(), labels=y).loss, pad_sentences)


@whole(needs=TRANSFORMERS)
def bert_with_two_counts():
    from transformers import BertForPreTraining

    model = BertForPreTraining(bert_config(0.0))

    def loss(words, is_real, y):
        is_hidden = is_real & (words % 2 == 0)
        is_hidden[:, 0] = True
        labels = torch.where(is_hidden, words, -100)
        return model(torch.where(is_hidden, 1, words), is_real.long(), labels=labels, next_sentence_label=y).loss

    return Training(model, sentences(), loss, pad_sentences)


@divided(is_random=True, needs=TRANSFORMERS)
def masked_autoencoder():
    from transformers import ViTMAEConfig, ViTMAEForPreTraining

    decoder = {f"decoder_{name}": value for name, value in SMALL.items()}
    model = ViTMAEForPreTraining(ViTMAEConfig(image_size=8, patch_size=2, **SMALL, **decoder))
    return Training(model, labelled(3, 8, 8), lambda images, _: model(pixel_values=images).loss)


@divided("vision_transformer", [0.0], needs=("timm",))
@divided("vision_transformer_with_drop_path", [0.2], is_random=True, needs=("timm",))
def vision_transformer(rate):
    import timm

    sizes = {"img_size": 8, "patch_size": 4, "embed_dim": 12, "depth": 2, "num_classes": CLASSES}
    model = timm.create_model("vit_tiny_patch16_224", drop_path_rate=rate, **sizes)
    return Training(model, labelled(3, 8, 8), lambda images, y: F.cross_entropy(model(images), y))


@divided(needs=("timm",), tolerance=2e-3)  # a deep model in float32
def resnet():
    from timm.models.resnet import BasicBlock, ResNet

    model = ResNet(BasicBlock, layers=(1, 1, 1, 1), channels=(4, 4, 8, 8), num_classes=CLASSES, act_layer=nn.SiLU)
    return Training(model, labelled(3, 16, 16), lambda images, y: F.cross_entropy(model(images), y))
