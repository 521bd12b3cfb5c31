"""ringrun model exports the state_dict that a script had at the step of a checkpoint."""

import json
import subprocess

import pytest
import torch
from harness import launcher

long = pytest.mark.long

MODEL = """
import copy
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(3, 4, 2).to(memory_format=torch.channels_last)
        self.norm = nn.BatchNorm2d(4)
        self.same_norm = self.norm
        self.fixed = nn.Conv2d(4, 5, 2).to(memory_format=torch.channels_last).requires_grad_(False)
        self.first = nn.Linear(5, 5).bfloat16()
        self.second = nn.Linear(5, 5).bfloat16()
        self.second.weight = self.first.weight
        self.second.bias.requires_grad_(False)
        self.scale = nn.Parameter(torch.tensor(1.5, dtype=torch.float64))
        self.nothing = nn.Parameter(torch.empty(0, 3))
        self.register_buffer("mask", (torch.rand(3, 5) > 0.5).t())
        self.register_buffer("ids", torch.arange(4).expand(2, 4))
        self.register_buffer("halves", torch.rand(3).half())
        self.register_buffer("flag", torch.tensor(True))
        self.register_buffer("updates", torch.tensor(0))
        self.register_buffer("history", torch.empty(0))
        self.register_buffer("cache", torch.ones(2), persistent=False)

    def forward(self, x):
        x = self.fixed(self.norm(self.conv(x))).flatten(1)
        return self.second(self.first(x.bfloat16())).float() * self.scale

    def count(self):
        self.updates += 1
        self.history.data = torch.cat([self.history, self.updates.float()[None]])

torch.manual_seed(0)
model = Net()
optimizer = torch.optim.SGD([p for p in model.parameters() if p.requires_grad], lr=0.1)
loader = DataLoader(TensorDataset(torch.randn(32, 3, 3, 3)), batch_size=8)
"""

REPLICA = """
import ringrun
replica = ringrun.Replica(model, optimizer)
for (x,) in replica.batches(loader, epochs=2):
    if replica.backward(model(x).square().mean()):
        replica.step()
        model.count()
        replica.save(lambda: torch.save(copy.deepcopy(model.state_dict()), f"{replica.steps}.pt"))
"""


ONLY_AT_THE_END = (
    REPLICA.partition("        model.count()")[0] + 'replica.save(lambda: torch.save(model.state_dict(), "result.pt"))'
)

TYPES = {"F64": "float64", "F32": "float32", "F16": "float16", "BF16": "bfloat16", "I64": "int64", "BOOL": "bool"}


def export(script, *args):
    """Returns the tensors, the step and the messages. The environment of the oldest torch lacks the package safetensors."""
    command = [launcher(), "model", "-export", "m.safetensors", *args]
    done = subprocess.run(command, cwd=script.work, text=True, capture_output=True)
    assert done.returncode == 0, done.stderr

    content = (script.work / "m.safetensors").read_bytes()
    start = 8 + int.from_bytes(content[:8], "little")
    header = json.loads(content[8:start])
    step = header.pop("__metadata__")["steps"]

    tensors = {}
    for name, entry in header.items():
        begin, end = entry["data_offsets"]
        dtype = getattr(torch, TYPES[entry["dtype"]])
        elements = bytearray(content[start + begin : start + end])
        flat = torch.frombuffer(elements, dtype=dtype) if elements else torch.empty(0, dtype=dtype)
        tensors[name] = flat.view(entry["shape"])
    return tensors, step, done.stderr


def train(script, options=""):
    script.env["DTYPE"] = "float32"
    outcome = script.run(options=f"-checkpoint saved -checkpoint-every 1 -checkpoint-keep 99 {options}")
    assert outcome.status == 0, outcome.output
    return outcome.result


def assert_equal(got, want):
    torch.testing.assert_close(got, dict(want), rtol=0, atol=0)


@pytest.mark.parametrize(
    "options",
    [pytest.param("", id="replica", marks=pytest.mark.versions), pytest.param("-host-model always", id="one model")],
)
def test_each_checkpoint_has_its_step(script, options):
    script = script((MODEL.replace(".bfloat16()", "") if options else MODEL) + REPLICA)
    train(script, options)

    checkpoints = list((script.work / "saved").glob("*.ckpt"))
    assert len(checkpoints) > 1
    for checkpoint in [*checkpoints, "saved"]:
        got, step, messages = export(script, checkpoint)
        assert_equal(got, torch.load(script.work / f"{step}.pt"))
        assert "note" not in messages
    assert step == "8"


def test_local_steps(script):
    script = script(MODEL + ONLY_AT_THE_END)
    want = train(script, "-local 2 -outer average")
    assert_equal(export(script, "saved")[0], want)


def test_constants_of_a_site_are_left_out(script):
    script = script(MODEL + ONLY_AT_THE_END.replace("epochs=2", 'epochs=2, set="north", per_site=["ids", "flag"]'))
    want = train(script, "-secure off")
    got, _, messages = export(script, "saved")

    assert_equal(got, {name: want[name] for name in got})
    assert "ids" not in got and "flag" not in got
    for name in want.keys() - got.keys():
        assert f'"{name}" is left out' in messages


def test_several_models_and_what_is_left_out(script):
    other = """
class Other(nn.Linear):
    def get_extra_state(self):
        return {"version": 2}
optimizer.add_param_group({"params": [nn.Parameter(torch.ones(1))]})
"""
    script = script(
        MODEL + other + ONLY_AT_THE_END.replace("Replica(model,", "Replica(nn.ModuleList([Other(1, 1), model]),")
    )
    want = train(script)
    assert_equal(export(script, "-prefix", "1.", "saved")[0], want)

    got, _, messages = export(script, "saved")
    assert "0.weight" in got
    assert '"0._extra_state" is left out' in messages and "not in the model's state_dict" in messages


@long
def test_a_transformer_loads_strictly(script):
    transformers = pytest.importorskip("transformers", reason="needs transformers")
    from safetensors.torch import load_file

    sizes = {"vocab_size": 50, "n_positions": 8, "n_embd": 8, "n_layer": 2, "n_head": 2}
    script = script(f"""
        import ringrun, torch, transformers
        torch.manual_seed(0)
        model = transformers.GPT2LMHeadModel(transformers.GPT2Config(**{sizes}))
        replica = ringrun.Replica(model, torch.optim.AdamW(model.parameters()))
        for ids in replica.batches(torch.utils.data.DataLoader(torch.randint(50, (16, 8)), batch_size=4), epochs=1):
            if replica.backward(model(ids, labels=ids).loss):
                replica.step()
        replica.save(lambda: torch.save(model.state_dict(), "result.pt"))
        """)
    want = train(script)
    export(script, "saved")

    model = transformers.GPT2LMHeadModel(transformers.GPT2Config(**sizes))
    model.load_state_dict(load_file(script.work / "m.safetensors"), strict=True)
    assert_equal(dict(model.state_dict()), want)
