"""Collectives on tensors of any type, layout and device. The peer moves bytes, and reduces the usual types."""

from __future__ import annotations

import ctypes
import dataclasses
import functools
import itertools
import json
import struct
import threading
import warnings
import zlib
from collections.abc import Sequence
from typing import Any, Callable, Optional

import torch

from ...core import devices, transfers
from ...core.errors import Error, script_line
from ...core.serial import is_tensor
from .channel import Call, Channel, Kind, Request, Span, span_of

# In the order of allreduce.Type, from 1 on.
_ELEMENT_NAMES = "float32 float64 int32 int64 int8 uint8 int16 float16 bfloat16 uint16 uint32 uint64".split()
ELEMENTS = {getattr(torch, name): i for i, name in enumerate(_ELEMENT_NAMES, 1) if hasattr(torch, name)}

# The numbers of allreduce.Op.
OPS = {"SUM": 0, "MIN": 2, "MAX": 3, "PRODUCT": 4, "BAND": 5, "BOR": 6}

# For what the peer cannot reduce.
FUNCTIONS = {
    "SUM": torch.add,
    "MIN": torch.minimum,
    "MAX": torch.maximum,
    "PRODUCT": torch.mul,
    "BAND": torch.bitwise_and,
    "BOR": torch.bitwise_or,
    "BXOR": torch.bitwise_xor,
}

# A large tensor travels in pieces. On one host a piece stays in the processor's cache between its three copies.
SHARED_PIECE = 2 << 20
NETWORK_PIECE = 32 << 20

# Between hosts, the pieces of all_gather and reduce_scatter overlap, and have so much of each rank's part; see pieces.go.
OVERLAPPING_PART = 512 << 10

INLINE_BYTES = 2 << 10  # a sum of this size takes only one round; see collectives.go

Blocks = Sequence[Optional[torch.Tensor]]  # one for each rank

bucket_numbers = itertools.count(1)
NEW_BUCKET = -1  # stands for gradients that may not come again, so that no residuals are kept for them

_finishing = threading.RLock()


class Operation:
    """A collective in progress."""

    def __init__(self, group: Group, requests: list[Request]) -> None:
        self.requests = requests
        self.group = group
        self._error: Exception | None = None
        self._afterwards: list[Callable[[], object]] = []
        self._begun = 0  # of these; a handler of a signal may call finish within finish

    def then(self, function: Callable[[], object]) -> Operation:
        """Adds a function that completes the result, and returns this Operation."""
        self._afterwards.append(function)
        return self

    def merge(self, other: Operation) -> Operation:
        """Makes another Operation a part of this one, and returns this."""
        self.requests += other.requests
        self._afterwards += other._afterwards
        return self

    def is_message(self) -> bool:
        """Returns whether this is a send or a receive, which has no place in the order of its group's collectives."""
        return bool(self.requests) and self.requests[0].call.kind in (Kind.SEND, Kind.RECEIVE)

    def is_answered(self) -> bool:
        """Returns whether all answers of the peer have been read."""
        return all(request.is_done for request in self.requests)

    def is_done(self) -> bool:
        """Returns whether wait would return at once."""
        self.group.channel.poll()
        return self.is_answered()

    def error(self) -> Exception | None:
        """Returns the first error so far."""
        return next((request.error for request in self.requests if request.error), self._error)

    def wait(self, timeout: float = 0) -> None:
        """Returns when the results are in their tensors."""
        for request in self.requests:
            self.group.channel.wait(request, timeout or self.group.timeout)
        if self._afterwards:
            self.finish()
        if self._error is not None:
            raise self._error

    def finish(self) -> None:
        """Completes the result of an answered Operation. Any thread may call it, so an error is kept for wait."""
        with _finishing:
            try:
                while self._begun < len(self._afterwards) and self.error() is None:
                    self._begun += 1
                    self._afterwards[self._begun - 1]()
            except Exception as error:
                self._error = error
            self._afterwards.clear()  # only now, so that another thread's wait does not return too early
            self._begun = 0


