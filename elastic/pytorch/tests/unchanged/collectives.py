"""Checks each call of torch.distributed against what one process computes. It needs three ranks."""

import argparse
import functools
import threading

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.nn.parallel import DistributedDataParallel

dist.init_process_group("gloo")
RANK = dist.get_rank()
RANKS = range(dist.get_world_size())
Op = dist.ReduceOp
INTEGERS = [torch.bool, torch.uint8, torch.int8, torch.int16, torch.int32, torch.int64]
FLOATS = [torch.float16, torch.bfloat16, torch.float32, torch.float64]


def check(function):
    function()
    print(function.__name__, "is right")


def of(rank, count=6, dtype=torch.float32):
    return torch.randint(4, (count,), generator=torch.Generator().manual_seed(rank)).to(dtype)


def equal(got, want):
    torch.testing.assert_close(got, want, rtol=0, atol=0)


@check
def reductions():
    cases = [(Op.SUM, torch.add, [*INTEGERS, *FLOATS, torch.complex64]), (Op.PRODUCT, torch.mul, INTEGERS + FLOATS)]
    cases += [(Op.MIN, torch.minimum, INTEGERS + FLOATS), (Op.MAX, torch.maximum, INTEGERS + FLOATS)]
    cases += [
        (Op.BAND, torch.bitwise_and, INTEGERS),
        (Op.BOR, torch.bitwise_or, INTEGERS),
        (Op.BXOR, torch.bitwise_xor, INTEGERS),
    ]
    for op, function, dtypes in cases:
        for dtype in dtypes:
            for count in (0, 1, 5000):
                x = of(RANK, count, dtype)
                dist.all_reduce(x, op)
                equal(x, functools.reduce(function, [of(rank, count, dtype) for rank in RANKS]))

    x = of(RANK)
    dist.reduce(x, 1, Op.AVG)
    equal(x, sum(map(of, RANKS)) / 3 if RANK == 1 else of(RANK))


@check
def layouts():
    x = of(RANK, 12).view(3, 4)
    dist.all_reduce(x[:, 1])
    equal(x[:, 1], sum(of(rank, 12) for rank in RANKS)[1::4])
    equal(x[:, 0], of(RANK, 12)[::4])

    with torch.inference_mode():
        x = of(RANK)
        dist.all_reduce(x, Op.AVG)
    for x in (of(RANK).to_sparse(), of(RANK).requires_grad_()):
        dist.all_reduce(x)
        equal(x.to_dense(), sum(map(of, RANKS)))


@check
def copies():
    for count in (1, 1_200_000):
        want = [of(rank, count) for rank in RANKS]
        x = of(RANK, count)
        dist.broadcast(x, 2)
        equal(x, want[2])

        parts = [torch.empty(count) for _ in RANKS]
        dist.all_gather(parts, want[RANK])
        equal(parts, want)
        whole = torch.empty(3 * count)
        dist.all_gather_into_tensor(whole, want[RANK])
        equal(whole, torch.cat(want))

        parts = [torch.empty(count) for _ in RANKS] if RANK == 1 else None
        dist.gather(want[RANK], parts, 1)
        dist.scatter(x, parts and parts[::-1], 1)
        equal(x, want[2 - RANK])

        if hasattr(dist, "gather_single"):
            gathered = torch.empty(3, count) if RANK == 1 else None
            dist.gather_single(want[RANK], gathered, 1)
            equal(gathered, torch.stack(want) if RANK == 1 else None)

        dist.reduce_scatter(x, want)
        equal(x, 3 * want[RANK])
        dist.reduce_scatter_tensor(x, whole + RANK, Op.MAX)
        equal(x, want[RANK] + 2)

    # These parts are sent only to their ranks. On one host they need two requests.
    large = torch.arange(3 * 200_001.0).view(3, -1)
    strided = torch.zeros(200_001, 2)[:, 0]
    dist.reduce_scatter(strided, list(large + RANK), Op.MAX, async_op=True).wait()
    equal(strided, large[RANK] + 2)
    in_place = large + RANK
    dist.reduce_scatter_tensor(in_place[RANK], in_place.view(-1), Op.AVG)
    equal(in_place[RANK], large[RANK] + 1)


@check
def all_gather_in_pieces():
    large = torch.arange(3 * 300_001.0).view(3, -1)
    strided = list(torch.zeros(300_001, 3).t())
    dist.all_gather(strided, large[RANK], async_op=True).wait()
    equal(strided, list(large))

    in_place = large * torch.eye(3)[RANK, :, None]
    dist.all_gather_into_tensor(in_place.view(-1), in_place[RANK])
    equal(in_place, large)


