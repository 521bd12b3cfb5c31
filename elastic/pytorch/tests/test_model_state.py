"""The state of a model besides its parameters, and the memory of its weights, with peers in memory."""

import functools
import io
import math
import os

import pytest
import torch
from harness import assert_same
from memory_run import Killed, Run
from torch import nn
from torch.nn.utils import prune
from torch.utils.data import DataLoader, TensorDataset

import ringrun
from ringrun.core import errors, serial
from ringrun.core.state import unlisted

X = torch.randn(24, 8, dtype=torch.float64, generator=torch.Generator().manual_seed(0))


@pytest.fixture(autouse=True)
def forget_notes(monkeypatch):
    monkeypatch.setattr(errors, "_noted", set())


class Shift(nn.Module):
    def __init__(self, shape=(8,), persistent=True, seed=0):
        super().__init__()
        self.register_buffer("value", torch.rand(shape, generator=torch.Generator().manual_seed(seed)), persistent)

    def forward(self, x):
        return x + self.value.tanh().mean()


def train(number, layer=lambda _: Shift(), before="", inside="", **options):
    """Runs a loop with statements at two places. Returns the names that these have used, and the model's output."""
    torch.manual_seed(1)
    model = nn.Sequential(nn.Linear(8, 8), layer(number), nn.Tanh(), nn.Linear(8, 1)).double()
    optimizer = torch.optim.Adam(model.parameters(), 0.01)
    kept = {}
    replica = ringrun.Replica(model, optimizer, kept=kept)
    names = {**globals(), **locals(), "Killed": Killed, "prune": prune}

    for (x,) in replica.batches(DataLoader(TensorDataset(X), 6), **{"steps": 12, **options}):
        names.update(x=x, step=replica.steps + 1)
        exec(before, names)
        if replica.backward((model(x) - x[:, :1]).square().mean()):
            replica.step()
            exec(inside, names)
    return {**names, "output": model(X).detach()}


def assert_as_alone(script, **options):
    run = Run(script, **options)
    if run.errors:
        raise run.errors[0]
    assert run.results and "diverged" not in run.events

    want = script(0)["output"]
    assert all((each["output"] - want).abs().max() < 1e-10 for each in run.results)
    return run


def assert_refused(run, cause):
    assert run.errors and all(cause in str(each) and each.final for each in run.errors), run.errors


# Strides.


def convolution(_, memory_format=torch.channels_last):
    return nn.Sequential(nn.Unflatten(1, (2, 2, 2)), nn.Conv2d(2, 8, 2), nn.Flatten()).to(memory_format=memory_format)


@pytest.mark.versions
def test_moments_of_an_older_checkpoint_get_the_strides_of_their_weights():
    script = functools.partial(train, layer=convolution)
    *state, annex = Run(script).checkpoints[5]
    older = {key: value for key, value in serial.loads(annex).items() if key not in ("supplement", "retyped")}

    result = assert_as_alone(script, checkpoint=(*state, serial.dumps(older))).results[0]
    assert all(p.stride() == moments["exp_avg"].stride() for p, moments in result["optimizer"].state.items())


def test_another_memory_format_does_not_resume():
    checkpoint = Run(functools.partial(train, layer=convolution)).checkpoints[5]
    script = functools.partial(train, layer=lambda _: convolution(0, torch.contiguous_format))
    assert_refused(Run(script, checkpoint=checkpoint), "1.1.weight has other strides")


# Buffers.


@pytest.mark.parametrize("shape", [(200, 100), (20000,)])
def test_a_kill_keeps_an_earlier_write_through_data(shape):
    inside = "if step == 8: model[1].value.data[::2] = 0"
    before = "if (step, number) == (10, 1): raise Killed"
    assert_as_alone(functools.partial(train, layer=lambda _: Shift(shape), inside=inside, before=before), arrivals=[7, 10])


def test_a_checkpoint_does_not_round_a_buffer_that_began_with_integers():
    def layer(_):
        shift = Shift()
        shift.value = torch.ones(3, 8, dtype=torch.int64)
        return shift

    assert_as_alone(functools.partial(train, layer=layer, inside="model[1].value = model[1].value * 0.9"), arrivals=[4])


def test_an_update_may_make_a_vector_infinite(script):
    outcome = script("""
        import torch, ringrun
        model = torch.nn.Linear(2, 2)
        model.register_buffer("limits", torch.zeros(2))
        replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.1))
        for x in replica.batches(torch.utils.data.DataLoader(torch.ones(4, 2), 4), steps=3):
            if replica.backward(model(x).mean()):
                replica.step()
                if replica.steps == 1:
                    model.limits[0] = -torch.inf
        replica.save(lambda: torch.save({"limits": model.limits}, "result.pt"))
    """).run(peers=1)
    assert outcome.result["limits"].tolist() == [-math.inf, 0], outcome.output


