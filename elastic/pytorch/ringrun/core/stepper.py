"""One step of all peers. step.go is the peer's side.

    join ─▶ enter ─▶ begin ─▶ backward ─▶ reduce ─▶ exchange_rest ─▶ accept ─▶ the update
                       ▲          ▲         │ │                                    │
                       │          └─ more ──┘ │                                    │
                       ├────── abandon ───────┘                                    │
                       └────── commit ─────────────────────────────────────────────┘

The caller chooses the batch, states the weight of each backward pass, and decides what to do if the ballots are irregular.
"""

from __future__ import annotations

import dataclasses
import math
import sys
from typing import Any, Callable, TypedDict

import torch

from . import answers, ballots, capacity, catalog, serial
from .answers import Answer
from .ballots import Ballot
from .buffers import Buffers
from .gradients import Gradients, Pass
from .hosting.host import Host
from .link import Link
from .same_bits import probe_rounding
from .sums import Task


class Claim(TypedDict, total=False):
    """The batch of a step, and this peer's weight in it. ballot.go describes the fields."""

    weight: float
    mine: float
    total: float
    more: bool
    last: bool
    epoch: int
    first: int
    size: int


@dataclasses.dataclass
class Division:
    """How the peers divide the next batch. There are no shares if they have divided it before the group changed."""

    rank: int = 0
    shares: tuple[int, ...] = ()


@dataclasses.dataclass
class Computed:
    """A backward pass whose gradients are in the buffers.

    Attributes:
        unused: The trained parameters that have no gradient in this step.
        thawed: The parameters that are trained, though they were frozen at first.
        changed: What the forward passes have changed among the watched tensors.
    """

    target: Pass
    unused: list[int]
    thawed: list[int]
    changed: dict[int, torch.Tensor]


@dataclasses.dataclass
class Reduction(Computed):
    """A backward pass that the peers have averaged.

    Attributes:
        means: The peer's description of the means; None if there are none.
        side: The buffer that has them.
        ballots: Those of all peers, unless they were regular.
        expected: The sum of the ballots' amounts that the gradients were weighted for.
        sums: The total of the sums that the peers have passed to reduce.
    """

    means: answers.Means | None
    side: int
    ballots: list[Ballot]
    expected: float
    sums: bytes

    @property
    def excused(self) -> int:
        """The samples of the batch that are of absent sets, or beyond the ends of streams."""
        return int((self.means or {}).get("excused", 0))

    @property
    def amount(self) -> float:
        """The number of items, such as samples or tokens, in the losses of all peers."""
        return float((self.means or {})["amount"])

    @property
    def factor(self) -> float:
        """What the means must be multiplied by, since the peer has divided by the expected amount."""
        factor = self.expected / self.amount if self.amount else 1.0
        return 1.0 if math.isclose(factor, 1, rel_tol=1e-13) else factor


