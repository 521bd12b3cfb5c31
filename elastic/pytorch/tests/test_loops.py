"""Models and losses that the generator in replica_habits.py does not write."""

import pytest
import torch
from harness import assert_same

long = pytest.mark.long

# On a machine without a GPU, torch.compile of torch 2.16 for CUDA pretends to have some. If autograd is first used after
# that, it starts threads for them, which sometimes abort the process, also without ringrun.
START_AUTOGRAD = "(lambda x: torch.autograd.grad(x + 1, x))(torch.ones(1, requires_grad=True))"

RIGHT = {
    "gradient penalty": dict(
        loss="""
            x = x.clone().requires_grad_()
            out = model(x)
            (slope,) = torch.autograd.grad(out.sum(), x, create_graph=True)
            loss = F.cross_entropy(out, y) + (slope.norm(dim=1) - 1).square().mean()
        """
    ),
    "a first batch for a look": dict(setup="example, _ = next(iter(loader))\nmodel(example)"),
    "a counter of a class": dict(
        setup="class Progress:\n    steps = 0",
        last='Progress.steps += 1\noptimizer.param_groups[0]["lr"] = Progress.steps / 200',
    ),
    "a plateau of the training loss": dict(
        before="plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, patience=0, threshold=0.5)\ntotal = 0",
        replica="replica = ringrun.Replica(model, optimizer, plateau=plateau)",
        last="total += loss.item()\nif replica.ends_epoch:\n    plateau.step(total)\n    total = 0",
    ),
    "a momentum encoder": dict(
        before="keys = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3)).requires_grad_(False)",
        replica="replica = ringrun.Replica(model, optimizer, keys=keys)",
        loss="loss = F.cross_entropy(model(x) + keys(x), y)",
        last="for k, q in zip(keys.parameters(), model.parameters()):\n    k.data = 0.8 * k.data + 0.2 * q.data",
    ),
}


@long
@pytest.mark.parametrize("fault", ["kill 8", "stop 16"])
@pytest.mark.parametrize("name", RIGHT)
def test_as_one_process(usual, name, fault):
    train = usual(**RIGHT[name])
    want = train.one_process()
    assert_same(train.survive(fault), want)


def test_each_row_gets_its_own_noise_from_numpy(usual):
    train = usual(
        setup="import numpy\nnumpy.random.seed(0)\ndrawn = []",
        first="noise = torch.tensor(numpy.random.normal(size=x.shape))\nx = x + 0.01 * noise",
        backward="if replica.backward(loss, gather=noise):",
        last="drawn.append(replica.gathered)",
        after="assert len(torch.cat(drawn).unique()) == 400 * 6",
    )
    outcome = train.run(options="-shares even")
    assert outcome.status == 0 and outcome.result, outcome.output


def test_a_lazy_table_stays_unread(usual):
    """Like MODEL_MAPPING of transformers, which imports a model whenever a value is read."""
    table = """
        class Lazy(dict):
            def read(self, *_):
                open("read", "w").close()
                return []
            __getitem__ = items = values = read
        table = Lazy(bert=None)
    """
    train = usual(before=table)
    want = train.one_process()
    assert_same(train.survive("stop 9"), want)
    assert not (train.work / "read").exists()


def test_observers_of_quantization(usual):
    """Their buffers begin at infinity."""
    train = usual(
        before="""
            model.qconfig = torch.ao.quantization.get_default_qat_qconfig()
            torch.ao.quantization.prepare_qat(model, inplace=True)
        """,
    )
    train.env["DTYPE"] = "float32"
    want = train.one_process()
    assert_same(train.survive("kill 8"), want, 1e-4)


@long
@pytest.mark.skipif(not hasattr(torch, "compile"), reason="needs torch 2")
@pytest.mark.parametrize("line", ["model.compile(backend=BACKEND)", "model = torch.compile(model, backend=BACKEND)"])
def test_compiled_model(usual, line):
    train = usual(before=f"{START_AUTOGRAD}\nBACKEND = 'aot_eager'\n{line}")
    want = train.one_process()
    assert_same(train.survive("kill 8"), want)
