"""Uses every member of a ProcessGroup, its Backend, its Work and its Store, on two ranks.

The members, and the forms of each collective, are read from torch. So this script fails if torch adds one for which it
has no arguments.
"""

import datetime
import functools
import re
from concurrent.futures import ThreadPoolExecutor

import torch
import torch.distributed as dist
from recording import IS_OLDEST, RANK, own, record, save

C10D = torch._C._distributed_c10d
CPU = torch.device("cpu")
TIMEOUT = datetime.timedelta(seconds=200)

# The lengths of the tensors of each collective, in the lists of its full form.
TENSORS = {
    "allreduce broadcast reduce": [[2]],
    "allreduce_coalesced": [[2, 3]],
    "allgather": [[[2, 2]], [2]],
    "allgather_coalesced": [[[2, 3], [2, 3]], [2, 3]],
    "all_gather_single _allgather_base gather_single gather_into_tensor": [4, 2],
    "all_gather_single_coalesced allgather_into_tensor_coalesced": [[4, 6], [2, 3]],
    "gather": [[] if RANK else [[2, 2]], [2]],
    "scatter": [[2], [] if RANK else [[2, 2]]],
    "reduce_scatter": [[2], [[2, 2]]],
    "reduce_scatter_single _reduce_scatter_base": [2, 4],
    "reduce_scatter_single_coalesced reduce_scatter_tensor_coalesced": [[2, 3], [4, 6]],
    "all_to_all_single alltoall_base": [4, 4, [], []],
    "alltoall": [[2, 2], [2, 2]],
    "barrier": [],
}
COLLECTIVES = {name: lengths for names, lengths in TENSORS.items() for name in names.split()}
OPTIONS = {"root": 0, "op": dist.ReduceOp.MAX, "timeout": TIMEOUT}


def members(cls):
    return [name for name in dir(cls) if not name.startswith(("__", "_pybind11"))]


def forms(method):
    """Returns the parameters of each overload as pairs of a name and a type, which may end in a default."""
    signatures = re.findall(r"(?m)^(?:\d\. )?\w+\(self: (.*)\) ->", method.__doc__)
    return [re.findall(r", (\w+): (.*?)(?=, \w+: |$)", signature) for signature in signatures]


def tensors(lengths, scale=1):
    if isinstance(lengths, int):
        return own(lengths) * scale
    return [tensors(each, 2 * scale + i) for i, each in enumerate(lengths)]


def arguments(name, form):
    values = tensors(COLLECTIVES[name])
    if any(isinstance(value, list) and kind.endswith("Tensor") for value, (_, kind) in zip(values, form)):
        values = [value[0] if value else [] for value in values]

    for parameter, kind in form[len(values) :]:
        values.append(getattr(C10D, re.search(r"\w+Options", kind)[0])() if parameter == "opts" else OPTIONS[parameter])
    return values


def call(name, method, form, values, way):
    if way == "with keywords":
        work = method(**{parameter: value for (parameter, _), value in zip(form, values)})
    elif way == "with defaults":
        work = method(*(value for (_, kind), value in zip(form, values) if " = " not in kind))
    elif way == "from a thread":
        with ThreadPoolExecutor() as pool:
            work = pool.submit(method, *values).result()
    else:
        work = method(*values)

    work.wait()
    return None if name == "reduce" and RANK else values  # gloo leaves partial sums on the other ranks


def use_collective(title, cls, owner, name):
    for i, form in enumerate(forms(getattr(cls, name))):
        if IS_OLDEST and name in ("gather", "scatter") and i > 0:
            continue  # that gloo refuses the short form except on the root, which then waits for ever
        for way in ("in order", "with keywords", "with defaults", "from a thread", "from C++"):
            # The binding of the base class makes a virtual call in C++.
            method = functools.partial(getattr(cls, name), owner) if way == "from C++" else getattr(owner, name)
            record(f"{title}.{name}, form {i} {way}", call, name, method, form, arguments(name, form), way)