class Stepper:
    """This script's side of the steps.

    Attributes:
        is_open: Whether the peer has averaged a step, and waits to commit it.
        is_mixed: Whether the processors of the peers round differently.
        round_length: With -local, the most local steps after begin.
    """

    def __init__(self, link: Link, gradients: Gradients, buffers: Buffers, take_state: Callable[[], None]) -> None:
        """take_state is called after a request in which the peer has loaded a state, which is then in the link."""
        self.link = link
        self.host = Host(link, gradients)
        self.is_open = False
        self.is_mixed = False
        self.round_length = 0

        self._gradients = gradients
        self._buffers = buffers
        self._take_state = take_state
        self._side = 0  # the buffer for the gradients of the next step
        self._sends_early = False
        self._claim: Claim | None = None  # until it is sent

    def lay_out(self) -> dict[str, Any]:
        """Moves the model into the shared memory, and returns the layout for the request to join; see model.go."""
        model = self._gradients.model
        peer = self.link.peer
        capacity.check(model, self.host.may_share())
        layout = model.move_to(peer.memory, peer.weights)
        self._gradients.reserve(layout)
        self._buffers.reserve(layout)

        layout["catalog"] = catalog.describe(model, self._buffers)
        layout["free"] = model.reserve(0)
        layout["weights"], layout["socket"] = peer.descriptors
        layout["host"] = self.host.needs()
        layout["rounding"] = probe_rounding(next(iter(model.names)).device)
        layout["versions"] = f"torch {torch.__version__} with Python {sys.version_info.major}.{sys.version_info.minor}"
        return layout

    def prepare_pass(self) -> None:
        """Lets a newcomer take memory for its first backward pass before enter, while no peer waits for it."""
        self.host.heap.reserve(self._gradients.model.trained_bytes)
        self.link.extra["prepares"] = True

    def enter(self, samples: dict[str, Any], digest: str = "") -> Answer:
        """Resumes from a checkpoint, or has this peer admitted. A state that was loaded is left in the link."""
        peer = self.link.peer
        answer = self.link.ask("enter", samples=samples, digest=digest)
        if "homes" in answer:
            self._gradients.attach(peer.memory, peer.lendable, answer["homes"])
        return answer

    def ask(self, op: str, **fields: Any) -> Answer:
        """Sends a request that may bring the state of another peer."""
        answer = self.link.ask(op, **fields)
        if self.link.common is not None or self.link.annex is not None:
            self._take_state()
        return answer

    def begin(self, abandons: bool = False, ends_epoch: bool = False) -> Division:
        """Commits the open step or abandons it, and waits until all peers have the same state."""
        self.is_open = False
        fields = {"ends": True} if ends_epoch else {}
        answer = self.ask("abandon" if abandons else "next", **fields)

        self._side = answer.get("side", 0)
        self._sends_early = "early" in answer
        self.is_mixed = "mixed" in answer
        self.round_length = answer.get("length", 0)
        return Division(answer.get("rank", 0), tuple(answer.get("shares", ())))

    def backward(
        self,
        run: Callable[[], None],
        claim: Claim,
        weight: float,
        adds: bool,
        overlaps: bool = True,
        loss: torch.Tensor | None = None,
    ) -> Computed:
        """Runs a backward pass. Its gradients do not reach p.grad before accept.

        Args:
            run: The backward pass.
            claim: Describes it.
            weight: The factor for its gradients.
            adds: Whether this peer has made an earlier pass for the same loss.
            overlaps: Whether gradients may be sent during the pass, which must then have no collectives of its own.
            loss: The tensor of which run is the plain backward pass, if there is one.
        """
        gradients = self._gradients
        is_last = not claim.get("more")
        target = Pass(self._side, weight, adds, is_last)
        self._claim = claim
        if self._sends_early and is_last and overlaps:
            target.send_ready = self._send_ready

        thawed = gradients.thawed()
        unused = gradients.collect(run, target, gradients.current(), thawed, loss)
        self._buffers.give()
        return Computed(target, unused, thawed, self._buffers.changed() if is_last else {})

    def _send_ready(self, parameters: list[int]) -> None:
        claim, self._claim = self._claim, None
        self.link.peer.send({"op": "ready", "ready": parameters, "claim": claim})

    def reduce(
        self, computed: Computed, ballot: Ballot, loss: float, expected: float, sums: bytes = b"", **fields: Any
    ) -> Reduction:
        """Ends a backward pass. After this peer's last one it waits for the means.

        Args:
            computed: The result of backward.
            ballot: Describes all passes of this peer for the loss.
            loss: The loss of this pass, times its weight.
            expected: See Reduction.
            sums: Numbers of float64 to add up, with the last pass. All peers pass equally many.
            **fields: Further fields of the request.
        """
        target = computed.target
        claim, self._claim = self._claim, None
        optional = {
            "claim": claim,
            "unused": computed.unused,
            "ready": target.ready,
            "rows": target.rows,
            "whole": target.whole,
            "payload": [sums] if sums else None,
        }
        fields.update((name, value) for name, value in optional.items() if value)

        answer = self.ask("step", ballot=ballot, loss=repr(loss), expected=expected, **fields)
        means = answer.get("means")
        side = answer.get("side", 0)

        if means:
            self.is_open = True
            self._gradients.find_means(side, self.host.begin_update(means.get("host"), side))
        else:
            self._side = side

        odd = ballots.read(means["odd"]) if means and "odd" in means else []
        return Reduction(
            **vars(computed),
            means=means,
            side=side,
            ballots=odd,
            expected=expected,
            sums=b"".join(answer.get("payload", ())),
        )

    def gather(self, mine: bytes) -> list[bytes] | None:
        """Returns the bytes of all peers, or None if the ring has broken. It is not replaced within a step."""
        answer = self.link.ask("gather", [mine])
        return None if "failed" in answer else list(answer["payload"])

    def exchange_rest(self, reduction: Reduction) -> bool:
        """Averages what has not travelled with the gradients, and returns whether the ring has held."""
        self._buffers.take()
        if len({ballot.buffers for ballot in reduction.ballots}) > 1:
            if not self.merge_buffers(reduction.changed, [ballot.high - ballot.low for ballot in reduction.ballots]):
                return False

        if not reduction.thawed:
            return True
        return "failed" not in self.link.ask("add", regions=self._gradients.regions(reduction.thawed))

    def merge_buffers(self, changed: dict[int, torch.Tensor], rows: list[int]) -> bool:
        """Averages the watched buffers of peers that have had so many rows, and returns whether the ring has held."""
        parts = self.gather(serial.dumps(self._buffers.contribution(changed)))
        if parts is not None:
            self._buffers.merge(list(map(serial.loads, parts)), rows)
        return parts is not None

    def accept(self, reduction: Reduction, factor: float, total: float) -> None:
        """Adds the means, times a factor, to p.grad. This runs the script's hooks. total is that of the Claim."""
        means = reduction.means
        assert means is not None
        if reduction.changed or reduction.ballots:
            self._buffers.agree()

        thawed = self._gradients.thawed_means(reduction.thawed, factor / total)
        if "host" in means:  # the peers of a team have applied a factor already
            factor /= means["host"]["factor"]
        self._gradients.add_means(reduction.side, means, factor, thawed)

    def sum(self, name: str, task: Task) -> Answer:
        """Commits the open step, and divides a task among the peers. name identifies the call among them."""
        return self._divide("sum", task, name=name)

    def total(self, task: Task) -> Answer:
        """Is like sum for a task with a named set, within an update. It commits nothing, and fails if the ring breaks."""
        return self._divide("total", task)

    def _divide(self, op: str, task: Task, **fields: Any) -> Answer:
        self.link.task = task
        try:
            return self.ask(op, **fields, samples={"count": task.count, "batch": task.batch, "set": task.set})
        finally:
            self.link.task = None
