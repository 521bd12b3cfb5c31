"""Scripts for horovodrun. TEST_HOROVOD may name the Python of an environment with Horovod and mpiexec, to compare with."""

import json
import os
import random
from pathlib import Path

import pytest
import torch
from launching import UNCHANGED, Launch, ringrun, write_script

from ringrun.integrations.horovod import negotiation
from ringrun.integrations.horovod.negotiation import JOIN, Negotiation, Wish

long = pytest.mark.long
REAL = os.environ.get("TEST_HOROVOD", "")
with_horovod = pytest.mark.skipif(not REAL, reason="TEST_HOROVOD is not set")

START = "import horovod.torch as hvd\nhvd.init(); rank = hvd.rank()"


def horovod(folder, ranks, *command):
    return Launch(folder, Path(REAL).with_name("mpiexec"), "-hosts", "127.0.0.1", "-n", ranks, REAL, *command)


@pytest.mark.parametrize("options", ["-np 2 -H localhost:2 --gloo", "-np 3 -transport tcp"])
@pytest.mark.versions
def test_horovod_calls(tmp_path, options):
    ringrun(tmp_path, options, UNCHANGED / "horovod_calls.py").ends().until("join is right")


@long
@with_horovod
@pytest.mark.parametrize("ranks", [2, 3])
def test_horovod_passes_the_same_checks(tmp_path, ranks):
    horovod(tmp_path, ranks, UNCHANGED / "horovod_calls.py").ends()


@long
@with_horovod
@pytest.mark.parametrize("ranks, compression", [(2, "none"), (2, "fp16"), (3, "none")])
def test_the_model_of_horovod(tmp_path, ranks, compression):
    command = UNCHANGED / "horovod_train.py", "--compression", compression
    want = horovod(tmp_path / "want", ranks, *command).ends().model()
    got = ringrun(tmp_path / "got", f"-np {ranks}", REAL, *command).ends().model()
    torch.testing.assert_close(got, want, rtol=0, atol=1e-3 if compression == "fp16" else 1e-5)


def test_batch_norm_timeline_and_a_second_init(tmp_path):
    body = """
        hvd.shutdown()
        assert not hvd.is_initialized()
        hvd.init(process_sets=[hvd.ProcessSet([1])])
        hvd.start_timeline("timeline.json")

        torch.manual_seed(0)
        x, y = torch.randn(2, 7, 3, 4)
        own = slice(2, 7) if rank else slice(2)
        whole, part = x.clone().requires_grad_(), x[own].requires_grad_()
        plain, shared = torch.nn.BatchNorm1d(3), hvd.SyncBatchNorm(3)
        plain(whole).backward(y)
        shared(part).backward(y[own])
        torch.testing.assert_close(part.grad, whole.grad[own])
        torch.testing.assert_close(hvd.allreduce(shared.weight.grad, op=hvd.Sum), plain.weight.grad)
        torch.testing.assert_close(shared.state_dict(), plain.state_dict())
        torch.save(shared, f"whole-{rank}.pt")
    """
    ringrun(tmp_path, "-n 2", write_script(tmp_path, body, START)).ends()
    assert [event["name"] for event in json.loads((tmp_path / "timeline.json").read_text())].count("ALLREDUCE") == 3


@pytest.mark.versions
def test_layers_that_are_thawed_or_added_are_summed(tmp_path):
    body = """
        def train(is_distributed, has_names=False):
            torch.manual_seed(0)
            thawed, added, head = model = torch.nn.Sequential(*(torch.nn.Linear(3, 3) for _ in range(3)))
            model[:2].requires_grad_(False)
            optimizer = torch.optim.SGD([*thawed.parameters(), *head.parameters()], 0.1, weight_decay=0.1)
            if is_distributed:
                optimizer = hvd.DistributedOptimizer(optimizer, model.named_parameters() if has_names else None)

            for step, x in enumerate(torch.randn(8, 4, 3)):
                thawed.requires_grad_(2 <= step < 6)
                if step == 4:
                    optimizer.add_param_group({"params": added.requires_grad_().parameters()})
                optimizer.zero_grad(set_to_none=True)
                model(x[rank::2] if is_distributed else x).square().mean().backward()
                optimizer.step()
            return model.state_dict()

        for has_names in True, False:
            torch.testing.assert_close(train(True, has_names), train(False))
    """
    ringrun(tmp_path, "-n 2", write_script(tmp_path, body, START)).ends()


