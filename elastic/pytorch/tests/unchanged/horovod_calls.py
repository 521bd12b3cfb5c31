"""Checks the calls of horovod.torch with two ranks or more. Horovod 0.28.1 passes these checks too."""

import contextlib
import os

import horovod.torch as hvd
import torch
from torch import nn

os.environ["HOROVOD_DYNAMIC_PROCESS_SETS"] = "1"
hvd.init()
RANK = hvd.rank()
SIZE = hvd.size()
RANKS = range(SIZE)
close = torch.testing.assert_close


def check(function):
    function()
    hvd.join()
    print(function.__name__, "is right")


def of(rank, *shape, dtype=torch.float32):
    return torch.randint(-9, 9, shape or (5, 3), generator=torch.Generator().manual_seed(rank)).to(dtype)


@contextlib.contextmanager
def raises(kind, text=""):
    try:
        yield
    except kind as error:
        assert text in str(error), error
    else:
        raise AssertionError(f"no {kind.__name__}")


@check
def ranks():
    assert (hvd.local_rank(), hvd.local_size(), hvd.cross_rank(), hvd.cross_size()) == (RANK, SIZE, 0, 1)
    assert hvd.global_process_set.ranks == list(RANKS) and hvd.is_initialized()


@check
def allreduce():
    for dtype in (torch.int32, torch.int64, torch.float16, torch.float32, torch.float64):
        terms = torch.stack([of(rank) for rank in RANKS]).double()
        results = {hvd.Sum: terms.sum(0), hvd.Average: terms.mean(0), hvd.Min: terms.amin(0), hvd.Max: terms.amax(0)}
        for op, want in {**results, hvd.Product: terms.prod(0)}.items():
            close(hvd.allreduce(of(RANK, dtype=dtype), op=op), want.to(dtype))

        want = ((terms * 0.5).to(dtype).double().sum(0) * 0.3).to(dtype)
        pair = [of(RANK, dtype=dtype) for _ in range(2)]
        hvd.grouped_allreduce_(pair, op=hvd.Sum, prescale_factor=0.5, postscale_factor=0.3)
        close(pair, [want, want])

    close(hvd.allreduce(torch.tensor(2.0), average=False, compression=hvd.Compression.fp16), torch.tensor(2.0 * SIZE))
    close(hvd.sparse_allreduce_async(of(RANK).to_sparse(), "sparse", hvd.Sum)().to_dense(), sum(map(of, RANKS)))


@check
def adasum():
    if SIZE == 2:
        close(hvd.allreduce(torch.tensor([1.0, RANK]), op=hvd.Adasum), torch.tensor([1.25, 0.75]))


@check
def names_in_any_order():
    handles = {i: hvd.allreduce_async(of(i), name=f"x{i}") for i in range(300)[:: 1 if RANK else -1]}
    while not hvd.poll(handles[7]):
        pass
    for i, handle in handles.items():
        close(hvd.synchronize(handle), of(i))

    for first in RANKS:
        if first == RANK:
            hvd.allreduce_async(of(0), name="twice")
            with raises(ValueError):
                hvd.allreduce_async(of(0), name="twice")
        hvd.barrier()
        if first != RANK:
            hvd.allreduce_async(of(0), name="twice")
        hvd.barrier()


@check
def copies():
    close(hvd.allgather(of(RANK, RANK, 2)), torch.cat([of(rank, rank, 2) for rank in RANKS]))
    close(hvd.grouped_allgather([of(RANK), of(0)])[0], torch.cat(list(map(of, RANKS))))
    close(hvd.broadcast(of(RANK), 1), of(1))
    close(hvd.reducescatter(of(RANK), op=hvd.Sum), sum(map(of, RANKS)).tensor_split(SIZE)[RANK])
    close(hvd.grouped_reducescatter([of(1), of(2)])[1], of(2).tensor_split(SIZE)[RANK])

    rows, counts = hvd.alltoall(of(RANK, SIZE * (RANK + 1), 2), [RANK + 1] * SIZE)
    close(rows, torch.cat([of(rank, SIZE * (rank + 1), 2).chunk(SIZE)[RANK] for rank in RANKS]))
    close(counts, torch.arange(1, SIZE + 1, dtype=torch.int32))

    assert hvd.allgather_object("x" * RANK) == ["x" * rank for rank in RANKS]
    assert hvd.broadcast_object({"rank": RANK}, 1) == {"rank": 1}