@check
def all_to_all():
    parts = [torch.empty(rank + 2 * RANK) for rank in RANKS]
    sent = [of(10 * RANK + rank, RANK + 2 * rank) for rank in RANKS]
    want = [of(10 * rank + RANK, rank + 2 * RANK) for rank in RANKS]
    dist.all_to_all(parts, sent)
    equal(parts, want)

    whole = torch.zeros_like(torch.cat(want))
    dist.all_to_all_single(whole, torch.cat(sent), list(map(len, want)), list(map(len, sent)))
    equal(whole, torch.cat(want))


@check
def objects():
    gathered = [None] * 3
    dist.all_gather_object(gathered, argparse.Namespace(text="x" * 5000 * RANK))
    assert [len(each.text) for each in gathered] == [0, 5000, 10000]

    shared = [RANK, {"x": of(RANK)}]
    dist.broadcast_object_list(shared, 1)
    equal(shared, [1, {"x": of(1)}])

    dist.gather_object(RANK, gathered if RANK == 0 else None)
    dist.scatter_object_list(shared, gathered[::-1])
    assert shared[0] == 2 - RANK


@check
def asynchronous():
    counts = [700_000, *[3] * 1000]
    tensors = [of(RANK, count) for count in counts]
    works = [dist.all_reduce(x, async_op=True) for x in tensors]
    while not works[-1].is_completed():
        pass
    assert works[1].get_future().then(lambda done: done.value()[0] + 1).wait()[0] == tensors[1][0] + 1
    dist.barrier(async_op=True).wait()
    equal(tensors, [sum(of(rank, count) for rank in RANKS) for count in counts])

    # Rank 1 comes to the sum only after a message that rank 0 sends after it.
    x = of(RANK)
    if RANK == 1:
        dist.recv(torch.empty(1), 0)
    work = dist.all_reduce(x, async_op=True)
    if RANK == 0:
        dist.send(torch.ones(1), 1)
    work.wait()
    equal(x, sum(map(of, RANKS)))
    dist.monitored_barrier()


@check
def messages():
    after, before = (RANK + 1) % 3, (RANK - 1) % 3
    x = torch.empty(5_000_000)
    for work in dist.batch_isend_irecv([dist.P2POp(dist.isend, of(RANK, len(x)), after), dist.P2POp(dist.irecv, x, before)]):
        work.wait()
    equal(x, of(before, len(x)))

    x = torch.empty(6)
    sends = [dist.isend(of(tag), after, tag=tag) for tag in (1, 2)]
    for tag in (2, 1):
        assert dist.recv(x, tag=tag) == before
        equal(x, of(tag))
    assert all(work.wait() for work in sends)


@check
def groups():
    def use(ranks, group):
        for _ in range(20):
            x = of(RANK, 3000)
            dist.all_reduce(x, group=group)
            y = of(RANK)
            dist.broadcast(y, ranks[-1], group)
            equal((x, y), (sum(of(rank, 3000) for rank in ranks), of(ranks[-1])))
        done.append(dist.get_backend(group))

    done = []
    made = [(ranks, dist.new_group(ranks)) for ranks in ([0, 2], [1, 2], [1], [0, 1, 2])]
    threads = [threading.Thread(target=use, args=each) for each in made if RANK in each[0]]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert done == ["gloo"] * len(threads)


def train(model, steps):
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    for step in range(steps):
        optimizer.zero_grad()
        model(of(10 * step + RANK, dtype=torch.int64)).square().mean().backward()
        optimizer.step()


@check
def options_of_ddp():
    def weights(hook=(), sparse=False, steps=4, **options):
        torch.manual_seed(RANK)
        model = DistributedDataParallel(nn.Sequential(nn.Embedding(4, 40, sparse=sparse), nn.Linear(40, 40)), **options)
        if hook:
            model.register_comm_hook(*hook)
        with model.join(enable=steps != 4):
            train(model, steps)
        return nn.utils.parameters_to_vector(model.parameters()).detach()

    want = weights()
    for option in ("sparse", "static_graph", "find_unused_parameters", "gradient_as_bucket_view"):
        torch.testing.assert_close(weights(**{option: True}), want)
    torch.testing.assert_close(weights((None, default_hooks.fp16_compress_hook)), want, atol=1e-4, rtol=0)
    low_rank = powerSGD_hook.PowerSGDState(None, 4, start_powerSGD_iter=2), powerSGD_hook.powerSGD_hook
    torch.testing.assert_close(weights(low_rank), want, atol=1e-2, rtol=0)

    uneven = weights(steps=1 + RANK)
    first = uneven.clone()
    dist.broadcast(first, 0)
    equal(uneven, first)


@check
def again():
    dist.destroy_process_group()
    dist.init_process_group("nccl" if not torch.cuda.is_available() else "gloo")
    x = of(RANK)
    dist.all_reduce(x)
    equal(x, sum(map(of, RANKS)))