def test_different_calls(tmp_path):
    body = "if rank == 0: hvd.allreduce(torch.ones(1), name='loss')\nhvd.barrier()"
    run = ringrun(tmp_path, "-n 2", write_script(tmp_path, body, START)).ends(1)
    run.until("rank 0 is at allreduce 'loss' at train.py:4, and rank 1 is at barrier at train.py:5")


@pytest.mark.parametrize("victim", [0, 1])
def test_elastic_ranks_go_on_and_take_a_newcomer(tmp_path, victim):
    body = f"""
        model = torch.nn.Embedding(48, 1)
        torch.nn.init.zeros_(model.weight)
        model.requires_grad_({victim} == 0)
        optimizer = hvd.DistributedOptimizer(torch.optim.SGD(model.parameters(), 1), op=hvd.Sum)
        model.requires_grad_()

        @hvd.elastic.run
        def train(state):
            print("begins at", state.sampler.processed_num, "with", hvd.size())
            for i, batch in enumerate(torch.utils.data.DataLoader(range(48), 2, sampler=state.sampler)):
                optimizer.zero_grad()
                model(batch).sum().backward()
                if i == 3 and os.environ["RANK"] == "{victim}":
                    os.kill(os.getpid(), 9)
                optimizer.step()
                state.sampler.record_batch(i, 2)
                if state.sampler.processed_num % 8 == 0:
                    state.commit()
                while hvd.size() == 1 and state.sampler.processed_num == 24:
                    time.sleep(0.05)
                    state.check_host_updates()

        train(hvd.elastic.TorchState(model, optimizer, sampler=hvd.elastic.ElasticSampler(range(48))))
        print("each sample once:", bool((model.weight == -1).all()))
    """
    run = ringrun(tmp_path, "-np 2 --min-np 1 --max-np 2", write_script(tmp_path, body, START)).ends()
    assert "begins at 8" in run.output and run.output.count("each sample once: True") == 2, run.output


def test_elastic_run_fails_if_only_a_newcomer_is_left(tmp_path):
    body = """
        @hvd.elastic.run
        def train(state):
            if os.environ["RANK"] == "1":
                os.kill(os.getpid(), 9)
            hvd.allreduce(torch.ones(1))
            print("rank", hvd.rank(), "is process", os.getpid())
            time.sleep(600)

        train(hvd.elastic.ObjectState())
    """
    run = ringrun(tmp_path, "-np 2 --min-np 1 -restart 1", write_script(tmp_path, body, START))
    run.until("p2 is joining|p2 joined")
    os.kill(run.pid_of(0), 9)
    run.ends(1).until("all ranks that had the training state are gone")


def test_negotiation_decides_alike_in_any_order(monkeypatch):
    monkeypatch.setattr(negotiation, "MESSAGE_BYTES", 100)
    for seed in range(200):
        chance = random.Random(seed)
        ranks = list(range(chance.randint(1, 4)))
        tables = [Negotiation(ranks) for _ in ranks]
        counts = [chance.randint(0, 8) for _ in ranks]
        plans = [
            [Wish(JOIN, JOIN, "", {}), *(Wish(str(i), "allreduce", "", {}) for i in chance.sample(range(n), n))]
            for n in counts
        ]

        decided = {}
        while JOIN not in decided:
            for table, plan in zip(tables, plans):
                for _ in range(chance.randint(0, len(plan))):
                    table.ask(plan.pop())
            messages = [table.message(None if plan else JOIN) for table, plan in zip(tables, plans)]
            first, *others = (table.receive(messages) for table in tables)

            assert all(other == first for other in others), seed
            assert not any(decision.error or decision.name in decided for decision in first), seed
            decided.update((decision.name, sorted(decision.wishes)) for decision in first)

        want = {str(i): [rank for rank in ranks if counts[rank] > i] for i in range(max(counts))}
        assert decided == {**want, JOIN: ranks}, seed