@check
def gradients():
    def gradient(function):
        x = of(RANK, SIZE, 2).requires_grad_()
        y = function(x)
        y.backward(torch.full_like(y, RANK))
        return x.grad[:, 0].tolist()

    mean = sum(RANKS) / SIZE
    assert gradient(lambda x: hvd.allreduce(x, op=hvd.Sum)) == [sum(RANKS)] * SIZE
    assert gradient(hvd.allgather) == [mean] * SIZE
    assert gradient(lambda x: hvd.broadcast(x, 1)) == [mean * (RANK == 1)] * SIZE
    assert gradient(hvd.alltoall) == gradient(hvd.reducescatter) == list(RANKS)
    assert gradient(lambda x: hvd.reducescatter(x, op=hvd.Sum)) == [SIZE * rank for rank in RANKS]


@check
def mistakes():
    for function in (hvd.allreduce, hvd.allgather, hvd.alltoall, hvd.reducescatter, lambda x: hvd.broadcast(x, 0)):
        with raises(RuntimeError, "Mismatched"):
            function(of(0, SIZE, 2 + RANK))
        with raises(RuntimeError, "Mismatched"):
            function(of(0, SIZE, dtype=torch.int32 if RANK else torch.float32))
    with raises(RuntimeError, "root rank"):
        hvd.broadcast(of(0), RANK)
    with raises(RuntimeError):
        hvd.reducescatter(of(0), op=hvd.Adasum)
    with raises(ValueError):
        hvd.reducescatter(torch.tensor(1.0))
    for splits in (None, [9] * SIZE, torch.ones(SIZE)):
        with raises(ValueError):
            hvd.alltoall(of(0, SIZE + 1), splits)


@check
def process_sets():
    even = hvd.add_process_set(RANKS[::2])
    odd = hvd.add_process_set(hvd.ProcessSet(RANKS[1::2]))
    own, other = (odd, even) if RANK % 2 else (even, odd)
    assert own.rank() == RANK // 2 and own.included() and not other.included()

    close(hvd.allreduce(of(RANK), op=hvd.Sum, process_set=own), sum(map(of, own.ranks)))
    close(hvd.broadcast(of(RANK), own.ranks[-1], process_set=own), of(own.ranks[-1]))
    with raises(ValueError):
        hvd.allreduce(of(RANK), process_set=other)
    with raises(ValueError, "duplicate"):
        hvd.add_process_set(even.ranks)
    assert hvd.remove_process_set(odd) and hvd.remove_process_set(even) and odd.size() is None


@check
def optimizers():
    for kind in (torch.optim.SGD, torch.optim.Adam, torch.optim.Adagrad, torch.optim.RMSprop):
        torch.manual_seed(RANK)
        heads = nn.ModuleList([nn.Linear(3, 1), nn.Linear(3, 1)])
        optimizer = hvd.DistributedOptimizer(kind(heads.parameters(), 0.1 + RANK), heads.named_parameters())
        hvd.broadcast_parameters(heads.state_dict(), 0)
        hvd.broadcast_optimizer_state(optimizer, 0)
        assert isinstance(optimizer, kind) and optimizer.param_groups[0]["lr"] == 0.1

        optimizer.zero_grad()
        heads[int(RANK == 0)](of(0)).sum().backward()
        with raises(AssertionError):
            optimizer.zero_grad()
        optimizer.step()
        close(heads[1].bias.grad, torch.tensor([5 / SIZE]))
        close(hvd.broadcast(heads[0].weight, 0), heads[0].weight)

    for as_dense in (False, True):
        table = nn.Embedding(SIZE, 2, sparse=True)
        optimizer = hvd.DistributedOptimizer(torch.optim.SparseAdam(list(table.parameters())), sparse_as_dense=as_dense)
        table(torch.tensor([RANK])).sum().backward()
        optimizer.step()
        close(table.weight.grad.to_dense(), torch.full((SIZE, 2), 1 / SIZE))

    with raises(ValueError):
        hvd.DistributedOptimizer(torch.optim.SGD(heads.parameters(), 1), list(heads.named_parameters())[:1])


@check
def elastic_state():
    model = nn.Linear(1, 1)
    nn.init.constant_(model.bias, RANK)
    sampler = hvd.elastic.ElasticSampler(range(6 * SIZE))
    state = hvd.elastic.TorchState(model, torch.optim.SGD(model.parameters(), 1), sampler=sampler, batch=RANK)
    state.sync()

    used = list(sampler)[:2]
    sampler.record_batch(0, 2)
    state.commit()
    state.batch = 9
    nn.init.constant_(model.bias, 9)
    sampler.record_batch(1, 2)

    state.restore()
    assert state.batch == model.bias.item() == 0
    assert sorted(sum(hvd.allgather_object(used + list(sampler)), [])) == list(range(6 * SIZE))


@check
def join():
    if RANK:
        close(hvd.allreduce(of(0, dtype=torch.int32), name="late"), (of(0) * (SIZE - 1) / SIZE).int())
        with raises(RuntimeError):
            hvd.allgather(of(0), name="late")
    assert hvd.join() != 0
