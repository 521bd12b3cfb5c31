"""Loops and losses that the generator in habits.py does not write."""

import importlib.util

import pytest
import torch
from harness import assert_refused, assert_same

long = pytest.mark.long

CODEBOOK = """
    class Codebook(nn.Module):
        def __init__(self):
            super().__init__()
            self.register_buffer("codes", torch.randn(4, 8))
        def forward(self, h):
            nearest = F.one_hot(torch.cdist(h, self.codes).argmin(1), 4).to(h)
            result = h + (nearest @ self.codes - h).detach()
            with torch.no_grad():
                self.codes.lerp_(nearest.T @ h / nearest.sum(0).clamp(min=1)[:, None], 0.1)
            return result
    model = nn.Sequential(nn.Linear(6, 8), Codebook(), nn.Linear(8, 3))
"""

RIGHT = {
    "continue with clipping": dict(
        first="if x.max() > 2.7: continue",
        update="""
            optimizer.zero_grad()
            loss.backward()
            nn.utils.clip_grad_norm_(model.parameters(), 0.1)
            optimizer.step()
        """,
    ),
    "continue in the first batch": dict(first="if i == 0: continue"),
    "continue at a loss that is not finite": dict(
        before='X[17] = float("nan")', loss="loss = F.cross_entropy(model(x), y)\nif not loss.isfinite(): continue"
    ),
    "continue at a single sample": dict(first="if len(x) < 3: continue"),
    "break in each epoch": dict(last="if i == 4: break"),
    "codebook": dict(model=CODEBOOK),
    "contrastive": dict(loss="loss = F.cross_entropy(model(x) @ model(x + 1).T, torch.arange(len(x)))"),
    "root of a mean": dict(loss="loss = F.mse_loss(model(x), x[:, :3]).sqrt()"),
    "dice": dict(loss="p = model(x).sigmoid()[:, 0]\nloss = 1 - 2 * (p * y).sum() / (p.sum() + y.sum())"),
    "inputs that are scaled by the batch": dict(first="x = (x - x.mean(0)) / x.std()"),
    "weights that add up to one": dict(
        loss="w = (y + 1) / (y + 1).sum()\nloss = (F.cross_entropy(model(x), y, reduction='none') * w).sum()"
    ),
    "division before the sum": dict(loss="loss = (F.cross_entropy(model(x), y, reduction='none') / len(x)).sum()"),
    "label smoothing": dict(
        loss="loss = F.cross_entropy(model(x), y, torch.tensor([1.0, 5, 9]), ignore_index=0, label_smoothing=0.1)"
    ),
    "stated weight": dict(loss="loss = F.cross_entropy(model(x), y, torch.tensor([1.0, 2, 3]))\nring.weigh((y + 1).sum())"),
    "closure": dict(
        loss="",
        update="""
            def closure():
                optimizer.zero_grad()
                loss = F.cross_entropy(model(x), y)
                loss.backward()
                return loss
            optimizer.step(closure)
        """,
    ),
    "gradient penalty": dict(
        loss="""
            x = x.clone().requires_grad_()
            out = model(x)
            (slope,) = torch.autograd.grad(out.sum(), x, create_graph=True)
            loss = F.cross_entropy(out, y) + (slope.norm(dim=1) - 1).square().mean()
        """
    ),
    "micro batches": dict(
        loss="",
        update="""
            optimizer.zero_grad()
            for part, labels in zip(x.chunk(2), y.chunk(2)):
                (F.cross_entropy(model(part), labels, reduction="sum") / len(x)).backward()
            optimizer.step()
        """,
    ),
    "plateau of the training loss": dict(
        setup="plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, patience=0, threshold=0.5)\ntotal = 0",
        last="total += loss.item()",
        evaluate="plateau.step(total)\ntotal = 0",
    ),
    "counter of a class": dict(
        setup="class Progress:\n    steps = 0",
        first='Progress.steps += 1\noptimizer.param_groups[0]["lr"] = Progress.steps / 200',
    ),
    "best weights": dict(
        setup="import copy\nbest, kept = 0.0, None",
        evaluate="""
            with torch.no_grad():
                score = F.cross_entropy(model(X), Y).item()
            if score > best:
                best, kept = score, copy.deepcopy(model.state_dict())
        """,
        after="model.load_state_dict(kept)",
    ),
    "first batch for a look": dict(setup="example, _ = next(iter(loader))\nmodel(example)"),
    "shard": dict(loader="loader = ring.loader(DataLoader(data, batch_size=16, shuffle=True), shard=4)"),
}