@pytest.mark.parametrize("when", ["True", "step == 5"])
def test_a_buffer_from_own_rows_is_refused(when):
    script = functools.partial(train, inside=f"if {when}: model[1].value.lerp_(x.mean(0), 0.01)")
    run = Run(script)
    assert_refused(run, "1.value")
    assert_refused(run, "replica.sums")
    assert not Run(functools.partial(script, average_buffers=True)).errors


def test_one_peer_may_set_a_buffer_from_its_rows():
    script = functools.partial(train, layer=lambda _: Shift().double(), inside="model[1].value.lerp_(x.mean(0), 0.01)")
    run = assert_as_alone(script, peers=1)
    assert_as_alone(script, peers=1, checkpoint=run.checkpoints[5])


def test_a_buffer_may_differ_by_rounding():
    assert not Run(functools.partial(train, inside="model[1].value *= 1 + 1e-8 * number")).errors


def test_a_non_persistent_buffer_from_own_rows_is_refused():
    run = Run(functools.partial(train, layer=lambda _: Shift(persistent=False), inside="model[1].value += x.mean(0)"))
    assert_refused(run, "the buffer 1.value [8] differs between the peers")


class Writer(nn.Module):
    """Runs statements on its non-persistent buffer in each forward pass."""

    def __init__(self, statements):
        super().__init__()
        self.statements = statements
        self.register_buffer("kept", torch.zeros(24, 8), persistent=False)

    def forward(self, x):
        names = {"self": self, "rows": x.detach(), "n": len(x), "shift": 0, "torch": torch}
        exec(self.statements, names)
        return x + names["shift"]


@pytest.mark.versions
@pytest.mark.parametrize(
    "statements",
    [
        "self.kept = rows",
        pytest.param(
            "self.kept[:n] = rows; shift = self.kept[:n].tanh()",
            marks=pytest.mark.skipif(torch.__version__ < "2", reason="needs torch 2, whose modes see indexing"),
        ),
        "self.kept[:n, :4].copy_(rows[:, :4]); shift = self.kept[:n, :4].sum(1, keepdim=True)",
        "shift = torch.sin(rows, out=self.kept[: n * (self.kept.shape[1] // 8)]) / 2",
    ],
)
def test_scratch_memory_may_differ(statements):
    assert_as_alone(functools.partial(train, layer=lambda _: Writer(statements)), arrivals=[5])


@pytest.mark.versions
@pytest.mark.parametrize(
    "statements",
    [
        "self.kept.lerp_(rows.mean(0), 0.1)",
        "self.kept = 0.9 * self.kept + rows.mean(0)",
    ],
)
def test_a_buffer_that_carries_own_rows_to_the_next_pass_is_refused(statements):
    assert_refused(Run(functools.partial(train, layer=lambda _: Writer(statements))), "the buffer 1.kept [24, 8] differs")


@pytest.mark.versions
@pytest.mark.parametrize(
    "statements",
    ["self.kept[:n] = rows; shift = self.kept.mean(0)", "shift = self.kept.mean(0); self.kept.copy_(rows.mean(0))"],
)
def test_a_buffer_through_which_rows_affect_each_other_keeps_batches_whole(statements):
    assert_as_alone(functools.partial(train, layer=lambda _: Writer(statements)))


@pytest.mark.long
@pytest.mark.skipif(not hasattr(nn.Module, "compile"), reason="needs torch 2")
def test_scratch_memory_of_a_compiled_model_may_differ(script):
    outcome = script("""
        import torch, ringrun
        class Layer(torch.nn.Linear):
            def forward(self, x):
                self.last.copy_(x.mean(0))
                return super().forward(x)

        torch.manual_seed(0)
        model = Layer(8, 1)
        model.register_buffer("last", torch.zeros(8), persistent=False)
        model.compile(backend="eager")
        replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.1))
        for x in replica.batches(torch.utils.data.DataLoader(torch.randn(32, 8), 8), steps=5):
            if replica.backward(model(x).square().mean()):
                replica.step()
    """).run()
    assert outcome.status == 0, outcome.output


class Counted(nn.Identity):
    count = 0

    def get_extra_state(self):
        return {"count": self.count}

    def set_extra_state(self, state):
        self.count = state["count"]


@pytest.mark.parametrize(
    "changes, cause",
    [
        ({"inside": "model[1].count += x.sum().item()"}, "1._extra_state differs between the peers"),
        ({"before": "model[1].count += 1"}, "the forward pass changes 1._extra_state"),
    ],
)
def test_extra_state_that_depends_on_the_peers_is_refused(changes, cause):
    assert_refused(Run(functools.partial(train, layer=lambda _: Counted(), **changes)), cause)


