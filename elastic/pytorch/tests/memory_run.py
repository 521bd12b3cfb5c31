"""A run in one process: each script is a thread, and this module answers its requests as the Go peer would.

Only one thread runs at a time, with its own states of the global generators. So a seed determines the whole run, with its
kills, its newcomers, its shares, and the peers that miss the end of an all-reduce.
"""

import io
import math
import queue
import random
import threading
import types
from unittest import mock

import torch

from ringrun.core import link
from ringrun.core.peer import map_new_file
from ringrun.core.replica import peer_session, replica
from ringrun.core.seeds import generators
from ringrun.core.sums import Result, add_up


class Killed(BaseException):
    pass


class MemoryPeer(threading.Thread):
    """A script, and what it gets in place of a Peer."""

    def __init__(self, script, number):
        super().__init__(daemon=True)
        self.script = script
        self.number = number
        self.steps = -1
        self.joined = 0  # the steps of the run when this peer came
        self.batch = None  # of the step that it has not committed
        self.sums = 0
        self.result = self.error = self.claim = self.request = None
        self.on_exit = lambda: None
        self.over = self.waiting = False
        self.lendable = None
        self.descriptors = [0, 0]
        self._answers = queue.SimpleQueue()
        self._requests = queue.SimpleQueue()

        self.start()
        self.request = self._requests.get()

    def run(self):
        try:
            self.result = self.script(self.number)
            self.on_exit()
        except Killed:
            pass
        except BaseException as error:
            self.error = error
        self._requests.put(None)

    # What the script calls.

    def connect(self, program, memory_size, weights_size, obey):
        self.obey = obey
        self.memory_file, self.memory = map_new_file(memory_size)
        self.weights_file, self.weights = map_new_file(weights_size)
        self.lendable = type(self.memory)(self.memory_file.fileno(), memory_size)
        self._weights = type(self.memory)(self.weights_file.fileno(), weights_size)
        return self

    def is_open(self):
        return not self.over

    def send(self, message, pieces=()):
        self.claim = message.get("claim") or self.claim
        self.sent = {**message, "bytes": b"".join(pieces)}

    def ask(self, request, pieces=()):
        self.send(request, pieces)
        states = [(each, each.get_state()) for each in generators().values()]
        self._requests.put(self.sent)
        answer = self._answers.get()
        for each, state in states:
            each.set_state(state)

        self.over = answer is None or "over" in answer
        if answer is None:
            raise Killed
        return answer

    # What the run calls.

    @property
    def op(self):
        return self.request and self.request["op"]

    def answer(self, answer):
        self._answers.put(answer)
        self.request = self._requests.get()

    def order(self, name, **fields):
        self.obey({"order": name, **fields})
        return self.sent["bytes"]

    def vector(self, tensor, offset=None):
        memory = self._weights if tensor.get("parameter") and offset is None else self.memory
        dtype = torch.float64 if tensor["size"] == 8 else torch.float32
        offset = tensor["at"] if offset is None else offset
        return torch.frombuffer(memory, dtype=dtype, count=math.prod(tensor["shape"]), offset=offset)

    def homes(self):
        size = max(each["at"] + each["size"] * math.prod(each["shape"]) for each in self.layout["trained"]) // 64 * 64 + 64
        return [[self.layout["free"] + side * size + each["at"] for side in (0, 1)] for each in self.layout["trained"]]

    def gradient(self, i, side):
        return self.vector(self.layout["trained"][i], self.homes()[i][side])

    def _tensors(self):
        self.order("stage")
        return [self.vector(each).view(torch.uint8) for each in self.layout["trained"] + self.layout["frozen"]]

    def save(self):
        return self.steps, [each.clone() for each in self._tensors()], self.order("get"), self.order("get-annex")

    def load(self, state):
        self.steps, tensors, common, annex = state
        self.order("set", payload=[self.read_state(io.BytesIO(common), len(common))])
        for own, theirs in zip(self._tensors(), tensors):
            own.copy_(theirs)
        self.order("set-annex", payload=[annex])