REFUSED = {
    "test of the length": (dict(batches="for x, y in loader:  # culprit", first="if len(x) != 16: continue"), "drop_last"),
    "cycle": (dict(batches="for x, y in itertools.islice(itertools.cycle(loader), 9):  # culprit"), "steps=N"),
    "losses of several batches": (
        dict(setup="total = 0", update="total += loss\nif i % 2:\n    total.backward()  # culprit\n    total = 0"),
        "backward for each batch",
    ),
    "a layer after join": (
        dict(
            setup="model[2] = nn.Linear(8, 3)\noptimizer = torch.optim.Adam(model.parameters())",
            update="loss.backward()\noptimizer.step()  # culprit",
        ),
        "create all layers first",
    ),
    "break on one peer": (
        dict(batches="for i, (x, y) in enumerate(loader):  # culprit", last="if ring.rank and i == 2: break"),
        "values that are the same on all peers",
    ),
}


@pytest.mark.parametrize("name", RIGHT)
@long
def test_as_one_process(usual, name):
    train = usual(**RIGHT[name])
    want = train.one_process()
    assert_same(train.run(peers=0), want)
    assert_same(train.survive("kill 8"), want)
    assert_same(train.survive("stop 16"), want)


@pytest.mark.parametrize("name", REFUSED)
def test_refused(usual, name):
    changes, remedy = REFUSED[name]
    train = usual(**changes)
    assert_refused(train, train.run(), remedy)


def test_a_dimension_that_has_the_size_of_a_part_by_chance(usual):
    train = usual(loss="w = model[0].weight * 1\nloss = F.cross_entropy(model[2](F.linear(x, w - w.mean(0))), y)")
    want = train.one_process()
    outcome = train.run()
    assert_same(outcome, want)
    assert "whole batches" not in outcome.output, outcome.output


CHUNKS = {
    "by next": """
        for epoch in range(4):
            batches = iter(loader)
            for count in (3, 3, 1):
                chunk = [next(batches) for _ in range(count)]
                for batch in chunk:
                    x, y = batch
                    out = model(x)
                    F.cross_entropy(out, y).backward()
                optimizer.step()
                optimizer.zero_grad()
    """,
    "one behind": """
        def learn(x, y):
            F.cross_entropy(model(x), y).backward()
            optimizer.step()
            optimizer.zero_grad()
        for epoch in range(4):
            earlier = None
            for x, y in loader:
                if earlier is not None:
                    learn(*earlier)
                earlier = x.clone(), y.clone()
            learn(*earlier)
    """,
    "in a queue": """
        for epoch in range(4):
            batches = iter(loader)
            queue = [next(batches), next(batches), next(batches)]
            while queue:
                x, y = queue.pop(0)
                queue.extend(itertools.islice(batches, 1))
                F.cross_entropy(model(x), y).backward()
                optimizer.step()
                optimizer.zero_grad()
    """,
    "by a prefetcher": """
        class Prefetcher:
            def __init__(self, loader):
                self.batches = iter(loader)
                self.coming = next(self.batches)
            def next(self):
                fetched = next(self.batches, (None, None))
                batch = self.coming
                self.coming = fetched
                return batch
        for epoch in range(4):
            prefetcher = Prefetcher(loader)
            x, y = prefetcher.next()
            while x is not None:
                F.cross_entropy(model(x), y).backward()
                optimizer.step()
                optimizer.zero_grad()
                x, y = prefetcher.next()
    """,
    "by append": """
        for epoch in range(4):
            chunk = []
            for i, batch in enumerate(loader):
                chunk.append(batch)
                if len(chunk) == 2 or i == len(loader) - 1:
                    for x, y in chunk:
                        F.cross_entropy(model(x), y).backward()
                    optimizer.step()
                    optimizer.zero_grad()
                    chunk = []
    """,
}


@pytest.mark.parametrize("name", CHUNKS)
@long
def test_several_batches_at_once(usual, name):
    train = usual(loop=CHUNKS[name])
    want = train.one_process()
    for fault in ("", "crash 10", "crash 13", "raise 8"):
        assert_same(train.survive(fault), want)

    outcome = train.survive("kill 9")
    if "cannot repeat a batch" not in outcome.output or outcome.status:
        assert_same(outcome, want)


@long
def test_death_in_a_loop_that_cannot_repeat_a_batch(usual):
    train = usual(batches="for i, (x, y) in zip(range(7), loader):  # culprit")
    want = train.one_process()
    outcome = train.survive("lose 9")
    assert outcome.status == 0 and "8 of its samples move into a later batch" in outcome.output, outcome.output

    strict = "-on-divergence stop -checkpoint saved"
    assert_refused(train, train.survive("lose 9", options=strict), "start the run again")
    assert_same(train.run(options=strict), want)