def test_a_newcomer_whose_extra_state_differs_leaves_alone():
    script = functools.partial(train, layer=lambda _: Counted(), inside="model[1].count += 1 + (number == 2)")
    run = Run(script, arrivals=[2])
    assert len(run.errors) == 1 and len(run.results) == 2


@pytest.mark.parametrize("persistent", [False, True])
def test_all_peers_get_one_random_buffer(persistent):
    assert_as_alone(functools.partial(train, layer=lambda number: Shift((3, 8), persistent, number)), arrivals=[4])


def test_a_large_constant_is_compared_instead(monkeypatch):
    monkeypatch.setattr(unlisted, "CONSTANT_BYTES", 1000)
    run = assert_as_alone(functools.partial(train, layer=lambda _: Shift((100, 100), False)), arrivals=[4])
    assert len(run.checkpoints[6][-1]) < 100 * 100 * 8

    unseeded = functools.partial(train, layer=lambda number: Shift((100, 100), False, number))
    assert_refused(Run(unseeded), "the buffer 1.value differs")


class Rotary(nn.Module):
    """Rebuilds its table for more rows, or if is_exact for any other number of rows."""

    def __init__(self, length, is_exact):
        super().__init__()
        self.is_exact = is_exact
        self.length = 0
        if length:
            self.build(length)

    def build(self, length):
        self.length = length
        self.register_buffer("table", torch.ones(1, 8).expand(length, 8), persistent=False)

    def forward(self, x):
        if len(x) > self.length or (self.is_exact and len(x) != self.length):
            self.build(len(x))
        return x + (self.table if self.is_exact else self.table[: len(x)])


@pytest.mark.parametrize("is_exact", [False, True])
@pytest.mark.parametrize("length", [0, 2, 6])
def test_caches_follow_the_rows_of_each_peer(length, is_exact):
    inside = "with torch.inference_mode(): step % 3 or model(X[: 7 + (step + 5 * number) % 9])"
    script = functools.partial(train, layer=lambda _: Rotary(length, is_exact), inside=inside)
    run = assert_as_alone(script, peers=3, faults=0.15, seed=length)
    assert_as_alone(script, checkpoint=run.checkpoints[6])


@pytest.mark.versions
def test_a_module_of_torchscript():
    trace = getattr(torch.jit, "trace", lambda module, _: module)  # only older versions of torch have it
    script = functools.partial(train, layer=lambda _: trace(Shift(), X), inside="model[1].value.mul_(0.9)")
    assert_as_alone(script, arrivals=[4])


class Opaque(nn.Identity):
    def get_extra_state(self):
        return io.BytesIO()

    def set_extra_state(self, state):
        pass


def test_extra_state_that_cannot_be_stored_is_named(capfd):
    assert_as_alone(functools.partial(train, layer=lambda _: Opaque()), arrivals=[4])
    assert "1._extra_state cannot be stored" in capfd.readouterr().err


# The structure.


@pytest.mark.parametrize(
    "change, name",
    [
        ("prune.l1_unstructured(model[0], 'weight', 0.5)", "0.weight_orig"),
        ("model[2] = nn.Sigmoid()", "(the module 2)"),
        ("model[3].bias = nn.Parameter(torch.ones(1).double(), requires_grad=False)", "3.bias"),
    ],
)
def test_a_changed_structure_trains_on_but_is_not_restored(change, name, capfd):
    script = functools.partial(train, inside=f"if step == 3: {change}")
    run = assert_as_alone(script)
    assert name in capfd.readouterr().err

    for step in (3, "last"):
        assert_refused(Run(script, checkpoint=run.checkpoints[step]), name)


@pytest.mark.parametrize("change", ["prune.l1_unstructured(model[0], 'weight', 0.5)", "model[2] = nn.Sigmoid()"])
def test_a_changed_structure_reaches_no_checkpoint(change, monkeypatch):
    monkeypatch.setenv("RINGRUN_CHECKPOINT_DIR", "saved")
    run = Run(functools.partial(train, inside=f"if step == 3: {change}"))
    assert_refused(run, "prune.identity")
    assert max(run.checkpoints) == 2

    # Every process makes the first of these changes, and no update follows the second.
    assert not Run(functools.partial(train, before=f"if step == 1: {change}")).errors
    assert not Run(functools.partial(train, inside=f"if step == 12: {change}")).errors


def test_a_script_may_repeat_its_change_in_a_new_process():
    assert_as_alone(functools.partial(train, before="if step > 3: model[2] = nn.Sigmoid()"), arrivals=[6])