def message(group, name):
    """Returns the finished Work of a message from each rank to the other, and what has arrived."""
    received = torch.zeros(2)
    sending = group.send([own()], dstRank=1 - RANK, tag=7)
    if name == "recv_anysource":
        receiving = group.recv_anysource([received], 7)
    else:
        receiving = group.recv([received], srcRank=1 - RANK, tag=7)
    sending.wait()
    receiving.wait()
    return sending if name == "send" else receiving, received


def total(group):
    x = own()
    group.allreduce(x).wait()
    return x


def hook(group, when):
    seen = []
    getattr(group, f"register_{when}_hook")(99, lambda call: seen.append(call.name))
    dist.all_reduce(own(), group=group)
    getattr(group, f"unregister_{when}_hook")(99)
    return seen, total(group)


def counted(group):
    before = group._get_sequence_number_for_group()
    total(group)
    return group._get_sequence_number_for_group() - before


# How to use the members that need arguments, or whose result alone says little. A tuple is the arguments.
GROUP_USES = {
    "_add_ephemeral_timeout": (datetime.timedelta(0),),
    "_backend_id": lambda group: group._backend_id(group.GLOO) != 0,
    "_device_types": lambda group: sorted(map(str, group._device_types)),
    "_end_coalescing": (CPU,),
    "_get_backend": lambda group: group._get_backend(CPU).name(),
    "_get_sequence_number_for_group": counted,
    "_id": lambda group: group._id() != 0,
    "_register_backend": lambda group: dist.new_group()._register_backend(torch.device("meta"), group.UCC),
    "_register_on_completion_hook": (print,),
    "_set_default_backend": lambda group: dist.new_group()._set_default_backend(group.UNDEFINED),
    "_set_default_timeout": (TIMEOUT,),
    "_set_group_desc": ("described",),
    "_set_group_name": lambda group: group._set_group_name(group.group_name),
    "_set_group_uid": ("0",),
    "_start_coalescing": (CPU,),
    "abort": lambda _: dist.new_group().abort(),
    "allocate_tensor": lambda backend: backend.allocate_tensor(4, dtype=torch.uint8, device=CPU),
    "allreduce_sparse": lambda backend: backend.allreduce_sparse([own().to_sparse()]).wait(),
    "eager_connect_single_device": (CPU,),
    "get_backend": lambda group: group.get_backend(CPU).name(),
    "merge": lambda backend: backend.merge(dist.HashStore(), backend.options, 0, 1),
    "merge_remote_group": lambda group: group.merge_remote_group(dist.HashStore(), 1),
    "options": lambda backend: (backend.options._timeout, backend.options.backend),
    "reconfigure": lambda group: group.reconfigure(C10D.ReconfigureOptions()),
    "recv": lambda group: message(group, "recv"),
    "recv_anysource": lambda group: message(group, "recv_anysource"),
    "register_abort_hook": (99, print),
    "register_post_hook": lambda group: hook(group, "post"),
    "register_pre_hook": lambda group: hook(group, "pre"),
    "send": lambda group: message(group, "send"),
    "setUsePgForSymmMemRendezvous": (False,),
    "set_timeout": lambda group: (group.set_timeout(2 * TIMEOUT), finished(group.barrier()).timeout),
    "shrink": ([],),
    "shutdown": lambda _: dist.new_group().shutdown(),
    "split": lambda backend: total(backend.split(dist.HashStore(), [RANK], backend.options)),
    "split_group": lambda group: total(group.split_group([RANK])),
    "supports_tensor_alloc": (CPU,),
    "unbox": lambda group: total(group.unbox(group.boxed())),
    "unregister_abort_hook": (99,),
    "unregister_post_hook": (99,),
    "unregister_pre_hook": (99,),
}
WORK_USES = {
    "_get_sequence_number": lambda work: work._get_sequence_number() > 0,
    "get_future": lambda work: work.get_future().wait(),
    "get_future_result": lambda work: work.get_future_result().wait(),
    "unbox": lambda work: isinstance(work.unbox(work.boxed()), C10D.Work),
    "wait": lambda work: work.is_completed(),  # finished has called it, and gloo's messages allow only one call
}
STORE_USES = {
    "add": lambda store: (store.add("count", 3), store.add("count", -1), store.get("count")),
    "append": lambda store: (store.append("text", "a"), store.append("text", "b"), store.get("text")),
    "barrier": ("barrier", 1),
    "check": lambda store: (store.check(["count"]), store.check(["count", "missing"])),
    "clone": lambda store: store.clone().get("count"),
    "compare_set": lambda store: [store.compare_set("x", *pair) for pair in ("ab", ("", "c"), "de", "cf")],
    "delete_key": lambda store: (store.delete_key("x"), store.delete_key("x")),
    "get": ("count",),
    "list_keys": lambda store: sorted(store.list_keys()),
    "multi_get": (["count", "text"],),
    "multi_set": lambda store: (store.multi_set(["a", "b"], ["1", "2"]), store.get("b")),
    "num_keys": lambda store: store.num_keys() > 0,  # gloo has keys of its own
    "queue_len": ("queue",),
    "queue_pop": lambda store: (store.queue_push("queue", "a"), store.queue_pop("queue")),
    "queue_push": ("queue", "b"),
    "set": lambda store: (store.set("bytes", b"\0\xff"), store.get("bytes")),
    "set_timeout": (2 * TIMEOUT,),
    "wait": (["count"],),
}