def test_observers_of_quantization(usual):
    train = usual(
        before="""
            model.qconfig = torch.ao.quantization.get_default_qat_qconfig()
            torch.ao.quantization.prepare_qat(model, inplace=True)
        """
    )
    train.env["DTYPE"] = "float32"
    want = train.one_process()
    assert_same(train.survive("kill 8"), want, 1e-4)


# On a machine without a GPU, torch.compile of torch 2.16 for CUDA pretends to have some. If autograd is first used after
# that, it starts threads for them, which sometimes abort the process, also without ringrun.
START_AUTOGRAD = "(lambda x: torch.autograd.grad(x + 1, x))(torch.ones(1, requires_grad=True))"


@pytest.mark.skipif(not hasattr(torch, "compile"), reason="needs torch 2")
@pytest.mark.parametrize("where", ["before", "setup"])
@long
def test_compiled_model(usual, where):
    train = usual(**{where: START_AUTOGRAD + '; model = torch.compile(model, backend="aot_eager")'})
    want = train.one_process()
    assert_same(train.survive("kill 8"), want)


@pytest.mark.skipif(not hasattr(torch, "compile"), reason="needs torch 2")
@long
def test_compiled_step(usual):
    train = usual(
        before=START_AUTOGRAD,
        setup="""
            @torch.compile(backend="aot_eager")
            def step(x, y):
                optimizer.zero_grad()
                F.cross_entropy(model(x), y).backward()
                optimizer.step()
        """,
        loss="",
        update="step(x, y)",
    )
    want = train.one_process()
    assert_same(train.run(), want)


@pytest.mark.skipif(not importlib.util.find_spec("transformers"), reason="needs transformers")
@pytest.mark.parametrize("fault", ["", "stop 9"])
@long
def test_trainer_with_accumulation(usual, fault):
    train = usual(
        loop="""
            import transformers
            class Trainer(transformers.Trainer):
                def get_train_dataloader(self):
                    return loader
                def compute_loss(self, model, inputs, **options):
                    return F.cross_entropy(model(inputs["x"]), inputs["y"])
            arguments = transformers.TrainingArguments(
                "out", num_train_epochs=3, gradient_accumulation_steps=2, use_cpu=True, report_to=[], save_strategy="no"
            )
            Trainer(model, arguments, train_dataset=data, optimizers=(optimizer, None)).train()
        """,
        before='data = [{"x": x, "y": y} for x, y in data]',
    )
    want = train.one_process()
    assert_same(train.survive(fault), want)


@pytest.mark.parametrize(
    "parts",
    [
        {"first": 'if epoch or i >= 4: seen["steps"] += 1'},
        {"last": 'F.cross_entropy(model(x), y).backward()\noptimizer.step()\nif epoch or i >= 4: seen["steps"] += 1'},
    ],
    ids=["before the pass", "after a second pass"],
)
def test_a_repeated_step_in_which_a_value_changes_for_the_first_time(usual, parts):
    train = usual(
        setup='seen = {"steps": 0}',
        save='ring.save(lambda: torch.save({**model.state_dict(), **seen}, "result.pt"))',
        **parts,
    )
    assert_same(train.survive("lose 4+1" if "last" in parts else "lose 4"), train.one_process())


@pytest.mark.parametrize("zeros", ["torch.zeros(5)", "torch.zeros(5).numpy()"])
def test_a_repeated_step_that_changes_an_array_before_its_pass(usual, zeros):
    train = usual(
        setup=f"noise = {zeros}",
        first="noise[i % 5] += 0.1",
        loss="loss = F.cross_entropy(model(x + noise.sum()), y)",
    )
    assert_same(train.survive("lose 12"), train.one_process())


@pytest.mark.parametrize("update", ["k.data.lerp_(q.data, 0.2)", "k.data = 0.8 * k.data + 0.2 * q.data"])
def test_a_repeated_step_that_updates_a_momentum_encoder_before_its_pass(usual, update):
    train = usual(
        setup="keys = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3)).requires_grad_(False)",
        first=f"for k, q in zip(keys.parameters(), model.parameters()):\n    {update}",
        loss="loss = F.cross_entropy(model(x) + keys(x), y, reduction='sum') / len(x)",
    )
    assert_same(train.survive("lose 12"), train.one_process())