class Memory:
    """The bytes of some tensors, one after another. A tensor that is not contiguous on the CPU gets a copy that is.

    Args:
        tensors: The tensors.
        is_input: Whether their present values are needed.
        are_gradients: Whether autograd orders their later use after the present stream.
    """

    def __init__(self, tensors: Blocks, is_input: bool = True, are_gradients: bool = False) -> None:
        self.spans: list[Span] = []
        self.size = 0
        self._tensors = list(tensors)  # keeps the spans valid
        self._copies: list[tuple[torch.Tensor, torch.Tensor]] = []
        self._filled = 0
        self._remote: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}  # like _copies, for accelerators, by id
        self._stream: object = None  # on which write_back need not wait for its copies

        for tensor in tensors:
            if tensor is not None and not tensor.is_cpu and not self._remote:
                self._download(is_input, are_gradients)
            span = (0, 0) if tensor is None else self._span_of(tensor)
            self.spans.append(span)
            self.size += span[1]

    def _download(self, is_input: bool, are_gradients: bool) -> None:
        remote: list[Any] = [each for each in self._tensors if is_tensor(each) and devices.holds(each)]
        self._remote = {id(each): (each, torch.empty(each.shape, dtype=each.dtype, device="cpu")) for each in remote}
        if is_input:
            transfers.read([(dense, tensor) for tensor, dense in self._remote.values()])
        if are_gradients and remote:
            self._stream = devices.current_stream(remote[0].device)

    def _upload(self) -> None:
        pairs = list(self._remote.values())
        transfers.upload(pairs, lambda i, values: assign(pairs[i][0], values))

        # The script may use the results on any stream.
        for stream in map(devices.current_stream, {tensor.device for tensor, _ in pairs}):
            if stream is not None and (self._stream is None or stream != self._stream):
                stream.synchronize()

    def _span_of(self, tensor: torch.Tensor) -> Span:
        if self._remote and id(tensor) in self._remote:
            _, tensor = self._remote[id(tensor)]
        if type(tensor).__name__ == "AsyncCollectiveTensor":  # the result of a functional collective wraps its tensor
            tensor = tensor.wait()
        if tensor.layout != torch.strided:
            raise Error(f"{script_line()}: this collective does not support sparse tensors: call to_dense() first")
        if not (tensor.is_cpu and tensor.is_contiguous()) or tensor.is_conj() or tensor.is_neg():
            dense = tensor.detach().resolve_conj().resolve_neg().cpu().contiguous()
            self._copies.append((tensor, dense))
            tensor = dense

        if type(tensor) is torch.nn.Parameter:
            self._tensors.append(tensor.detach())  # a frozen one is not moved while it has an alias

        address = tensor.data_ptr()
        length = tensor.numel() * tensor.element_size()
        if length and not address:
            raise Error(f"{script_line()}: a {type(tensor).__name__} has no memory of its own: pass a plain tensor")
        return address, length

    def part(self, start: int, length: int) -> list[Span]:
        """Returns the spans of some of the bytes."""
        if length == self.size:
            return self.spans

        found = []
        for address, size in self.spans:
            low = max(start, 0)
            high = min(start + length, size)
            if low < high:
                found.append((address + low, high - low))
            start -= size
        return found

    def fill(self, start: int, source: int, length: int) -> None:
        """Copies some of the bytes from an address."""
        for address, size in self.part(start, length):
            ctypes.memmove(address, source, size)
            source += size

        self._filled += length
        if self._filled == self.size:
            self.write_back()

    def write_back(self) -> None:
        """Brings the tensors up to date with their copies."""
        for tensor, dense in self._copies:
            assign(tensor, dense)
        if self._remote:
            self._upload()


def assign(tensor: torch.Tensor, value: torch.Tensor) -> None:
    """Overwrites a tensor without a trace for autograd, as a collective does."""
    with torch.inference_mode(tensor.is_inference()):
        tensor.data.copy_(value.detach().reshape(tensor.shape))


def sparse_tensor(places: torch.Tensor, values: torch.Tensor, shape: torch.Size) -> torch.Tensor:
    """Returns the tensor with a value at each row of places. These come from other ranks, and torch would trust them."""
    limits = places.new_tensor(shape[: places.shape[1]])
    if (places < 0).any() or (places >= limits).any():
        raise Error(
            f"{script_line()}: another rank has a sparse tensor whose indices do not fit into the shape {tuple(shape)}"
        )
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Sparse invariant checks")
        return torch.sparse_coo_tensor(places.t(), values, shape)