# The methods that are called without arguments, and the attributes.
PLAIN = """
    BackendType CUSTOM GLOO MPI NCCL Options UCC UNDEFINED XCCL _enable_collectives_timing
    _end_time_estimate _get_backend_name _get_duration _get_op_type _has_hooks _set_sequence_number_for_group _source_rank
    _start_time_estimate _supports_time_estimate _wait_for_pending_works block_current_stream bound_device_id boxed exception
    get_error get_group_store get_reconfigure_handle group_desc group_name has_extended_api is_completed is_success
    mem_allocator memory_stats monitored_barrier name new_window rank result resume size source_rank supports_abort_hooks
    supports_coalescing supports_reconfigure supports_shrinking supports_splitting supports_window suspend synchronize
    timeout use_pg_for_symm_mem_rendezvous
""".split()


def finished(work):
    work.wait()
    return work


def use(owner, name, how):
    if callable(how):
        return how(owner)
    member = getattr(owner, name)
    return member(*how) if callable(member) and not isinstance(member, type) else member


def use_all(title, cls, owner, uses):
    for name in members(cls):
        if name in uses or name in PLAIN:
            record(f"{title}.{name}", use, owner, name, uses.get(name, ()))
        else:
            assert name in COLLECTIVES, f"torch has added {title}.{name}: use it in this script"
            use_collective(title, cls, owner, name)


def use_works(group):
    for name in sorted(COLLECTIVES.keys() & set(members(dist.ProcessGroup))):
        try:
            work = finished(getattr(group, name)(*tensors(COLLECTIVES[name])))
        except RuntimeError:
            continue  # gloo lacks it in this version, as use_collective records
        if name != "reduce" or RANK == 0:
            use_all(f"Work of {name}", C10D.Work, work, WORK_USES)

    for name in ("send", "recv", "recv_anysource"):
        use_all(f"Work of {name}", C10D.Work, message(group, name)[0], WORK_USES)


dist.init_process_group("gloo", timeout=TIMEOUT)
world = dist.group.WORLD
use_works(world)
use_all("Store", dist.Store, dist.PrefixStore(str(RANK), dist.distributed_c10d._get_default_store()), STORE_USES)
backend = world if IS_OLDEST else world._get_backend(CPU)
if not IS_OLDEST:
    use_all("Backend", C10D.Backend, backend, {**GROUP_USES, "_start_coalescing": (), "_end_coalescing": ()})
use_all("ProcessGroup", dist.ProcessGroup, world, GROUP_USES)
record("options", GROUP_USES["options"], backend)
save()
dist.barrier()
dist.destroy_process_group()