class Run:
    """Runs script(number) on some peers. faults is the chance of each kind of fault before each collective.

    A newcomer comes after each of the steps in arrivals.

    Attributes:
        results, errors: Of the scripts that were not killed.
        checkpoints: The state after each step; under "last", when the first peer has left.
        audit: The epoch and the positions of each step.
    """

    def __init__(self, script, peers=2, faults=0.0, seed=0, checkpoint=None, arrivals=(), **options):
        self.checkpoints = {}
        self.audit = {}
        self.events = set()
        self._script = script
        self._faults = faults
        self._random = random.Random(seed)
        self._options = {"local": False, "secure": False, "scale": False, "resumes": bool(checkpoint), **options}
        self._arrivals = list(arrivals)
        self._all = []
        self._place = {}
        self._totals = []
        self._ring = []  # the peers that can reach each other, unless that is broken
        self._is_broken = False

        def register(handler):
            threading.current_thread().on_exit = handler

        def exit_now(status):
            raise SystemExit(status)

        connection = mock.patch.object(link, "Peer", lambda *args: threading.current_thread().connect(*args))
        ending = mock.patch.multiple(peer_session, atexit=types.SimpleNamespace(register=register), exit_now=exit_now)
        with connection, ending, mock.patch.object(replica, "find_ringrun", lambda: "memory"):
            self._all = [MemoryPeer(script, number) for number in range(peers)]
            self._serve_singly()
            if self._members():
                self._all[0].steps = 0
                if checkpoint:
                    self._all[0].load(checkpoint)
            while self._members():
                self._serve_together()
                self._serve_singly()
                self._strike()

        self.errors = [peer.error for peer in self._all if peer.error]
        self.results = [peer.result for peer in self._all if peer.result is not None]

    def _members(self, *ops):
        return [peer for peer in self._all if peer.op and (not ops or peer.op in ops)]

    def _happens(self, event):
        happens = self._random.random() < self._faults
        if happens:
            self.events.add(event)
        return happens

    def _strike(self):
        latest = max(peer.steps for peer in self._all)
        holders = [peer for peer in self._members() if peer.steps == latest]
        victim = self._random.choice(holders) if len(holders) > 1 else None
        if victim and self._happens(f"kill in {victim.op}"):
            victim.answer(None)
            self._is_broken = True
        if holders and len(self._members()) < 4 and self._happens("newcomer"):
            self._add_newcomer(latest)
        while latest in self._arrivals:
            self._arrivals.remove(latest)
            self._add_newcomer(latest)

    def _add_newcomer(self, steps):
        self._all.append(MemoryPeer(self._script, len(self._all)))
        self._all[-1].joined = steps
        self._serve_singly()

    def _judge(self, peer, kinds):
        voters = [rank for rank, kind in enumerate(kinds) if kind >= 0]
        earliest = min(self._ring[rank].joined for rank in voters)
        seniors = {rank: kinds[rank] for rank in voters if self._ring[rank].joined == earliest}
        majority = [rank for rank, kind in seniors.items() if 2 * list(seniors.values()).count(kind) > len(seniors)]
        return {"rank": self._ring.index(peer), "prevailing": min(majority, default=-1), "outcome": "The run continues"}

    def _serve_singly(self):
        for peer in self._members():
            while answer := self._single_answer(peer):
                peer.answer(answer)

    def _single_answer(self, peer):
        request = peer.request or {}
        self._place = request.pop("place", self._place)
        if peer.op == "step":
            peer.loss += float(request.pop("loss", 0))

        if peer.op == "join":
            peer.layout = request["model"]
            return {"run": {**self._options, "newcomer": bool(self.checkpoints)}}
        if peer.op == "judge":
            return {"verdict": self._judge(peer, request["kinds"])}
        if peer.op in ("peek", "look"):
            return {"notice": {"place": self._place}}
        if peer.op == "step" and peer.claim["more"]:
            return {"side": 0}
        return {"over": True} if peer.op == "fail" else None

    def _serve_together(self):
        if self._members("gather", "add"):
            self._within_step()
        elif self._synchronise():
            pass
        elif beginning := self._members("next", "abandon"):
            shares = [self._random.randint(1, 3) if self._faults else 1 for _ in beginning]
            division = {} if self._members("step") else {"shares": shares, "early": True}
            self._ring = beginning if division else []
            self._is_broken = False
            for rank, peer in enumerate(beginning):
                peer.loss = 0.0
                if peer.op == "abandon" and "keeps" not in peer.request:
                    for i in range(len(peer.layout["trained"])):
                        peer.gradient(i, 0).zero_()
                peer.answer({"rank": rank, "unstage": True, **division})
        elif self._members("step"):
            self._reduce(self._members("step"))
        elif self._members("sum"):
            self._sum(min(self._members("sum"), key=lambda peer: peer.sums))
        else:
            self.checkpoints["last"] = self._members()[0].save()
            for peer in self._members():
                peer.answer({"over": True})

    def _within_step(self):
        peers = self._members("gather", "add")
        answer = {"payload": [peer.request["bytes"] for peer in peers]}
        if self._is_broken or peers != self._ring:
            self._is_broken = True
            answer = {"failed": True}

        for region in peers[0].request.get("regions", ()):
            total = sum(peer.vector(region) for peer in peers)
            for peer in peers:
                peer.vector(region).copy_(total)
        for rank, peer in enumerate(peers):
            peer.answer({"rank": rank, "writes": rank == 0, **answer})

    def _synchronise(self):
        """Commits, checks that peers with equal steps have equal bytes, and returns whether any peer was answered."""
        for peer in self._members():
            if peer.batch and peer.op != "abandon":
                peer.steps += 1
                assert self.audit.setdefault(peer.steps, peer.batch) == peer.batch
            peer.batch = None

        state = max(self._members(), key=lambda peer: peer.steps).save()
        self.checkpoints[state[0]] = state
        answers = []
        for peer in self._members():
            if peer.op == "enter" or (peer.op == "step" and peer.steps < state[0]):
                answers.append((peer, {"homes": peer.homes(), "unstage": True}))
            if peer.steps < state[0]:
                peer.load(state)
            _, tensors, common, _ = peer.save()
            if common != state[2] or not all(map(torch.equal, tensors, state[1])):
                self.events.add("diverged")

        for peer, answer in answers:
            peer.answer(answer)
        return bool(answers)

    def _reduce(self, peers):
        unused = set.intersection(*(set(peer.request.get("unused", ())) for peer in peers))
        side = int(len(peers) > 1)  # a single peer has nothing to add up
        for i in set(range(len(peers[0].layout["trained"]))) - unused:
            total = sum(peer.gradient(i, 0) for peer in peers if i not in peer.request.get("unused", ()))
            for peer in peers:
                peer.gradient(i, side).copy_(total)

        own = peers[0].layout.get("own")
        if own and (weight := sum(peer.claim["mine"] for peer in peers)):
            first = peers[0].vector(own)
            mean = first + sum((peer.vector(own) - first) * peer.claim["mine"] for peer in peers) / weight
            for peer in peers:
                peer.vector(own).copy_(mean)

        ballots = [peer.request["ballot"] for peer in peers]
        means = {"unused": unused, "odd": ballots, "peers": len(peers)}
        means.update(loss=sum(peer.loss for peer in peers), amount=sum(each.amount for each in ballots))
        rows = sorted(row for each in ballots for row in range(each.low, each.high))
        sums = add_up([Result(numbers=peer.request["bytes"]) for peer in peers]).numbers

        self._ring = peers
        self._is_broken = False
        late = peers[-1] if len(peers) > 1 and self._happens("overtaken") else None
        for peer in peers:
            if peer is not late:
                peer.batch = peer.claim["epoch"], [peer.claim["first"] + row for row in rows]
                peer.answer({"means": means, "side": side, "unstage": True, "payload": [sums]})

    def _sum(self, asker):
        if asker.sums == len(self._totals):
            results = []
            for index in range(asker.request["samples"]["count"]):
                peer = self._random.choice(self._members("sum"))
                numbers = peer.order("compute", range=[index, index + 1])
                results.append(Result(peer.sent.get("shape"), numbers))
            self._totals.append(add_up(results))

        total = self._totals[asker.sums]
        asker.sums += 1
        asker.answer({"shape": total.shape, "payload": [total.numbers], "unstage": True})