def can_scatter(output: torch.Tensor, parts: list[torch.Tensor], op: str) -> bool:
    """Returns whether a reduce_scatter can send half the bytes of an all-reduce, and has enough of them to gain by that."""
    are_alike = all(
        (part.numel(), part.dtype, part.layout) == (output.numel(), output.dtype, torch.strided) for part in parts
    )
    is_known = output.dtype in ELEMENTS and op in ("SUM", "AVG", "MIN", "MAX", "PRODUCT")
    return are_alike and is_known and len(parts) * output.numel() * output.element_size() > INLINE_BYTES


def _text(name: str, count: object, dtype: torch.dtype) -> str:
    return f"{name} of {count} {str(dtype)[6:]}\n{script_line()}"


@dataclasses.dataclass
class Place:
    """This rank among the others; see place in world.go."""

    rank: int
    size: int
    local_rank: int
    local_size: int
    cross_rank: int
    cross_size: int
    is_even: bool
    shares_memory: bool
    has_codec: bool
    has_guests: bool


class Group:
    """Some ranks. Each collective takes the name by which errors call it; the names must be equal on all ranks."""

    def __init__(self, channel: Channel, number: int, rank: int, size: int, place: Place, timeout: float) -> None:
        self.channel = channel
        self.rank = rank
        self.size = size
        self.timeout = timeout
        self.place = place
        self._number = number
        self._piece = SHARED_PIECE if place.shares_memory else NETWORK_PIECE

    def subgroup(self, ranks: list[int], timeout: float) -> Group | None:
        """Returns a new Group of some ranks of this one, all of whose ranks must call this. Those outside get None."""
        for rank in ranks:
            self.check_rank(rank)

        # The members must arrive at the same number, although each is in other groups. 0 is that of all ranks.
        self.channel.subgroups[self._number] += 1
        count = self.channel.subgroups[self._number]
        number = count if self._number == 0 else 1 << 30 | zlib.crc32(f"{self._number}/{count}".encode()) >> 2

        call = Call(Kind.GROUP, f"a new group\n{script_line()}", self._number, tag=number)
        self.channel.ask(call, json.dumps(ranks).encode(), timeout)
        if self.rank not in ranks:
            return None
        return Group(self.channel, number, ranks.index(self.rank), len(ranks), self.place, timeout)

    def new_vector(self, count: int, dtype: torch.dtype) -> torch.Tensor | None:
        """Returns a tensor that reduce need not copy, if there can be one."""
        memory = self.channel.allocate(count * torch.empty(0, dtype=dtype).element_size())
        return None if memory is None else torch.frombuffer(memory, dtype=dtype)

    def reduce(self, name: str, tensors: list[torch.Tensor], op: str, waits: bool, bucket: int = 0) -> Operation:
        """Replaces some tensors of one type by their reduction over all ranks.

        Args:
            name: See Group.
            tensors: They are reduced as one vector.
            op: A key of FUNCTIONS.
            waits: Whether the call may block, which is faster for large tensors.
            bucket: One of bucket_numbers, if the tensors are the same gradients in each step. The codec applies to these.
        """
        dtype = tensors[0].dtype
        if op != "SUM":
            name = f"{name} ({op})"
        if op[0] == "B" and (dtype.is_floating_point or dtype.is_complex):
            raise Error(f"{script_line()}: cannot use ReduceOp.{op} with {dtype}, which is not an integer type")
        if dtype not in ELEMENTS or op not in OPS:
            return self._reduce_here(name, tensors, op)

        memory = Memory(tensors, are_gradients=bool(bucket))
        if bucket > 0 and memory.size >= SHARED_PIECE:
            self.channel.gradients[bucket] = memory.spans
        text = _text(name, memory.size // tensors[0].element_size(), dtype)
        call = Call(Kind.REDUCE, text, self._number, 0, bucket, ELEMENTS[dtype], OPS[op])
        is_whole = self.place.has_codec or memory.size < 2 * self._piece  # a codec has one set of residuals for a bucket
        piece = max(memory.size, 1) if is_whole else self._piece
        return self._in_pieces(call, memory, piece, sends=True, receives=True, waits=waits)

    def reduce_scatter(self, name: str, output: torch.Tensor, parts: list[torch.Tensor], op: str, waits: bool) -> Operation:
        """Fills output with the reduction of the parts that all ranks have for this one. can_scatter must hold."""
        sources = [Memory([part]) for part in parts]
        target = Memory([output], is_input=False)
        text = _text(name if op == "SUM" else f"{name} ({op})", self.size * output.numel(), output.dtype)
        call = Call(Kind.REDUCE_SCATTER, text, self._number, 0, 0, ELEMENTS[output.dtype], OPS[op])
        return self._in_ranges(call, sources, target.fill, waits)

    def _in_ranges(self, call: Call, sources: list[Memory], take: Callable[[int, int, int], None], waits: bool) -> Operation:
        """Posts a collective in pieces. Each has the same range of every rank's part, so that all links are busy.

        Args:
            call: Its tag is replaced by the number of the piece.
            sources: The parts that this rank contributes.
            take: Gets the start of a range, and the address and length of its output.
            waits: Whether the call may block, which bounds the memory of the pieces in progress.
        """
        room = self._piece // self.size // 8 * 8  # for each part; no element is cut
        step = room if self.place.shares_memory else min(room, OVERLAPPING_PART)

        requests: list[Request] = []
        for number, start in enumerate(range(0, sources[0].size, step)):
            length = min(step, sources[0].size - start)
            spans = list(itertools.chain.from_iterable(source.part(start, length) for source in sources))
            if waits and len(requests) == room // step:
                self.channel.wait(requests.pop(0), self.timeout)
            piece = call._replace(tag=number)
            requests.append(self.channel.post(piece, spans, self.size * length, functools.partial(take, start)))
        return Operation(self, requests)

    def _in_pieces(self, call: Call, memory: Memory, piece: int, sends: bool, receives: bool, waits: bool) -> Operation:
        requests: list[Request] = []
        is_resident = sends and receives and len(memory.spans) == 1 and self.channel.is_resident(memory.spans[0])
        for start in range(0, memory.size or 1, piece):
            length = min(piece, memory.size - start)
            if is_resident:
                requests.append(self.channel.post_in_place(call, (memory.spans[0][0] + start, length)))
                continue

            if waits and requests:
                self.channel.wait(requests.pop(), self.timeout)
            take = functools.partial(memory.fill, start) if receives else None
            requests.append(self.channel.post(call, memory.part(start, length) if sends else (), length, take))
        return Operation(self, requests)

    def _reduce_here(self, name: str, tensors: list[torch.Tensor], op: str) -> Operation:
        def combine(tensor: torch.Tensor, terms: list[torch.Tensor]) -> None:
            if tensor.is_floating_point() and tensor.element_size() == 1:  # torch cannot compute in float8
                terms = [term.float() for term in terms]
            assign(tensor, functools.reduce(FUNCTIONS[op], terms))

        operation = Operation(self, [])
        for tensor in tensors:
            terms = [tensor.new_empty(tensor.shape) for _ in range(self.size)]
            operation.merge(self.gather(name, terms, tensor)).then(functools.partial(combine, tensor, terms))
        return operation

    def broadcast(self, name: str, tensor: torch.Tensor, root: int, waits: bool) -> Operation:
        """Replaces a tensor by that of one rank."""
        self.check_rank(root)
        text = _text(f"{name} from rank {root}", tensor.numel(), tensor.dtype)
        call = Call(Kind.BROADCAST, text, self._number, root)
        is_root = root == self.rank
        return self._in_pieces(
            call, Memory([tensor], is_root), self._piece, sends=is_root, receives=not is_root, waits=waits
        )

    def gather(self, name: str, outputs: Sequence[torch.Tensor], tensor: torch.Tensor, waits: bool = False) -> Operation:
        """Fills a tensor for each rank, or one for all, with the tensors of the ranks."""
        counts = [output.numel() for output in outputs]
        if len(outputs) == 1 and counts[0] % self.size == 0:
            counts = [counts[0] // self.size] * self.size
        if len(counts) != self.size or counts[self.rank] != tensor.numel() or any(o.dtype != tensor.dtype for o in outputs):
            raise Error(
                f"{script_line()}: {name} of {tensor.numel()} {tensor.dtype} among {self.size} ranks does not fit into the "
                f"outputs {[(output.numel(), output.dtype) for output in outputs]}"
            )

        source = Memory([tensor])
        target = Memory(outputs)
        are_equal = len(set(counts)) == 1
        text = _text(name, counts[0] if are_equal else counts, tensor.dtype)
        if are_equal and source.size > OVERLAPPING_PART and not self.place.shares_memory:
            return self._gather_in_ranges(text, target, source, waits)

        table = 8 * self.size
        call = Call(Kind.GATHER, text, self._number)

        def take(address: int, length: int) -> None:
            target.fill(0, address + table, length - table)

        return Operation(self, [self.channel.post(call, source.spans, table + target.size, take)])

    def _gather_in_ranges(self, text: str, target: Memory, source: Memory, waits: bool) -> Operation:
        def take(start: int, address: int, length: int) -> None:
            each = length // self.size
            for rank in range(self.size):
                target.fill(rank * source.size + start, address + rank * each, each)

        return self._in_ranges(Call(Kind.ALL_GATHER, text, self._number), [source], take, waits)

    def gather_rows(self, name: str, tensor: torch.Tensor) -> list[torch.Tensor]:
        """Returns the tensors of all ranks, whose first dimensions may differ."""
        rows = torch.empty(self.size, dtype=torch.int64)
        self.gather(name, [rows], torch.tensor([len(tensor)])).wait()

        outputs = [tensor.new_empty((count, *tensor.shape[1:])) for count in rows.tolist()]
        self.gather(name, outputs, tensor).wait()
        return outputs

    def gather_bytes(self, text: str, data: bytes, most: int, results: list[bytes]) -> Operation:
        """Appends the bytes of all ranks to results. Each rank has at most so many."""
        assert len(data) <= most

        def take(address: int, length: int) -> None:
            packed = ctypes.string_at(address, length)
            start = 8 * self.size
            for size in struct.unpack_from(f"={self.size}Q", packed):
                results.append(packed[start : start + size])
                start += size

        request = self.channel.post(Call(Kind.GATHER, text, self._number), [span_of(data)], self.size * (8 + most), take)
        return Operation(self, [request])

    def earlier(self) -> Operation:
        """Returns the collectives of this group that are in progress."""
        requests = list(self.channel.open.values())
        return Operation(self, [each for each in requests if each.call.group == self._number and each.call.kind < Kind.SEND])

    def barrier(self, name: str) -> Operation:
        """Waits for all ranks, and for the earlier collectives."""
        return self.earlier().merge(self.gather_bytes(f"{name}\n{script_line()}", b"", 0, []))

    def exchange(self, name: str, outputs: Blocks, inputs: Blocks) -> Operation:
        """Sends an input to each rank, and receives an output from each."""
        dtypes = {block.dtype for block in (*outputs, *inputs) if block is not None}
        if len(outputs) != self.size or len(inputs) != self.size or len(dtypes) != 1:
            raise Error(f"{script_line()}: {name} needs one tensor for each of the {self.size} ranks, all of the same dtype")

        source = Memory(inputs)
        target = Memory(outputs)
        table = struct.pack(f"={2 * self.size}Q", *(length for _, length in source.spans + target.spans))
        start = len(table) + source.size

        def take(address: int, _: int) -> None:
            target.fill(0, address + start, target.size)

        call = Call(Kind.EXCHANGE, _text(name, "some", dtypes.pop()), self._number)
        return Operation(self, [self.channel.post(call, [span_of(table), *source.spans], start + target.size, take)])

    def send(self, tensor: torch.Tensor, to: int, tag: int) -> Operation:
        """Sends a tensor to another rank."""
        self.check_rank(to, may_be_own=False)
        memory = Memory([tensor])
        call = Call(Kind.SEND, _text(f"send to rank {to}", tensor.numel(), tensor.dtype), self._number, to, tag)
        return Operation(self, [self.channel.post(call, memory.spans, memory.size)])

    def receive(self, tensor: torch.Tensor, source: int | None, tag: int) -> Operation:
        """Fills a tensor with what a rank sends, or any rank. The message may be shorter."""
        if source is not None:
            self.check_rank(source, may_be_own=False)
        memory = Memory([tensor])
        text = _text("recv" if source is None else f"recv from rank {source}", tensor.numel(), tensor.dtype)
        call = Call(Kind.RECEIVE, text, self._number, -1 if source is None else source, tag)
        request = self.channel.post(call, (), memory.size, functools.partial(memory.fill, 0))
        return Operation(self, [request]).then(memory.write_back)

    def check_rank(self, rank: int, may_be_own: bool = True) -> None:
        """Raises an error unless this group has a rank."""
        if not 0 <= rank < self.size or (rank == self.rank and not may_be_own):
            raise Error(f"{script_line()}: invalid rank {rank}: this is rank {self.rank} in a group of {self.size}")