def test_pruning_that_was_prepared_is_restored():
    inside = "if step == 3: prune.l1_unstructured(model[1], 'weight', 0.5)"
    script = functools.partial(train, layer=lambda _: prune.identity(nn.Linear(8, 8), "weight"), inside=inside)
    assert_as_alone(script, arrivals=[6])


def test_an_evaluation_after_pruning_is_made_permanent():
    def script(number):
        names = train(number, layer=lambda _: prune.l1_unstructured(nn.Linear(8, 8), "weight", 0.5))
        model = names["model"]
        prune.remove(model[1], "weight")
        return {"output": torch.cat(names["replica"].gather(model, DataLoader(X, 6)))}

    assert_as_alone(script)


@pytest.mark.parametrize(
    "changes, cause",
    [
        ({"inside": "model[3] = nn.Linear(8, 1); optimizer.param_groups[0]['params'][2] = model[3].weight"}, "3.weight"),
        ({"inside": "del model[1].value"}, "the buffer 1.value was removed"),
        ({"before": "model[3].weight.data.mul_(0.9)"}, "the parameter 3.weight has changed outside of an update"),
        ({"inside": "p = model[0].bias; array = p.data.numpy(); p.data = p.data * 2"}, "memory of 0.bias"),
    ],
)
def test_refusals(changes, cause):
    with pytest.raises(ringrun.Error, match=cause):
        raise Run(functools.partial(train, **changes)).errors[0]


# The memory of the weights.


@pytest.mark.versions
@pytest.mark.parametrize("tensor", ["model[0].weight", "model[1].value"])
def test_a_replaced_tensor_keeps_its_values(tensor):
    inside = f"""
p = {tensor}
if step == 3:
    kept.update(earlier=p.data, row=p.data[1])
    p.data = p.data * 2
if step == 9:
    kept["row"].zero_()
    p.data = kept["earlier"]
"""
    assert_as_alone(functools.partial(train, layer=lambda _: Shift((3, 8)), inside=inside), arrivals=[6, 10])


@pytest.mark.parametrize("change", ["a.data, b.data = b.data, a.data", "a.data = a.data.T", "b.data = a.data"])
def test_weights_may_exchange_their_memory(change):
    inside = f"a, b = model[0].weight, model[1].weight\nif step == 3: {change}"
    assert_as_alone(functools.partial(train, layer=lambda _: nn.Linear(8, 8), inside=inside), arrivals=[6])


class Vandal(TensorDataset):
    def __getitem__(self, index):
        for tensor in self.tensors:
            tensor.data.zero_()
        return os.getpid()


def test_the_worker_of_a_loader_writes_to_its_own_copy():
    loader = "DataLoader(Vandal(model[0].weight, model[1].value), 8, num_workers=1, multiprocessing_context='fork')"
    assert_as_alone(functools.partial(train, layer=lambda _: Shift((8, 8)), inside=f"step != 3 or list({loader})"), peers=1)


FORKING = """
    import os, torch, ringrun

    torch.manual_seed(0)
    model = torch.nn.Linear(64, 64)
    model.bias.requires_grad_(False)
    model.register_buffer("table", torch.ones(4, 64))
    optimizer = torch.optim.AdamW(model.parameters())

    def fork_and_wait(tensors):
        copies = [each.clone() for each in tensors]
        reader, writer = os.pipe()
        if child := os.fork():
            return child, writer

        os.close(writer)
        os.read(reader, 1)
        has_snapshot = all(map(torch.equal, tensors, copies))
        for each in tensors:
            each.zero_()
        os._exit(0 if has_snapshot else 1)

    replica = ringrun.Replica(model, optimizer)
    for x in replica.batches(torch.utils.data.DataLoader(torch.randn(8, 64), 8), steps=10):
        if replica.backward((model(x) + model.table.mean()).square().mean()):
            if replica.steps == 6:
                moments = optimizer.state[model.weight].values()
                child, writer = fork_and_wait([*model.state_dict().values(), *moments, model.weight.grad])
            if replica.steps == 8:
                os.close(writer)
                assert os.waitpid(child, 0)[1] == 0
            replica.step()
            model.table.mul_(0.9)
    replica.save(lambda: torch.save(model.state_dict(), "result.pt"))
"""


@pytest.mark.parametrize("mode, fault", [("off", ""), ("always", ""), ("always", "lose 3")])
def test_a_child_has_a_model_of_its_own(script, mode, fault):
    script = script(FORKING)
    want = script.one_process()
    assert_same(script.run(options=f"-host-model {mode} -restart never", fault=fault), want)
